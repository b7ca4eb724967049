//! The API objects that the translation reads.

use api::core::v1::{ConfigMap, Secret, Service};
use api::discovery::v1::EndpointSlice;
use api::meta::v1::ObjectMeta;
use api::networking::v1 as networking;
use client::{Key, Store};
use serde::{Deserialize, Serialize};

const BY_SERVICE: &str = "service";

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Ingress {
    pub metadata: ObjectMeta,
    pub spec: networking::IngressSpec,
    pub status: networking::IngressStatus,
}

api::stands_for!(Ingress, networking::Ingress);

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct IngressClass {
    pub metadata: ObjectMeta,
    pub spec: networking::IngressClassSpec,
}

api::stands_for!(IngressClass, networking::IngressClass);

/// What Ingresses refer to.
pub struct References {
    pub secrets: Store<Secret>,
    pub services: Store<Service>,
    pub slices: Store<EndpointSlice>,
    /// Only those that annotations name.
    pub config_maps: Store<ConfigMap>,
}

impl Default for References {
    fn default() -> References {
        References::new(Store::new(), Store::new(), Store::new())
    }
}

impl References {
    pub fn new(secrets: Store<Secret>, services: Store<Service>, slices: Store<EndpointSlice>) -> References {
        slices.add_index(BY_SERVICE, |slice| Vec::from_iter(service_of(slice).map(|key| key.to_string())));
        References { secrets, services, slices, config_maps: Store::new() }
    }

    pub(super) fn slices_of(&self, service: &Key) -> Vec<std::sync::Arc<EndpointSlice>> {
        self.slices.by_index(BY_SERVICE, &service.to_string())
    }
}

pub fn service_of(slice: &EndpointSlice) -> Option<Key> {
    let name = slice.metadata.labels.as_ref()?.get(api::labels::SERVICE_NAME)?;
    Some(Key::new(slice.metadata.namespace.as_deref()?, name))
}
