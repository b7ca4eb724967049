//! `kubectl kuberc`, and its subcommand `view`.

mod set;

use std::io::ErrorKind;
use std::path::Path;

use apimachinery::codec::yaml;
use kubeconfig::replace;
use tree::{Value, json};

use crate::cli::{Args, Command};
use crate::error::path_error;
use crate::flags::{self, DryRun};
use crate::kuberc::preferences::{self, Location, PREFERENCE, VERSION};
use crate::printer::Printer;
use crate::settings::schema::UnknownFields;
use crate::{Context, Result, error, fail, out, outln, output, settings};

pub static COMMAND: Command = Command {
    description: "The kuberc holds aliases, defaults for flags, and which credential plugins may run.\n\
        It is the file of --kuberc or $KUBERC, or ~/.kube/kuberc. KUBERC=off ignores it.",
    subcommands: &[&set::COMMAND, &VIEW],
    ..Command::new("kuberc", "Show and change your preferences")
};

static VIEW: Command = Command {
    examples: &[("Show the preferences", "kubectl kuberc view"), ("As JSON", "kubectl kuberc view -o json")],
    flags: &[flags::OUTPUT],
    run: Some(view),
    ..Command::new("view", "Show the kuberc")
};

fn location(context: &Context) -> Result<Location> {
    let location = preferences::locate(context.globals.string("kuberc"))?;
    location.ok_or_else(|| error!("KUBERC is disabled via KUBERC=off environment variable"))
}

/// The file's contents; `None` if it does not exist.
fn read(path: &Path) -> Result<Option<Vec<u8>>> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(None),
        Err(why) => fail!("error reading kuberc file: {}", path_error("open", path, &why)),
    }
}

/// The text before the document that is in effect, that document, and the text after it. The others may be for
/// other versions of kubectl. If none is valid, it is the first.
fn split(bytes: &[u8]) -> (Vec<u8>, &[u8], Vec<u8>) {
    let mut documents = preferences::split_documents(bytes);
    documents.retain(|document| !settings::parse(document).is_ok_and(|value| value == json!({})));
    let valid = documents.iter().position(|document| preferences::decode(document).preferences.is_some());
    match documents.split_at(valid.unwrap_or(0)) {
        (before, [document, after @ ..]) => (before.concat(), document, after.concat()),
        _ => Default::default(),
    }
}

/// A document, in the current version.
fn parse(bytes: &[u8], unknown: UnknownFields) -> Result<Value> {
    let document =
        settings::parse(bytes).and_then(|given| PREFERENCE.conform(&preferences::upgrade(given), unknown));
    let mut document = document.map_err(|why| error!("error parsing kuberc file: {why}"))?;
    for (field, default) in [("apiVersion", VERSION), ("kind", "Preference")] {
        if document[field].is_null() {
            document[field] = default.into();
        }
    }
    Ok(document)
}

/// Writes a document between the text of the file's other documents.
fn save(path: &Path, document: &Value, [before, after]: [&[u8]; 2]) -> Result<()> {
    let text = yaml::to_string(&PREFERENCE.conform(document, UnknownFields::Keep)?);
    let separator = if before.is_empty() { "" } else { "---\n" };
    replace::replace(path, &[before, separator.as_bytes(), text.as_bytes(), after].concat(), 0o644)?;
    outln!("Updated {}", path.display());
    Ok(())
}

fn view(context: &Context, args: &Args) -> Result<()> {
    let Location { path, is_explicit } = location(context)?;
    let Some(bytes) = read(&path)? else {
        if is_explicit {
            fail!("kuberc file not found at {}", path.display());
        }
        return offer_default(&path);
    };
    let mut document = parse(split(&bytes).1, UnknownFields::Drop)?;
    for section in ["aliases", "defaults"] {
        document[section] = settings::items(&document, section).into();
    }
    settings::print(&Printer::with_default(args, DryRun::None, "yaml")?, &PREFERENCE, &document)
}

fn offer_default(path: &Path) -> Result<()> {
    outln!("kuberc file not found at {}", path.display());
    out!("Would you like to generate a default kuberc file with recommended options? (y/N): ");
    output::flush();
    let mut reply = String::new();
    if std::io::stdin().read_line(&mut reply).is_err() || !reply.trim().eq_ignore_ascii_case("y") {
        return Ok(());
    }
    let enabled = |command: &str, flag: &str| json!({"command": command, "options": [{"name": flag, "default": "true"}]});
    let defaults = Value::from([enabled("apply", "server-side"), enabled("delete", "interactive")]);
    save(path, &json!({"apiVersion": VERSION, "kind": "Preference", "defaults": defaults}), [b"", b""])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_document_in_effect_is_the_one_to_show_and_change() {
        let (newer, valid) = (
            "apiVersion: v9",
            format!("\n---\naliases: null\napiVersion: {VERSION}\ndefaults: null\nkind: Preference"),
        );
        let text = format!("{newer}{valid}\n---\nlast: 1\n");
        let (before, document, after) = split(text.as_bytes());
        assert_eq!(parse(document, UnknownFields::Keep).unwrap()["apiVersion"], VERSION);
        let file = tempfile::NamedTempFile::new().unwrap();
        save(file.path(), &parse(document, UnknownFields::Keep).unwrap(), [&before, &after]).unwrap();
        assert_eq!(std::fs::read_to_string(file.path()).unwrap(), text);
        assert_eq!(split(b"# nothing\n").1, b"");
    }
}
