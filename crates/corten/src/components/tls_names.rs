//! Versions and cipher suites of TLS by Go's names, as the components are given them.

use anyhow::{Result, bail};
use apiserver::server::tls::Agreement;
use rustls::CipherSuite;

use super::warnings::warn;

/// Go has these too. Lists for hardened machines name some of them, and to offer fewer is within what a list allows.
const UNBUILT: [&str; 16] = [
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
    /// The oldest version of TLS: VersionTLS12 or VersionTLS13
    #[arg(long, value_name = "VERSION", default_value = "VersionTLS12")]
    pub tls_min_version: String,
    /// Cipher suites of TLS 1.2 [default: all that there are]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub tls_cipher_suites: Vec<String>,
}

impl HandshakeFlags {
    /// What a handshake may agree on.
    pub fn agreement(&self) -> Result<Agreement> {
        Ok(Agreement {
            only_tls13: only_tls13("--tls-min-version", &self.tls_min_version)?,
            suites: suites("--tls-cipher-suites", &self.tls_cipher_suites)?,
        })
    }
}

/// Whether this oldest version is TLS 1.3. `what` is the flag or field, for errors.
pub fn only_tls13(what: &str, oldest: &str) -> Result<bool> {
    match oldest {
        "" | "VersionTLS12" => Ok(false),
        "VersionTLS13" => Ok(true),
        "VersionTLS10" | "VersionTLS11" => {
            bail!("{what} {oldest}: TLS 1.2 is the oldest version that is built")
        }
        _ => bail!("{what}: unknown tls version {oldest:?}"),
    }
}

/// Those of the named suites that are built.
///
/// # Errors
/// For a name that Go has not either, and if none is left: an empty list means all.
pub fn suites(what: &str, names: &[String]) -> Result<Vec<CipherSuite>> {
    let built = apiserver::server::tls::suites();
    let find = |name: &str| {
        // Go's older names leave the hash out.
        let found = built.iter().find(|(known, ..)| known == name || *known == format!("{name}_SHA256"));
        found.map(|(_, suite, _)| *suite)
    };
    let found: Vec<CipherSuite> = names.iter().filter_map(|name| find(name.as_str())).collect();
    for name in names.iter().map(String::as_str).filter(|name| find(name).is_none()) {
        if found.is_empty() || !UNBUILT.contains(&name) {
            let there: Vec<&str> = built.iter().map(|(name, ..)| name.as_str()).collect();
            bail!("{what}: {name} is not supported: there are {}", there.join(", "));
        }
        warn(format!("{what}: {name} is not supported, and is not offered"));
    }
    Ok(found)
}
