//! A pod's request for a CSI volume, and the parts of the driver's requests that follow from it.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::core::v1::{PersistentVolume, Pod, SecretReference, Volume};
use api::storage::v1::CSIDriverSpec;
use kinds::volume_binding::claim_name;
use plugin_api::csi::VolumeCapability;
use plugin_api::csi::volume_capability::access_mode::Mode;
use plugin_api::csi::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};

use super::layout::{Target, VolumeId, sha256};
use crate::pod::spec;
use crate::volumes::{claims, setup};

#[derive(Debug, Clone)]
pub struct Request {
    pub pod: Arc<Pod>,
    pub id: VolumeId,
    pub target: Target,
    /// `None` for an inline volume.
    pub claim: Option<String>,
    pub read_only: bool,
    pub fs_type: String,
    pub access_modes: Vec<String>,
    pub mount_options: Vec<String>,
    /// The SELinux label to mount with; empty for none. [`super::want`] sets it.
    pub mount_label: String,
    pub attributes: BTreeMap<String, String>,
    pub stage_secret: Option<SecretReference>,
    pub publish_secret: Option<SecretReference>,
    pub expand_secret: Option<SecretReference>,
}

impl Request {
    /// `None` if the volume is not a CSI volume. `bound` is the PersistentVolume of its claim.
    pub fn of(pod: &Arc<Pod>, volume: &Volume, bound: Option<&PersistentVolume>) -> Option<Request> {
        let Some(bound) = bound else { return Request::inline(pod, volume) };
        let volume_spec = bound.spec.as_ref()?;
        let source = volume_spec.csi.as_ref()?;
        Some(Request {
            pod: pod.clone(),
            id: VolumeId { driver: source.driver.clone(), handle: source.volume_handle.clone() },
            target: Target {
                pod_uid: spec::uid(pod).to_owned(),
                name: bound.metadata.name.clone()?,
                is_block: claims::is_device(bound),
            },
            claim: Some(claim_name(&**pod, volume)?),
            read_only: claims::is_read_only_in_pod(pod, volume),
            fs_type: source.fs_type.clone().unwrap_or_default(),
            access_modes: volume_spec.access_modes.clone().unwrap_or_default(),
            mount_options: volume_spec.mount_options.clone().unwrap_or_default(),
            mount_label: String::new(),
            attributes: source.volume_attributes.clone().unwrap_or_default(),
            stage_secret: source.node_stage_secret_ref.clone(),
            publish_secret: source.node_publish_secret_ref.clone(),
            expand_secret: source.node_expand_secret_ref.clone(),
        })
    }

    fn inline(pod: &Arc<Pod>, volume: &Volume) -> Option<Request> {
        let (source, uid) = (volume.csi.as_ref()?, spec::uid(pod));
        let handle = format!("csi-{}", sha256(&format!("{uid}{}", volume.name)));
        Some(Request {
            pod: pod.clone(),
            id: VolumeId { driver: source.driver.clone(), handle },
            target: Target { pod_uid: uid.to_owned(), name: volume.name.clone(), is_block: false },
            claim: None,
            read_only: source.read_only == Some(true),
            fs_type: source.fs_type.clone().unwrap_or_default(),
            access_modes: Vec::new(),
            mount_options: Vec::new(),
            mount_label: String::new(),
            attributes: source.volume_attributes.clone().unwrap_or_default(),
            stage_secret: None,
            publish_secret: source.node_publish_secret_ref.as_ref().map(|secret| SecretReference {
                name: Some(secret.name.clone()),
                namespace: Some(spec::namespace(pod).to_owned()),
            }),
            expand_secret: None,
        })
    }

    pub fn is_inline(&self) -> bool {
        self.claim.is_none()
    }

    pub fn is_exclusive(&self) -> bool {
        self.access_modes == ["ReadWriteOncePod"]
    }

    /// `splits_writers` is the driver's SINGLE_NODE_MULTI_WRITER capability, and `sets_group` its
    /// VOLUME_MOUNT_GROUP.
    pub fn capability(&self, splits_writers: bool, sets_group: bool) -> VolumeCapability {
        let mode = match (self.access_modes.first().map(String::as_str), splits_writers) {
            (Some("ReadOnlyMany"), _) => Mode::MultiNodeReaderOnly,
            (Some("ReadWriteMany"), _) => Mode::MultiNodeMultiWriter,
            (_, false) => Mode::SingleNodeWriter,
            (Some("ReadWriteOncePod"), true) => Mode::SingleNodeSingleWriter,
            (_, true) => Mode::SingleNodeMultiWriter,
        };
        let group = setup::fs_group(&self.pod).filter(|_| sets_group);
        let context = (!self.mount_label.is_empty()).then(|| format!("context=\"{}\"", self.mount_label));
        let access_type = match self.target.is_block {
            true => AccessType::Block(BlockVolume {}),
            false => AccessType::Mount(MountVolume {
                fs_type: self.fs_type.clone(),
                mount_flags: self.mount_options.iter().cloned().chain(context).collect(),
                volume_mount_group: group.map(|group| group.to_string()).unwrap_or_default(),
            }),
        };
        VolumeCapability {
            access_mode: Some(AccessMode { mode: mode as i32 }),
            access_type: Some(access_type),
        }
    }

    /// Checks the driver's `volumeLifecycleModes`. The errors are upstream's.
    pub fn check_lifecycle_mode(&self, settings: Option<&CSIDriverSpec>) -> Result<(), String> {
        let mode = if self.is_inline() { "Ephemeral" } else { "Persistent" };
        let why = match settings.map(|it| it.volume_lifecycle_modes.as_deref().unwrap_or_default()) {
            None if !self.is_inline() => return Ok(()),
            None => "no CSIDriver object".to_owned(),
            Some(modes) if modes.iter().any(|supported| supported == mode) => return Ok(()),
            Some(modes) => format!("only supports {modes:?}"),
        };
        Err(format!("volume mode {mode:?} not supported by driver {} ({why})", self.id.driver))
    }

    /// The volume context of NodePublishVolume, without tokens. The pod's own attributes cannot override what
    /// the kubelet says about the pod.
    pub fn publish_attributes(&self, settings: Option<&CSIDriverSpec>) -> BTreeMap<String, String> {
        let mut all = self.attributes.clone();
        if settings.is_some_and(|settings| settings.pod_info_on_mount == Some(true)) {
            let account = spec::spec(&self.pod).service_account_name.as_deref().unwrap_or_default();
            let info = [
                ("pod.name", spec::name(&self.pod)),
                ("pod.namespace", spec::namespace(&self.pod)),
                ("pod.uid", spec::uid(&self.pod)),
                ("serviceAccount.name", account),
                ("ephemeral", if self.is_inline() { "true" } else { "false" }),
            ];
            all.extend(info.map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value.to_owned())));
        }
        all
    }

    /// Whether the driver's `fsGroupPolicy` lets the kubelet change the volume's ownership.
    pub fn allows_fs_group(&self, settings: Option<&CSIDriverSpec>) -> bool {
        let is_for_one_node = self.access_modes.iter().any(|mode| mode.starts_with("ReadWriteOnce"));
        match settings.and_then(|settings| settings.fs_group_policy.as_deref()) {
            _ if self.read_only || self.target.is_block => false,
            Some("None") => false,
            Some("File") => true,
            _ => !self.fs_type.is_empty() && (is_for_one_node || self.is_inline()),
        }
    }
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;

    fn pod(volume: Value) -> Arc<Pod> {
        let pod = json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": {"containers": [],
            "serviceAccountName": "s", "securityContext": {"fsGroup": 7}, "volumes": [volume]}});
        Arc::new(tree::from_value(pod).expect("a pod"))
    }

    fn request(volume: Value, bound: Option<Value>) -> Request {
        let pod = pod(volume);
        let bound: Option<PersistentVolume> = bound.map(|spec| {
            tree::from_value(json!({"metadata": {"name": "pv"}, "spec": spec})).expect("a volume")
        });
        let volumes = spec::spec(&pod).volumes.as_ref().expect("volumes");
        Request::of(&pod, &volumes[0], bound.as_ref()).expect("a CSI volume")
    }

    fn persistent(mode: &str, fs_type: &str, read_only: bool) -> Request {
        request(
            json!({"name": "v", "persistentVolumeClaim": {"claimName": "c", "readOnly": read_only}}),
            Some(
                json!({"accessModes": [mode], "csi": {"driver": "d", "volumeHandle": "h", "fsType": fs_type}}),
            ),
        )
    }

    fn settings(spec: Value) -> CSIDriverSpec {
        tree::from_value(spec).expect("a CSIDriver's spec")
    }

    #[test]
    fn access_modes() {
        for (mode, plain, split) in [
            ("ReadWriteOnce", Mode::SingleNodeWriter, Mode::SingleNodeMultiWriter),
            ("ReadWriteOncePod", Mode::SingleNodeWriter, Mode::SingleNodeSingleWriter),
            ("ReadOnlyMany", Mode::MultiNodeReaderOnly, Mode::MultiNodeReaderOnly),
            ("ReadWriteMany", Mode::MultiNodeMultiWriter, Mode::MultiNodeMultiWriter),
        ] {
            let sent = |splits| persistent(mode, "", false).capability(splits, false).access_mode;
            assert_eq!(
                [false, true].map(|splits| sent(splits).map(|it| it.mode())),
                [Some(plain), Some(split)]
            );
        }
    }

    #[test]
    fn fs_group_policies() {
        let default = "ReadWriteOnceWithFSType";
        for (policy, mode, fs_type, read_only, expect) in [
            (default, "ReadWriteOnce", "ext4", false, true),
            (default, "ReadWriteOncePod", "ext4", false, true),
            (default, "ReadWriteOnce", "", false, false),
            (default, "ReadWriteMany", "ext4", false, false),
            ("File", "ReadWriteMany", "", false, true),
            ("File", "ReadWriteOnce", "ext4", true, false),
            ("None", "ReadWriteOnce", "ext4", false, false),
        ] {
            let settings = settings(json!({"fsGroupPolicy": policy}));
            let allows = persistent(mode, fs_type, read_only).allows_fs_group(Some(&settings));
            assert_eq!(allows, expect, "{policy} {mode} {fs_type} {read_only}");
        }
    }

    #[test]
    fn an_inline_volume_needs_the_drivers_consent_and_cannot_pose_as_another_pod() {
        let attributes = json!({"csi.storage.k8s.io/pod.name": "other", "a": "b"});
        let inline =
            request(json!({"name": "v", "csi": {"driver": "d", "volumeAttributes": attributes}}), None);
        let only = |mode: &str| settings(json!({"volumeLifecycleModes": [mode], "podInfoOnMount": true}));
        assert!(inline.check_lifecycle_mode(None).expect_err("unknown").contains("no CSIDriver object"));
        assert!(inline.check_lifecycle_mode(Some(&only("Persistent"))).is_err());
        assert_eq!(inline.check_lifecycle_mode(Some(&only("Ephemeral"))), Ok(()));
        assert_eq!(persistent("ReadWriteOnce", "", false).check_lifecycle_mode(None), Ok(()));
        let sent = inline.publish_attributes(Some(&only("Ephemeral")));
        assert_eq!(Vec::from_iter(sent.values()), ["b", "true", "p", "n", "u", "s"]);
    }
}
