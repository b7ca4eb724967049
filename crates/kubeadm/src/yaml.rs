//! Reads and writes this crate's types as YAML, by upstream's rules.

use anyhow::Result;
use apimachinery::codec::yaml::{self, Scalars};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The first document. A syntax error does not quote the text, which may hold a token or a key.
pub(crate) fn from_str<T: DeserializeOwned>(text: &str) -> Result<T> {
    Ok(tree::from_value(yaml::parse(text.as_bytes())?.0)?)
}

/// Every document that is not empty.
pub(crate) fn documents(text: &str) -> Result<Vec<serde_json::Value>> {
    let documents = yaml::documents(text, Scalars::Resolved)?;
    documents.iter().map(|document| Ok(serde_json::to_value(&document.value)?)).collect()
}

pub(crate) fn to_string(value: &impl Serialize) -> Result<String> {
    Ok(yaml::to_string(&tree::to_value(value)?))
}
