//! Help texts.

use std::fmt::Write as _;

use ordered::StableSort;

use super::{CommandPath, Flag, FlagKind};
use crate::tabwriter::{Layout, align};

pub fn help(path: &CommandPath) -> String {
    let mut text = format!("{}.\n", path.summary);
    if !path.description.is_empty() {
        let _ = writeln!(text, "\n{}", path.description);
    }
    if !path.aliases.is_empty() {
        let _ = writeln!(text, "\nAliases:\n  {}, {}", path.name, path.aliases.join(", "));
    }
    for (position, (explanation, line)) in path.examples.iter().enumerate() {
        let heading = if position == 0 { "\nExamples:" } else { "" };
        let _ = writeln!(text, "{heading}\n  # {explanation}\n  {line}");
    }
    let visible = path.subcommands.iter().filter(|command| !command.hidden);
    let commands: String =
        visible.map(|command| format!("  {}\t{}\n", command.name, command.summary)).collect();
    for (heading, table) in [("Available Commands", commands), ("Options", flag_table(path.own_flags()))] {
        if !table.is_empty() {
            let _ = write!(text, "\n{heading}:\n{}", align(&table, Layout::DESCRIBE));
        }
    }
    let usage = if path.usage.is_empty() && path.run.is_none() { "COMMAND" } else { path.usage };
    let usage = format!("{} {usage}", path.full_name());
    let _ = writeln!(text, "\nUsage:\n  {} [options]\n", usage.trim_end());
    if !path.subcommands.is_empty() {
        let _ = writeln!(
            text,
            "Use \"{} <command> --help\" for more information about a given command.",
            path.full_name()
        );
    }
    text + "Use \"kubectl options\" for the options that all commands have.\n"
}

pub fn global_options(flags: &'static [Flag]) -> String {
    format!(
        "The following options can be passed to any command:\n\n{}",
        align(&flag_table(flags.iter()), Layout::DESCRIBE)
    )
}

fn flag_table(flags: impl Iterator<Item = &'static Flag>) -> String {
    let mut flags: Vec<&Flag> = flags.filter(|flag| !flag.hidden).collect();
    flags.stable_sort_by_key(|flag| flag.name);
    flags.dedup_by_key(|flag| flag.name);
    flags.into_iter().map(flag_line).collect()
}

fn flag_line(flag: &Flag) -> String {
    let short = flag.short.map_or_else(|| "    ".to_owned(), |short| format!("-{short}, "));
    let value = match flag.kind {
        FlagKind::Bool => "",
        FlagKind::String => "=VALUE",
        FlagKind::Int => "=N",
        FlagKind::Duration => "=DURATION",
        FlagKind::List | FlagKind::Array => "=VALUE...",
    };
    let default = match flag.default {
        "" | "false" | "0" | "0s" => String::new(),
        default => format!(" [default: {default}]"),
    };
    format!("  {short}--{}{value}\t{}{default}\n", flag.name, flag.help)
}
