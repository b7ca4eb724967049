//! Machinery shared by all Kubernetes objects and API clients: codecs, patches, selectors, managed fields and
//! errors. The counterpart of `k8s.io/apimachinery`. It knows no kind by name.
//!
//! Start at [`schema`] for the field plan that describes a type, and at [`codec`] for the normal form of
//! objects. Time and randomness are never globals; their traits are in [`clock`].

pub mod codec;
pub mod field;
pub mod fields;
pub mod go_print;
pub mod gvk;
pub mod intstr;
pub mod ip;
pub mod jsonpath;
pub mod labels;
pub mod managed_fields;
pub mod names;
pub mod patch;
pub mod percent;
pub mod quantity;
pub mod schema;
pub mod status;
pub mod time;
pub mod version;
pub mod wildcard;

pub use clock;
