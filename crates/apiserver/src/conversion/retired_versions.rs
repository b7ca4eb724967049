//! The versions that are no longer served but can still be read from storage, and how their protobuf messages
//! differ from `v1`.

use apimachinery::schema::{Resource, Storage as Location, TypeId};

/// Versions whose field numbers equal those of `v1`. [`moved`] has the exceptions.
const LIKE_V1: [&str; 19] = [
    "admissionregistration.k8s.io/v1beta1",
    "apiregistration.k8s.io/v1beta1",
    "apps/v1beta1",
    "apps/v1beta2",
    "batch/v1beta1",
    "certificates.k8s.io/v1beta1",
    "coordination.k8s.io/v1beta1",
    SLICES,
    "flowcontrol.apiserver.k8s.io/v1beta1",
    "flowcontrol.apiserver.k8s.io/v1beta2",
    "flowcontrol.apiserver.k8s.io/v1beta3",
    CLASSES,
    "node.k8s.io/v1beta1",
    "policy/v1beta1",
    ROLES,
    "rbac.authorization.k8s.io/v1beta1",
    "scheduling.k8s.io/v1beta1",
    "storage.k8s.io/v1alpha1",
    "storage.k8s.io/v1beta1",
];
pub const POD_GROUPS: &str = "scheduling.k8s.io/v1alpha2";
pub const SLICES: &str = "discovery.k8s.io/v1beta1";
pub const CLASSES: &str = "node.k8s.io/v1alpha1";
pub const ROLES: &str = "rbac.authorization.k8s.io/v1alpha1";
/// The groups to which the kinds of `extensions/v1beta1` moved, with the same messages.
const SUCCESSOR_GROUPS: [&str; 2] = ["apps", "networking.k8s.io"];

/// The type that decodes this resource's objects when they are stored in such a version.
pub fn type_of((resource, at): (&Resource, &Location), api_version: &str, kind: &str) -> Option<TypeId> {
    let (group, version) = api_version.split_once('/')?;
    let is_ours = match api_version {
        "extensions/v1beta1" => SUCCESSOR_GROUPS.contains(&&*at.group),
        "networking.k8s.io/v1beta1" => {
            matches!(kind, "Ingress" | "IngressClass" | "IPAddress" | "ServiceCIDR")
        }
        POD_GROUPS => {
            return (matches!(kind, "PodGroup" | "Workload") && kind == resource.kind).then_some(at.object);
        }
        "certificates.k8s.io/v1alpha1" => {
            return (kind == "ClusterTrustBundle" && kind == resource.kind).then_some(at.object);
        }
        _ => group == at.group && LIKE_V1.contains(&api_version),
    };
    let fits = is_ours && ("v1", kind) == (&*at.version, &*resource.kind);
    fits.then(|| api::object_type(&at.group, version, kind).unwrap_or(at.object))
}

/// Fields that have other numbers in `v1`. All of them are inside field 2 of the object.
pub struct FieldMoves {
    /// `(from, to)`
    pub numbers: &'static [(u8, u8)],
    /// The contents of that field move up into the object.
    pub is_lifted: bool,
}

/// `None`: the message is as in `v1`.
pub fn moved(api_version: &str, kind: &str) -> Option<FieldMoves> {
    let numbers: &[(u8, u8)] = match (api_version, kind) {
        // An endpoint's hints, whose number `v1` uses for the zone.
        (SLICES, _) => &[(7, 8)],
        // Rules once had `attributeRestrictions`. It gets an unused number, or it would decode as
        // `apiGroups`.
        (ROLES, "Role" | "ClusterRole") => &[(2, 15), (3, 2), (4, 3), (5, 4), (6, 5)],
        (CLASSES, _) => &[(1, 2), (2, 3), (3, 4)],
        _ => return None,
    };
    Some(FieldMoves { numbers, is_lifted: api_version == CLASSES })
}
