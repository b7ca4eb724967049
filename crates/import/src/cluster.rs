//! The checks and edits that every imported cluster gets, whichever distribution it comes from.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use machine::configs::certificates::subject_alternative_names;
use settings::ip::ranges::{Cidrs, Range};
use tree::Value;

use crate::draft::Draft;
use crate::objects::{Objects, full_name, items, name, text};
use crate::old_kubelet;
use crate::report::Report;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

fn minor(version: &str) -> Option<u32> {
    version.strip_prefix("v1.")?.split('.').next()?.parse().ok()
}

/// No kubelet is newer than its API server. `of_server` is that one's version, if its files show it.
pub fn check_version(objects: &Objects, of_server: &str, report: &mut Report) -> Result<()> {
    let of_nodes = objects.below("minions/").map(|node| text(&node["status"]["nodeInfo"]["kubeletVersion"]));
    let own = minor(apimachinery::version::UPSTREAM).context("this program has no version")?;
    match of_nodes.chain([of_server]).filter_map(minor).max() {
        Some(old) if old == own => {}
        Some(old) => {
            ensure!(
                old < own,
                "the cluster runs Kubernetes v1.{old}, and this Corten is v1.{own}: it would lose the fields that it \
                 does not know. Use a newer Corten; nothing was changed"
            );
            report.differs(format!(
                "Kubernetes goes from v1.{old} to v1.{own}, and APIs that were removed in between are gone"
            ));
        }
        None => report
            .differs(format!("Kubernetes is v1.{own}; the old version is not known, and must not be newer")),
    }
    Ok(())
}

/// Refuses keys that are not those of the cluster in the datastore.
pub fn check_ca(objects: &Objects, ca: &str, report: &mut Report) {
    let published = text(&objects.get("configmaps/kube-system/kube-root-ca.crt")["data"]["ca.crt"]);
    if !published.is_empty() && !pki::bundle::has_key_of(published, ca) {
        report.refuse("this machine's CA is not that of the cluster in the datastore: put that cluster's keys in its place");
    }
}

pub fn is_server(node: &Value) -> bool {
    !node["metadata"]["labels"][network::policy::CONTROL_PLANE_LABEL].is_null()
}

fn addresses(node: &Value) -> impl Iterator<Item = &str> {
    items(&node["status"]["addresses"]).map(|entry| text(&entry["address"]))
}

pub fn internal_addresses(node: &Value) -> impl Iterator<Item = IpAddr> {
    let internal = items(&node["status"]["addresses"]).filter(|entry| entry["type"] == "InternalIP");
    internal.filter_map(|entry| text(&entry["address"]).parse().ok())
}

/// A flag of the old cluster that was not found would show here.
fn check_cidrs(objects: &Objects, draft: &mut Draft) {
    let cidrs = |key: &str| draft.config.get(key)?.parse::<Cidrs>().ok();
    let of_nodes =
        objects.below("minions/").filter_map(|node| text(&node["spec"]["podCIDR"]).parse::<Range>().ok());
    let of_api = text(&objects.get("services/specs/default/kubernetes")["spec"]["clusterIP"]).parse().ok();
    for (key, used) in [
        ("cluster-cidr", Vec::from_iter(of_nodes.map(|range| range.address))),
        ("service-cidr", Vec::from_iter(of_api)),
    ] {
        let Some(cidrs) = cidrs(key) else { continue };
        if let Some(address) =
            used.iter().find(|address| !cidrs.iter().any(|range| range.contains(**address)))
        {
            draft.report.refuse(format!(
                "the cluster uses {address}, which is not in {key} {cidrs}: set that in its configuration"
            ));
        }
    }
}

/// Adds the names at which clients have reached this server, except those that Corten adds or other nodes own.
pub fn add_server_names(names: Vec<String>, objects: &Objects, draft: &mut Draft) {
    let own = draft.config.get("node-name").unwrap_or_default().to_owned();
    let domain = draft.config.get("cluster-domain").unwrap_or("cluster.local");
    let mut known = ordered::btree_set(pki::layout::service_names(domain));
    known.extend(["localhost", "127.0.0.1", "::1", "0.0.0.0", &own].map(str::to_owned));
    known.insert(text(&objects.get("services/specs/default/kubernetes")["spec"]["clusterIP"]).to_owned());
    for node in objects.below("minions/") {
        known.extend(internal_addresses(node).map(|address| address.to_string()));
        known.extend(addresses(node).chain([name(node)]).filter(|_| name(node) != own).map(str::to_owned));
    }
    // Any client may have made k3s add a name.
    let is_valid = |name: &String| subject_alternative_names(std::slice::from_ref(name)).is_ok();
    for name in names.into_iter().filter(|name| !known.contains(name) && is_valid(name)) {
        draft.config.add("tls-san", name);
    }
}

/// If another server still runs, the cluster would go on there as a second one.
fn check_other_nodes(objects: &Objects, source: &str, is_running: bool, draft: &mut Draft) {
    let own = draft.config.get("node-name").unwrap_or_default();
    let port = draft.config.get("https-listen-port").and_then(|port| port.parse().ok()).unwrap_or(6443);
    let others = Vec::from_iter(objects.below("minions/").filter(|node| name(node) != own));
    for server in others.iter().filter(|node| is_server(node) && !is_running) {
        let Some(address) = internal_addresses(server).find(|it| linux::tcp::is_foreign(*it)) else {
            continue;
        };
        let address = SocketAddr::new(address, port);
        if TcpStream::connect_timeout(&address, PROBE_TIMEOUT).is_ok() {
            draft.report.refuse(format!(
                "the server {} still runs: stop it first. If it is imported already, give --server https://{address}",
                name(server)
            ));
        }
    }
    let this = objects.get(&format!("minions/{own}"));
    let url = internal_addresses(this)
        .next()
        .map_or("URL".to_owned(), |it| format!("https://{}", SocketAddr::new(it, port)));
    let text =
        format!("these nodes are NotReady until you run `corten import {source} --server {url}` on each");
    draft.report.differs_for(&text, others.iter().map(|node| name(node)));
}

fn note_host_paths(objects: &Objects, draft: &mut Draft) {
    let is_lost = |path: &Value| {
        let path = Path::new(text(path));
        (draft.files.is_doomed(path) && !old_kubelet::is_standard(path)) || path.starts_with("/run/k3s")
    };
    let mounts_lost =
        |pod: &&Value| items(&pod["spec"]["volumes"]).any(|volume| is_lost(&volume["hostPath"]["path"]));
    let pods = Vec::from_iter(objects.below("pods/").filter(mounts_lost).map(full_name));
    let is_stored =
        |volume: &&Value| ["local", "hostPath"].iter().any(|kind| is_lost(&volume["spec"][*kind]["path"]));
    let volumes = Vec::from_iter(objects.below("persistentvolumes/").filter(is_stored).map(name));
    draft
        .report
        .differs_for("these pods mount files or sockets of the old distribution, which will be gone", pods);
    draft.report.differs_for(
        "these volumes are not copied, and uninstalling the old distribution DELETES their files",
        volumes,
    );
}

/// Call it after the source's own edits.
pub fn prepare(objects: &mut Objects, source: &str, is_running: bool, draft: &mut Draft) {
    // The new holders would wait for them to expire.
    objects.remove(|key, _| {
        let lease = key.strip_prefix("leases/kube-system/").unwrap_or_default();
        ["kube-controller-manager", "kube-scheduler"].contains(&lease) || lease.starts_with("apiserver-")
    });
    check_cidrs(objects, draft);
    check_other_nodes(objects, source, is_running, draft);
    note_host_paths(objects, draft);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_version_is_refused_and_an_older_one_is_noted() {
        let own = apimachinery::version::UPSTREAM;
        let check = |of_node: &str, of_server: &str| {
            let objects = Objects::of_yaml(&format!(
                "minions/a: {{status: {{nodeInfo: {{kubeletVersion: '{of_node}'}}}}}}"
            ));
            let mut report = Report::default();
            check_version(&objects, of_server, &mut report).map(|()| report.differences.concat())
        };
        assert_eq!(check(own, "").unwrap(), "");
        assert!(check("v1.28.3+k3s1", "").unwrap().contains("from v1.28 to"));
        assert!(check("", "").unwrap().contains("not known"));
        for (of_node, of_server) in [("v1.99.0+k3s1", ""), (own, "v1.100.1")] {
            assert!(check(of_node, of_server).unwrap_err().to_string().contains("Use a newer Corten"));
        }
    }

    #[test]
    fn the_valid_names_of_this_server_stay_in_its_certificate() {
        let temporary = tempfile::tempdir().unwrap();
        let mut draft = Draft::new(settings::Directory::new(temporary.path()).unwrap()).unwrap();
        let objects = Objects::of_yaml(
            "minions/b: {metadata: {name: b}, status: {addresses: [{type: InternalIP, address: 192.0.2.2}]}}",
        );
        let names = ["api.test", "198.51.100.7", "192.0.2.2", "b", "localhost", "a..b", "a:6443", "1.2.3"];
        add_server_names(names.map(str::to_owned).into(), &objects, &mut draft);
        assert_eq!(Vec::from_iter(draft.config.values("tls-san")), names[..2]);
    }
}
