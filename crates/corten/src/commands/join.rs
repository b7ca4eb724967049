//! `corten join`: saves this machine's invitation, and starts it as `corten up` does from then on.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use clap::Args;
use pki::file::write_file;
use pki::store::signed_by;

use super::arguments::{self, Sources};
use super::up_flags::{RuntimeFlags, SETTINGS_HELP, StartFlags};
use super::{DataDirFlag, settings, up};
use crate::cluster::directory::Settings;
use crate::cluster::options::NodeOptions;
use crate::cluster::{Directory, invitation, pid_file};
use crate::flags::eviction::EvictionFlags;

pub const ABOUT: &str = "Join this machine to a cluster as a node, with an invitation file";

#[derive(Args, Default)]
pub struct Flags {
    #[command(flatten)]
    which: DataDirFlag,
    /// The invitation file that `corten invite` wrote
    invitation: PathBuf,
    /// Return once the node is Ready, and leave it running
    #[arg(long)]
    detach: bool,
    #[command(flatten)]
    start: StartFlags,
    #[command(flatten, next_help_heading = "Node")]
    node: NodeOptions,
    #[command(flatten)]
    runtime: RuntimeFlags,
    #[command(flatten, next_help_heading = "Eviction")]
    eviction: EvictionFlags,
    #[arg(skip)]
    sources: Sources,
}

impl Flags {
    /// Parses the arguments after `join`, and the configuration file.
    pub fn parse(words: &[OsString]) -> Result<Flags> {
        let command = arguments::command::<Flags>("corten join").about(ABOUT).after_help(SETTINGS_HELP);
        let (flags, sources) = arguments::parse(command, words)?;
        Ok(Flags { sources, ..flags })
    }
}

/// The path to read the invitation from. A pipe can be read only once, so the process that `--detach` starts
/// reads the saved copy.
fn source(given: PathBuf, directory: &Directory, detached: bool) -> PathBuf {
    if detached { directory.node_conf() } else { given }
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    let directory = flags.which.directory()?;
    let (flags, membership) = prepare(flags)?;
    if let Some(pid) = pid_file::running(&directory.pid_file())? {
        bail!("the node in {} is already running, as process {pid}", directory.root.display());
    }
    membership.save(&directory)?;
    up::run(flags)
}

/// The files and settings that make a data directory a joined node.
pub struct Membership {
    invitation: String,
    authority: String,
    kept: Option<Settings>,
    settings: Settings,
}

/// Checks the invitation and the flags, and writes nothing: a refused invitation must not replace the node's
/// own.
pub fn prepare(flags: Flags) -> Result<(up::Flags, Membership)> {
    let directory = flags.which.directory()?;
    let file = source(flags.invitation, &directory, crate::environment::is_detached());
    let text = crate::text::read(&file)?;
    let invited = invitation::read(&text).with_context(|| format!("reading {}", file.display()))?;
    let kept = directory.settings()?;
    if kept.as_ref().is_some_and(|kept| kept.server.is_none()) {
        bail!("{} holds a cluster of its own; give another --data-dir", directory.root.display());
    }
    // Clusters are compared by CA key, since addresses change and the CA certificate is renewed.
    let authority = directory.authority();
    if let Some(server) = kept.as_ref().and_then(|kept| kept.server.as_ref())
        && authority.exists()
        && !signed_by(&invited.kubelet.certificate, &crate::text::read(&authority)?)
    {
        bail!(
            "{} is a node of the cluster at {server}, and the invitation is another cluster's: corten \
             down --purge leaves the old one and deletes this node's volumes; if it is the same \
             cluster with a new CA, remove {}; nothing was changed",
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
        // Nothing listens there: the API server is elsewhere.
        secure_port: Some(0),
        which: flags.which,
        detach: flags.detach,
        start: flags.start,
        node: flags.node,
        runtime: flags.runtime,
        eviction: flags.eviction,
        sources: flags.sources,
        server: Some(invited.server),
        ..up::Flags::default()
    };
    let settings = settings::resolve(&directory, kept.as_ref(), &flags)?;
    Ok((flags, Membership { invitation: text, authority: invited.authority, kept, settings }))
}

impl Membership {
    pub fn save(&self, directory: &Directory) -> Result<()> {
        crate::cluster::reserve::release_if_disk_is_full(directory);
        directory.create()?;
        settings::save_if_changed(directory, self.kept.as_ref(), &self.settings)?;
        std::fs::create_dir_all(directory.pki()).context("creating the certificate directory")?;
        write_file(&directory.node_conf(), self.invitation.as_bytes(), 0o600)?;
        write_file(&directory.authority(), self.authority.as_bytes(), 0o644)
    }
}

#[cfg(test)]
mod tests {
    use pki::issue::{CertificateAuthority, Subject};

    use super::*;

    fn authority(key: Option<&str>) -> CertificateAuthority {
        CertificateAuthority::new("kubernetes", key, now()).unwrap()
    }

    fn now() -> jiff::Timestamp {
        "2026-12-22T12:00:00Z".parse().unwrap()
    }

    /// The error with which node `a` of the cluster `own` rejects an invitation for `name`. Asserts that
    /// nothing has changed.
    fn refusal(own: &CertificateAuthority, inviting: &CertificateAuthority, name: &str) -> String {
        let temporary = tempfile::tempdir().unwrap();
        let which = DataDirFlag { data_dir: Some(temporary.path().to_owned()) };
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
        let told = invitation::InvitedNode { name: name.into(), address, ranges, cluster_domain };
        let pair = inviting.sign(&Subject::client(name, &[]), now()).unwrap();
        let file = temporary.path().join("b.conf");
        std::fs::write(&file, invitation::render(&settings, &told, &inviting.pair.certificate, &pair))
            .unwrap();
        let flags = Flags { which, invitation: file, ..Flags::default() };
        let said = run(flags).unwrap_err().to_string();
        assert_eq!(std::fs::read_to_string(directory.node_conf()).unwrap(), "own");
        said
    }

    #[test]
    fn the_invitation_of_another_node_changes_nothing() {
        let own = authority(None);
        // A renewed CA still identifies the same cluster.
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
