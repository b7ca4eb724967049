//! Finds the Service that an EndpointSlice belongs to.

use api::discovery::v1::EndpointSlice;
use api::labels::SERVICE_NAME;

/// The name of the index by [`service_of`], which all users of a store share.
pub const BY_SERVICE: &str = "network-service";

/// `NAMESPACE/NAME` of the slice's Service.
pub fn service_of(slice: &EndpointSlice) -> Option<String> {
    let name = slice.metadata.labels.as_ref()?.get(SERVICE_NAME)?;
    Some(format!("{}/{name}", slice.metadata.namespace.as_deref()?))
}
