//! The warnings for deprecated API versions. Users rely on them to plan upgrades.

use apimachinery::schema::{Lifecycle, Resource};
use apimachinery::version::Release;

use crate::crd;

pub struct Deprecation {
    /// The warning for every request.
    pub warning: String,
    /// The first release without the version, if that is settled.
    pub removal: Option<Release>,
}

impl Deprecation {
    /// `None` unless the resource is deprecated in the emulated version.
    pub fn of(resource: &Resource, emulated: Release) -> Option<Self> {
        if let Some(custom) = crd::of(resource) {
            return Some(Self { warning: custom.facts().warning.as_deref()?.to_owned(), removal: None });
        }
        let Lifecycle { deprecated, removed, successor, .. } = resource.lifecycle;
        // Upstream generates no deprecation for stable kinds.
        let (since, successor) = match (&*resource.group, &*resource.kind) {
            ("", "ComponentStatus") => (Release { minor: 19 }, None),
            ("", "Endpoints") => (Release { minor: 33 }, Some("discovery.k8s.io/v1/EndpointSlice")),
            _ => (deprecated.filter(|since| *since <= emulated)?, successor),
        };
        let mut warning = format!("{} {} is deprecated in v{since}+", resource.api_version(), resource.kind);
        warning.extend(removed.map(|release| format!(", unavailable in v{release}+")));
        let successor = successor.and_then(|name| name.rsplit_once('/'));
        warning.extend(successor.map(|(version, kind)| format!("; use {version} {kind}")));
        Some(Self { warning, removal: removed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_deprecated_from_its_release_on() {
        let bundles = api::resource("certificates.k8s.io", "v1beta1", "clustertrustbundles").unwrap();
        assert!(Deprecation::of(bundles, Release { minor: 36 }).is_none());
        assert_eq!(
            Deprecation::of(bundles, Release { minor: 37 }).unwrap().warning,
            "certificates.k8s.io/v1beta1 ClusterTrustBundle is deprecated in v1.37+, unavailable in v1.40+; \
             use certificates.k8s.io/v1 ClusterTrustBundle"
        );
    }
}
