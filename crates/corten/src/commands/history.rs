//! `corten history`: the changes of one object with their diffs, or the cluster's timeline.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use client::Client;
use history::{Action, Change, Page, Query};

use super::Output;
use super::cluster_flags::ClusterFlags;

/// The fields that one line names.
const MAX_FIELDS: usize = 3;

#[derive(Args)]
pub struct Flags {
    /// The object, which may be deleted [default: the timeline of all objects, in all namespaces unless
    /// --namespace is given]
    #[arg(value_name = "KIND/NAME")]
    object: Option<String>,
    /// Show only the changes of this last period, such as 30m
    #[arg(long, value_name = "DURATION", value_parser = settings::flag_values::positive_duration)]
    since: Option<Duration>,
    /// Show at most this many of the newest changes; 0 for all
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: usize,
    /// Show diffs in the timeline too
    #[arg(long)]
    diff: bool,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    let cluster = flags.cluster.connect()?;
    let mut query = Query {
        namespaces: flags.cluster.namespace.iter().cloned().collect(),
        since: flags.since.map(jiff::SignedDuration::try_from).transpose()?,
        ..Query::default()
    };
    if let Some(object) = &flags.object {
        let (resource, name) = cluster.object(object)?;
        (query.group, query.resource) = (resource.gvr.group.to_string(), resource.gvr.resource.to_string());
        query.namespaces =
            resource.namespaced.then(|| cluster.access.namespace.clone()).into_iter().collect();
        query.name = name;
    }
    let namespace = query.namespaces.first().map(|name| format!(" in namespace {name}")).unwrap_or_default();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let page =
        runtime.block_on(async { read(&cluster.client("corten-history")?, query, flags.limit).await })?;
    for warning in &page.warnings {
        eprintln!("warning: {}", printable(warning));
    }
    if flags.output.is_json() {
        println!("{}", serde_json::to_string_pretty(&page)?);
        return Ok(ExitCode::SUCCESS);
    }
    // Oldest first, so that the newest is next to the prompt.
    let changes: Vec<&Change> = page.items.iter().rev().collect();
    if changes.is_empty() {
        let object = flags.object.as_ref().map(|object| format!(" of {object}")).unwrap_or_default();
        eprintln!("no changes{object}{namespace} are recorded");
    } else if flags.object.is_some() || flags.diff {
        changes.iter().for_each(|change| print!("{}", entry(change)));
    } else {
        print!("{}", timeline(&changes));
    }
    if !page.continue_token.is_empty() {
        eprintln!("these are the newest {}; --limit 0 shows all", changes.len());
    } else if let Some(begins) = page.begins.filter(|_| flags.since.is_some() || changes.is_empty()) {
        eprintln!("the history begins at {}", printable(&begins));
    }
    Ok(ExitCode::SUCCESS)
}

/// Joins pages until there are `limit` changes.
async fn read(client: &Client, mut query: Query, limit: usize) -> Result<Page> {
    let mut all = Page::default();
    loop {
        query.limit = if limit == 0 { 1000 } else { (limit - all.items.len()).min(1000) };
        let page = history::list(client, &query).await?;
        if page.items.is_empty() && !page.continue_token.is_empty() {
            bail!("the server's pages of history do not advance");
        }
        all.items.extend(page.items);
        all.warnings.extend(page.warnings);
        all.warnings.dedup();
        (all.continue_token, all.begins) = (page.continue_token, page.begins);
        if all.continue_token.is_empty() || (limit > 0 && all.items.len() >= limit) {
            return Ok(all);
        }
        query.continue_token.clone_from(&all.continue_token);
    }
}

fn action(change: &Change) -> &'static str {
    match change.action {
        Action::Created => "created",
        Action::Updated => "updated",
        Action::Deleted => "deleted",
    }
}

fn object(change: &Change) -> String {
    let kind = if change.kind.is_empty() { &change.resource } else { &change.kind };
    format!("{}/{}", kind.to_lowercase(), change.name)
}

fn entry(change: &Change) -> String {
    let Change { revision, time, .. } = change;
    let part =
        |label: &str, text: &str| if text.is_empty() { String::new() } else { format!("{label}{text}") };
    let heading = format!(
        "revision {revision}  {time}  {}{} {}{}{}",
        object(change),
        part(" in ", &change.namespace),
        action(change),
        part(" by ", &change.manager),
        part(", from revision ", &change.previous_revision),
    );
    let error = change.error.as_ref().map(|why| format!("no diff: {}\n", printable(why)));
    format!("{}\n{}\n", printable(&heading), error.unwrap_or_else(|| printable_lines(&change.diff)))
}

fn timeline(changes: &[&Change]) -> String {
    let row = |change: &&Change| {
        let mut fields = change.changed[..change.changed.len().min(MAX_FIELDS)].join(", ");
        if change.changed.len() > MAX_FIELDS {
            fields.push_str(", ...");
        }
        let Change { time, revision, namespace, manager, .. } = change;
        let object = object(change);
        let cells: [&str; 7] = [time, revision, namespace, &object, action(change), manager, &fields];
        cells.map(|cell| if cell.is_empty() { "-".to_owned() } else { printable(cell) })
    };
    let headings =
        ["TIME", "REVISION", "NAMESPACE", "OBJECT", "ACTION", "MANAGER", "FIELDS"].map(str::to_owned);
    let rows: Vec<[String; 7]> = std::iter::once(headings).chain(changes.iter().map(row)).collect();
    let widths: [usize; 7] =
        std::array::from_fn(|at| rows.iter().map(|row| row[at].len()).max().unwrap_or(0).min(60));
    let line = |row: &[String; 7]| {
        let cells: Vec<String> =
            row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        format!("{}\n", cells.join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

/// Escapes what a terminal would interpret, and the marks that reorder text.
pub(super) fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        if letter.is_control() || matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            out.extend(letter.escape_default());
        } else {
            out.push(letter);
        }
    }
    out
}

pub(super) fn printable_lines(text: &str) -> String {
    text.split_terminator('\n').map(|line| printable(line) + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_from_the_history_stays_text() {
        let change = tree::json!({"revision": "9", "previousRevision": "8", "time": "T", "action": "updated",
            "apiVersion": "v1", "kind": "Role", "resource": "roles", "namespace": "", "name": "a\u{1b}[2J\nb",
            "manager": "m", "changed": ["a", "b", "c", "d"], "diff": "-x\r\n+\u{202e}é\n"});
        let change: Change = serde_json::from_str(&change.to_string()).unwrap();
        assert_eq!(
            entry(&change),
            "revision 9  T  role/a\\u{1b}[2J\\nb updated by m, from revision 8\n-x\\r\n+\\u{202e}é\n\n"
        );
        assert_eq!(
            timeline(&[&change]).lines().nth(1),
            Some("T     9         -          role/a\\u{1b}[2J\\nb  updated  m        a, b, c, ...")
        );
    }
}
