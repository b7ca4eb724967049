//! Pure checks of a pod's ephemeral storage usage against its limits.

use std::collections::BTreeMap;

use api::core::v1::{Container, Pod, Volume};
use apimachinery::quantity::Quantity;

use crate::pod::spec;
use crate::volumes::size::{MAX_DEPTH, Size};

const STORAGE: &str = "ephemeral-storage";

/// A pod's ephemeral storage usage.
#[derive(Debug, Clone, Default)]
pub struct StorageUsage {
    /// Running containers, by name.
    pub containers: BTreeMap<String, ContainerStorageUsage>,
    /// Volumes, by name.
    pub volumes: BTreeMap<String, Size>,
    /// The kubelet's files that containers can write to: `/etc/hosts`, termination messages.
    pub files: Size,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct ContainerStorageUsage {
    /// The container's writable layer.
    pub layer: Size,
    pub logs: Size,
}

impl ContainerStorageUsage {
    pub fn bytes(&self) -> u64 {
        self.layer.plus(self.logs).bytes
    }
}

impl StorageUsage {
    /// The usage on the image file system (`imagefs`).
    pub fn layers(&self) -> Size {
        self.containers.values().map(|c| c.layer).fold(Size::default(), Size::plus)
    }

    /// The usage on the kubelet's file system (`nodefs`).
    pub fn others(&self) -> Size {
        let logs = self.containers.values().map(|c| c.logs);
        logs.chain(self.volumes.values().copied()).fold(self.files, Size::plus)
    }

    pub fn all(&self) -> Size {
        self.layers().plus(self.others())
    }
}

/// Whether a volume is stored on the node's disk and deleted with its pod.
pub fn is_on_disk(volume: &Volume) -> bool {
    let plain = volume.empty_dir.as_ref().is_some_and(|e| e.medium.as_deref().unwrap_or_default().is_empty());
    plain || volume.config_map.is_some()
}

/// The size limit of a disk-backed emptyDir. A memory-backed one is limited by the size of its tmpfs instead.
pub fn of_volume(volume: &Volume) -> Option<Quantity> {
    let limit = volume.empty_dir.as_ref()?.size_limit.as_ref()?;
    Quantity::parse(&limit.0).ok().filter(|limit| limit.sign() > 0 && is_on_disk(volume))
}

/// The pod's limit. As upstream, it is the sum of the containers' limits, even if some containers have none.
pub fn of_pod(pod: &Pod) -> Option<Quantity> {
    kinds::pod::resources::limits(spec::spec(pod)).remove(STORAGE)
}

fn of_container(container: &Container) -> Option<Quantity> {
    let limit = container.resources.as_ref()?.limits.as_ref()?.get(STORAGE)?;
    Quantity::parse(&limit.0).ok().filter(|limit| limit.sign() > 0)
}

/// Returns the signal's name in metrics and the eviction message if the pod exceeds one of its limits.
pub fn exceeded(pod: &Pod, written: &StorageUsage) -> Option<(&'static str, String)> {
    let (signal, mut message) = first_exceeded(pod, written)?;
    if written.all() == Size::ENDLESS {
        message.push_str(&format!("More than {MAX_DEPTH} levels of directories count as too much. "));
    }
    Some((signal, message))
}

fn first_exceeded(pod: &Pod, written: &StorageUsage) -> Option<(&'static str, String)> {
    let over = |bytes: u64, limit: Option<Quantity>| {
        limit.filter(|limit| i128::from(bytes) > i128::from(limit.value())).map(|limit| limit.canonical())
    };
    for volume in spec::spec(pod).volumes.iter().flatten() {
        let name = &volume.name;
        if let Some(limit) = over(written.volumes.get(name).map_or(0, |size| size.bytes), of_volume(volume)) {
            return Some((
                "emptydirfs.limit",
                format!("Usage of EmptyDir volume {name:?} exceeds the limit {limit:?}. "),
            ));
        }
    }
    if let Some(limit) = over(written.all().bytes, of_pod(pod)) {
        return Some((
            "ephemeralpodfs.limit",
            format!("Pod ephemeral local storage usage exceeds the total limit of containers {limit}. "),
        ));
    }
    let sidecars = spec::init_containers(pod).iter().filter(|container| spec::is_sidecar(container));
    spec::spec(pod).containers.iter().chain(sidecars).find_map(|container| {
        let name = &container.name;
        let limit = over(written.containers.get(name)?.bytes(), of_container(container))?;
        Some((
            "ephemeralcontainerfs.limit",
            format!("Container {name} exceeded its local ephemeral storage limit {limit:?}. "),
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sidecar_has_its_own_limit() {
        let limited = |name: &str, bytes: &str| tree::json!({"name": name, "restartPolicy": "Always", "resources": {"limits": {"ephemeral-storage": bytes}}});
        let pod = tree::json!({"spec": {"containers": [limited("c", "900")], "initContainers": [limited("s", "10")]}});
        let usage = ContainerStorageUsage { layer: Size { bytes: 11, inodes: 1 }, ..Default::default() };
        let written = StorageUsage { containers: [("s".to_owned(), usage)].into(), ..Default::default() };
        let (_, message) = exceeded(&tree::from_value(pod).expect("a pod"), &written).expect("exceeded");
        assert_eq!(message, "Container s exceeded its local ephemeral storage limit \"10\". ");
    }

    #[test]
    fn volume_then_pod_then_container() {
        let pod: Pod = tree::from_value(tree::json!({"spec": {
            "containers": [
                {"name": "a", "resources": {"limits": {"ephemeral-storage": "1Ki"}}},
                {"name": "b", "resources": {"limits": {"ephemeral-storage": "3Ki"}}}],
            "volumes": [
                {"name": "limited", "emptyDir": {"sizeLimit": "2Ki"}},
                {"name": "free", "emptyDir": {"sizeLimit": "0"}}]}}))
        .expect("a pod");
        let volume = "Usage of EmptyDir volume \"limited\" exceeds the limit \"2Ki\". ";
        let whole = "Pod ephemeral local storage usage exceeds the total limit of containers 4Ki. ";
        let container = "Container a exceeded its local ephemeral storage limit \"1Ki\". ";
        let size = |bytes: u64| Size { bytes, inodes: 1 };
        for ([layer, logs, usage_with_limits, free, files], expect) in [
            ([1000, 24, 2048, 1000, 24], None),
            ([1000, 24, 2049, 1000, 24], Some(volume)),
            ([1000, 24, 2048, 1000, 25], Some(whole)),
            ([0, 0, 0, 4097, 0], Some(whole)),
            ([1000, 25, 0, 0, 0], Some(container)),
        ] {
            let written = StorageUsage {
                containers: [(
                    "a".to_owned(),
                    ContainerStorageUsage { layer: size(layer), logs: size(logs) },
                )]
                .into(),
                volumes: [("limited".to_owned(), size(usage_with_limits)), ("free".to_owned(), size(free))]
                    .into(),
                files: size(files),
            };
            assert_eq!(
                exceeded(&pod, &written).map(|(_, message)| message).as_deref(),
                expect,
                "{written:?}"
            );
        }
        let deep =
            StorageUsage { volumes: [("free".to_owned(), Size::ENDLESS)].into(), ..StorageUsage::default() };
        assert!(exceeded(&pod, &deep).is_some_and(|(_, message)| message.contains("levels of directories")));
        assert_eq!(exceeded(&Pod::default(), &deep), None);
    }
}
