//! Decoding and encoding of typed objects, compiled once for the whole program.

use serde::{Deserialize, Serialize};
use tree::Value;

use crate::{
    admissionregistration, apiserverinternal, apps, authentication, authorization, autoscaling, batch,
    certificates, coordination, core, discovery, dynamic_resources, meta, networking, node, policy, rbac,
    storage,
};

/// A type that can be decoded from JSON, and encoded if it is [`Serialize`].
///
/// `serde_json::from_str` is monomorphized in every crate that calls it, which costs a quarter of a megabyte
/// for a type that contains pods. So the kinds that components read are instantiated once, here. For a type
/// of its own, a crate calls `serde_json::from_str` itself. The same goes for `tree::from_value`,
/// `tree::to_value` and `serde_json::to_vec`.
pub trait Read: Sized {
    /// Deserializes a complete JSON document.
    ///
    /// # Errors
    /// The input is not JSON, or does not match this type.
    fn read_exactly(json: &str) -> serde_json::Result<Self>;

    /// Deserializes an object from an API server leniently: times that the type cannot represent become
    /// nearby times, and content that is nested too deeply is dropped.
    fn read(json: &str) -> serde_json::Result<Self> {
        Self::read_exactly(json).or_else(|_| Self::read_exactly(&with_readable_values(&shallow(json))))
    }

    /// As [`Read::read_exactly`], from a tree. Most types go through JSON text, and so need no second decoder.
    fn from_tree(value: &Value) -> serde_json::Result<Self> {
        Self::read_exactly(&serde_json::to_string(value)?)
    }

    /// Appends the JSON text.
    fn write_json(&self, out: &mut Vec<u8>) -> serde_json::Result<()>
    where
        Self: Serialize,
    {
        serde_json::to_writer(out, self)
    }

    /// Converts to a tree.
    fn to_tree(&self) -> serde_json::Result<Value>
    where
        Self: Serialize,
    {
        tree::to_value(self)
    }
}

/// API servers store times that our types cannot represent: a missing time in a condition, and the last two
/// days of the year 9999. A user who may write one such object could break lists and watches of its kind for
/// every client. A key that `serde_json` reserves would do the same in untyped JSON.
fn with_readable_values(object: &str) -> String {
    object
        .replace(r#""$serde_json::private::"#, r#""serde_json::private::"#)
        .replace(r#""lastTransitionTime":null"#, r#""lastTransitionTime":"0001-01-01T00:00:00Z""#)
        .replace(r#":"9999-12-31T"#, r#":"9999-12-29T"#)
        .replace(r#":"9999-12-30T"#, r#":"9999-12-29T"#)
}

/// Untyped JSON in an object can be nested deeper than the 128 levels that `serde_json` reads, which would
/// also break lists and watches. Everything below the limit is emptied.
fn shallow(object: &str) -> String {
    const LEVELS: usize = 120;
    let (mut depth, mut in_text, mut escaped) = (0_usize, false, false);
    let stays = |c: &char| {
        let before = depth;
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => in_text = !in_text,
            '{' | '[' if !in_text => depth += 1,
            '}' | ']' if !in_text => depth = depth.saturating_sub(1),
            _ => {}
        }
        before.min(depth) < LEVELS
    };
    object.chars().filter(stays).collect()
}

/// Makes a caller's type usable as a kind in requests and informers. The type must be deserializable and have
/// a `metadata` field.
#[macro_export]
macro_rules! stands_for {
    ($own:ty, $kind:ty) => {
        impl $crate::Read for $own {
            fn read_exactly(json: &str) -> serde_json::Result<Self> {
                serde_json::from_str(json)
            }
        }

        impl $crate::Resource for $own {
            const API_VERSION: &'static str = <$kind as $crate::Resource>::API_VERSION;
            const GROUP: &'static str = <$kind as $crate::Resource>::GROUP;
            const KIND: &'static str = <$kind as $crate::Resource>::KIND;
            const VERSION: &'static str = <$kind as $crate::Resource>::VERSION;
            const URL_PATH_SEGMENT: &'static str = <$kind as $crate::Resource>::URL_PATH_SEGMENT;
            type Scope = <$kind as $crate::Resource>::Scope;
        }

        impl $crate::Metadata for $own {
            type Ty = $crate::meta::v1::ObjectMeta;

            fn metadata(&self) -> &Self::Ty {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut Self::Ty {
                &mut self.metadata
            }
        }
    };
}

/// The methods in brackets get code of their own here.
macro_rules! read {
    ($methods:tt for $($type:ty,)*) => {$(
        read!(@one $methods $type);
    )*};
    (@one [$($method:ident),*] $type:ty) => {
        impl Read for $type {
            fn read_exactly(json: &str) -> serde_json::Result<Self> {
                serde_json::from_str(json)
            }

            fn write_json(&self, out: &mut Vec<u8>) -> serde_json::Result<()> {
                serde_json::to_writer(out, self)
            }

            $(read!(@$method);)*
        }
    };
    (@from_tree) => {
        fn from_tree(value: &Value) -> serde_json::Result<Self> {
            Self::deserialize(value)
        }
    };
    (@to_tree) => {
        fn to_tree(&self) -> serde_json::Result<Value> {
            tree::to_value(self)
        }
    };
}

// Admission decodes these during requests.
read! {
    [from_tree, to_tree] for
    core::v1::PersistentVolumeClaim,
    core::v1::Pod,
    core::v1::PodSpec,
    core::v1::Service,
    dynamic_resources::v1::ResourceClaim,
}

read! {
    [to_tree] for
    core::v1::NodeStatus,
    core::v1::PodStatus,
    core::v1::PodTemplateSpec,
    core::v1::ResourceQuota,
    meta::v1::LabelSelector,
}

read! {
    [] for
    core::v1::ConfigMap,
    core::v1::Endpoints,
    core::v1::Event,
    core::v1::Namespace,
    core::v1::Node,
    core::v1::PersistentVolume,
    core::v1::ReplicationController,
    core::v1::Secret,
    core::v1::ServiceAccount,
    admissionregistration::v1::ValidatingAdmissionPolicy,
    apiserverinternal::v1alpha1::StorageVersion,
    apps::v1::ControllerRevision,
    apps::v1::DaemonSet,
    apps::v1::Deployment,
    apps::v1::ReplicaSet,
    apps::v1::StatefulSet,
    authentication::v1::TokenRequest,
    authorization::v1::SubjectAccessReview,
    authentication::v1::TokenReview,
    autoscaling::v2::HorizontalPodAutoscaler,
    batch::v1::CronJob,
    batch::v1::Job,
    certificates::v1::CertificateSigningRequest,
    coordination::v1::Lease,
    discovery::v1::EndpointSlice,
    dynamic_resources::v1::DeviceClass,
    dynamic_resources::v1::ResourceClaimTemplate,
    dynamic_resources::v1::ResourceSlice,
    networking::v1::IPAddress,
    networking::v1::ServiceCIDR,
    node::v1::RuntimeClass,
    policy::v1::PodDisruptionBudget,
    rbac::v1::ClusterRole,
    rbac::v1::ClusterRoleBinding,
    storage::v1::CSIDriver,
    storage::v1::CSINode,
    storage::v1::CSIStorageCapacity,
    storage::v1::StorageClass,
    storage::v1::VolumeAttachment,
    storage::v1::VolumeAttributesClass,
    Value,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_trees_give_the_same_objects() {
        fn check<K: Read + Serialize + PartialEq + std::fmt::Debug>(value: &Value) {
            let object = K::from_tree(value).unwrap();
            assert_eq!(object, K::read_exactly(&value.to_string()).unwrap());
            assert_eq!(&object.to_tree().unwrap(), value);
            let mut text = Vec::new();
            object.write_json(&mut text).unwrap();
            assert_eq!(&serde_json::from_slice::<Value>(&text).unwrap(), value);
            assert!(K::from_tree(&tree::json!({"metadata": 1})).is_err());
        }
        let object = |kind: &str| tree::json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "a"}});
        check::<core::v1::Pod>(&object("Pod"));
        check::<core::v1::ConfigMap>(&object("ConfigMap"));
    }

    #[test]
    fn one_deep_object_breaks_no_list() {
        let deep = r#"{"a\"}":"#.repeat(180) + "{}" + &"}".repeat(180);
        let json = format!(r#"{{"metadata":{{"managedFields":[{{"fieldsV1":{deep}}}],"name":"a"}}}}"#);
        assert!(core::v1::Pod::read_exactly(&json).is_err());
        assert_eq!(core::v1::Pod::read(&json).unwrap().metadata.name.as_deref(), Some("a"));
    }

    #[test]
    fn nor_does_a_key_of_the_library() {
        let json = r#"{"data":{"$serde_json::private::RawValue":1},"revision":7}"#;
        assert!(apps::v1::ControllerRevision::read_exactly(json).is_err());
        assert_eq!(apps::v1::ControllerRevision::read(json).unwrap().revision, Some(7));
    }
}
