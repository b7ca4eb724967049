//! Serves the requests of a cluster's nodes.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ordered::CollectOrdered;
use serde::Serialize;
use tokio::io::AsyncReadExt as _;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;

use super::ClusterImages;
use super::protocol::{self, Failure, HostCredentials, NamedImage, Request};
use crate::registry::Access;
use crate::{Error, Reference, Result};

/// After `accept` has failed, as it does while the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A node's process, by its directory in `/proc`.
struct Caller(PathBuf);

impl Caller {
    fn root(&self) -> PathBuf {
        self.0.join("root")
    }

    /// Where this process finds the caller's `path`.
    fn locate(&self, path: &Path) -> PathBuf {
        match path.strip_prefix("/proc/self") {
            Ok(own) => self.0.join(own),
            Err(_) => self.root().join(path.strip_prefix("/").unwrap_or(path)),
        }
    }

    /// The response, whose error names files as the caller knows them.
    fn respond(&self, result: Result<impl Serialize>) -> io::Result<Vec<u8>> {
        let failure = |error: Error| {
            let (root, own) = (format!("{}/", self.root().display()), format!("{}/", self.0.display()));
            Failure::new(&error, error.to_string().replace(&root, "/").replace(&own, "/proc/self/"))
        };
        protocol::encode(&result.map_err(failure))
    }
}

impl ClusterImages {
    /// Serves the nodes until the future is dropped, which cancels their requests.
    pub async fn serve(&self, listener: UnixListener) -> Result<()> {
        let mut connections = JoinSet::new();
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    let images = self.clone();
                    connections.spawn(async move {
                        if let Err(error) = images.serve_connection(stream).await {
                            tracing::debug!("a node's request for an image: {error}");
                        }
                    });
                }
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                    return Err(Error::Io { doing: "waiting for nodes' requests for images".into(), error });
                }
                Err(error) => {
                    tracing::warn!("accepting a node's request for an image: {error}");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
            while connections.try_join_next().is_some() {}
        }
    }

    async fn serve_connection(&self, mut stream: UnixStream) -> io::Result<()> {
        let caller = Caller(format!("/proc/{}", stream.peer_cred()?.pid().unwrap_or_default()).into());
        let request = protocol::receive(&mut stream).await?;
        let response = tokio::select! {
            response = Box::pin(self.handle(request, &caller)) => response,
            closed = stream.read_u8() => return closed.map(drop),
        };
        protocol::send(&mut stream, response).await
    }

    async fn handle(&self, request: Request, caller: &Caller) -> io::Result<Vec<u8>> {
        match request {
            Request::Find { name, only_loaded } => caller.respond(self.find(name, only_loaded).await),
            Request::Pull { name, auth, hosts_dirs, credentials } => {
                let access = Access {
                    auth: auth.map(|auth| auth.0),
                    hosts_dirs: hosts_dirs.iter().map(|directory| caller.locate(directory)).collect(),
                    credentials: credentials
                        .into_iter()
                        .map(|HostCredentials(host, it)| (host, it))
                        .collect_map(),
                    root: Some(caller.root()),
                };
                let pull = async { self.pull(name.parse::<Reference>()?, access).await };
                caller.respond(pull.await)
            }
            Request::Load { archive } => caller.respond(self.load(&caller.locate(&archive)).await),
            Request::Downloads => {
                let downloads = self.0.layers.downloads().into_iter();
                caller
                    .respond(Ok(ordered::btree_map(downloads.map(|(blob, it)| (blob, (it.done, it.total))))))
            }
        }
    }

    async fn find(&self, name: String, only_loaded: bool) -> Result<Option<NamedImage>> {
        match self.loaded(&name) {
            None if !only_loaded => self.pulled(name).await,
            loaded => Ok(loaded),
        }
    }
}
