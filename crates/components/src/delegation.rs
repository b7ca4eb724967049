//! The flags for delegated authentication and authorization, from which a component's [`Guard`] is built.
//!
//! Client certificates are verified here, because that uses the API server's code, which `component-base` may
//! not depend on.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::authentication::v1::UserInfo;
use api::core::v1::ConfigMap;
use apimachinery::clock::Clock;
use apiserver::authentication::{request_header, x509};
use clap::Args;
use client::Client;
use component_base::guard::{self, Guard};
use component_base::reviews::{Lifetimes, TtlCache};
use http::{HeaderMap, StatusCode};
use process::text::read;
use process::world::World;
use settings::flag_values::duration;

use crate::flags::request_header::RequestHeaderFlags;
use crate::program::client_of;

/// How long the CAs read from the cluster are cached.
const CA_CACHE_TTL: Duration = Duration::from_secs(10);

#[derive(Args, Clone, Debug)]
pub struct DelegationFlags {
    /// The CA of client certificates
    #[arg(long, value_name = "FILE")]
    client_ca_file: Option<PathBuf>,
    #[command(flatten)]
    proxies: RequestHeaderFlags,
    /// Kubeconfig for TokenReview requests
    #[arg(long, value_name = "FILE")]
    authentication_kubeconfig: Option<PathBuf>,
    /// Do not look up missing CAs in the cluster's extension-apiserver-authentication ConfigMap
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_value_t = false, default_missing_value = "true", action = clap::ArgAction::Set)]
    authentication_skip_lookup: bool,
    /// Start even if the front proxy's CA cannot be read from the cluster
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    authentication_tolerate_lookup_failure: bool,
    /// Kubeconfig for SubjectAccessReview requests
    #[arg(long, value_name = "FILE")]
    authorization_kubeconfig: Option<PathBuf>,
    /// Paths that skip authorization; a trailing * matches any suffix
    #[arg(long, value_name = "PATHS", value_delimiter = ',', default_values = ["/healthz", "/readyz", "/livez"], value_parser = open_path)]
    authorization_always_allow_paths: Vec<String>,
    /// How long the result of a TokenReview is cached
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    authentication_token_webhook_cache_ttl: Duration,
    /// How long an 'allowed' response is cached
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    authorization_webhook_cache_authorized_ttl: Duration,
    /// How long a 'denied' response is cached
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    authorization_webhook_cache_unauthorized_ttl: Duration,
}

fn open_path(text: &str) -> Result<String> {
    if text.strip_suffix('*').unwrap_or(text).contains('*') {
        bail!("* is only allowed at the end");
    }
    Ok(text.to_owned())
}

impl DelegationFlags {
    /// Creates the guard of the component `name`, after the startup lookup that the flags may require.
    pub async fn guard(&self, name: &str, world: &World) -> Result<Guard> {
        let connect = |file: &Option<PathBuf>| file.as_deref().map(|file| client_of(file, name)).transpose();
        self.authorities()?;
        let authentication = connect(&self.authentication_kubeconfig)?;
        self.guard_with(authentication, connect(&self.authorization_kubeconfig)?, world).await
    }

    async fn guard_with(
        &self,
        authentication: Option<Client>,
        authorization: Option<Client>,
        world: &World,
    ) -> Result<Guard> {
        let certificates = Arc::new(ClientCertificates {
            flags: self.clone(),
            clock: world.clock.clone(),
            client: authentication.clone(),
            published: TtlCache::default(),
        });
        certificates.look_up().await?;
        Ok(Guard::new(guard::Config {
            always_allow_paths: self.authorization_always_allow_paths.clone(),
            certificates: Box::new(move |chain, headers| {
                let certificates = certificates.clone();
                Box::pin(async move { certificates.authenticate(&chain, &headers).await })
            }),
            authentication,
            authorization,
            lifetimes: Lifetimes {
                authenticated: self.authentication_token_webhook_cache_ttl,
                unauthenticated: self.authentication_token_webhook_cache_ttl,
                allowed: self.authorization_webhook_cache_authorized_ttl,
                denied: self.authorization_webhook_cache_unauthorized_ttl,
            },
        }))
    }

    /// Reads the CAs from their files.
    fn authorities(&self) -> Result<Authorities> {
        let pem = self.client_ca_file.as_deref().map(read).transpose()?;
        let certificates = pem.map(|pem| x509::Verifier::new(pem.as_bytes())).transpose();
        Ok(Authorities {
            certificates: certificates.context("reading the client CA")?,
            proxies: self.proxies.with_default_headers().verifier()?,
        })
    }
}

#[derive(Default)]
struct Authorities {
    certificates: Option<x509::Verifier>,
    /// Verifies front proxies, which authenticate the user themselves and name it in request headers.
    proxies: Option<request_header::Verifier>,
}

impl Authorities {
    /// The CAs that the API server trusts, from the ConfigMap that it publishes.
    async fn of_cluster(client: &Client, known: &TtlCache<BTreeMap<String, String>>) -> Result<Authorities> {
        let name = "extension-apiserver-authentication";
        let data = match known.get(name.as_bytes()) {
            Some(data) => data,
            None => {
                let published: ConfigMap = client.get("kube-system", name).await?;
                known.insert(name.as_bytes(), published.data.unwrap_or_default(), CA_CACHE_TTL)
            }
        };
        let list = |name: &str| {
            data.get(&format!("requestheader-{name}"))
                .map_or(Ok(Vec::new()), |json| serde_json::from_str(json))
        };
        let names = request_header::Names {
            username: list("username-headers")?,
            uid: list("uid-headers")?,
            group: list("group-headers")?,
            extra_prefix: list("extra-headers-prefix")?,
        };
        let allowed = list("allowed-names")?;
        let pem = |name: &str| data.get(name).map(String::as_bytes);
        let proxies =
            pem("requestheader-client-ca-file").map(|pem| request_header::Verifier::new(names, allowed, pem));
        let certificates = pem("client-ca-file").map(x509::Verifier::new).transpose()?;
        Ok(Authorities { certificates, proxies: proxies.transpose()? })
    }
}

/// Converts a user to the type that reviews use.
fn named(user: &apiserver::request::UserInfo) -> UserInfo {
    UserInfo {
        username: Some(user.name.clone()),
        groups: Some(user.groups.clone()),
        uid: (!user.uid.is_empty()).then(|| user.uid.clone()),
        extra: (!user.extra.is_empty()).then(|| user.extra.clone()),
    }
}

/// Authenticates client certificates and front proxies, with the API server's own verifiers.
struct ClientCertificates {
    flags: DelegationFlags,
    clock: Arc<dyn Clock>,
    /// Reads the cluster's CAs.
    client: Option<Client>,
    /// The cached ConfigMap with the cluster's CAs.
    published: TtlCache<BTreeMap<String, String>>,
}

impl ClientCertificates {
    /// Looks up the cluster's CAs at startup, and fails if that fails and the flags do not tolerate it. A
    /// missing ConfigMap is not a failure.
    pub async fn look_up(&self) -> Result<()> {
        let flags = &self.flags;
        let spared = flags.authentication_tolerate_lookup_failure
            || flags.authentication_skip_lookup
            || flags.proxies.requestheader_client_ca_file.is_some();
        let Some(client) = self.client.as_ref().filter(|_| !spared) else { return Ok(()) };
        match Authorities::of_cluster(client, &self.published).await {
            Err(error) if !error.downcast_ref::<client::Error>().is_some_and(client::Error::is_not_found) => {
                Err(error.context(
                    "looking up the cluster's client CAs, with --authentication-tolerate-lookup-failure=false",
                ))
            }
            _ => Ok(()),
        }
    }

    /// The CAs from the files, and from the cluster for those that no flag sets. The files are read on every
    /// call.
    async fn authorities(&self) -> Result<Authorities> {
        let given = self.flags.authorities()?;
        let lacks = given.certificates.is_none() || given.proxies.is_none();
        let Some(client) = self.client.as_ref().filter(|_| lacks && !self.flags.authentication_skip_lookup)
        else {
            return Ok(given);
        };
        let published = Authorities::of_cluster(client, &self.published)
            .await
            .inspect_err(|error| tracing::warn!("looking up the cluster's client CAs: {error:#}"))
            .unwrap_or_default();
        Ok(Authorities {
            certificates: given.certificates.or(published.certificates),
            proxies: given.proxies.or(published.proxies),
        })
    }

    /// Implements [`guard::CertificateAuthenticator`]. A front proxy's headers come before its own
    /// certificate.
    async fn authenticate(
        &self,
        chain: &Arc<[Vec<u8>]>,
        headers: &HeaderMap,
    ) -> Result<Option<UserInfo>, StatusCode> {
        let Authorities { certificates, proxies } = self.authorities().await.map_err(|error| {
            tracing::warn!("reading the client CAs: {error:#}");
            StatusCode::INTERNAL_SERVER_ERROR
        })?;
        // The headers of a client that is not a front proxy are ignored.
        let proxied =
            proxies.and_then(|proxies| proxies.authenticate(chain, headers, self.clock.now()).ok()?);
        let user = match certificates {
            Some(verifier) if proxied.is_none() => {
                verifier.authenticate(chain, self.clock.now()).map_err(|_| StatusCode::UNAUTHORIZED)?
            }
            _ => proxied,
        };
        Ok(user.map(|user| named(&user)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use clap::Parser;
    use futures::future::BoxFuture;
    use http::Request;
    use rcgen::{CertificateParams, CertifiedIssuer, DnType, KeyPair};

    use super::*;

    #[derive(Parser)]
    struct Program {
        #[command(flatten)]
        flags: DelegationFlags,
    }

    /// An API server that counts requests. Any token except `wrong` belongs to `u`, who may get `/metrics`.
    #[derive(Default)]
    struct CountingServer(AtomicUsize);

    impl client::Transport for CountingServer {
        fn send(
            &self,
            request: Request<bytes::Bytes>,
        ) -> BoxFuture<'static, Result<http::Response<client::Body>, client::TransportError>> {
            self.0.fetch_add(1, Ordering::Relaxed);
            let mut review: serde_json::Value = serde_json::from_slice(request.body()).unwrap();
            review["status"] = if review["spec"]["token"].is_string() {
                serde_json::json!({"authenticated": review["spec"]["token"] != "wrong", "user": {"username": "u"}})
            } else {
                serde_json::json!({"allowed": review["spec"]["nonResourceAttributes"]["path"] == "/metrics"})
            };
            Box::pin(std::future::ready(Ok(http::Response::new(client::full_body(review.to_string())))))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reviews_hold_for_a_while() {
        let server = Arc::new(CountingServer::default());
        let client = Client::new(server.clone(), "test");
        let flags = Program::parse_from(["", "--authorization-webhook-cache-unauthorized-ttl=1m"]).flags;
        let guard = flags.guard_with(Some(client.clone()), Some(client), &World::real()).await.unwrap();
        let chain: Arc<[Vec<u8>]> = Vec::new().into();
        let check = async |header: &str, path: &str| {
            let request = Request::get(path).header(http::header::AUTHORIZATION, header).body(()).unwrap();
            let result = guard.check(&request, &chain).await;
            (result, server.0.load(Ordering::Relaxed))
        };
        assert_eq!(check("Bearer a", "/metrics").await, (Ok(()), 2));
        assert_eq!(check("Bearer a", "/metrics").await, (Ok(()), 2));
        assert_eq!(check("Bearer b", "/metrics").await, (Ok(()), 3));
        assert_eq!(check("Bearer a", "/other").await, (Err(StatusCode::FORBIDDEN), 4));
        assert_eq!(check("Bearer a", "/other").await, (Err(StatusCode::FORBIDDEN), 4));
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!(check("Bearer a", "/metrics").await, (Ok(()), 6));
        assert_eq!(check("Bearer a", "/other").await, (Err(StatusCode::FORBIDDEN), 6));
    }

    #[tokio::test]
    async fn masters_of_the_authority_that_the_file_has_now() {
        let [old, new] = [(); 2].map(|()| {
            let mut params = CertificateParams::default();
            params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
        });
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, old.pem()).unwrap();
        let flags = Program::parse_from(["", "--client-ca-file", file.path().to_str().unwrap()]).flags;
        let guard = flags.guard("test", &World::real()).await.unwrap();
        let check = async |issuer: &CertifiedIssuer<'_, KeyPair>, group: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::OrganizationName, group);
            let certificate = params.signed_by(&KeyPair::generate().unwrap(), issuer).unwrap();
            guard.check(&Request::new(()), &[certificate.der().to_vec()].into()).await
        };
        assert_eq!(check(&old, "system:masters").await, Ok(()));
        assert_eq!(check(&old, "others").await, Err(StatusCode::FORBIDDEN));
        std::fs::write(&file, new.pem()).unwrap();
        assert_eq!(check(&old, "system:masters").await, Err(StatusCode::UNAUTHORIZED));
        assert_eq!(check(&new, "system:masters").await, Ok(()));
    }

    #[tokio::test]
    async fn pages_that_are_open() {
        let check = async |given: Option<&str>, path: &str, expect: bool| {
            let flag = given.map(|paths| format!("--authorization-always-allow-paths={paths}"));
            let flags = Program::parse_from([""].into_iter().chain(flag.as_deref())).flags;
            let guard = flags.guard("test", &World::real()).await.unwrap();
            let request = Request::get(path).body(()).unwrap();
            let result = guard.check(&request, &Vec::new().into()).await;
            assert_eq!(result.is_ok(), expect, "{given:?} {path}");
        };
        for (given, path, expect) in [
            (None, "/livez", true),
            (None, "/livez/x", false),
            (None, "/metrics", false),
            (Some("/healthz,/metrics"), "/metrics", true),
            (Some("metrics"), "/metrics", true),
            (Some("/metrics"), "/healthz", false),
            (Some("/debug/*"), "/debug/explain-pod/a/b", true),
            (Some("/debug/*"), "/debug", false),
            (Some(""), "/healthz", false),
        ] {
            check(given, path, expect).await;
        }
        assert!(Program::try_parse_from(["", "--authorization-always-allow-paths=/*/x"]).is_err());
    }

    /// An API server that responds to every request with this code and reason.
    struct FailingServer(u16, &'static str);

    impl client::Transport for FailingServer {
        fn send(
            &self,
            _: Request<bytes::Bytes>,
        ) -> BoxFuture<'static, Result<http::Response<client::Body>, client::TransportError>> {
            let status = serde_json::json!({"apiVersion": "v1", "kind": "Status", "status": "Failure", "code": self.0, "reason": self.1});
            let response =
                http::Response::builder().status(self.0).body(client::full_body(status.to_string()));
            Box::pin(std::future::ready(Ok(response.unwrap())))
        }
    }

    #[tokio::test]
    async fn credentials_on_an_open_page() {
        let server = Arc::new(CountingServer::default());
        let there = Client::new(server.clone(), "test");
        let away = Client::new(Arc::new(FailingServer(503, "ServiceUnavailable")), "test");
        for (requested, header, path, expect, requests) in [
            (Some(&there), "", "/healthz", Ok(()), 0),
            (Some(&there), "Bearer good", "/healthz", Ok(()), 1),
            (Some(&there), "Bearer wrong", "/healthz", Err(StatusCode::UNAUTHORIZED), 1),
            (Some(&away), "Bearer wrong", "/healthz", Ok(()), 0),
            (Some(&away), "Bearer wrong", "/metrics", Err(StatusCode::INTERNAL_SERVER_ERROR), 0),
            (None, "Bearer wrong", "/healthz", Ok(()), 0),
            (None, "Bearer wrong", "/metrics", Err(StatusCode::FORBIDDEN), 0),
        ] {
            let flags = Program::parse_from([""]).flags;
            let guard = flags.guard_with(requested.cloned(), None, &World::real()).await.unwrap();
            let request = Request::get(path).header(http::header::AUTHORIZATION, header).body(()).unwrap();
            let result = guard.check(&request, &Vec::new().into()).await;
            assert_eq!((result, server.0.swap(0, Ordering::Relaxed)), (expect, requests), "{header} {path}");
        }
    }

    #[tokio::test]
    async fn a_lookup_that_must_succeed() {
        for (tolerated, server, expect) in [
            (true, FailingServer(403, "Forbidden"), true),
            (false, FailingServer(403, "Forbidden"), false),
            (false, FailingServer(404, "NotFound"), true),
        ] {
            let flag = format!("--authentication-tolerate-lookup-failure={tolerated}");
            let flags = Program::parse_from(["", flag.as_str()]).flags;
            let client = Client::new(Arc::new(server), "test");
            assert_eq!(flags.guard_with(Some(client), None, &World::real()).await.is_ok(), expect, "{flag}");
        }
    }
}
