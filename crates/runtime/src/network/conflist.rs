//! Reads the CNI configuration.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Error;

/// The file that Corten writes for its own pod network.
const OWN_FILE: &str = "10-corten.conflist";

/// A network configuration list with a name and at least one plugin.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ConfList {
    pub file: String,
    pub list: Value,
}

/// Corten's own network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgeNetwork {
    pub bridge: String,
    pub mtu: Option<u32>,
    /// One for each IP family.
    pub ranges: Vec<Range>,
    pub lease_dir: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Range {
    #[serde(deserialize_with = "cidr")]
    pub subnet: IpNet,
    pub gateway: IpAddr,
}

fn cidr<'de, D: serde::Deserializer<'de>>(text: D) -> Result<IpNet, D::Error> {
    String::deserialize(text)?.parse().map_err(serde::de::Error::custom)
}

impl ConfList {
    pub fn name(&self) -> &str {
        self.list["name"].as_str().unwrap_or_default()
    }

    pub fn plugins(&self) -> &[Value] {
        self.list["plugins"].as_array().map_or(&[], Vec::as_slice)
    }

    /// The network, if this is Corten's file and asks for nothing but what this process does itself.
    pub fn as_bridge(&self) -> Option<BridgeNetwork> {
        let [plugin, portmap] = self.plugins() else { return None };
        let ranges = serde_json::from_value::<Vec<[Range; 1]>>(plugin["ipam"]["ranges"].clone()).ok()?;
        let ranges: Vec<Range> = ranges.into_iter().flatten().collect();
        let (bridge, data_dir) = (plugin["bridge"].as_str()?, plugin["ipam"]["dataDir"].as_str()?);
        let mtu = plugin["mtu"].as_u64().and_then(|mtu| u32::try_from(mtu).ok());
        let route =
            |range: &Range| json!({"dst": if range.gateway.is_ipv4() { "0.0.0.0/0" } else { "::/0" }});
        let mut expected = json!({
            "type": "bridge", "bridge": bridge, "isGateway": true, "ipMasq": false, "hairpinMode": true,
            "ipam": {
                "type": "host-local", "dataDir": data_dir, "ranges": plugin["ipam"]["ranges"],
                "routes": Vec::from_iter(ranges.iter().map(route)),
            },
        });
        if let Some(mtu) = mtu {
            expected["mtu"] = mtu.into();
        }
        // The name becomes part of nftables rules and of a sysctl's path.
        let is_plain = !bridge.is_empty() && bridge.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        let is_own = self.file == OWN_FILE && is_plain && *plugin == expected && portmap["type"] == "portmap";
        let lease_dir = Path::new(data_dir).join(self.name());
        (is_own && !ranges.is_empty()).then(|| BridgeNetwork {
            bridge: bridge.into(),
            mtu,
            ranges,
            lease_dir,
        })
    }
}

/// The first file by name, as in containerd.
pub fn load(directory: &Path) -> Result<ConfList, Error> {
    let is_config = |name: &String| [".conflist", ".conf", ".json"].iter().any(|end| name.ends_with(end));
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let Some(file) = names.filter(is_config).min() else {
        // Upstream's words, which users search for.
        let message =
            format!("cni plugin not initialized: no network configuration in {}", directory.display());
        return Err(Error::Configuration(message));
    };
    let path = directory.join(&file);
    let text = std::fs::read(&path).map_err(super::file_error("reading", &path))?;
    let list = parse(&text).map_err(|why| Error::Configuration(format!("{}: {why}", path.display())))?;
    Ok(ConfList { file, list })
}

/// Reads a list, or the configuration of a single plugin.
fn parse(text: &[u8]) -> Result<Value, String> {
    let text = apimachinery::codec::text::decode(text).map_err(|error| error.to_string())?;
    let mut list: Value = serde_json::from_str(&text).map_err(|error| error.to_string())?;
    if list["name"].as_str().is_none_or(|name| !is_file_name(name)) {
        return Err("the network needs a name without a slash".into());
    }
    if list.get("plugins").is_none() {
        list = json!({"name": list["name"], "cniVersion": list["cniVersion"], "plugins": [list]});
    }
    let plugins = list["plugins"].as_array().filter(|all| !all.is_empty()).ok_or("it lists no plugins")?;
    if !plugins.iter().all(|plugin| plugin["type"].as_str().is_some_and(is_file_name)) {
        return Err("each plugin needs a type, which is a program's name without a slash".into());
    }
    Ok(list)
}

fn is_file_name(name: &str) -> bool {
    !["", ".", ".."].contains(&name) && !name.contains('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_a_list_or_one_plugin() {
        for (text, expect) in [
            (r#"{"name": "n", "plugins": [{"type": "a"}, {"type": "b"}]}"#, Ok(2)),
            ("\u{feff}{\"name\": \"n\",\r\n \"type\": \"a\"}", Ok(1)),
            (r#"{"name": "n", "plugins": []}"#, Err("lists no plugins")),
            (r#"{"name": "n", "type": "../sh"}"#, Err("needs a type")),
            (r#"{"name": "..", "type": "a"}"#, Err("needs a name")),
            ("[1]", Err("needs a name")),
            ("", Err("EOF")),
        ] {
            match (parse(text.as_bytes()), expect) {
                (Ok(list), Ok(count)) => assert_eq!(list["plugins"].as_array().unwrap().len(), count),
                (Err(error), Err(part)) => assert!(error.contains(part), "{text}: {error}"),
                (got, _) => panic!("{text}: {got:?}"),
            }
        }
    }

    #[test]
    fn only_cortens_unchanged_file_is_handled_in_process() {
        let own = ConfList { file: OWN_FILE.into(), list: crate::network::tests::own_list(Path::new("/s")) };
        assert_eq!(own.as_bridge().unwrap().lease_dir, Path::new("/s/test"));
        assert_eq!(ConfList { file: "10-other.conflist".into(), ..own.clone() }.as_bridge(), None);
        for (key, value) in [("ipMasq", json!(true)), ("vlan", json!(3)), ("bridge", json!("a\"b"))] {
            let mut changed = own.clone();
            changed.list["plugins"][0][key] = value;
            assert_eq!(changed.as_bridge(), None, "{key}");
        }
    }
}
