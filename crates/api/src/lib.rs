//! The built-in kinds of Kubernetes v1.37, as tables and as typed structs. The counterpart of `k8s.io/api`.
//!
//! The typed structs are re-exported from k8s-openapi: `api::core::v1::Pod`, `api::meta::v1::ObjectMeta`. No
//! other crate depends on k8s-openapi directly. Decode and encode them with [`Read`], so that the binary contains
//! that code only once.
//!
//! The tables are [`schema`] (the field plan of every type), [`resources`] (which resources are served,
//! and where they are stored) and [`feature_gates`]. `cargo xtask upstream` generates them in `tables/`. This crate has no behaviour:
//! defaults and validation are in `kinds`.

mod descriptions;
pub mod feature_gates;
pub mod labels;
mod read;
mod tables;

pub use descriptions::Description;
pub use read::Read;
pub use tables::{object_type, resource, resources, schema, table_texts};

/// The group `resource.k8s.io`. The name `resource` is taken by the module for quantities.
pub use k8s_openapi::api::resource as dynamic_resources;
pub use k8s_openapi::api::*;
pub use k8s_openapi::apimachinery::pkg::apis::meta;
pub use k8s_openapi::apimachinery::pkg::{api::resource, runtime, util::intstr};
pub use k8s_openapi::{
    ByteString, ClusterResourceScope, Metadata, NamespaceResourceScope, Resource, ResourceScope,
    SubResourceScope, jiff,
};
