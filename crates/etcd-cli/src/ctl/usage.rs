//! Formats help texts with upstream's layout.

use ordered::StableSort;

use super::flags::{Flag, Kind};
use super::tree::{Command, ROOT};
use crate::go;

/// The help of the command at the end of `path`, which begins with the program.
pub(super) fn text(path: &[&'static Command]) -> String {
    let Some(command) = path.last() else { return String::new() };
    let names: Vec<_> = path.iter().skip(1).map(|command| command.name).collect();
    let title = if names.is_empty() { ROOT.name.to_owned() } else { names.join(" ") };
    let mut line = vec![ROOT.name];
    line.extend(&names);
    line.extend([command.arguments, "[flags]"].iter().filter(|part| !part.is_empty()));
    let mut out = format!("NAME:\n\t{title} - {}\n\nUSAGE:\n\t{}\n", command.about, line.join(" "));
    if path.len() == 1 {
        out += &format!("\nVERSION:\n\t{}\n", super::VERSION);
    }
    if !command.commands.is_empty() {
        out += &format!("\nAPI VERSION:\n\t{}\n\n\nCOMMANDS:\n", super::API_VERSION);
        let mut rows = Vec::new();
        list(command, "", &mut rows);
        out += &columns(&rows, "\t");
    }
    let mut own: Vec<_> = command.flags.iter().chain(command.shared).collect();
    own.push(&HELP);
    own.stable_sort_by_key(|flag| flag.name);
    out += &format!("\nOPTIONS:\n{}", options(&own));
    let mut inherited: Vec<_> = path.iter().rev().skip(1).flat_map(|command| command.shared).collect();
    inherited.stable_sort_by_key(|flag| flag.name);
    if !inherited.is_empty() {
        out += &format!("\nGLOBAL OPTIONS:\n{}", options(&inherited));
    }
    out.push('\n');
    out
}

const HELP: Flag = Flag::new("help", Kind::Bool, "false", "help for this command").short('h');

fn list(command: &Command, prefix: &str, rows: &mut Vec<(String, &'static str)>) {
    for below in command.commands {
        let name = format!("{prefix}{}", below.name);
        if below.run.is_some() {
            rows.push((name.clone(), below.about));
        }
        list(below, &format!("{name} "), rows);
    }
}

fn options(flags: &[&Flag]) -> String {
    let row = |flag: &&Flag| {
        let short = flag.short.map_or("    ".to_owned(), |short| format!("-{short}, "));
        let value = match flag.kind {
            Kind::Bool => format!("[={}]", flag.default),
            Kind::Text => format!("={}", go::quote(flag.default.as_bytes())),
            Kind::List => format!("=[{}]", flag.default),
            Kind::Int | Kind::Duration => format!("={}", flag.default),
        };
        (format!("  {short}--{}{value}", flag.name), flag.usage)
    };
    columns(&flags.iter().map(row).collect::<Vec<_>>(), "")
}

/// Two columns, the second at a tab stop.
fn columns(rows: &[(String, &str)], indent: &str) -> String {
    let width = rows.iter().map(|(name, _)| name.len() + 1).max().unwrap_or(0).next_multiple_of(8);
    let row = |(name, about): &(String, &str)| {
        let tabs = "\t".repeat((width - name.len()).div_ceil(8));
        format!("{indent}{name}{tabs}{about}\n")
    };
    rows.iter().map(row).collect()
}
