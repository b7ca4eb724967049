//! The fields, defaults and rules of pods and templates that depend on a feature gate (upstream's
//! `pkg/api/pod/util.go`).

use api::feature_gates::Gates;
use apimachinery::field::{Error, ErrorList, Path};
use tree::Value;

use super::resources;
use crate::check::present;
use crate::gated_fields::{GatedFields, gated};
use crate::strategy::WriteContext;

macro_rules! in_containers {
    ($path:literal) => {
        concat!("initContainers|containers|ephemeralContainers/", $path)
    };
}

/// Relative to a pod spec.
pub const SPEC_FIELDS: &[GatedFields] = &[
    gated(
        "AtomicWriteVolumeUserFields",
        &[
            "volumes/secret|configMap|downwardAPI|projected/defaultUser",
            "volumes/secret|configMap|downwardAPI/items/user",
            "volumes/projected/sources/secret|configMap|downwardAPI/items/user",
            "volumes/projected/sources/serviceAccountToken|clusterTrustBundle|podCertificate/user",
        ],
    ),
    gated("ClusterTrustBundleProjection", &["volumes/projected/sources/clusterTrustBundle"]),
    gated("ContainerStopSignals", &[in_containers!("lifecycle?/stopSignal")]),
    gated("EmptyDirVolumeMode", &["volumes/emptyDir/mode"]),
    gated("EvictionRequestAPI", &["evictionResponders"]),
    gated("GRPCContainerProbeTLS", &[in_containers!("livenessProbe|readinessProbe|startupProbe/grpc/mode")]),
    gated("GenericWorkload", &["schedulingGroup"]),
    gated(
        "H2CContainerProbe",
        &[
            in_containers!("livenessProbe|readinessProbe|startupProbe/httpGet/protocol"),
            in_containers!("lifecycle/postStart|preStop/httpGet/protocol"),
        ],
    ),
    gated("PodCertificateRequest", &["volumes/projected/sources/podCertificate"]),
    gated("VolumeBindMountOptions", &[in_containers!("volumeMounts/bindMountOptions")]),
];

/// Relative to a pod.
pub const STATUS_FIELDS: &[GatedFields] = &[
    gated("CSIVolumeHealth", &["status/volumeHealth"]),
    gated("DRANodeAllocatableResources", &["status/nodeAllocatableResourceClaimStatuses"]),
    gated(
        "ImageVolumeWithDigest",
        &[
            "status/containerStatuses|initContainerStatuses|ephemeralContainerStatuses/volumeMounts/volumeStatus",
        ],
    ),
];

const FIX_DEFAULTING: &str = "PodLevelResourcesFixDefaulting";

/// Without [`FIX_DEFAULTING`], pod-level resources are defaulted before admission can add a container.
pub fn default(pod: &mut Value, gates: &Gates) {
    if present(&pod["spec"], "resources").is_some() && !gates.enabled(FIX_DEFAULTING) {
        resources::default_pod_level_early(&mut pod["spec"]);
    }
}

/// With [`FIX_DEFAULTING`], they are defaulted on create and resize, and survive a client that omits them.
pub fn prepare(pod: &mut Value, write: WriteContext<'_>) {
    let old = write.old.and_then(|old| present(&old["spec"], "resources"));
    let is_given = present(&pod["spec"], "resources").is_some();
    if !matches!(write.subresource, "" | "resize")
        || !is_given && old.is_none()
        || !write.gates.enabled(FIX_DEFAULTING)
    {
        return;
    }
    if let Some(old) = old.filter(|_| !is_given) {
        pod["spec"]["resources"] = old.clone();
    }
    if write.old.is_none() || write.subresource == "resize" {
        resources::default_pod_level(&mut pod["spec"]);
    }
}

/// Validates the pod spec at the JSON pointer `pointer`. `old` is the previous spec, or null.
pub fn validate_spec(spec: &Value, old: &Value, pointer: &str, gates: &Gates, errors: &mut ErrorList) {
    const POLICY: &str = "seLinuxChangePolicy";
    if spec["securityContext"][POLICY] == "MountOption"
        && present(&old["securityContext"], POLICY).is_none()
        && !gates.enabled("SELinuxMount")
    {
        let path = format!("{}.securityContext.{POLICY}", pointer.trim_start_matches('/').replace('/', "."));
        errors.push(Error::not_supported(&Path::new(&path), "MountOption", ["Recursive"]));
    }
}
