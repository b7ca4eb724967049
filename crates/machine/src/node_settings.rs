//! The settings that the servers publish for the other nodes.

use anyhow::{Context, Result};
use api::core::v1::ConfigMap;
use serde::{Deserialize, Serialize};
use settings::ip::ranges::Ranges;
use settings::options::{Feature, PodNetworkMode};

/// The ConfigMap with the [`NodeSettings`].
pub const NODE_SETTINGS: &str = "corten-node-settings";

/// The key's suffix is the version of the format.
pub const SETTINGS_KEY: &str = "settings.v1";

/// The settings that all nodes of a cluster share.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeSettings {
    pub ranges: Ranges,
    pub cluster_domain: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_network: Option<PodNetworkMode>,
    /// The features that are off on every node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disabled: Vec<Feature>,
}

impl NodeSettings {
    pub fn read(published: &ConfigMap) -> Result<NodeSettings> {
        let text = published.data.as_ref().and_then(|data| data.get(SETTINGS_KEY));
        text.and_then(|text| serde_json::from_str(text).ok()).with_context(|| {
            format!("cannot read the ConfigMap {NODE_SETTINGS}: install the server's version of Corten here")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_format_is_read_and_no_unknown_one() {
        let text =
            r#"{"ranges":{"pods":"10.244.0.0/16","services":"10.96.0.0/16"},"clusterDomain":"c.local"}"#;
        let read = |key: &str| {
            let data = Some([(key.to_owned(), text.to_owned())].into());
            NodeSettings::read(&ConfigMap { data, ..ConfigMap::default() })
        };
        assert_eq!(serde_json::to_string(&read("settings.v1").unwrap()).unwrap(), text);
        assert!(read("settings.v2").unwrap_err().to_string().contains("the server's version"));
    }
}
