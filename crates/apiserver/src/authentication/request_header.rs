//! Front proxy authentication: a proxy names the user in headers (upstream's
//! `authentication/request/headerrequest`). The headers are trusted only if the proxy presents a certificate
//! from the front proxy CA with an allowed name.

use std::sync::Arc;

use go_compat::pem;
use http::HeaderMap;
use jiff::Timestamp;

use super::{UserInfo, authenticated, x509};

/// The header names, in lower case: `--requestheader-*-headers` and `--requestheader-extra-headers-prefix`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// The first non-empty header wins.
    pub username: Vec<String>,
    pub uid: Vec<String>,
    pub group: Vec<String>,
    pub extra_prefix: Vec<String>,
}

/// Verifies a front proxy and reads its headers.
pub struct Verifier {
    names: Names,
    /// The common names allowed in a proxy's certificate; any if empty.
    allowed: Vec<String>,
    ca: x509::Verifier,
}

/// Invalid `--requestheader-*` flags.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("empty header {0:?}")]
    Empty(String),
    #[error(transparent)]
    Authority(#[from] x509::Error),
}

impl Verifier {
    /// `ca_pem` is the front proxy CA (`--requestheader-client-ca-file`).
    ///
    /// # Errors
    /// If a header name is empty, or the bundle has no certificate.
    pub fn new(names: Names, allowed: Vec<String>, ca_pem: &[u8]) -> Result<Self, Error> {
        let tidy = |list: Vec<String>| -> Result<Vec<String>, Error> {
            let one = |name: String| match name.trim() {
                "" => Err(Error::Empty(name)),
                trimmed => Ok(trimmed.to_owned()),
            };
            list.into_iter().map(one).collect()
        };
        let names = Names {
            username: tidy(names.username)?,
            uid: tidy(names.uid)?,
            group: tidy(names.group)?,
            extra_prefix: tidy(names.extra_prefix)?,
        };
        Ok(Self { names, allowed, ca: x509::Verifier::new(ca_pem)? })
    }

    pub fn names(&self) -> &Names {
        &self.names
    }

    pub fn allowed(&self) -> &[String] {
        &self.allowed
    }

    /// Replaces the front proxy CA bundle.
    ///
    /// # Errors
    /// If it contains no certificate.
    pub fn rotate(&self, ca_pem: &[u8]) -> Result<(), x509::Error> {
        self.ca.rotate(ca_pem)
    }

    /// The DER subjects of the front proxy CAs.
    pub fn subjects(&self) -> Vec<Vec<u8>> {
        self.ca.subjects()
    }

    pub fn ca_pem(&self) -> String {
        self.ca.ca_pem()
    }

    /// The user that a proxy names. `None` if no header names a user. `Err` if one does and the sender is not
    /// a trusted proxy.
    pub fn authenticate(
        &self,
        chain: &Arc<[Vec<u8>]>,
        headers: &HeaderMap,
        now: Timestamp,
    ) -> Result<Option<Arc<UserInfo>>, String> {
        // Check the headers first: most requests have none, and verifying a chain is expensive.
        let Some(user) = self.read(headers) else { return Ok(None) };
        let proxy = self.ca.authenticate(chain, now)?;
        let name = proxy.as_ref().map_or("", |proxy| &proxy.name);
        if !self.allowed.is_empty() && !self.allowed.iter().any(|allowed| allowed == name) {
            return Err(format!("x509: subject with cn={name} is not in the allowed list"));
        }
        Ok(Some(authenticated(user)))
    }

    /// Whether a certificate from this client CA bundle (PEM) would also be trusted as a front proxy.
    pub fn takes_for_proxies(&self, clients: &[u8]) -> bool {
        let own = pem::blocks(self.ca_pem().as_bytes());
        let is_own = |block: &pem::Block| own.iter().any(|own| own.content == block.content);
        self.allowed.is_empty() && pem::blocks(clients).iter().any(is_own)
    }

    /// Removes all front proxy headers, because extension servers trust them on forwarded requests.
    pub fn strip(&self, headers: &mut HeaderMap) {
        let Names { username, uid, group, extra_prefix } = &self.names;
        let prefixes: Vec<String> = extra_prefix.iter().map(|prefix| prefix.to_ascii_lowercase()).collect();
        let extra =
            headers.keys().filter(|name| prefixes.iter().any(|prefix| name.as_str().starts_with(prefix)));
        let extra: Vec<String> = extra.map(ToString::to_string).collect();
        for name in [username, uid, group, &extra].into_iter().flatten() {
            headers.remove(name);
        }
    }

    fn read(&self, headers: &HeaderMap) -> Option<UserInfo> {
        let text = |value: &http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        let first = |names: &[String]| {
            names.iter().filter_map(|name| headers.get(name).map(text)).find(|value| !value.is_empty())
        };
        let mut user = UserInfo::new(first(&self.names.username)?, &[]);
        user.uid = first(&self.names.uid).unwrap_or_default();
        for name in &self.names.group {
            user.groups.extend(headers.get_all(name).iter().map(text).filter(|group| !group.is_empty()));
        }
        for prefix in &self.names.extra_prefix {
            let prefix = prefix.to_ascii_lowercase();
            for name in headers.keys() {
                if let Some(key) = name.as_str().strip_prefix(&*prefix) {
                    let values = headers.get_all(name).iter().map(text);
                    user.extra.entry(apimachinery::percent::decode_or_keep(key)).or_default().extend(values);
                }
            }
        }
        Some(user)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    };

    use super::*;

    struct Authority(Issuer<'static, KeyPair>, String);

    impl Authority {
        fn new() -> Self {
            let key = KeyPair::generate().unwrap();
            let mut params = CertificateParams::default();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let pem = params.self_signed(&key).unwrap().pem();
            Self(Issuer::new(params, key), pem)
        }

        fn chain(&self, name: &str) -> Arc<[Vec<u8>]> {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            let leaf = params.signed_by(&KeyPair::generate().unwrap(), &self.0).unwrap();
            [leaf.der().to_vec()].into()
        }
    }

    #[test]
    fn proxies() {
        let (front, other) = (Authority::new(), Authority::new());
        let list = |names: &[&str]| names.iter().map(|n| n.to_string()).collect::<Vec<_>>();
        let names = Names {
            username: list(&["X-Remote-User", "X-User"]),
            uid: list(&["X-Remote-Uid"]),
            group: list(&["X-Remote-Group"]),
            extra_prefix: list(&["X-Remote-Extra-"]),
        };
        let verifier =
            Verifier::new(names.clone(), list(&["front-proxy-client"]), front.1.as_bytes()).unwrap();
        let any = Verifier::new(names, Vec::new(), front.1.as_bytes()).unwrap();
        let jane = [
            ("x-remote-user", "jane"),
            ("x-remote-group", "a"),
            ("x-remote-group", "b"),
            ("x-remote-uid", "7"),
            ("x-remote-extra-scopes.example%2eorg%2Fx", "view"),
        ];
        let check = |verifier: &Verifier, chain: &Arc<[Vec<u8>]>, headers: &[(&'static str, &str)]| {
            let mut map = HeaderMap::new();
            for (name, value) in headers {
                map.append(http::HeaderName::from_bytes(name.as_bytes()).unwrap(), value.parse().unwrap());
            }
            let now = "2026-06-01T00:00:00Z".parse().unwrap();
            verifier.authenticate(chain, &map, now).map(|user| {
                let user = user?;
                let extra: Vec<_> = user.extra.iter().map(|(k, v)| format!("{k}={}", v.join("+"))).collect();
                Some(format!("{} {} {} {}", user.name, user.uid, user.groups.join(","), extra.join(" ")))
            })
        };
        let whole = "jane 7 a,b,system:authenticated scopes.example.org/x=view";
        let good = front.chain("front-proxy-client");
        assert_eq!(check(&verifier, &good, &jane), Ok(Some(whole.into())));
        assert_eq!(
            check(&verifier, &good, &[("x-user", "joe"), ("x-remote-user", "")]),
            Ok(Some("joe  system:authenticated ".into()))
        );
        assert_eq!(check(&verifier, &good, &jane[1..]), Ok(None), "no user is named");
        assert_eq!(check(&any, &front.chain("x"), &jane), Ok(Some(whole.into())));
        let refused = check(&verifier, &front.chain("x"), &jane);
        assert_eq!(refused, Err("x509: subject with cn=x is not in the allowed list".into()));
        for chain in [other.chain("front-proxy-client"), [].into()] {
            assert!(check(&verifier, &chain, &jane).is_err());
        }
    }
}
