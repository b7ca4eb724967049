//! The files that an upgrade replaces, with their old and new texts.

use std::collections::BTreeSet;

use anyhow::Result;
use ordered::CollectOrdered;
use serde_json::Value;

use super::machine::{Machine, read_yaml};
use crate::config::{Cluster, Node};
use crate::host::{Host, KUBELET_CONFIG};
use crate::preflight::Failure;
use crate::{init, kubelet, manifests};

pub struct Changes {
    /// In the order of the upgrade. A worker has none.
    pub manifests: Vec<FileChange>,
    pub kubelet: FileChange,
}

pub struct FileChange {
    pub component: &'static str,
    pub path: String,
    pub old: String,
    pub new: String,
}

impl Changes {
    /// `kubelet` is the configuration that all kubelets share.
    pub fn of(
        host: &Host,
        machine: &Machine,
        cluster: &Cluster,
        kubelet: Value,
        cgroup_driver: &str,
    ) -> Result<Changes> {
        let change = |component, path: String, new| {
            anyhow::Ok(FileChange { component, old: host.read(&path)?, path, new })
        };
        let mut manifests = Vec::new();
        if let Some(node) = &machine.control_plane {
            let pods =
                [etcd(host, cluster, node)?].into_iter().chain(init::control_plane_pods(host, cluster, node));
            for (component, pod) in manifests::COMPONENTS.into_iter().zip(pods) {
                manifests.push(change(component, manifests::path(component), crate::yaml::to_string(&pod)?)?);
            }
        }
        let config = kubelet::local_config(host, kubelet, &machine.cri_socket, cgroup_driver)?;
        Ok(Changes { manifests, kubelet: change("kubelet", KUBELET_CONFIG.to_owned(), config)? })
    }
}

/// The member keeps the list of members that it began with.
fn etcd(host: &Host, cluster: &Cluster, node: &Node) -> Result<Value> {
    let old = read_yaml(host, &manifests::path("etcd"))?;
    let members = manifests::flag(&old, "initial-cluster").unwrap_or_default().split_terminator(',');
    let others = members.filter(|member| member.split('=').next() != Some(&node.name));
    Ok(manifests::etcd(cluster, node, &Vec::from_iter(others.map(str::to_owned))))
}

impl FileChange {
    pub fn is_change(&self) -> bool {
        self.old != self.new
    }

    /// Empty if nothing changes.
    pub fn diff(&self, context_lines: usize) -> String {
        if !self.is_change() {
            return String::new();
        }
        let hunks = history::diff_lines_with_context(&self.old, &self.new, context_lines);
        format!("--- {0}\n+++ {0} (new)\n{hunks}", self.path)
    }

    /// What a manifest has now and would lose, such as the flag without which encrypted Secrets cannot be read,
    /// or the directory with etcd's data. Upstream drops these without a word.
    pub fn lost_settings(&self) -> Option<Failure> {
        let [old, new] =
            [&self.old, &self.new].map(|text| settings(&crate::yaml::from_str(text).unwrap_or_default()));
        let lost = Vec::from_iter(old.difference(&new).map(String::as_str));
        let message = format!(
            "{} would lose {}; put that into the ConfigMap kube-system/kubeadm-config, as extraArgs or extraVolumes",
            self.path,
            lost.join(", ")
        );
        (!lost.is_empty()).then(|| ("ManifestSettings".to_owned(), message))
    }
}

/// The names of a pod's flags and variables, and its host paths. Values may be secret, and change on purpose.
fn settings(pod: &Value) -> BTreeSet<String> {
    let list = |pointer: &str| pod.pointer(pointer).and_then(Value::as_array).into_iter().flatten();
    let words =
        list("/spec/containers/0/command").chain(list("/spec/containers/0/args")).filter_map(Value::as_str);
    let flags = words.filter(|word| word.starts_with("--")).filter_map(|flag| flag.split('=').next());
    let variables = list("/spec/containers/0/env").filter_map(|variable| variable["name"].as_str());
    let paths = list("/spec/volumes").filter_map(|volume| volume["hostPath"]["path"].as_str());
    flags.chain(variables).chain(paths).map(str::to_owned).collect_set()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::config::Argument;

    /// A control plane that has joined another, and its changes for a cluster.
    fn joined() -> (tempfile::TempDir, Cluster, impl Fn(&Cluster) -> Changes) {
        let ((directory, host), (mut cluster, node)) =
            (crate::host::temporary(), crate::config::tests::sample());
        cluster
            .api_server
            .extra_args
            .push(Argument { name: "encryption-provider-config".into(), value: "/e".into() });
        let node = Node { port: 8443, cri_socket: "unix:///run/c.sock".into(), ..node };
        kubelet::configure(&host, &node, &kubelet::flags(&node, true).unwrap(), json!({}), "systemd")
            .unwrap();
        init::write_manifest(&host, &manifests::etcd(&cluster, &node, &["a=https://a:2380".to_owned()]))
            .unwrap();
        init::write_control_plane(&host, &cluster, &node).unwrap();
        let changes = move |cluster: &Cluster| {
            Changes::of(&host, &Machine::read(&host).unwrap(), cluster, json!({}), "systemd").unwrap()
        };
        (directory, cluster, changes)
    }

    #[test]
    fn the_same_program_changes_nothing_and_another_only_the_images() {
        let (_directory, cluster, changes) = joined();
        let same = changes(&cluster);
        assert!(same.manifests.iter().chain([&same.kubelet]).all(|change| change.diff(3).is_empty()));
        let next = changes(&Cluster { build: "9.0.0.abc".into(), ..cluster });
        assert_eq!(next.manifests.len(), 4);
        for change in &next.manifests {
            let diff = change.diff(0);
            assert!(diff.lines().count() == 5 && diff.ends_with("_corten9.0.0.abc\n"), "{diff}");
            assert_eq!(change.lost_settings(), None);
        }
    }

    #[test]
    fn a_flag_or_a_data_directory_that_would_go_is_noticed() {
        let (_directory, mut cluster, changes) = joined();
        cluster.api_server.extra_args.clear();
        cluster.etcd.local.data_dir = "/elsewhere".into();
        let lost = Vec::from_iter(changes(&cluster).manifests.iter().filter_map(FileChange::lost_settings));
        let [(_, etcd), (_, api_server)] = &lost[..] else { panic!("{lost:?}") };
        assert!(
            etcd.contains("lose /var/lib/etcd;") && api_server.contains("lose --encryption-provider-config;"),
            "{lost:?}"
        );
    }
}
