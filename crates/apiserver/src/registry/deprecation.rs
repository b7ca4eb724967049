//! API versions that are deprecated as of v1.36. Users rely on their warnings to plan upgrades.

use apimachinery::schema::Resource;

use crate::crd;

pub struct Deprecation {
    /// The warning for every request.
    pub warning: String,
    /// The first release without the version, if that is settled.
    pub removal: Option<&'static str>,
}

impl Deprecation {
    pub fn of(resource: &Resource) -> Option<Self> {
        if let Some(custom) = crd::of(resource) {
            return Some(Self { warning: custom.facts().warning.as_deref()?.to_owned(), removal: None });
        }
        let (since, removal, successor) = match (&*resource.group, &*resource.version, &*resource.kind) {
            ("", "v1", "ComponentStatus") => ("1.19", None, None),
            ("", "v1", "Endpoints") => ("1.33", None, Some("discovery.k8s.io/v1 EndpointSlice")),
            ("storage.k8s.io", "v1beta1", _) => {
                ("1.34", Some("1.37"), Some("storage.k8s.io/v1 VolumeAttributesClass"))
            }
            ("certificates.k8s.io", "v1alpha1", _) | ("networking.k8s.io", "v1beta1", _) => {
                ("1.34", Some("1.37"), None)
            }
            ("admissionregistration.k8s.io", "v1alpha1", _)
            | ("coordination.k8s.io", "v1alpha2", _)
            | ("resource.k8s.io", "v1beta1", _) => ("1.35", Some("1.38"), None),
            // This kind is newer than the rest of its version.
            ("resource.k8s.io", "v1beta2", "DeviceTaintRule") => return None,
            ("coordination.k8s.io", "v1beta1", _)
            | ("resource.k8s.io", "v1beta2", _)
            | ("resource.k8s.io", "v1alpha3", "DeviceTaintRule") => ("1.36", Some("1.39"), None),
            _ => return None,
        };
        let mut warning = format!("{} {} is deprecated in v{since}+", resource.api_version(), resource.kind);
        warning.extend(removal.map(|release| format!(", unavailable in v{release}+")));
        warning.extend(successor.map(|other| format!("; use {other}")));
        Some(Self { warning, removal })
    }
}
