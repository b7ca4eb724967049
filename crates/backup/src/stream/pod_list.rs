//! Encodes the pods of a request through [`api::Read`]. A derive would compile a second decoder of pods.

use api::Read as _;
use api::core::v1::Pod;
use serde::{Deserialize as _, Deserializer, Serializer, de, ser};

pub fn serialize<S: Serializer>(pods: &[Pod], serializer: S) -> Result<S::Ok, S::Error> {
    let trees: serde_json::Result<Vec<_>> = pods.iter().map(Pod::to_tree).collect();
    serializer.collect_seq(trees.map_err(ser::Error::custom)?)
}

pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Pod>, D::Error> {
    let trees = Vec::deserialize(deserializer)?;
    trees.iter().map(Pod::from_tree).collect::<Result<_, _>>().map_err(de::Error::custom)
}
