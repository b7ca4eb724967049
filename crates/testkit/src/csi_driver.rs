//! The smallest CSI node driver: it stages a volume as a tmpfs, and publishes it with a bind mount.

use std::path::Path;

use anyhow::Result;
use plugin_api::csi::node_server::{Node, NodeServer};
use plugin_api::csi::{self, node_service_capability as capability};
use plugin_api::registration::registration_server::{Registration, RegistrationServer};
use plugin_api::registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

type Reply<T> = Result<Response<T>, Status>;

#[derive(Clone)]
struct Driver(PluginInfo);

/// Serves the kubelet whose root directory is `root`, until the process is stopped.
pub async fn run(root: &Path, name: &str) -> Result<tree::Value> {
    let socket = root.join("plugins_registry").join(format!("{name}.sock"));
    let driver = Driver(PluginInfo {
        r#type: "CSIPlugin".into(),
        name: name.into(),
        endpoint: socket.to_string_lossy().into_owned(),
        supported_versions: vec!["1.0.0".into()],
    });
    let router = unix_grpc::Router::default()
        .with(RegistrationServer::new(driver.clone()))
        .with(NodeServer::new(driver));
    std::fs::create_dir_all(root.join("plugins_registry"))?;
    unix_grpc::serve(unix_grpc::bind(&socket)?, router, CancellationToken::new()).await;
    Ok(tree::json!({}))
}

#[tonic::async_trait]
impl Registration for Driver {
    async fn get_info(&self, _: Request<InfoRequest>) -> Reply<PluginInfo> {
        Ok(Response::new(self.0.clone()))
    }

    async fn notify_registration_status(
        &self,
        status: Request<RegistrationStatus>,
    ) -> Reply<RegistrationStatusResponse> {
        eprintln!("{:?}", status.get_ref());
        reply(Ok(()))
    }
}

#[tonic::async_trait]
impl Node for Driver {
    async fn node_get_info(&self, _: Request<csi::NodeGetInfoRequest>) -> Reply<csi::NodeGetInfoResponse> {
        Ok(Response::new(csi::NodeGetInfoResponse { node_id: "node".into(), ..Default::default() }))
    }

    async fn node_get_capabilities(
        &self,
        _: Request<csi::NodeGetCapabilitiesRequest>,
    ) -> Reply<csi::NodeGetCapabilitiesResponse> {
        let rpc = capability::Rpc { r#type: capability::rpc::Type::StageUnstageVolume.into() };
        let capabilities = vec![csi::NodeServiceCapability { rpc: Some(rpc) }];
        Ok(Response::new(csi::NodeGetCapabilitiesResponse { capabilities }))
    }

    async fn node_stage_volume(
        &self,
        request: Request<csi::NodeStageVolumeRequest>,
    ) -> Reply<csi::NodeStageVolumeResponse> {
        reply(mount(&request.get_ref().staging_target_path, |target| {
            linux::mount::tmpfs(target, None, 0o755)
        }))
    }

    async fn node_publish_volume(
        &self,
        request: Request<csi::NodePublishVolumeRequest>,
    ) -> Reply<csi::NodePublishVolumeResponse> {
        let source = Path::new(&request.get_ref().staging_target_path);
        reply(mount(&request.get_ref().target_path, |target| {
            linux::mount::bind(source, target, Default::default())
        }))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<csi::NodeUnpublishVolumeRequest>,
    ) -> Reply<csi::NodeUnpublishVolumeResponse> {
        let target = Path::new(&request.get_ref().target_path);
        let remove = |()| if target.exists() { Ok(std::fs::remove_dir(target)?) } else { Ok(()) };
        reply(unmount(target).and_then(remove))
    }

    async fn node_unstage_volume(
        &self,
        request: Request<csi::NodeUnstageVolumeRequest>,
    ) -> Reply<csi::NodeUnstageVolumeResponse> {
        reply(unmount(Path::new(&request.get_ref().staging_target_path)))
    }
}

fn mount(target: &str, mount: impl FnOnce(&Path) -> linux::Result<()>) -> Result<()> {
    let target = Path::new(target);
    std::fs::create_dir_all(target)?;
    if !linux::mount::is_mount_point(target)? {
        mount(target)?;
    }
    Ok(())
}

fn unmount(target: &Path) -> Result<()> {
    if target.exists() && linux::mount::is_mount_point(target)? {
        linux::mount::unmount(target)?;
    }
    Ok(())
}

fn reply<T: Default>(result: Result<()>) -> Reply<T> {
    result.map(|()| Response::new(T::default())).map_err(|error| Status::internal(format!("{error:#}")))
}
