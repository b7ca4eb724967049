//! Machinery shared by all Kubernetes objects and API clients: codecs, patches, selectors, managed fields and
//! errors. The counterpart of `k8s.io/apimachinery`. It knows no kind by name.
//!
//! Start at [`schema`] for the field plan that describes a type, and at [`codec`] for the normal form of
//! objects. Time and randomness are never globals; their traits are in [`clock`].
//!
//! This reads a manifest, patches it, and looks at the result:
//!
//! ```
//! use apimachinery::codec::yaml;
//! use apimachinery::jsonpath::JsonPath;
//! use apimachinery::labels::Selector;
//! use apimachinery::patch::merge;
//! use apimachinery::quantity::Quantity;
//! use tree::json;
//!
//! let manifest = "
//! metadata:
//!   labels: {app: web}
//! spec:
//!   containers:
//!   - name: server
//!     resources: {requests: {cpu: 250m}}
//! ";
//! let (pod, _duplicate_keys) = yaml::parse(manifest.as_bytes())?;
//! let pod = merge::apply(pod, json!({"metadata": {"labels": {"tier": "front"}}}))?;
//! assert!(Selector::parse("app=web,tier in (front, back)")?.matches_object(&pod));
//!
//! let path = JsonPath::parse(".spec.containers[?(@.name=='server')].resources.requests.cpu")?;
//! assert_eq!(Quantity::from_value(path.find(&pod)[0])?.milli_value(), 250);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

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
