//! Fetches manifests and blobs from a registry or its mirrors, and resumes broken transfers.

mod attempts;
mod auth;
mod hosts;
mod reply;
mod rewrite;
mod session;
mod token;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use cri::v1::AuthConfig;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Method, header};
use ordered::StableSort;
use tokio::sync::mpsc;
use url::{Position, Url};

use self::attempts::Attempts;
use self::reply::Reply;
pub use self::rewrite::Rewrites;
use self::session::Session;
use crate::manifest::{ACCEPT, Descriptor, MAX_DOCUMENT_BYTES};
use crate::reference::{DOCKER_HUB, Version};
use crate::{Credentials, Digest, Error, Limits, Reference, Result};

/// How one pull reaches registries. The fields are those of [`crate::Config`], with the pull's own credentials.
pub struct Access {
    pub auth: Option<AuthConfig>,
    pub hosts_dirs: Vec<PathBuf>,
    pub credentials: BTreeMap<String, Credentials>,
    /// What `/` is to the paths in a `hosts.toml`, for a pull on behalf of a node with another root directory.
    pub root: Option<PathBuf>,
}

/// One repository, for the time of one pull.
pub struct Repository {
    reference: Reference,
    sessions: Vec<Session>,
    /// The session that responded last. It is asked first, so that a dead mirror costs its timeout only once.
    preferred: AtomicUsize,
    limits: Limits,
}

/// The part of a blob that is still to come, and where it goes.
pub struct Transfer<'a> {
    pub offset: u64,
    pub sink: mpsc::Sender<Bytes>,
    /// Called with each new offset.
    pub progress: &'a (dyn Fn(u64) + Sync),
}

impl Repository {
    /// Reads the registry's settings from disk, and finds out which endpoints speak TLS.
    pub async fn connect(reference: &Reference, access: Access, limits: Limits) -> Result<Repository> {
        let owned = reference.clone();
        let read = move || {
            let session = |mut endpoint: hosts::Endpoint| {
                access.root.iter().for_each(|root| endpoint.move_files_below(root));
                Session::new(endpoint, &access, &limits, &owned.repository)
            };
            hosts::endpoints(&access.hosts_dirs, &owned.registry)?.into_iter().map(session).collect()
        };
        let sessions: Result<Vec<Session>> = linux::run_blocking(read).await;
        let mut sessions = sessions?;
        for session in &mut sessions {
            session.choose_scheme().await;
        }
        Ok(Repository { reference: reference.clone(), sessions, preferred: AtomicUsize::new(0), limits })
    }

    fn url(&self, session: &Session, kind: &str, name: &dyn std::fmt::Display) -> Url {
        let (mut url, registry) = (session.endpoint.url.clone(), self.reference.registry.as_str());
        url.set_path(&format!("{}/{}/{kind}/{name}", url.path().trim_end_matches('/'), session.repository));
        let host = &url[Position::BeforeHost..Position::AfterPort];
        // A mirror may serve several registries.
        if host != registry && (registry, host) != (DOCKER_HUB, hosts::DOCKER_HUB_HOST) {
            url.query_pairs_mut().append_pair("ns", registry);
        }
        url
    }

    fn attempts(&self, resolves_tag: bool) -> Attempts<'_> {
        let is_able = |session: &Session| {
            if resolves_tag { session.endpoint.can_resolve } else { session.endpoint.can_pull }
        };
        let mut able: Vec<_> =
            self.sessions.iter().enumerate().filter(|(_, session)| is_able(session)).collect();
        // A mirror that may only pull has not been asked yet, and keeps its place.
        let preferred = self.preferred.load(Ordering::Relaxed);
        able.stable_sort_by_key(|(index, session)| *index < preferred && session.endpoint.can_resolve);
        Attempts::new(able, self.limits.retry_delay)
    }

    /// Asks the endpoints for something small.
    async fn first_success<'a, T>(
        &'a self,
        resolves_tag: bool,
        ask: impl Fn(&'a Session) -> BoxFuture<'a, Result<T>>,
    ) -> Result<T> {
        let mut attempts = self.attempts(resolves_tag);
        loop {
            let (index, session) = attempts.next_session().await?;
            match ask(session).await {
                Ok(found) => {
                    self.preferred.fetch_max(index, Ordering::Relaxed);
                    return Ok(found);
                }
                Err(error) => {
                    let may_retry = is_transient(&error);
                    attempts.record_failure(error, may_retry);
                }
            }
        }
    }

    async fn request_manifest(
        &self,
        session: &Session,
        method: Method,
        version: &Version,
    ) -> Result<(Reply, Option<Digest>)> {
        let headers = HeaderMap::from_iter([(header::ACCEPT, HeaderValue::from_static(ACCEPT))]);
        let reply = session.request(method, &self.url(session, "manifests", version), headers).await?;
        let digest = match version {
            Version::Digest(digest) => Some(*digest),
            Version::Tag(_) => reply.header("docker-content-digest").and_then(|digest| digest.parse().ok()),
        };
        Ok((reply, digest))
    }

    /// The manifest's digest, if the registry tells it. Docker Hub does not count this against its rate limit.
    pub async fn head(&self, version: &Version) -> Result<Option<Digest>> {
        let resolves_tag = matches!(version, Version::Tag(_));
        self.first_success(resolves_tag, |session| {
            Box::pin(async move { Ok(self.request_manifest(session, Method::HEAD, version).await?.1) })
        })
        .await
    }

    /// A manifest or an index, verified against the digest that was asked for or that the registry states.
    pub async fn manifest(&self, version: &Version) -> Result<Vec<u8>> {
        self.first_success(matches!(version, Version::Tag(_)), |session| {
            Box::pin(async move {
                let (mut reply, digest) = self.request_manifest(session, Method::GET, version).await?;
                let bytes = reply.bytes(MAX_DOCUMENT_BYTES).await?;
                // The digest of a schema 1 manifest leaves out its signature. The parser refuses it.
                let is_signed = reply.header("content-type").is_some_and(|kind| kind.contains("prettyjws"));
                match digest {
                    Some(_) if is_signed => Err(Error::Content(
                        "schema 1 is not supported; push the image again with a current tool".into(),
                    )),
                    Some(digest) => digest.verify(Digest::of(&bytes), "manifest digest").map(|()| bytes),
                    None => Ok(bytes),
                }
            })
        })
        .await
    }

    async fn request_blob(&self, session: &Session, blob: &Descriptor, offset: u64) -> Result<Reply> {
        let mut headers = HeaderMap::new();
        let accept =
            if blob.media_type.is_empty() { "*/*".into() } else { format!("{}, */*", blob.media_type) };
        let range = (offset > 0).then(|| (header::RANGE, format!("bytes={offset}-")));
        for (name, value) in range.into_iter().chain([(header::ACCEPT, accept)]) {
            headers.extend(HeaderValue::from_bytes(value.as_bytes()).ok().map(|value| (name, value)));
        }
        session.request(Method::GET, &self.url(session, "blobs", &blob.digest), headers).await
    }

    /// A verified blob that fits into memory.
    pub async fn small_blob(&self, blob: &Descriptor) -> Result<Vec<u8>> {
        self.first_success(false, |session| {
            Box::pin(async move {
                let mut reply = self.request_blob(session, blob, 0).await?;
                let bytes = reply.bytes(MAX_DOCUMENT_BYTES).await?;
                blob.verify(&bytes).map(|()| bytes)
            })
        })
        .await
    }

    /// Sends the rest of a blob, unverified, and stops early if the receiver is dropped.
    pub async fn download(&self, blob: &Descriptor, mut transfer: Transfer<'_>) -> Result<()> {
        let mut attempts = self.attempts(false);
        loop {
            let ((_, session), before) = (attempts.next_session().await?, transfer.offset);
            let Err(error) = self.download_from(session, blob, &mut transfer).await else { return Ok(()) };
            let may_retry = matches!(error, Error::Unavailable(_));
            if may_retry && transfer.offset > before {
                tracing::debug!("resuming {} at byte {}: {error}", blob.digest, transfer.offset);
                attempts.record_progress();
            } else {
                attempts.record_failure(error, may_retry);
            }
        }
    }

    async fn download_from(
        &self,
        session: &Session,
        blob: &Descriptor,
        transfer: &mut Transfer<'_>,
    ) -> Result<()> {
        if transfer.offset == blob.size {
            return Ok(());
        }
        let mut reply = self.request_blob(session, blob, transfer.offset).await?;
        // A server may ignore the range and start again, or send the range with the status 200.
        let mut position = 0;
        if let Some(range) = reply.header("content-range") {
            let start =
                range.strip_prefix("bytes").and_then(|rest| rest.get(1..)?.split_once('-')?.0.parse().ok());
            position = start
                .filter(|start| *start <= transfer.offset)
                .ok_or_else(|| Error::Content("the registry sent a range that was not asked for".into()))?;
        } else if reply.response.status() == http::StatusCode::PARTIAL_CONTENT {
            position = transfer.offset;
        }
        while let Some(chunk) = reply.chunk().await? {
            position += chunk.len() as u64;
            if position > blob.size {
                return Err(Error::Content(format!(
                    "wrong size: the registry sends more than {} bytes",
                    blob.size
                )));
            }
            if position > transfer.offset {
                let new = chunk.slice(chunk.len() - (position - transfer.offset) as usize..);
                if transfer.sink.send(new).await.is_err() {
                    return Ok(());
                }
                transfer.offset = position;
                (transfer.progress)(position);
            }
        }
        if transfer.offset < blob.size {
            return Err(Error::Unavailable(format!(
                "unexpected EOF after {position} of {} bytes",
                blob.size
            )));
        }
        Ok(())
    }
}

/// Whether asking again at once may help. The kubelet retries the rest with its own back-off.
fn is_transient(error: &Error) -> bool {
    matches!(error, Error::Unavailable(text) if !["dial tcp", "tls:", "timeout"].iter().any(|phrase| text.contains(&format!(": {phrase}"))))
}
