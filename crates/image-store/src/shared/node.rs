//! A node's side of the shared store: it asks its cluster's process for images, and keeps their records.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cri::v1::AuthConfig;
use ordered::CollectOrdered;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;
use tokio::sync::oneshot;

use super::directory::SharedDirectory;
use super::protocol::{self, Downloads, HostCredentials, NamedImage, PullAuth, Request, Response};
use super::{SERVICE_DIRECTORY, SHARED_DIRECTORY, SOCKET};
use crate::manifest::ConfigFile;
use crate::store::UnpackedImage;
use crate::{Error, Image, Reference, Result, Snapshotter, Store};

pub struct ClusterClient {
    pub directory: SharedDirectory,
    /// That of the shared layers.
    pub snapshotter: Snapshotter,
    socket: PathBuf,
}

impl ClusterClient {
    /// `mount` has the shared directory and the socket.
    pub fn open(mount: &Path) -> Result<ClusterClient> {
        let directory = SharedDirectory::at(mount.join(SHARED_DIRECTORY));
        let Some(format) = directory.read_format()? else {
            let missing = directory.format();
            return Err(Error::Config(format!("the shared image store lacks {}", missing.display())));
        };
        let socket = mount.join(SERVICE_DIRECTORY).join(SOCKET);
        Ok(ClusterClient { directory, snapshotter: format.snapshotter, socket })
    }

    async fn call<T: DeserializeOwned>(&self, request: Request) -> Result<T> {
        let exchange = async {
            let mut stream = UnixStream::connect(&self.socket).await?;
            protocol::send(&mut stream, protocol::encode(&request)).await?;
            protocol::receive::<Response<T>>(&mut stream).await
        };
        Ok(exchange
            .await
            .map_err(Error::io("asking the cluster's process for images at", &self.socket))??)
    }

    pub async fn find(&self, store: &Store, name_or_id: &str) -> Result<Option<Arc<Image>>> {
        let own = store.image(name_or_id);
        let is_id = own.as_ref().is_some_and(|image| image.id == name_or_id);
        let Some(name) = name_or_id.parse::<Reference>().ok().filter(|_| !is_id) else { return Ok(own) };
        match self.call(Request::Find { name: name.to_string(), only_loaded: own.is_some() }).await? {
            Some(image) => self.adopt(store, image).await.map(Some),
            None => Ok(own),
        }
    }

    pub async fn pull(
        &self,
        store: &Store,
        name: &Reference,
        auth: Option<AuthConfig>,
    ) -> Result<Arc<Image>> {
        let config = &store.0.config;
        let credentials = config.credentials.clone().into_iter();
        let request = Request::Pull {
            name: name.to_string(),
            // The kubelet sends an empty one for a pod without a pull secret.
            auth: auth.filter(|auth| *auth != AuthConfig::default()).map(PullAuth),
            hosts_dirs: config.hosts_dirs.clone(),
            credentials: credentials.map(|(host, credentials)| HostCredentials(host, credentials)).collect(),
        };
        self.adopt(store, self.call(request).await?).await
    }

    /// The images belong to the whole cluster, like those of `cluster load`.
    pub async fn import(&self, store: &Store, path: &Path) -> Result<Vec<String>> {
        let archive = std::path::absolute(path).map_err(Error::io("importing", path))?;
        let names: Vec<String> = self.call(Request::Load { archive }).await?;
        for name in &names {
            self.find(store, name).await?;
        }
        Ok(names)
    }

    pub async fn downloads(&self) -> Result<BTreeMap<String, cri::Download>> {
        let downloads: Downloads = self.call(Request::Downloads).await?;
        Ok(downloads
            .into_iter()
            .map(|(blob, (done, total))| (blob, cri::Download { done, total }))
            .collect_map())
    }

    /// Gives the node its own record of a shared image.
    async fn adopt(&self, store: &Store, NamedImage { id, names }: NamedImage) -> Result<Arc<Image>> {
        if let Some(image) = store.add_names(id, names.clone()).await? {
            return Ok(image);
        }
        let directory = self.directory.clone();
        let read = move |store: &Store| {
            let Some(image) = directory.read_image(id)? else {
                let name = names.join(", ");
                return Err(Error::Config(format!("the shared image store has lost {name}; load it again")));
            };
            image.layers.iter().try_for_each(|layer| store.notice_layer(*layer))?;
            let file = ConfigFile::parse(image.config.into_bytes(), image.layers.len())?;
            Ok(UnpackedImage { file, size: image.size, names })
        };
        let image = store.blocking(read).await?;
        let lease = store.lease(&image.file.diff_ids, oneshot::channel().0);
        store.commit(image, lease).await
    }
}
