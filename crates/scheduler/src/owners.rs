//! Compact forms of the workload kinds that own pods, with only a name and a selector. Their templates are
//! most of their size, and the scheduler does not need them.

use std::collections::BTreeMap;

use api::meta::v1::{LabelSelector, ObjectMeta};
use serde::{Deserialize, Deserializer};

macro_rules! owner {
    ($group:ident::$name:ident, $selector:ty) => {
        /// Deserializes from the JSON of the kind with this name.
        #[derive(Clone, Debug, Default, Deserialize)]
        #[serde(default)]
        pub struct $name {
            #[serde(deserialize_with = "identity")]
            metadata: ObjectMeta,
            spec: Option<Spec<$selector>>,
        }

        api::stands_for!($name, api::$group::v1::$name);

        impl $name {
            /// `spec.selector`.
            pub fn selector(&self) -> Option<&$selector> {
                self.spec.as_ref()?.selector.as_ref()
            }
        }
    };
}

owner!(apps::ReplicaSet, LabelSelector);
owner!(apps::StatefulSet, LabelSelector);
owner!(core::ReplicationController, BTreeMap<String, String>);

#[derive(Clone, Debug, Deserialize)]
struct Spec<S> {
    selector: Option<S>,
}

fn identity<'de, D: Deserializer<'de>>(from: D) -> Result<ObjectMeta, D::Error> {
    let ObjectMeta { namespace, name, uid, resource_version, .. } = ObjectMeta::deserialize(from)?;
    Ok(ObjectMeta { namespace, name, uid, resource_version, ..ObjectMeta::default() })
}
