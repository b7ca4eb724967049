//! The record of a connected pod. It has the configuration that connected the pod, because the file may have
//! changed or gone when the pod is removed.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use apimachinery::quantity::Quantity;
use cri::v1::PodSandboxConfig;
use ordered::StableSort;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::conflist::ConfList;
use super::host_ports::HostPort;
use super::{Error, file_error};

const VERSION: u32 = 1;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Attachment {
    pub version: u32,
    pub network: ConfList,
    /// The pod's part of `CNI_ARGS`.
    pub arguments: String,
    /// The values for plugins that declare a capability, by its name.
    pub capabilities: Map<String, Value>,
    pub ports: Vec<HostPort>,
    pub ips: Vec<IpAddr>,
    /// What the last plugin returned.
    pub result: Option<Value>,
}

impl Attachment {
    pub fn without_pod(network: ConfList) -> Attachment {
        let (arguments, capabilities, ports, ips) = Default::default();
        Attachment { version: VERSION, network, arguments, capabilities, ports, ips, result: None }
    }

    pub fn new(network: ConfList, pod: &PodSandboxConfig) -> Result<Attachment, Error> {
        let mapped = pod.port_mappings.iter().filter(|port| port.host_port != 0);
        let ports = mapped.map(HostPort::of).collect::<Result<Vec<_>, _>>()?;
        if network.as_bridge().is_some() {
            return Ok(Attachment { ports, ..Attachment::without_pod(network) });
        }
        let metadata = pod.metadata.clone().unwrap_or_default();
        let mut arguments = String::new();
        for (key, value) in
            [("NAMESPACE", metadata.namespace), ("NAME", metadata.name), ("UID", metadata.uid)]
        {
            if value.contains([';', '=']) {
                return Err(Error::Configuration(format!("CNI plugins cannot be given the name {value:?}")));
            }
            arguments += &format!(";K8S_POD_{key}={value}");
        }
        let capabilities = capabilities(pod, &ports)?;
        Ok(Attachment { arguments, capabilities, ..Attachment::without_pod(network) })
    }
}

/// Those that containerd passes.
fn capabilities(pod: &PodSandboxConfig, ports: &[HostPort]) -> Result<Map<String, Value>, Error> {
    let mut all = Map::new();
    all.insert("io.kubernetes.cri.pod-annotations".into(), json!(pod.annotations));
    if !ports.is_empty() {
        all.insert("portMappings".into(), json!(ports));
    }
    if let Some(dns) = &pod.dns_config {
        all.insert(
            "dns".into(),
            json!({"servers": dns.servers, "searches": dns.searches, "options": dns.options}),
        );
    }
    if let Some(linux) = pod.linux.as_ref().filter(|linux| !linux.cgroup_parent.is_empty()) {
        all.insert("cgroupPath".into(), json!(linux.cgroup_parent));
    }
    let mut bandwidth = Map::new();
    for direction in ["ingress", "egress"] {
        let key = format!("kubernetes.io/{direction}-bandwidth");
        let Some(text) = pod.annotations.get(&key) else { continue };
        let rate = Quantity::parse(text).ok().map(|rate| rate.value());
        let rate = rate.filter(|rate| (1_000..=1_000_000_000_000_000).contains(rate)).ok_or_else(|| {
            Error::Configuration(format!("the annotation {key} must be between 1k and 1P, not {text:?}"))
        })?;
        bandwidth.insert(format!("{direction}Rate"), rate.into());
        bandwidth.insert(format!("{direction}Burst"), u32::MAX.into());
    }
    if !bandwidth.is_empty() {
        all.insert("bandwidth".into(), bandwidth.into());
    }
    Ok(all)
}

pub enum Record {
    Missing,
    /// The files are not synced, so a power cut can leave an empty one.
    Damaged,
    Whole(Box<Attachment>),
}

/// The directory of records, with one file for each sandbox.
pub struct Attachments(PathBuf);

impl Attachments {
    pub fn new(directory: &Path) -> Attachments {
        Attachments(directory.to_owned())
    }

    fn path(&self, id: &str) -> PathBuf {
        self.0.join(format!("{id}.json"))
    }

    pub fn save(&self, id: &str, attachment: &Attachment) -> Result<(), Error> {
        let path = self.path(id);
        let write = || {
            // A CNI configuration may hold a token.
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
            linux::file::replace_unsynced(&path, &serde_json::to_vec(attachment)?, 0o600)
        };
        write().map_err(file_error("writing", &path))
    }

    pub fn load(&self, id: &str) -> Result<Record, Error> {
        let path = self.path(id);
        let text = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Record::Missing),
            read => read.map_err(file_error("reading", &path))?,
        };
        let value: Value = serde_json::from_slice(&text).unwrap_or_default();
        if let Some(version) = value["version"].as_u64().filter(|version| *version != u64::from(VERSION)) {
            let message = format!("{} has version {version}, which a later Corten wrote", path.display());
            return Err(Error::Configuration(message));
        }
        Ok(serde_json::from_value(value).map_or(Record::Damaged, Record::Whole))
    }

    /// The whole records, by sandbox ID.
    pub fn list(&self) -> Vec<(String, Attachment)> {
        let read = |entry: std::fs::DirEntry| {
            let id = entry.file_name().to_str()?.strip_suffix(".json")?.to_owned();
            let Record::Whole(attachment) = self.load(&id).ok()? else { return None };
            Some((id, *attachment))
        };
        let mut all: Vec<_> =
            std::fs::read_dir(&self.0).into_iter().flatten().flatten().filter_map(read).collect();
        all.stable_sort_by(|a, b| a.0.cmp(&b.0));
        all
    }

    pub fn remove(&self, id: &str) -> Result<(), Error> {
        let path = self.path(id);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(file_error("removing", &path)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN_VERSION_1: &str = r#"{"version":1,
        "network":{"file":"10-n.conf","list":{"name":"n","plugins":[{"type":"a"}]}},
        "arguments":";K8S_POD_NAME=p","capabilities":{"cgroupPath":"/kubepods"},
        "ports":[{"protocol":"udp","hostPort":53,"containerPort":5353,"hostIP":"127.0.0.1"}],
        "ips":["10.0.0.2"],"result":{"ips":[{"address":"10.0.0.2/24"}]}}"#;

    #[test]
    fn version_1_opens_and_a_later_one_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let records = Attachments::new(directory.path());
        for (id, text) in [("old", GOLDEN_VERSION_1), ("empty", ""), ("new", r#"{"version":2}"#)] {
            std::fs::write(records.path(id), text).unwrap();
        }
        let Record::Whole(old) = records.load("old").unwrap() else { panic!("not whole") };
        assert_eq!(json!(old), serde_json::from_str::<Value>(GOLDEN_VERSION_1).unwrap());
        assert!(matches!(records.load("empty"), Ok(Record::Damaged)));
        assert!(matches!(records.load("none"), Ok(Record::Missing)));
        assert!(records.load("new").err().unwrap().to_string().contains("version 2"));
    }

    #[test]
    fn bandwidth_comes_from_annotations() {
        for (text, expect) in [("1M", Some(1_000_000)), ("1", None), ("fast", None)] {
            let annotations = [("kubernetes.io/egress-bandwidth".to_owned(), text.to_owned())].into();
            let all = capabilities(&PodSandboxConfig { annotations, ..Default::default() }, &[]).ok();
            assert_eq!(all.and_then(|all| all["bandwidth"]["egressRate"].as_i64()), expect, "{text}");
        }
    }
}
