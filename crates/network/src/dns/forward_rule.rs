//! Parses the name servers and options of CoreDNS's plugin `forward`. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};

use super::corefile::{Directive, MOUNT};
use super::over_tls::TlsSettings;

/// Options that change neither which servers may see a query, nor how it is protected.
const TUNING: [&str; 15] = [
    "expire",
    "failfast_all_unhealthy_upstreams",
    "failover",
    "force_tcp",
    "health_check",
    "max_age",
    "max_concurrent",
    "max_connect_attempts",
    "max_fails",
    "max_idle_conns",
    "next",
    "next_on_nodata",
    "policy",
    "prefer_udp",
    "read_timeout",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameServer {
    pub address: SocketAddr,
    pub tls: Option<TlsSettings>,
}

/// The block of a `forward` rule.
#[derive(Default)]
pub struct ForwardOptions<'a> {
    server_name: Option<&'a str>,
    authorities: Option<Vec<CertificateDer<'static>>>,
    /// The zones that the rule leaves to later ones.
    pub exceptions: Vec<&'a str>,
    /// The keys of the ConfigMap that it has read.
    pub files: Vec<&'a str>,
    pub ignored: Vec<&'a Directive>,
    /// The first option without which no query may be sent, and what is wrong with it.
    pub error: Option<(&'a Directive, String)>,
}

impl<'a> ForwardOptions<'a> {
    /// `data` is the ConfigMap's.
    pub fn parse(block: &'a [Directive], data: &BTreeMap<String, String>) -> ForwardOptions<'a> {
        let mut options = ForwardOptions::default();
        for option in block {
            if let Err(error) = options.read(option, data) {
                options.error.get_or_insert((option, error));
            }
        }
        options
    }

    fn read(&mut self, option: &'a Directive, data: &BTreeMap<String, String>) -> Result<(), String> {
        match Vec::from_iter(option.words.iter().map(String::as_str)).as_slice() {
            ["except", zones @ ..] => self.exceptions.extend(zones),
            ["tls_servername", name] => self.server_name = Some(*name),
            ["tls"] => {}
            ["tls", file] => {
                let key = file.strip_prefix(MOUNT).unwrap_or_default();
                let pem = data
                    .get(key)
                    .ok_or_else(|| format!("the file {file} is not read; only {MOUNT}KEY is"))?;
                self.files.push(key);
                let all = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().ok();
                let all = all.filter(|all| !all.is_empty());
                self.authorities = Some(all.ok_or_else(|| format!("{file} has no certificates in PEM"))?);
            }
            ["tls", ..] => return Err("client certificates are not supported".to_owned()),
            [name, ..] if TUNING.contains(name) => self.ignored.push(option),
            words => return Err(format!("the option {} is not supported", words.join(" "))),
        }
        Ok(())
    }

    /// `[dns://]ADDRESS[:PORT]`, or `tls://ADDRESS[%NAME][:PORT]`.
    pub fn server(&self, text: &str) -> Result<NameServer, String> {
        let invalid = || format!("{text}: expected ADDRESS or ADDRESS:PORT, with or without tls://");
        let Some(rest) = text.strip_prefix("tls://") else {
            let text = text.strip_prefix("dns://").unwrap_or(text);
            let address = address(text, 53).or_else(|| super::parse_name_server(text)).ok_or_else(invalid)?;
            return Ok(NameServer { address, tls: None });
        };
        let (rest, name) = match rest.split_once('%') {
            Some((ip, tail)) => {
                let (name, port) = tail.split_at(tail.find([':', ']']).unwrap_or(tail.len()));
                (format!("{ip}{port}"), Some(name))
            }
            None => (rest.to_owned(), self.server_name),
        };
        let address = address(&rest, 853).ok_or_else(invalid)?;
        let server_name = match name {
            Some(name) => {
                ServerName::try_from(name.to_owned()).map_err(|_| format!("{name} is not a host name"))?
            }
            None => address.ip().into(),
        };
        Ok(NameServer {
            address,
            tls: Some(TlsSettings { server_name, authorities: self.authorities.clone() }),
        })
    }
}

fn address(text: &str, default_port: u16) -> Option<SocketAddr> {
    let ip = || text.trim_matches(['[', ']']).parse::<IpAddr>().ok();
    text.parse().ok().or_else(|| Some(SocketAddr::new(ip()?, default_port)))
}
