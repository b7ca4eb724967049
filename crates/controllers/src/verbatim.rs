//! Objects that are written, and of whose answer only the metadata matter. As structs they can take a hundred times the room
//! of their text, and an answer would be one more copy.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use api::Read as _;
use api::meta::v1::ObjectMeta;
use apimachinery::managed_fields::without_managed_fields;
use client::Kind;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use crate::{Error, Result};

/// An object of the kind `K`, as text but for its metadata.
#[derive(Clone, Serialize)]
#[serde(bound = "")]
pub(crate) struct Verbatim<K> {
    metadata: ObjectMeta,
    #[serde(flatten)]
    rest: BTreeMap<String, Box<RawValue>>,
    #[serde(skip)]
    kind: PhantomData<K>,
}

impl<K: Kind + Serialize> Verbatim<K> {
    pub(crate) fn of(object: &K) -> Result<Self> {
        serde_json::to_string(object).and_then(|text| Self::read(&text)).map_err(broken)
    }

    pub(crate) fn with_status(mut self, status: &impl Serialize) -> Result<Self> {
        self.rest.insert("status".into(), to_raw_value(status).map_err(broken)?);
        Ok(self)
    }
}

fn broken(error: serde_json::Error) -> Error {
    Error::NotYet(format!("an object cannot be written: {error}"))
}

impl<K> api::Read for Verbatim<K> {
    fn read_exactly(json: &str) -> serde_json::Result<Self> {
        let mut rest: BTreeMap<String, Box<RawValue>> = serde_json::from_str(&without_managed_fields(json))?;
        let metadata: ObjectMeta = match rest.remove("metadata") {
            Some(text) => serde_json::from_str(text.get())?,
            None => ObjectMeta::default(),
        };
        Ok(Verbatim { metadata, rest, kind: PhantomData })
    }
}

impl<K: Kind> api::Resource for Verbatim<K> {
    const API_VERSION: &'static str = K::API_VERSION;
    const GROUP: &'static str = K::GROUP;
    const KIND: &'static str = K::KIND;
    const VERSION: &'static str = K::VERSION;
    const URL_PATH_SEGMENT: &'static str = K::URL_PATH_SEGMENT;
    type Scope = <K as api::Resource>::Scope;
}

impl<K: Kind> api::Metadata for Verbatim<K> {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests {
    use api::apps::v1::{StatefulSet, StatefulSetStatus};
    use tree::json;

    use super::*;
    use crate::context::name;

    #[test]
    fn is_written_as_the_object_would_be() {
        let set: StatefulSet = tree::from_value(json!({"metadata": {"name": "w"},
            "spec": {"replicas": 5, "selector": {}, "template": {}}, "status": {"replicas": 1}}))
        .unwrap();
        let status = StatefulSetStatus { replicas: 2, ..StatefulSetStatus::default() };
        let verbatim = Verbatim::of(&set).unwrap().with_status(&status).unwrap();
        assert_eq!(name(&verbatim), "w");
        let written: serde_json::Value =
            serde_json::from_str(&serde_json::to_string(&verbatim).unwrap()).unwrap();
        assert_eq!(written, serde_json::to_value(StatefulSet { status: Some(status), ..set }).unwrap());
    }
}
