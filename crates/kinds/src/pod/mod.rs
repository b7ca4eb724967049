//! What several components work out from a Pod: its resources, which nodes it accepts, and what it refers to.

pub mod claims;
pub mod references;
pub mod resources;
pub mod scheduling;

use api::core::v1::{Pod, PodResourceClaim, PodResourceClaimStatus};
use api::meta::v1::ObjectMeta;

/// A pod, whichever way its parts are kept.
pub trait AnyPod {
    /// Its metadata.
    fn meta(&self) -> &ObjectMeta;
    /// `spec.resourceClaims`.
    fn claim_entries(&self) -> Option<&[PodResourceClaim]>;
    /// `status.resourceClaimStatuses`: the claims that were made for it alone.
    fn own_claims(&self) -> &[PodResourceClaimStatus];
    /// The claim that the scheduler made for its extended resources.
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
