//! Prints etcdutl's results in upstream's formats.

use etcd::bbolt::{HashKv, Status};
use serde::Serialize;

use super::{BAD_FEATURE, Failure};
use crate::ctl::Format;
use crate::go;

pub(super) fn parse_format(name: &str) -> Result<Format, Failure> {
    Format::named(name).ok_or_else(|| Failure::new(BAD_FEATURE, "unsupported output format"))
}

pub(super) fn status(format: Format, status: &Status) -> Result<(), Failure> {
    let Status { hash, revision, total_key, total_size } = *status;
    let row = [format!("{hash:x}"), revision.to_string(), total_key.to_string(), go::size(total_size as i64)];
    let fields = [
        ("Hash", hash.to_string()),
        ("Revision", revision.to_string()),
        ("Keys", total_key.to_string()),
        ("Size", total_size.to_string()),
    ];
    print(format, ["hash", "revision", "total keys", "total size"], row, &fields, status)
}

pub(super) fn hash_kv(format: Format, of: &HashKv) -> Result<(), Failure> {
    let row = [of.hash.to_string(), of.hash_revision.to_string(), of.compact_revision.to_string()];
    let [hash, revision, compacted] = row.clone();
    let fields = [("Hash", hash), ("Hash revision", revision), ("Compact revision", compacted)];
    print(format, ["hash", "hash revision", "compact revision"], row, &fields, of)
}

fn print<const N: usize>(
    format: Format,
    names: [&str; N],
    row: [String; N],
    fields: &[(&str, String)],
    json: &impl Serialize,
) -> Result<(), Failure> {
    match format {
        Format::Simple => println!("{}", row.join(", ")),
        Format::Fields => fields.iter().for_each(|(name, value)| println!("\"{name}\" : {value}")),
        Format::Json => println!("{}", serde_json::to_string(json)?),
        Format::Table => print!("{}", table(names, &row)),
        Format::Protobuf => {
            return Err(Failure::new(BAD_FEATURE, "protobuf not supported as output format"));
        }
    }
    Ok(())
}

/// Formats a table of one row, with centred headers and right-aligned values.
fn table<const N: usize>(names: [&str; N], row: &[String; N]) -> String {
    let widths: Vec<_> = names.iter().zip(row).map(|(name, value)| name.len().max(value.len())).collect();
    let line = |left, middle, right| {
        let cells: Vec<_> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        format!("{left}{}{right}\n", cells.join(middle))
    };
    let cells = |cells: Vec<String>| format!("│ {} │\n", cells.join(" │ "));
    let names = names.iter().zip(&widths).map(|(name, width)| format!("{:^width$}", name.to_uppercase()));
    let values = row.iter().zip(&widths).map(|(value, width)| format!("{value:>width$}"));
    [
        line("┌", "┬", "┐"),
        cells(names.collect()),
        line("├", "┼", "┤"),
        cells(values.collect()),
        line("└", "┴", "┘"),
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares with the output of upstream's tool.
    #[test]
    fn tables() {
        let row = ["cca04e4d", "9", "20", "20 kB"].map(String::from);
        let expected = "\
┌──────────┬──────────┬────────────┬────────────┐
│   HASH   │ REVISION │ TOTAL KEYS │ TOTAL SIZE │
├──────────┼──────────┼────────────┼────────────┤
│ cca04e4d │        9 │         20 │      20 kB │
└──────────┴──────────┴────────────┴────────────┘
";
        assert_eq!(table(["hash", "revision", "total keys", "total size"], &row), expected);
    }
}
