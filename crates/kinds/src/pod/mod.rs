//! Pod logic that several components share: its resources, the nodes that it can run on, and the objects that
//! it references.

pub mod claims;
pub mod references;
pub mod resources;
pub mod scheduling;

use api::core::v1::{Pod, PodResourceClaim, PodResourceClaimStatus};
use api::meta::v1::ObjectMeta;

/// A pod in any in-memory representation.
pub trait AnyPod {
    /// Its metadata.
    fn meta(&self) -> &ObjectMeta;
    /// `spec.resourceClaims`.
    fn claim_entries(&self) -> Option<&[PodResourceClaim]>;
    /// `status.resourceClaimStatuses`: the claims that were created for this pod alone.
    fn own_claims(&self) -> &[PodResourceClaimStatus];
    /// The claim that the scheduler created for its extended resources.
    fn extended_claim(&self) -> Option<&str>;
}

impl AnyPod for Pod {
    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn claim_entries(&self) -> Option<&[PodResourceClaim]> {
        self.spec.as_ref()?.resource_claims.as_deref()
    }

    fn own_claims(&self) -> &[PodResourceClaimStatus] {
        self.status.as_ref().and_then(|status| status.resource_claim_statuses.as_deref()).unwrap_or_default()
    }

    fn extended_claim(&self) -> Option<&str> {
        Some(&self.status.as_ref()?.extended_resource_claim_status.as_ref()?.resource_claim_name)
    }
}
