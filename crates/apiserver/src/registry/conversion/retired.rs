//! Which versions that are served no more can still be read, and how their messages differ from those of `v1`.

use apimachinery::schema::{Resource, Storage as Location, TypeId};

/// Those whose messages are, number for number, what `v1` has. [`moved`] has the exceptions.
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
pub const SLICES: &str = "discovery.k8s.io/v1beta1";
pub const CLASSES: &str = "node.k8s.io/v1alpha1";
pub const ROLES: &str = "rbac.authorization.k8s.io/v1alpha1";
/// Where the kinds of `extensions/v1beta1` have gone, with their messages.
const HEIRS: [&str; 2] = ["apps", "networking.k8s.io"];

/// The type that reads what is stored for this resource in such a version.
pub fn type_of((resource, at): (&Resource, &Location), api_version: &str, kind: &str) -> Option<TypeId> {
    let (group, version) = api_version.split_once('/')?;
    let is_ours = match api_version {
        "extensions/v1beta1" => HEIRS.contains(&&*at.group),
        "networking.k8s.io/v1beta1" => kind == "Ingress",
        _ => group == at.group && LIKE_V1.contains(&api_version),
    };
    let fits = is_ours && ("v1", kind) == (&*at.version, &*resource.kind);
    fits.then(|| api::object_type(&at.group, version, kind).unwrap_or(at.object))
}

/// What has other numbers in `v1`. All of it lies in field 2 of the object.
pub struct Moved {
    /// `(from, to)`
    pub numbers: &'static [(u8, u8)],
    /// What is in that field takes the field's place.
    pub is_lifted: bool,
}

/// `None`: the message is as in `v1`.
pub fn moved(api_version: &str, kind: &str) -> Option<Moved> {
    let numbers: &[(u8, u8)] = match (api_version, kind) {
        // An endpoint's hints, whose number the zone has taken.
        (SLICES, _) => &[(7, 8)],
        // A rule once had restrictions of attributes. They get a number that nothing has, or they would be its API groups.
        (ROLES, "Role" | "ClusterRole") => &[(2, 15), (3, 2), (4, 3), (5, 4), (6, 5)],
        (CLASSES, _) => &[(1, 2), (2, 3), (3, 4)],
        _ => return None,
    };
    Some(Moved { numbers, is_lifted: api_version == CLASSES })
}
