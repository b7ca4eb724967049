//! `kubeadm reset`. It removes files by name, never whole directories that may hold the user's.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::certificates::{self, KUBECONFIGS, PROVIDED};
use crate::config::{DEFAULT_CRI_SOCKET, socket_url};
use crate::flags::Reset;
use crate::host::{Host, KUBELET_CONFIG, KUBELET_DIR, KUBELET_FLAGS, confirm, kubeconfig_path, require_root};
use crate::members::Members;
use crate::{kubelet, manifests, runtime, upgrade};

/// What kubeadm and the kubelet create in the kubelet's directory. The records of who may use a pulled image
/// stay, as the images do.
const KUBELET_ENTRIES: [&str; 12] = [
    "pods",
    "plugins",
    "plugins_registry",
    "device-plugins",
    "pod-resources",
    "pods-api",
    "cpu_manager_state",
    "dra_manager_state",
    "pki",
    "config.yaml",
    "instance-config.yaml",
    runtime::ARCHIVE,
];

pub async fn run(flags: Reset, host: &Host) -> Result<()> {
    require_root("reset")?;
    if !host.path(KUBELET_FLAGS).exists() {
        println!("Nothing to reset: kubeadm has not set this machine up ({KUBELET_FLAGS} is missing).");
        return Ok(());
    }
    if !flags.force {
        confirm("This removes this node's pods, certificates and etcd data.", "--force")?;
    }
    let etcd = read_yaml(host, &manifests::path("etcd"));
    if let Some(peer) = manifests::flag(&etcd, "initial-advertise-peer-urls") {
        match leave_etcd(host, &etcd, peer).await {
            Ok(true) => println!("[reset] Removed this machine's etcd member"),
            Ok(false) => {}
            Err(error) => eprintln!(
                "warning: {error:#}\nIf other control planes remain, run `etcdctl member remove` there for {peer}."
            ),
        }
    }
    println!("[reset] Stopping the kubelet and its pods");
    kubelet::remove(host).await?;
    let configured = read_yaml(host, KUBELET_CONFIG)["containerRuntimeEndpoint"].as_str().map(str::to_owned);
    let socket = flags.cri_socket.or(configured).filter(|socket| !socket.is_empty());
    remove_pods(host, &socket_url(socket.as_deref().unwrap_or(DEFAULT_CRI_SOCKET))).await?;
    // Otherwise the contents of mounted volumes would be deleted.
    for name in KUBELET_ENTRIES {
        let Ok(entry) = host.path(KUBELET_DIR).join(name).canonicalize() else { continue };
        if ["pods", "plugins"].contains(&name) {
            linux::mount::unmount_below(&entry)?;
        }
        ensure!(
            linux::mount::mounts_below(&entry)?.is_empty(),
            "volumes are still mounted in {}",
            entry.display()
        );
    }
    println!("[reset] Removing kubeadm's files");
    remove_files(host, manifests::flag(&etcd, "data-dir"))?;
    if !host.entries(upgrade::BACKUPS_DIR).is_empty() {
        println!("The backups in {} stay. Those of etcd hold the cluster's Secrets.", upgrade::BACKUPS_DIR);
    }
    println!(
        "The Node object, images, a CNI plugin's configuration and kube-proxy's rules stay. `corten kube-proxy --cleanup` removes the rules."
    );
    Ok(())
}

/// Null if the file is missing or invalid.
fn read_yaml(host: &Host, path: &str) -> Value {
    host.read(path).ok().and_then(|text| crate::yaml::from_str(&text).ok()).unwrap_or_default()
}

async fn leave_etcd(host: &Host, pod: &Value, peer: &str) -> Result<bool> {
    // The members that it joined know of it even if it has never started.
    let initial = manifests::flag(pod, "initial-cluster").unwrap_or(peer).split(',');
    let client_url = |entry: &str| Some(format!("{}:2379", entry.split_once('=')?.1.rsplit_once(':')?.0));
    let mut endpoints: Vec<String> = initial.filter_map(client_url).collect();
    endpoints.dedup();
    Members::at(host, endpoints)?.remove(host, peer).await
}

/// Removes the pods that have a directory in this kubelet's: the runtime may have others.
async fn remove_pods(host: &Host, socket: &str) -> Result<()> {
    let own = host.entries(&format!("{KUBELET_DIR}/pods"));
    if own.is_empty() {
        return Ok(());
    }
    let runtime = cri::Client::lazy(socket)?;
    let sandboxes = runtime.list_pod_sandboxes(Default::default()).await;
    for sandbox in sandboxes
        .with_context(|| format!("listing the pods: start the runtime at {socket}, and reset again"))?
    {
        let Some(pod) = sandbox.metadata.filter(|pod| own.contains(&pod.uid)) else { continue };
        let removing = || format!("removing the pod {}/{}", pod.namespace, pod.name);
        runtime.stop_pod_sandbox(&sandbox.id).await.with_context(removing)?;
        runtime.remove_pod_sandbox(&sandbox.id).await.with_context(removing)?;
        let logs =
            host.entries("/var/log/pods").into_iter().filter(|name| name.ends_with(&format!("_{}", pod.uid)));
        logs.into_iter().try_for_each(|name| host.remove(&format!("/var/log/pods/{name}")))?;
    }
    Ok(())
}

/// The files that tell what to remove go last, so that an interrupted reset can be repeated.
fn remove_files(host: &Host, etcd_data: Option<&str>) -> Result<()> {
    let mut paths: Vec<String> = Vec::new();
    if let Some(data) = etcd_data {
        paths.extend(
            host.entries(data).iter().filter(|name| is_of_etcd(name)).map(|name| format!("{data}/{name}")),
        );
    }
    paths.extend(manifests::COMPONENTS.map(manifests::path));
    paths.extend(
        KUBECONFIGS.into_iter().chain(["kubelet.conf", "bootstrap-kubelet.conf"]).map(kubeconfig_path),
    );
    let marker = |file: &String| format!("{file}{PROVIDED}");
    let (provided, own): (Vec<_>, Vec<_>) =
        certificates::files().into_iter().partition(|it| host.path(&marker(it)).exists());
    paths.extend(own);
    paths.extend(KUBELET_ENTRIES.map(|name| format!("{KUBELET_DIR}/{name}")));
    paths.push(KUBELET_FLAGS.to_owned());
    paths.extend(provided.iter().map(marker));
    paths.iter().try_for_each(|path| host.remove(path))
}

/// Whether Corten's etcd or upstream's creates this name in its data directory.
fn is_of_etcd(name: &str) -> bool {
    let stem = name.trim_start_matches("spare-").trim_end_matches(".tmp");
    match stem.split_once('-') {
        Some(("log" | "snap", index)) => index.len() == 16 && index.bytes().all(|it| it.is_ascii_hexdigit()),
        Some(("cut", rest)) => rest == "off" || rest.starts_with("off-"),
        _ => {
            ["LOCK", "member", "meta", "end-of-log"].contains(&name.trim_end_matches(".tmp"))
                || ["restore.tmp", "segment.tmp", "snapshot.tmp"].contains(&name)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::PKI_DIR;

    #[test]
    fn the_users_files_stay() {
        let ((_directory, host), (cluster, node)) =
            (crate::host::temporary(), crate::config::tests::sample());
        let store = pki::store::Store::open(&host.path(PKI_DIR)).unwrap();
        store.authority("ca", "mine", host.clock.now()).unwrap();
        let users = [
            "/etc/kubernetes/audit.yaml",
            "/etc/kubernetes/manifests/vip.yaml",
            "/etc/kubernetes/pki/oidc.crt",
            "/var/lib/etcd/snap-1.db",
            "/var/lib/kubelet/config.json",
        ];
        users.iter().for_each(|path| host.write(path, "", 0o600).unwrap());
        let list = || {
            let found =
                std::process::Command::new("find").arg(&host.root).args(["-type", "f"]).output().unwrap();
            String::from_utf8(found.stdout)
                .unwrap()
                .lines()
                .map(str::to_owned)
                .collect::<std::collections::BTreeSet<_>>()
        };
        let before = list();
        certificates::mark_provided(&host).unwrap();
        kubelet::configure(&host, &node, &[], Value::Null, "cgroupfs").unwrap();
        certificates::create_authorities(&host).unwrap();
        certificates::issue(&host, &cluster, &node).unwrap();
        crate::init::write_control_plane(&host, &cluster, &node).unwrap();
        for name in ["member/log", "log-0000000000000001", "end-of-log", "cut-off-1-at-64", "cut-off.tmp"] {
            host.write(&format!("/var/lib/etcd/{name}"), "", 0o600).unwrap();
        }
        remove_files(&host, Some("/var/lib/etcd")).unwrap();
        assert_eq!(list(), before);
    }
}
