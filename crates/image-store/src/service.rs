//! The CRI's image service, with the behaviour of containerd's.

use std::collections::BTreeMap;
use std::sync::Arc;

use cri::v1;
use tonic::{Request, Response, Status};

use crate::{Image, Store};

/// Serves a [`Store`].
#[derive(Clone)]
pub struct ImageService {
    store: Store,
    now: Arc<dyn Fn() -> i64 + Send + Sync>,
}

impl ImageService {
    /// `now` gives the time in nanoseconds since 1970.
    pub fn new(store: Store, now: impl Fn() -> i64 + Send + Sync + 'static) -> ImageService {
        ImageService { store, now: Arc::new(now) }
    }

    /// The `info` of a verbose status, which `crictl inspecti` prints.
    async fn info(&self, image: &Image) -> crate::Result<BTreeMap<String, String>> {
        let id = image.id.parse()?;
        let record = self.store.blocking(move |store| store.read_image_record(id)).await?;
        Ok(ordered::btree_map([("info".to_owned(), format!("{{\"imageSpec\":{}}}", record.config))]))
    }
}

fn describe(image: &Image) -> v1::Image {
    let user = image.config.user.split(':').next().unwrap_or_default();
    let uid = user.parse().ok().map(|value| v1::Int64Value { value });
    v1::Image {
        id: image.id.clone(),
        repo_tags: image.repo_tags.clone(),
        repo_digests: image.repo_digests.clone(),
        size: image.size,
        username: if uid.is_some() { String::new() } else { user.to_owned() },
        uid,
        spec: None,
        pinned: image.pinned,
    }
}

fn name_of(spec: Option<v1::ImageSpec>) -> String {
    spec.unwrap_or_default().image
}

#[tonic::async_trait]
impl v1::image_service_server::ImageService for ImageService {
    async fn list_images(
        &self,
        request: Request<v1::ListImagesRequest>,
    ) -> Result<Response<v1::ListImagesResponse>, Status> {
        let images = match name_of(request.into_inner().filter.and_then(|filter| filter.image)).as_str() {
            "" => self.store.list(),
            name => self.store.find(name).await?.into_iter().collect(),
        };
        Ok(Response::new(v1::ListImagesResponse {
            images: images.iter().map(|image| describe(image)).collect(),
        }))
    }

    async fn image_status(
        &self,
        request: Request<v1::ImageStatusRequest>,
    ) -> Result<Response<v1::ImageStatusResponse>, Status> {
        let request = request.into_inner();
        let image = self.store.find(&name_of(request.image)).await?;
        let info = match &image {
            Some(image) if request.verbose => self.info(image).await?,
            _ => BTreeMap::new(),
        };
        Ok(Response::new(v1::ImageStatusResponse { image: image.as_deref().map(describe), info }))
    }

    async fn pull_image(
        &self,
        request: Request<v1::PullImageRequest>,
    ) -> Result<Response<v1::PullImageResponse>, Status> {
        let request = request.into_inner();
        let image = self.store.pull(&name_of(request.image), request.auth).await?;
        Ok(Response::new(v1::PullImageResponse { image_ref: image.id.clone() }))
    }

    async fn remove_image(
        &self,
        request: Request<v1::RemoveImageRequest>,
    ) -> Result<Response<v1::RemoveImageResponse>, Status> {
        self.store.remove(&name_of(request.into_inner().image)).await?;
        Ok(Response::new(v1::RemoveImageResponse {}))
    }

    async fn image_fs_info(
        &self,
        _: Request<v1::ImageFsInfoRequest>,
    ) -> Result<Response<v1::ImageFsInfoResponse>, Status> {
        let usage = self.store.usage();
        let usage = v1::FilesystemUsage {
            timestamp: (self.now)(),
            fs_id: Some(v1::FilesystemIdentifier {
                mountpoint: self.store.root().to_string_lossy().into_owned(),
            }),
            used_bytes: Some(v1::UInt64Value { value: usage.bytes }),
            inodes_used: Some(v1::UInt64Value { value: usage.inodes }),
        };
        Ok(Response::new(v1::ImageFsInfoResponse {
            image_filesystems: vec![usage],
            container_filesystems: Vec::new(),
        }))
    }
}
