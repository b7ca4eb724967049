//! The API server's credentials for admission webhooks: users of a kubeconfig, selected by the webhook's host
//! (upstream's `util/webhook/authentication.go`).

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};

use client::{Access, Secret};
use ordered::CollectOrdered;
use rustls::{client::ResolvesClientCert, sign::CertifiedKey};

use crate::connection::trust;

/// A user's credential: a certificate, a token, both, or an exec plugin that issues tokens.
#[derive(Debug)]
pub struct Credential {
    pub identity: Option<Arc<dyn ResolvesClientCert>>,
    /// Provides the current `Authorization` header and the impersonation settings.
    pub access: Access,
}

/// A certificate and key that are reloaded from their files.
struct ReloadingCertificate {
    secrets: [Secret; 2],
    /// The last valid file contents, and their parsed form.
    last: Mutex<([String; 2], Arc<dyn ResolvesClientCert>)>,
}

impl ReloadingCertificate {
    fn new(secrets: [Secret; 2]) -> Result<Self, String> {
        let texts = Self::read(&secrets)?;
        let identity = trust::identity(&texts[0], &texts[1])?;
        Ok(Self { secrets, last: Mutex::new((texts, identity)) })
    }

    fn read([certificate, key]: &[Secret; 2]) -> Result<[String; 2], String> {
        let pem = |secret: &Secret, what: &str| {
            let bytes = secret.read(what).map_err(|e| go_compat::with_causes(&e))?;
            Ok::<_, String>(String::from_utf8_lossy(&bytes).into_owned())
        };
        Ok([pem(certificate, "a certificate")?, pem(key, "its key")?])
    }
}

impl std::fmt::Debug for ReloadingCertificate {
    /// Omits the file contents.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.secrets.fmt(f)
    }
}

impl ResolvesClientCert for ReloadingCertificate {
    /// Returns the same `Arc` while the files are unchanged, so that connections stay open.
    fn resolve(&self, hints: &[&[u8]], schemes: &[rustls::SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let texts = Self::read(&self.secrets);
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(texts) = texts.ok().filter(|texts| *texts != last.0)
            && let Ok(identity) = trust::identity(&texts[0], &texts[1])
        {
            *last = (texts, identity);
        }
        last.1.resolve(hints, schemes)
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// The users of a file.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    users: BTreeMap<String, Arc<Credential>>,
    /// The current context's user, used if no name matches.
    current: Option<String>,
}

impl Credentials {
    /// Parses a kubeconfig. Paths in it are relative to `directory`.
    ///
    /// # Errors
    /// If it, or a certificate that it names, cannot be read.
    pub fn read(text: &str, directory: &Path) -> Result<Self, String> {
        let (users, current) = Access::users(text, directory).map_err(|e| go_compat::with_causes(&e))?;
        let users = users.into_iter().map(|(name, access)| {
            let identity = match (&access.client_certificate, &access.client_key) {
                (Some(certificate), Some(key)) => {
                    Some(Arc::new(ReloadingCertificate::new([certificate.clone(), key.clone()])?) as _)
                }
                _ => None,
            };
            Ok::<_, String>((name, Arc::new(Credential { identity, access })))
        });
        Ok(Self { users: users.try_collect_map()?, current })
    }

    /// The user for a host. The names tried are `host:port`, its `*.` wildcards, both without the port if
    /// that is 443, then `*`, and finally the current context's user.
    pub fn of(&self, host: &str, port: u16) -> Option<&Arc<Credential>> {
        let named = |target: &str| {
            let parts =
                target.match_indices('.').map(|(at, _)| format!("*{}", target.get(at..).unwrap_or_default()));
            std::iter::once(target.to_owned()).chain(parts).find_map(|name| self.users.get(&name))
        };
        named(&format!("{host}:{port}"))
            .or_else(|| if port == 443 { named(host) } else { None })
            .or_else(|| self.users.get("*"))
            .or_else(|| self.users.get(self.current.as_ref()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_as_its_file_has_it_now() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("both.pem");
        let write = || {
            let made = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap();
            std::fs::write(&file, made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();
            made.cert.der().clone()
        };
        write();
        let renewed =
            ReloadingCertificate::new([Secret::File(file.clone()), Secret::File(file.clone())]).unwrap();
        let shown = || renewed.resolve(&[], &[]).unwrap();
        assert!(Arc::ptr_eq(&shown(), &shown()));
        let second = [write()];
        assert_eq!(shown().cert, second);
        std::fs::write(&file, "half").unwrap();
        assert_eq!(shown().cert, second);
    }

    /// Rows of upstream's `authentication_test.go`.
    #[test]
    fn hosts() {
        let check = |users: &[&str], host: &str, port: u16, expect: Option<&str>| {
            let users: Vec<String> = users
                .iter()
                .map(|name| format!("- name: \"{name}\"\n  user: {{token: \"{name}\"}}\n"))
                .collect();
            let text = format!(
                "contexts:\n- {{name: c, context: {{user: current}}}}\ncurrent-context: c\nusers:\n{}",
                users.concat()
            );
            let read = Credentials::read(&text, Path::new("")).unwrap();
            let found = read.of(host, port).map(|found| found.access.bearer().unwrap().unwrap());
            let found = found.map(|value| value.to_str().unwrap().trim_start_matches("Bearer ").to_owned());
            assert_eq!(found.as_deref(), expect, "{users:?} {host}:{port}");
        };
        check(&["foo.com:1", "*"], "foo.com", 1, Some("foo.com:1"));
        check(&["foo.com", "*"], "foo.com", 443, Some("foo.com"));
        check(&["foo.com", "*"], "foo.com", 1, Some("*"));
        check(&["*.com", "*.foo.com"], "bar.foo.com", 443, Some("*.foo.com"));
        check(&["*.com", "*.foo.com:443"], "bar.foo.com", 443, Some("*.foo.com:443"));
        check(&["*.com"], "bar.foo.com", 443, Some("*.com"));
        check(&["*.svc:8443"], "hook.n.svc", 8443, Some("*.svc:8443"));
        check(&["com"], "foo.com", 443, None);
        check(&["com", "current"], "foo.com", 443, Some("current"));
    }
}
