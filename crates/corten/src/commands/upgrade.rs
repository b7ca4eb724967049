//! `corten upgrade`: checks a release, keeps its files for the other machines, and starts the rollout.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use machine::resolve::data_dir_flag::DataDirFlag;
use rollout::model::{Change, Phase, Upgrade, View};
use rollout::packages::{self, MAX_FILE_BYTES};
use rollout::release::{CHECKSUMS, Format, INSTALLER, Release, SIGNATURE};

use super::config::NextStart;
use super::rollout::{RolloutFlags, Session, new_id};

/// Of the checksums and of their signature, which travel in every order.
const MAX_TEXT_BYTES: u64 = 16 << 10;

#[derive(Args)]
pub struct Flags {
    /// A directory or URL with the packages, SHA256SUMS and SHA256SUMS.minisig
    source: String,
    #[command(flatten)]
    rollout: RolloutFlags,
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    let session = Session::connect(&flags.rollout.which, "upgrade")?;
    let (directory, id) = (&session.server.directory, new_id());
    let begun = begin(&session, &id, &flags);
    let is_in_use = |view: &View| view.state.active().is_some_and(|active| active.id == id);
    if !begun.as_ref().is_ok_and(is_in_use) {
        packages::remove(directory, |other| other == id);
    }
    let view = begun?;
    if !view.other_nodes.is_empty() {
        println!("warning: upgrade these yourself, since they take no part: {}", view.other_nodes.join(", "));
    }
    session.follow(view, Phase::Done)
}

fn begin(session: &Session, id: &str, flags: &Flags) -> Result<View> {
    let (directory, settings, source) = (&session.server.directory, &session.server.settings, &flags.source);
    let folder = packages::source_folder(directory, id);
    std::fs::create_dir_all(&folder).with_context(|| format!("creating {}", folder.display()))?;
    let text = |name| {
        fetch(source, name, &folder, MAX_TEXT_BYTES)?;
        std::fs::read_to_string(folder.join(name)).with_context(|| format!("reading {name}"))
    };
    let checksums = text(CHECKSUMS)?;
    let signature = text(SIGNATURE).context("the packages are not signed")?;
    let which = DataDirFlag { data_dir: Some(directory.root.clone()) };
    let keys = NextStart::of(&which, Vec::new())?.settings.node.upgrade_key;
    let release = Release::verify(&checksums, &signature, &keys, env!("CARGO_PKG_VERSION"))?;

    let origin = packages::origin_url(settings);
    let mut upgrade = Upgrade {
        version: release.version.to_string(),
        checksums,
        signature,
        origin,
        files: BTreeMap::new(),
    };
    let view = session.view()?;
    // Otherwise it is resumed or refused, and needs neither.
    if view.state.active().is_none() {
        upgrade.files = fetch_packages(source, &release, &view, &folder)?;
        let snapshot = replication::snapshot::save(directory, None).context("taking a snapshot")?;
        println!("saved the snapshot {}", snapshot.display());
    }
    session.begin(id.to_owned(), Change::Upgrade(upgrade), &flags.rollout)
}

/// Those for the machines' architectures, with their sizes. A machine names the one that it lacks.
fn fetch_packages(
    source: &str,
    release: &Release,
    view: &View,
    folder: &Path,
) -> Result<BTreeMap<String, u64>> {
    let reports = view.machines.iter().filter_map(|machine| machine.report.as_ref());
    let machines =
        ordered::btree_set(reports.map(|it| it.architecture.as_str()).chain([std::env::consts::ARCH]));
    let of_machine =
        |machine| [Format::Archive, Format::Deb, Format::Rpm].map(|it| release.package(it, machine));
    let names = machines.into_iter().flat_map(of_machine).chain([INSTALLER.to_owned()]);
    let mut files = BTreeMap::new();
    for name in names.filter(|name| release.lists(name)) {
        // A user may have downloaded only the formats that the machines use.
        if is_url(source) || Path::new(source).join(&name).exists() {
            let size = fetch(source, &name, folder, MAX_FILE_BYTES)?;
            release.check_file(folder, &name)?;
            files.insert(name, size);
        }
    }
    Ok(files)
}

fn is_url(source: &str) -> bool {
    source.starts_with("http://") || source.starts_with("https://")
}

/// Copies a file into `folder`, and returns its size.
fn fetch(source: &str, name: &str, folder: &Path, limit: u64) -> Result<u64> {
    let from = format!("{}/{name}", source.trim_end_matches('/'));
    let copy = |reader: &mut dyn std::io::Read| {
        let mut file = std::fs::File::create(folder.join(name))?;
        let size = std::io::copy(&mut reader.take(limit + 1), &mut file)?;
        ensure!(size <= limit, "it has more than {limit} bytes");
        file.sync_all()?;
        Ok(size)
    };
    let read = || {
        if !is_url(source) {
            // Opening a pipe would wait for ever.
            ensure!(std::fs::metadata(&from)?.is_file(), "it is not a regular file");
            return copy(&mut std::fs::File::open(&from)?);
        }
        // As install.sh does, so the same proxies and CAs apply.
        let mut curl = Command::new("curl");
        curl.args(["--fail", "--silent", "--show-error", "--location", "--globoff", "--url", &from]);
        let mut curl = curl.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().context("running curl")?;
        let size = curl.stdout.take().context("reading from curl").and_then(|mut output| copy(&mut output));
        if !curl.wait()?.success() && size.is_ok() {
            bail!("the download has failed");
        }
        size
    };
    read().with_context(|| format!("getting {from}"))
}
