//! `corten undo`: returns an object to an earlier state, after showing the diff.

use std::io::IsTerminal as _;
use std::process::ExitCode;

use anyhow::{Result, anyhow, bail};
use clap::Args;
use history::{Revisions, Undo};

use super::Output;
use super::cluster_flags::ClusterFlags;
use super::history::{printable, printable_lines};

const RETRIES: usize = 5;

#[derive(Args)]
pub struct Flags {
    /// The object, which may be deleted
    #[arg(value_name = "KIND/NAME")]
    object: String,
    /// The latest change that you saw in `corten history`; nothing is written if there is a newer one
    #[arg(long, value_name = "REVISION")]
    revision: Option<String>,
    /// Return to the state that this revision left [default: the state before the latest change]
    #[arg(long, value_name = "REVISION")]
    to: Option<String>,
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
    let client = runtime.block_on(async { cluster.client("corten-undo") })?;
    let failed = |error: history::Error| anyhow!("{}: {}", flags.object, printable(&error.to_string()));
    let (namespace, to) = (&cluster.access.namespace, flags.to.as_deref());
    let plan = |latest: Option<&str>| {
        runtime.block_on(history::plan_undo(&client, &resource, namespace, &name, Revisions { latest, to }))
    };
    let undo = plan(flags.revision.as_deref()).map_err(failed)?;
    let Undo { revision, diff, warnings, resource_version, .. } = &undo;
    if !flags.output.is_json() {
        println!("{}: {}", flags.object, printable(&heading(revision.as_deref(), to)));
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

fn heading(latest: Option<&str>, to: Option<&str>) -> String {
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
