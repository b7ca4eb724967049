//! The annotations for client certificates and rate limits.

use std::sync::Arc;

use regex::bytes::Regex;

use super::{Reader, cidrs, url};
use crate::model::{ClientCertificateMode, RateLimit, Template, compile_regex};

pub struct ClientCertificateOptions {
    pub secret: String,
    pub mode: ClientCertificateMode,
    pub max_intermediates: usize,
    pub subject: Option<Regex>,
    pub error_page: Option<Template>,
    pub passes_certificate: bool,
}

impl Reader<'_> {
    pub(super) fn client_certificates(&mut self) -> Option<ClientCertificateOptions> {
        const PREFIX: &str = "auth-tls-";
        let is_off = self.unread.get("auth-tls-verify-client") == Some(&"off")
            && !self.unread.contains_key("auth-tls-match-cn");
        if is_off || !self.unread.keys().any(|name| name.starts_with(PREFIX)) {
            self.unread.retain(|name, _| !name.starts_with(PREFIX));
            return None;
        }
        self.options.asks_for_client_certificates = true;
        let expected = "on, optional or optional_no_ca, or else off without auth-tls-match-cn";
        let mode = self.read("auth-tls-verify-client", expected, |value| match value {
            "on" => Some(ClientCertificateMode::Required),
            "optional" => Some(ClientCertificateMode::Optional),
            "optional_no_ca" => Some(ClientCertificateMode::Reported),
            _ => None,
        });
        let depth = self.number("auth-tls-verify-depth");
        let subject = self.read("auth-tls-match-cn", "a regular expression", |it| compile_regex(it).ok());
        let error_page = self.read("auth-tls-error-page", "a URL", url);
        let passes_certificate = self.flag("auth-tls-pass-certificate-to-upstream").unwrap_or(false);
        self.unread.entry("auth-tls-secret").or_insert("");
        Some(ClientCertificateOptions {
            secret: self.own_object("auth-tls-secret", "Secret")?,
            mode: mode.unwrap_or(ClientCertificateMode::Required),
            max_intermediates: depth.unwrap_or(1).max(1) as usize,
            subject,
            error_page,
            passes_certificate,
        })
    }

    pub(super) fn rate_limit(&mut self) -> Option<Arc<RateLimit>> {
        let [per_second, per_minute, concurrent] =
            ["limit-rps", "limit-rpm", "limit-connections"].map(|name| self.number(name).unwrap_or(0));
        let burst_multiplier = self.number("limit-burst-multiplier").unwrap_or(5);
        let lists = ["limit-allowlist", "limit-whitelist"]
            .map(|name| self.read(name, "a list of CIDRs or IP addresses", cidrs));
        let exempt = lists.into_iter().flatten().flatten().collect();
        let limit = RateLimit { per_second, per_minute, burst_multiplier, concurrent, exempt };
        (per_second > 0 || per_minute > 0 || concurrent > 0).then(|| Arc::new(limit))
    }
}
