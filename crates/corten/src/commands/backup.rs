//! `corten backup`: creates, lists, verifies and restores backups of a whole cluster.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use backup::manifest::Manifest;
use backup::{Backup, Reader, Repository, Storage};
use clap::{Args, Subcommand};
use machine::preflight::require_root;
use machine::resolve::data_dir_flag::DataDirFlag;
use machine::service::Service;
use process::environment::own_program;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde_json::json;
use settings::Directory;

use super::Output;
use super::backup_upkeep::{self, PruneFlags, Recording};
use super::snapshot_s3::S3Flags;

const PASSWORD_VARIABLE: &str = "CORTEN_BACKUP_PASSWORD";
/// As restic's for a snapshot that lacks files.
const PARTIAL: u8 = 3;

#[derive(Subcommand)]
pub enum Command {
    /// Back up the objects, keys, settings, manifests and local volumes; exits with 3 if the backup is partial
    Create {
        /// The longest that a pod is frozen for the last pass over its volumes
        #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = settings::flag_values::positive_duration)]
        freeze_timeout: Duration,
        /// Let the retention delete it
        #[arg(long, hide = true)]
        scheduled: bool,
        #[command(flatten)]
        flags: RepositoryFlags,
    },
    /// List the backups in a repository
    Ls {
        #[command(flatten)]
        output: Output,
        #[command(flatten)]
        flags: RepositoryFlags,
    },
    /// Read and check all data in a repository
    Verify {
        /// Read only the part that has become due since then, in a cycle of 30 days
        #[arg(long, hide = true)]
        due_since: Option<jiff::Timestamp>,
        #[command(flatten)]
        flags: RepositoryFlags,
    },
    /// Delete the scheduled backups beyond the retention, and the data that no backup needs
    Prune {
        #[command(flatten)]
        prune: PruneFlags,
        #[command(flatten)]
        flags: RepositoryFlags,
    },
    /// Bring a cluster back on a machine that has none, or one namespace into a running cluster
    Restore {
        /// The backup, as `corten backup ls` shows it [default: the newest]
        id: Option<String>,
        /// Restore only this namespace and its volumes, into the running cluster; what exists stays as it is
        #[arg(short, long, value_name = "NAMESPACE")]
        namespace: Option<String>,
        /// With --namespace, restore only the objects of this built-in kind, or this KIND/NAME
        #[arg(long, hide = true, requires = "namespace")]
        only: Vec<String>,
        /// How long a worker has to connect before its volumes are restored on this machine
        #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = settings::flag_values::positive_duration)]
        node_timeout: Duration,
        #[command(flatten)]
        flags: RepositoryFlags,
    },
    /// Print the first of these backups that has a namespace, with that namespace's Secrets and claims, as JSON
    #[command(hide = true)]
    Find {
        #[arg(long)]
        namespace: String,
        ids: Vec<String>,
        #[command(flatten)]
        flags: RepositoryFlags,
    },
    /// Freeze pods for `create`
    #[command(hide = true)]
    Guard,
    /// Serve this node's volumes to a server, on standard input
    #[command(hide = true)]
    Agent(DataDirFlag),
}

#[derive(Args)]
pub struct RepositoryFlags {
    #[command(flatten)]
    pub(super) which: DataDirFlag,
    /// A directory, or s3://BUCKET/FOLDER [default: the setting backup-repository]
    #[arg(long, visible_alias = "from", value_name = "REPOSITORY")]
    repository: Option<String>,
    /// The file with the repository's password [default: $CORTEN_BACKUP_PASSWORD, the setting backup-password-file,
    /// or a prompt]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    s3: S3Flags,
}

impl RepositoryFlags {
    /// The repository's location, and the password file of the settings.
    fn resolve(&self) -> Result<(String, Option<PathBuf>)> {
        let (configured, password_file) = cluster_backup::configured_repository(&self.which.directory()?)?;
        let location = self.repository.clone().or(configured).filter(|text| !text.is_empty());
        Ok((location.context("give --repository, or set backup-repository")?, password_file))
    }

    pub(super) fn open(&self, may_create: bool) -> Result<Repository> {
        let (location, password_file) = self.resolve()?;
        let storage = self.storage(&self.which.directory()?, &location)?;
        let is_new = !storage.is_initialized()?;
        ensure!(may_create || !is_new, "there is no repository in {}", storage.location());
        let password = self.password(password_file, is_new)?;
        if !is_new {
            return Repository::open(storage, &password);
        }
        let repository = Repository::create(storage, &password)?;
        println!(
            "created a repository in {}; nothing can be restored without its password",
            repository.location()
        );
        Ok(repository)
    }

    fn storage(&self, directory: &Directory, location: &str) -> Result<Storage> {
        if let Some(url) = location.strip_prefix("s3://") {
            let (bucket, folder) = url.split_once('/').unwrap_or((url, ""));
            return Storage::s3(self.s3.target_in(directory, bucket, folder)?.context("S3 is off")?);
        }
        // Such as restic's `sftp:host:path`, which must not become a local folder.
        let has_scheme = location.split('/').next().is_some_and(|first| first.contains(':'));
        ensure!(
            !has_scheme,
            "a repository is a directory or s3://BUCKET/FOLDER; other kinds are not supported"
        );
        Ok(Storage::Directory(std::path::absolute(location)?))
    }

    fn password(&self, configured: Option<PathBuf>, is_new: bool) -> Result<String> {
        // Trimmed, as by restic.
        let read = |file: &Path| anyhow::Ok(process::text::read(file)?.trim().to_owned());
        let password = match (&self.password_file, std::env::var_os(PASSWORD_VARIABLE), &configured) {
            (Some(file), _, _) | (None, None, Some(file)) => read(file)?,
            (None, Some(text), _) => text.into_string().ok().context("the password is not UTF-8")?,
            (None, None, None) => {
                let password = prompt("Password: ")?;
                ensure!(!is_new || prompt("Again: ")? == password, "the passwords differ");
                password
            }
        };
        ensure!(!password.is_empty(), "the password is empty");
        Ok(password)
    }
}

fn prompt(label: &str) -> Result<String> {
    let input = std::io::stdin();
    ensure!(input.is_terminal(), "backups need a password: give --password-file, or set {PASSWORD_VARIABLE}");
    let usual = tcgetattr(&input)?;
    let (mut hidden, mut line) = (usual.clone(), String::new());
    hidden.local_modes = (hidden.local_modes - LocalModes::ECHO) | LocalModes::ECHONL;
    tcsetattr(&input, OptionalActions::Now, &hidden)?;
    eprint!("{label}");
    let read = input.read_line(&mut line);
    tcsetattr(&input, OptionalActions::Now, &usual)?;
    read.context("reading the password")?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

pub fn run(command: Command) -> Result<ExitCode> {
    match command {
        Command::Create { freeze_timeout, scheduled, flags } => {
            return create(flags, freeze_timeout, scheduled);
        }
        Command::Prune { prune, mut flags } => {
            flags.which = flags.which.or_service()?;
            backup_upkeep::prune(&flags.which.directory()?, &flags.open(false)?, &prune)?;
        }
        Command::Ls { output, flags } => ls(&flags.open(false)?, output)?,
        Command::Verify { due_since: Some(since), flags } => {
            let now = process::world::World::real().clock.now();
            println!("verified {} packs", flags.open(false)?.scrub(since.as_second(), now.as_second())?);
        }
        Command::Verify { flags, .. } => {
            verify(&flags.open(false)?)?;
            backup_upkeep::record_verified(&flags.which.directory()?, &flags.resolve()?.0);
        }
        Command::Restore { id, namespace: Some(namespace), only, flags, .. } => {
            return restore_namespace(flags, id.as_deref(), &namespace, &only);
        }
        Command::Restore { id, node_timeout, flags, .. } => {
            return restore(&flags, id.as_deref(), node_timeout);
        }
        Command::Find { namespace, ids, flags } => find(&flags, &ids, &namespace)?,
        Command::Agent(which) => cluster_backup::serve_stream(&which.directory()?, guard_command)?,
        Command::Guard => backup::pause::run_guard()?,
    }
    Ok(ExitCode::SUCCESS)
}

/// This program, without the password.
fn corten(arguments: &[&str]) -> std::process::Command {
    let mut command = std::process::Command::new(own_program());
    command.args(arguments).env_remove(PASSWORD_VARIABLE);
    command
}

pub(super) fn guard_command() -> std::process::Command {
    corten(&["backup", "guard"])
}

fn megabytes(bytes: u64) -> String {
    format!("{:.1} MB", bytes as f64 / 1e6)
}

fn print_gaps(manifest: &Manifest) {
    manifest.omissions.iter().for_each(|omission| println!("{omission}"));
    manifest.problems.iter().for_each(|problem| eprintln!("partial: {problem}"));
}

fn create(mut flags: RepositoryFlags, freeze_timeout: Duration, is_scheduled: bool) -> Result<ExitCode> {
    require_root("corten backup create")?;
    flags.which = flags.which.or_service()?;
    let directory = flags.which.directory()?;
    let settings = cluster_backup::check_source(&directory)?;
    let schedule = settings.cluster_id.filter(|_| is_scheduled);
    let options = cluster_backup::Options { freeze_timeout, guard_command, schedule };
    let (location, _) = flags.resolve()?;
    let recording = Recording::begin(&directory, &settings.node_name, &location);
    let open = || {
        // A new repository below the mount point would hide that backups no longer leave this disk.
        let is_missing = || anyhow::Ok(!flags.storage(&directory, &location)?.is_initialized()?);
        ensure!(
            !(is_scheduled && is_missing()? && recording.has_used_repository()?),
            "the repository of the last backup is no longer in {location}: mount its disk, or create a new one with \
             a backup by hand"
        );
        flags.open(true)
    };
    let saved = open().and_then(|it| Ok((cluster_backup::create(&directory, &it, &options)?, it)));
    recording.finish(saved.as_ref().map(|((backup, manifest), _)| (backup, &manifest.problems[..])));
    let ((backup, manifest), repository) = saved.context("no backup was saved")?;
    print_gaps(&manifest);
    let (id, size, added) = (backup.short_id(), megabytes(backup.bytes), megabytes(backup.added_bytes));
    println!("saved backup {id} in {}: {size}, {added} added", repository.location());
    if backup.is_partial {
        eprintln!("corten: backup {id} is partial, for the reasons above");
        return Ok(ExitCode::from(PARTIAL));
    }
    Ok(ExitCode::SUCCESS)
}

fn ls(repository: &Repository, output: Output) -> Result<()> {
    let listing = repository.list()?;
    let time = |backup: &Backup| format!("{:.0}", backup.time);
    if output.is_json() {
        let items = listing.backups.iter().map(|backup| {
            json!({
                "id": backup.id, "time": time(backup), "cluster": backup.cluster, "node": backup.node,
                "partial": backup.is_partial, "bytes": backup.bytes, "scheduled": backup.schedule.is_some(),
            })
        });
        println!("{:#}", json!({"backups": Vec::from_iter(items)}));
    } else if listing.backups.is_empty() {
        println!("no backups in {}", repository.location());
    } else {
        println!("{:8}  {:20}  {:8}  {:>12}  {:8}  NODE", "ID", "TIME", "STATE", "SIZE", "CLUSTER");
        for backup in &listing.backups {
            let (id, state) = (backup.short_id(), if backup.is_partial { "partial" } else { "complete" });
            let (size, Backup { cluster, node, .. }) = (megabytes(backup.bytes), backup);
            println!("{id}  {}  {state:8}  {size:>12}  {cluster:8.8}  {node}", time(backup));
        }
    }
    ensure!(listing.damaged.is_empty(), "some snapshots are damaged:\n  {}", listing.damaged.join("\n  "));
    Ok(())
}

fn find(flags: &RepositoryFlags, ids: &[String], namespace: &str) -> Result<()> {
    let found =
        cluster_backup::find_namespace(&flags.which.directory()?, &flags.open(false)?, ids, namespace)?;
    let found = found.map(|(id, contents)| json!({"id": id, "contents": contents}));
    println!("{}", found.unwrap_or_default());
    Ok(())
}

fn verify(repository: &Repository) -> Result<()> {
    repository.verify()?;
    let backups = repository.list()?.backups;
    let partial = backups.iter().filter(|backup| backup.is_partial).count();
    println!("{} is intact: {} complete, {partial} partial", repository.location(), backups.len() - partial);
    Ok(())
}

fn choose(repository: &Repository, id: Option<&str>) -> Result<(Backup, Reader, Manifest)> {
    let explain = |error| anyhow!("{}: {error}; corten backup ls lists the backups", repository.location());
    let backup = repository.list()?.choose(id).map_err(explain)?.clone();
    let reader = Reader::new(repository, &backup)?;
    let manifest = cluster_backup::read_manifest(&reader)?;
    Ok((backup, reader, manifest))
}

fn exit_code(problems: &[String]) -> ExitCode {
    problems.iter().for_each(|problem| eprintln!("partial: {problem}"));
    if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(PARTIAL) }
}

fn restore(flags: &RepositoryFlags, id: Option<&str>, node_timeout: Duration) -> Result<ExitCode> {
    require_root("corten backup restore")?;
    let repository = flags.open(false)?;
    // The restored cluster may have made a newer backup since.
    let unfinished = cluster_backup::unfinished_restore(&flags.which.directory()?);
    let (backup, reader, manifest) = choose(&repository, id.or(unfinished.as_deref()))?;
    let directory = Directory::new(flags.which.data_dir.as_ref().unwrap_or(&manifest.data_dir))?;
    println!("restoring backup {} of {:.0} in {}", backup.short_id(), backup.time, directory.root.display());
    if cluster_backup::unfinished_restore(&directory).as_ref() != Some(&backup.id) {
        cluster_backup::restore(&directory, &reader, &backup, &manifest)?;
    }
    let started =
        corten(&["restart", "--data-dir"]).arg(&directory.root).status().context("starting the cluster")?;
    ensure!(
        started.success(),
        "the cluster has not started: fix the error above, and run this command again"
    );
    let cluster = cluster_backup::Cluster::connect(&directory, guard_command)?;
    let problems = cluster_backup::finish_restore(&cluster, &reader, (&backup, &manifest), node_timeout)
        .context("the cluster runs, and the restore continues when you run this command again")?;
    // The backup's own record has only the backups before it.
    Recording::of(&directory, &backup, &flags.resolve()?.0).finish(Ok((&backup, &manifest.problems)));
    manifest.omissions.iter().for_each(|omission| println!("{omission}"));
    println!("the keys are those of {:.0}: if you have rotated any since, rotate them again", backup.time);
    if manifest.has_service && Service::of(&directory).is_none() {
        println!("to start it at boot as before, run corten install{}", directory.as_flag());
    }
    println!("restored backup {}", backup.short_id());
    Ok(exit_code(&[manifest.problems, problems].concat()))
}

fn restore_namespace(
    mut flags: RepositoryFlags,
    id: Option<&str>,
    namespace: &str,
    only: &[String],
) -> Result<ExitCode> {
    require_root("corten backup restore")?;
    flags.which = flags.which.or_service()?;
    let cluster = cluster_backup::Cluster::connect(&flags.which.directory()?, guard_command)?;
    let (backup, reader, manifest) = choose(&flags.open(false)?, id)?;
    println!("restoring namespace {namespace} from backup {} of {:.0}", backup.short_id(), backup.time);
    let report = cluster_backup::restore_namespace(&cluster, &reader, (&backup, &manifest), namespace, only)?;
    report.existing.iter().for_each(|object| println!("{object} exists, and stays as it is"));
    println!("restored {} objects in namespace {namespace}", report.created);
    Ok(exit_code(&report.problems))
}
