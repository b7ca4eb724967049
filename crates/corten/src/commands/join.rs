//! `corten join`: notes who this machine is to be, and starts it as `corten up` does from then on.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use clap::Args;

use super::{Which, process, up};
use crate::certificates::store::{signed_by, write_file};
use crate::cluster::{Directory, invitation, settings};
use crate::components::kubelet_eviction::EvictionFlags;

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    which: Which,
    /// What `corten invite` wrote
    invitation: PathBuf,
    /// Return once the node is Ready, and leave it running
    #[arg(long)]
    detach: bool,
    /// Use this container runtime instead of starting a containerd: unix:///run/containerd/containerd.sock
    #[arg(long, value_name = "URL")]
    container_runtime_endpoint: Option<String>,
    /// Pull images of a registry from here, as with `corten up`
    #[arg(long, value_name = "REGISTRY=URL")]
    registry_mirror: Vec<String>,
    /// Sysctls that pods on this node may set beside the safe ones, as with `corten up`
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    allowed_unsafe_sysctls: Vec<String>,
    /// Log more: 0 to 5
    #[arg(short, long, value_name = "N", default_value_t = 0)]
    v: u8,
    #[command(flatten, next_help_heading = "Eviction, kept once given")]
    eviction: EvictionFlags,
}

/// Where the invitation is read. A pipe gives it once, so the process that `--detach` starts takes the copy.
fn source(given: PathBuf, directory: &Directory, detached: bool) -> PathBuf {
    if detached { directory.node_conf() } else { given }
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    let directory = flags.which.directory()?;
    let file = source(flags.invitation, &directory, up::is_detached());
    let text = std::fs::read_to_string(&file).with_context(|| format!("reading {}", file.display()))?;
    let invited = invitation::read(&text).with_context(|| format!("reading {}", file.display()))?;
    let kept = directory.settings()?;
    if kept.as_ref().is_some_and(|kept| kept.server.is_none()) {
        bail!("{} holds a cluster of its own; another --data-dir is wanted", directory.root.display());
    }
    if let Some(pid) = process::running(&directory.pid_file())? {
        bail!("the node in {} runs already, as process {pid}", directory.root.display());
    }
    // By the key: addresses change, and an authority's certificate is renewed.
    let authority = directory.authority();
    if let Some(server) = kept.as_ref().and_then(|kept| kept.server.as_ref())
        && authority.exists()
        && !signed_by(&invited.kubelet.certificate, &crate::components::read(&authority)?)
    {
        bail!(
            "{} is a node of the cluster at {server}, and the invitation is another cluster's: \
             corten down --purge forgets the old one, with this node's volumes; if it is the same cluster with \
             a new authority, remove {}; nothing was changed",
            directory.root.display(),
            authority.display()
        );
    }
    let told = invited.told;
    let flags = up::Flags {
        node_name: Some(told.name),
        node_ip: Some(told.address),
        cluster_cidr: Some(told.ranges.pods),
        service_cluster_ip_range: Some(told.ranges.services),
        cluster_domain: Some(told.cluster_domain),
        detach: flags.detach,
        container_runtime_endpoint: flags.container_runtime_endpoint,
        registry_mirror: flags.registry_mirror,
        allowed_unsafe_sysctls: flags.allowed_unsafe_sysctls,
        eviction: flags.eviction,
        v: flags.v,
        which: flags.which,
        // Nothing listens there: the API server is elsewhere.
        secure_port: Some(0),
        write_kubeconfig: None,
        anonymous_auth: None,
        certificate_validity_period: None,
        snapshot_schedule: None,
        snapshot_retention: None,
        snapshot_dir: None,
        encryption_provider_config: None,
        etcd: Default::default(),
        moved: false,
        node: Default::default(),
        control_plane: Default::default(),
    };
    // Before anything is written: an invitation that is refused must not take the place of the node's own.
    let mut settings = settings::wanted(&directory, kept.as_ref(), &flags)?;
    settings.server = Some(invited.server);
    crate::cluster::reserve::spend_if_needed(&directory);
    directory.create()?;
    settings::keep(&directory, kept.as_ref(), &settings)?;
    std::fs::create_dir_all(directory.pki()).context("making the certificate directory")?;
    write_file(&directory.node_conf(), text.as_bytes(), 0o600)?;
    write_file(&authority, invited.authority.as_bytes(), 0o644)?;
    up::run(flags)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::issue::{Authority, Subject};
    use crate::cluster::directory::Settings;

    fn authority(key: Option<&str>) -> Authority {
        Authority::new("kubernetes", key, now()).unwrap()
    }

    fn now() -> jiff::Timestamp {
        "2026-12-22T12:00:00Z".parse().unwrap()
    }

    /// Why the node `a` of the cluster `own` does not take an invitation for `name`. It has changed nothing.
    fn refusal(own: &Authority, inviting: &Authority, name: &str) -> String {
        let temporary = tempfile::tempdir().unwrap();
        let which = Which { data_dir: temporary.path().to_owned() };
        let directory = which.directory().unwrap();
        let ranges = crate::cluster::ranges::plan(None, None, &[]).unwrap();
        let settings: Settings = tree::from_value(tree::json!({
            "format": 1, "nodeName": "a", "securePort": 6443, "kubeletPort": 10250, "id": "0",
            "advertiseAddress": "192.0.2.1", "ranges": ranges, "server": "https://192.0.2.9:6443",
        }))
        .unwrap();
        directory.save(&settings).unwrap();
        std::fs::write(directory.node_conf(), "own").unwrap();
        std::fs::create_dir(directory.pki()).unwrap();
        std::fs::write(directory.pki().join("ca.crt"), &own.pair.certificate).unwrap();

        let (address, cluster_domain) = (settings.advertise_address, settings.cluster_domain.clone());
        let told = invitation::Told { name: name.into(), address, ranges, cluster_domain };
        let pair = inviting.sign(&Subject::client(name, &[]), now()).unwrap();
        let file = temporary.path().join("b.conf");
        std::fs::write(&file, invitation::render(&settings, &told, &inviting.pair.certificate, &pair))
            .unwrap();
        let flags = Flags {
            which,
            invitation: file,
            detach: false,
            container_runtime_endpoint: None,
            registry_mirror: Vec::new(),
            allowed_unsafe_sysctls: Vec::new(),
            v: 0,
            eviction: EvictionFlags::default(),
        };
        let said = run(flags).unwrap_err().to_string();
        assert_eq!(std::fs::read_to_string(directory.node_conf()).unwrap(), "own");
        said
    }

    #[test]
    fn the_invitation_of_another_node_changes_nothing() {
        let own = authority(None);
        // An authority that was renewed is the same cluster's.
        let renewed = authority(Some(own.pair.key.as_str()));
        assert!(refusal(&own, &renewed, "b").starts_with("--node-name"));
    }

    #[test]
    fn the_invitation_of_another_cluster_changes_nothing() {
        let said = refusal(&authority(None), &authority(None), "a");
        assert!(said.contains("is another cluster's") && said.contains("pki/ca.crt"), "{said}");
    }

    #[test]
    fn a_pipe_is_read_once() {
        let directory = Directory { root: "/d".into() };
        let read = [false, true].map(|detached| source("/dev/stdin".into(), &directory, detached));
        assert_eq!(read, ["/dev/stdin", "/d/node.conf"].map(PathBuf::from));
    }
}
