//! Labels that several components read or write.

/// Marks the Endpoints and EndpointSlices of a headless Service.
pub const HEADLESS: &str = "service.kubernetes.io/headless";
/// The Service that an EndpointSlice belongs to.
pub const SERVICE_NAME: &str = "kubernetes.io/service-name";
