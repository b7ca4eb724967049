//! Creates a container: mounts its root, and writes its OCI spec and its record. No process is started.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cri::v1::{self, ContainerEventType, NamespaceMode};
use image_store::{Image, RootfsOptions, UserNamespace};
use linux::run_blocking;
use linux::selinux::ContainerLabels;
use tonic::Code;

use super::{Container, volumes};
use crate::error::{Context as _, Error, Result};
use crate::files;
use crate::node::Node;
use crate::records::{self, ContainerRecord};
use crate::sandbox::Sandbox;
use crate::spec::view::View;
use crate::spec::{self, IdMappings, PidNamespace, signal};
use crate::task::Task;

/// A container whose images are mounted.
pub struct Draft {
    pub node: Arc<Node>,
    pub sandbox: Arc<Sandbox>,
    pub task: Task,
    pub config: v1::ContainerConfig,
    pub image: Arc<Image>,
    pub rootfs: PathBuf,
    /// For each mount of `config`: its source, if it is an image volume.
    pub image_volumes: Vec<Option<PathBuf>>,
    pub supports_recursive_read_only: bool,
    pub selinux: Option<ContainerLabels>,
    pid_namespace: PidNamespace,
}

pub async fn create(node: Arc<Node>, request: v1::CreateContainerRequest) -> Result<String> {
    let config = request.config.filter(|config| config.metadata.is_some());
    let config = config.ok_or_else(|| Error::invalid("the container config must include metadata"))?;
    let sandbox = node.sandboxes.get(&request.pod_sandbox_id)?;
    let _sandbox = sandbox.operation.read().await;
    sandbox.check_ready()?;
    let name = node.reserve(super::unique_name(&sandbox, config.metadata.as_ref()))?;
    let id = crate::random_id();
    let record = match prepare(&node, &sandbox, &id, config).await {
        Ok(record) => record,
        Err(error) => {
            let task = super::new_task(&node, &sandbox, &id);
            if let Err(error) =
                super::remove_bundle(&task).await.and(super::remove_storage(&node, &task).await)
            {
                tracing::warn!(container = id, "cleaning up after a failed creation: {error}");
            }
            return Err(error);
        }
    };
    node.containers.insert(&id, Arc::new(Container::new(&node, &sandbox, record, Some(name))));
    node.publish(ContainerEventType::ContainerCreatedEvent, &id, &sandbox);
    Ok(id)
}

async fn prepare(
    node: &Arc<Node>,
    sandbox: &Arc<Sandbox>,
    id: &str,
    config: v1::ContainerConfig,
) -> Result<ContainerRecord> {
    let security = spec::security_context(&config);
    let selinux =
        crate::selinux::for_container(sandbox.selinux.as_deref(), security.selinux_options.as_ref())?;
    if security.privileged && !sandbox.security_context().is_some_and(|pod| pod.privileged) {
        return Err(Error::invalid("no privileged container allowed in sandbox"));
    }
    if IdMappings::parse(security.namespace_options.as_ref())? != sandbox.namespaces.id_mappings {
        return Err(Error::invalid("the container's user namespace differs from that of its sandbox"));
    }
    let image = find_image(node, config.image.as_ref()).await?;
    let pid_namespace = pid_namespace(node, sandbox, &security.namespace_options.unwrap_or_default()).await?;

    let user_namespace = sandbox.namespaces.open_user()?.zip(sandbox.namespaces.id_mappings);
    let user_namespace = user_namespace.map(|(file, ids)| UserNamespace {
        uids: vec![ids.uids],
        gids: vec![ids.gids],
        fd: Arc::new(file.into()),
    });
    let selinux_label = selinux.as_ref().map(|labels| labels.file.clone());
    let options = RootfsOptions { read_only: false, user_namespace, selinux_label };
    let rootfs = node.images.mount_rootfs(id, &image, options.clone()).await?;
    let mut image_volumes = Vec::new();
    for (index, mount) in config.mounts.iter().enumerate() {
        let source = mount_image_volume(node, &format!("{id}-{index}"), mount, &options).await;
        // The kubelet looks for this prefix.
        image_volumes.push(source.context("ImageVolumeMountFailed")?);
    }
    let supports_recursive_read_only = config.mounts.iter().any(|mount| mount.recursive_read_only)
        && node.features(&sandbox.pause.oci.program).await.recursive_read_only_mounts;
    let draft = Draft {
        node: node.clone(),
        sandbox: sandbox.clone(),
        task: super::new_task(node, sandbox, id),
        config,
        image,
        rootfs,
        image_volumes,
        supports_recursive_read_only,
        selinux,
        pid_namespace,
    };
    run_blocking(move || draft.write()).await
}

async fn find_image(node: &Node, spec: Option<&v1::ImageSpec>) -> Result<Arc<Image>> {
    let name = spec.map_or("", |spec| &spec.image);
    node.images
        .find(name)
        .await?
        .ok_or_else(|| Error::new(Code::NotFound, format!("image {name:?} not found")))
}

async fn pid_namespace(
    node: &Node,
    sandbox: &Sandbox,
    options: &v1::NamespaceOption,
) -> Result<PidNamespace> {
    match options.pid() {
        NamespaceMode::Container => Ok(PidNamespace::Private),
        NamespaceMode::Pod | NamespaceMode::Node => sandbox.pid_namespace(node).await,
        NamespaceMode::Target => {
            let target = node.containers.get(&options.target_id).context("invalid target container")?;
            let pid = target.task.pid().filter(|_| target.sandbox.id == sandbox.id);
            pid.map(PidNamespace::Join)
                .ok_or("it does not run in this pod")
                .context("invalid target container")
        }
    }
}

/// `None` if `mount` is no image volume.
async fn mount_image_volume(
    node: &Node,
    key: &str,
    mount: &v1::Mount,
    options: &RootfsOptions,
) -> Result<Option<PathBuf>> {
    if mount.image.as_ref().is_none_or(|image| image.image.is_empty()) {
        return Ok(None);
    }
    if !mount.host_path.is_empty() || !mount.readonly {
        return Err(Error::invalid("an image volume must be read-only, and have no host path"));
    }
    let image = find_image(node, mount.image.as_ref()).await?;
    let root =
        node.images.mount_rootfs(key, &image, RootfsOptions { read_only: true, ..options.clone() }).await?;
    let sub_path = Path::new("/").join(&mount.image_sub_path);
    files::resolve_in_root(&root, &sub_path).map(Some).at("failed to ensure image subpath", &sub_path)
}

impl Draft {
    fn write(self) -> Result<ContainerRecord> {
        let Draft { node, sandbox, task, config, image, rootfs, .. } = &self;
        let security = spec::security_context(config);
        let (passwd, groups) =
            (files::read_in_root(rootfs, "/etc/passwd")?, files::read_in_root(rootfs, "/etc/group")?);
        let mut user = spec::user::resolve(&security, &image.config.user, &passwd, &groups)?;
        let stop_signal = signal::stop_signal(config.stop_signal(), &image.config.stop_signal)?;
        files::create_dir(&task.record_dir, 0o700)?;
        sandbox.create_private_dir(&task.bundle)?;
        let (pod, cdi) = (sandbox.pod(), spec::cdi::resolve(config, &node.config.cdi_dirs, &user)?);
        let binds = volumes::prepare(&self, security.readonly_rootfs)?;
        let mounts = spec::mounts::arrange(binds, cdi.mounts.clone(), security.privileged, pod.binds_sys());
        let view = View::new(rootfs, mounts)?;
        // Unlike the IDs, runc takes it from the file that the process sees, which may be a volume.
        user.home = view.read("/etc/passwd").and_then(|passwd| spec::user::home(&passwd, user.uid));
        task.write_spec(&spec::build(spec::Input {
            config,
            image: &image.config,
            host: &node.host,
            pod: &pod,
            rootfs,
            cgroup: &task.cgroup,
            pid_namespace: self.pid_namespace.clone(),
            mounts: view.mounts,
            devices: spec::devices::find(&config.devices, security.privileged)?,
            seccomp: spec::seccomp::load(&security)?,
            apparmor: spec::apparmor::prepare(&security, &node.host)?,
            selinux: self.selinux.as_ref(),
            cdi,
            user: user.clone(),
        })?)?;

        let log_directory = &sandbox.record.config.log_directory;
        let has_log = !log_directory.is_empty() && !config.log_path.is_empty();
        let log_path =
            format!("{}/{}", log_directory.trim_end_matches('/'), config.log_path.trim_start_matches('/'));
        let user = v1::LinuxContainerUser {
            uid: user.uid.into(),
            gid: user.gid.into(),
            supplemental_groups: user.additional_gids.into_iter().map(i64::from).collect(),
        };
        let name = image.repo_tags.first().unwrap_or(&image.id).clone();
        let resources = config.linux.as_ref().and_then(|linux| linux.resources.clone());
        let record = ContainerRecord {
            status: v1::ContainerStatus {
                id: task.id.clone(),
                metadata: config.metadata.clone(),
                created_at: crate::now(),
                image: config.image.clone().map(|spec| v1::ImageSpec { image: name, ..spec }),
                image_ref: image.repo_digests.first().unwrap_or(&image.id).clone(),
                image_id: image.id.clone(),
                labels: config.labels.clone(),
                annotations: config.annotations.clone(),
                mounts: config.mounts.clone(),
                log_path: if has_log { log_path } else { String::new() },
                resources: resources.map(|linux| v1::ContainerResources { linux: Some(linux) }),
                user: Some(v1::ContainerUser { linux: Some(user) }),
                stop_signal: signal::from_number(stop_signal).into(),
                ..Default::default()
            },
            sandbox_id: sandbox.id.clone(),
            stop_signal,
            tty: config.tty,
            stdin: config.stdin,
            stdin_once: config.stdin_once,
            shares_pids: self.pid_namespace != PidNamespace::Private,
            requested_image: config.image.as_ref().map(|spec| spec.image.clone()).unwrap_or_default(),
        };
        records::write_record(&task.record_dir, &record)?;
        Ok(record)
    }
}
