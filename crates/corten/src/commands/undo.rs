//! `corten undo`: returns an object to an earlier state, after showing the diff.

use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};

use anyhow::{Result, anyhow, bail};
use clap::Args;
use history::{NamespaceOutcome, NamespaceUndo, Revisions, Undo};

use super::Output;
use super::cluster_flags::ClusterFlags;
use super::history::{printable, printable_lines};

const RETRIES: usize = 5;
/// The names that one line of a namespace's plan has.
const MAX_NAMES: usize = 8;
/// The exit code if some objects of a namespace have not come back, as for a partial restore.
const PARTIAL: u8 = 3;

#[derive(Args)]
pub struct Flags {
    /// The object, which may be deleted. A deleted namespace comes back with its objects
    #[arg(value_name = "KIND/NAME")]
    object: String,
    /// The latest change that you saw in `corten history`; nothing is written if there is a newer one
    #[arg(long, value_name = "REVISION")]
    revision: Option<String>,
    /// Return to the state that this revision left [default: the state before the latest change]
    #[arg(long, value_name = "REVISION")]
    to: Option<String>,
    /// Revert only the change with this revision, and keep those that followed it
    #[arg(long, value_name = "REVISION", conflicts_with = "to")]
    only: Option<String>,
    /// For a namespace: give an empty volume to each claim whose data is in no backup
    #[arg(long)]
    empty_volumes: bool,
    /// Write without asking
    #[arg(short, long)]
    yes: bool,
    /// Show the diff, and write nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    if flags.output.is_json() && !flags.yes && !flags.dry_run {
        bail!("--output json needs --yes or --dry-run");
    }
    let cluster = flags.cluster.connect()?;
    let (resource, name) = cluster.object(&flags.object)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let client = runtime.block_on(async { cluster.client(history::MANAGER) })?;
    let failed = |error: history::Error| anyhow!("{}: {}", flags.object, printable(&error.to_string()));
    let (namespace, to, only) = (&cluster.access.namespace, flags.to.as_deref(), flags.only.as_deref());
    if resource.gvr == client::Gvr::new("", "v1", "namespaces") {
        let revisions = Revisions { latest: flags.revision.as_deref(), to, only };
        let plan = history::plan_namespace_undo(&client, &name, revisions, flags.empty_volumes);
        if let Some(undo) = runtime.block_on(plan).map_err(failed)? {
            return undo_namespace(&flags, &undo, |progress| {
                runtime.block_on(undo.apply(&client, progress)).map_err(failed)
            });
        }
    }
    if flags.empty_volumes {
        bail!("--empty-volumes is only for a cluster administrator's undo of a namespace's deletion");
    }
    let plan = |latest: Option<&str>| {
        runtime.block_on(history::plan_undo(
            &client,
            &resource,
            namespace,
            &name,
            Revisions { latest, to, only },
        ))
    };
    let undo = plan(flags.revision.as_deref()).map_err(failed)?;
    let Undo { revision, diff, warnings, resource_version, .. } = &undo;
    if !flags.output.is_json() {
        println!("{}: {}", flags.object, printable(&heading(revision.as_deref(), to, only)));
        print!("{}", printable_lines(diff));
        warnings.iter().for_each(|warning| eprintln!("warning: {}", printable(warning)));
    }
    let writes = !flags.dry_run && !diff.is_empty();
    if writes {
        if !flags.yes {
            confirm()?;
        }
        write(&undo, || plan(revision.as_deref()), |undo| runtime.block_on(undo.apply(&client)))
            .map_err(failed)?;
    }
    if flags.output.is_json() {
        let result = tree::json!({"revision": revision, "diff": diff, "warnings": warnings,
            "resourceVersion": resource_version, "written": writes});
        println!("{}", serde_json::to_string_pretty(&result)?);
    } else if diff.is_empty() {
        println!("{} already has that state", flags.object);
    } else if writes {
        println!(
            "{} {}",
            flags.object,
            if resource_version.is_empty() { "created again" } else { "restored" }
        );
    }
    Ok(ExitCode::SUCCESS)
}

fn undo_namespace(
    flags: &Flags,
    undo: &NamespaceUndo,
    apply: impl FnOnce(&(dyn Fn(&str) + Sync)) -> Result<NamespaceOutcome>,
) -> Result<ExitCode> {
    let (object, is_json) = (&flags.object, flags.output.is_json());
    if !is_json {
        print!("{}", printable_lines(&describe_plan(object, undo)));
        undo.warnings.iter().for_each(|warning| eprintln!("warning: {}", printable(warning)));
    }
    let writes = !flags.dry_run && undo.has_work();
    if writes && !flags.yes {
        confirm()?;
    }
    let last_line = Mutex::new(String::new());
    let progress = |line: &str| {
        if std::mem::replace(&mut *last_line.lock().unwrap_or_else(PoisonError::into_inner), line.to_owned())
            != line
        {
            eprintln!("{}", printable(line));
        }
    };
    let outcome = if writes {
        apply(&progress)?
    } else {
        NamespaceOutcome { created: 0, missing: undo.missing.clone() }
    };
    if is_json {
        let mut result = serde_json::to_value(undo)?;
        (result["written"], result["created"]) = (writes.into(), outcome.created.into());
        result["missing"] = outcome.missing.clone().into();
        println!("{}", serde_json::to_string_pretty(&result)?);
    } else if writes {
        println!("{object} is back: created {} objects", outcome.created);
        outcome.missing.iter().for_each(|line| eprintln!("missing: {}", printable(line)));
        if !outcome.missing.is_empty() {
            eprintln!("to try those again: corten undo {object} --only {}", undo.revision);
        }
    } else if !undo.has_work() {
        println!("{object} has every object that can come back");
    }
    Ok(if outcome.missing.is_empty() || flags.dry_run { ExitCode::SUCCESS } else { ExitCode::from(PARTIAL) })
}

fn describe_plan(object: &str, undo: &NamespaceUndo) -> String {
    let mut lines =
        vec![format!("{object}: undo of revision {}, its deletion at {}", undo.revision, undo.deleted)];
    for (source, kinds) in &undo.sources {
        lines.push(format!("{source}:"));
        for (kind, names) in kinds {
            let (shown, others) = names.split_at(names.len().min(MAX_NAMES));
            let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
            lines.push(format!("  {kind} {}{more}", shown.join(", ")));
        }
    }
    if undo.existing > 0 {
        lines.push(format!("{} objects exist, and stay as they are", undo.existing));
    }
    if !undo.missing.is_empty() {
        lines.push("cannot come back:".to_owned());
        lines.extend(undo.missing.iter().map(|line| format!("  {line}")));
    }
    if undo.has_lost_volumes {
        lines.push("--empty-volumes creates those claims without their data".to_owned());
    }
    lines.join("\n")
}

fn heading(latest: Option<&str>, to: Option<&str>, only: Option<&str>) -> String {
    if let Some(only) = only {
        return format!("undo of revision {only} alone");
    }
    match (latest, to) {
        (Some(latest), Some(to)) => format!("from revision {latest} back to revision {to}"),
        (None, Some(to)) => format!("back to revision {to}"),
        (latest, None) => format!("undo of revision {}", latest.unwrap_or_default()),
    }
}

/// A controller may write a status while the user reads the diff. So a conflict is retried, as long as a new plan
/// has the revision, the diff and the warnings that were shown.
fn write(
    shown: &Undo,
    plan: impl Fn() -> Result<Undo, history::Error>,
    apply: impl Fn(&Undo) -> Result<(), history::Error>,
) -> Result<(), history::Error> {
    let mut result = apply(shown);
    for _ in 0..RETRIES {
        if !matches!(result, Err(history::Error::Conflict)) {
            break;
        }
        match plan() {
            Ok(undo) if (&undo.diff, &undo.warnings) == (&shown.diff, &shown.warnings) => {
                result = apply(&undo)
            }
            _ => break,
        }
    }
    result
}

fn confirm() -> Result<()> {
    if !std::io::stdin().is_terminal() {
        bail!("nothing was written: there is no terminal to ask on; add --yes to write this change");
    }
    if !super::ask("Write this change?")? {
        bail!("nothing was written");
    }
    Ok(())
}
