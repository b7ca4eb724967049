//! Parses TLS versions and cipher suites by their Go names, as the components' flags use them.

use anyhow::{Result, bail};
use apiserver::server::tls::HandshakeOptions;
use rustls::CipherSuite;

use super::warnings::warn;

/// Suites that Go has and rustls lacks. Hardening guides list some of them. They are skipped, since offering
/// fewer suites still satisfies an allow list.
const UNSUPPORTED: [&str; 16] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
];

#[derive(Clone, Debug, Default, clap::Args)]
pub struct HandshakeFlags {
    /// The minimum TLS version: VersionTLS12 or VersionTLS13
    #[arg(long, value_name = "VERSION", default_value = "VersionTLS12")]
    pub tls_min_version: String,
    /// The permitted TLS 1.2 cipher suites [default: all supported ones]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub tls_cipher_suites: Vec<String>,
}

impl HandshakeFlags {
    /// The permitted TLS versions and cipher suites.
    pub fn agreement(&self) -> Result<HandshakeOptions> {
        Ok(HandshakeOptions {
            only_tls13: only_tls13("--tls-min-version", &self.tls_min_version)?,
            suites: suites("--tls-cipher-suites", &self.tls_cipher_suites)?,
        })
    }
}

/// Whether the minimum version `oldest` is TLS 1.3. `what` names the flag or field in errors.
pub fn only_tls13(what: &str, oldest: &str) -> Result<bool> {
    match oldest {
        "" | "VersionTLS12" => Ok(false),
        "VersionTLS13" => Ok(true),
        "VersionTLS10" | "VersionTLS11" => {
            bail!("{what} {oldest}: TLS 1.2 is the oldest supported version")
        }
        _ => bail!("{what}: unknown tls version {oldest:?}"),
    }
}

/// The supported suites among `names`.
///
/// # Errors
/// If Go does not know a name either, or if no suite is left, since an empty list would mean all.
pub fn suites(what: &str, names: &[String]) -> Result<Vec<CipherSuite>> {
    let built = apiserver::server::tls::suites();
    let find = |name: &str| {
        // Go's older names omit the hash.
        let found = built.iter().find(|(known, ..)| known == name || *known == format!("{name}_SHA256"));
        found.map(|(_, suite, _)| *suite)
    };
    let found: Vec<CipherSuite> = names.iter().filter_map(|name| find(name.as_str())).collect();
    for name in names.iter().map(String::as_str).filter(|name| find(name).is_none()) {
        if found.is_empty() || !UNSUPPORTED.contains(&name) {
            let there: Vec<&str> = built.iter().map(|(name, ..)| name.as_str()).collect();
            bail!("{what}: {name} is not supported: choose from {}", there.join(", "));
        }
        warn(format!("{what}: {name} is not supported, and is not offered"));
    }
    Ok(found)
}
