//! `kubectl kuberc set`.

use go_compat::quote;
use tree::{Value, json};

use crate::cli::{Args, Command, Flag};
use crate::kuberc::preferences;
use crate::settings::items;
use crate::settings::schema::UnknownFields;
use crate::{Context, Error, Result, error, fail};

pub static COMMAND: Command = Command {
    usage: "--section (defaults | aliases | credentialplugin)",
    examples: &[
        (
            "Ask before deleting",
            "kubectl kuberc set --section defaults --command delete --option interactive=true",
        ),
        (
            "Add \"kubectl pods\"",
            "kubectl kuberc set --section aliases --name pods --command get --prependarg pods",
        ),
        (
            "Allow one credential plugin",
            "kubectl kuberc set --section credentialplugin --policy Allowlist --allowlist-entry command=login",
        ),
    ],
    flags: &[&[
        Flag::string("section", "What to set: defaults, aliases or credentialplugin"),
        Flag::string("command", "The command that the defaults or the alias are for, such as \"set env\""),
        Flag::string("name", "The name of the alias"),
        Flag::array("option", "A flag and its value, as FLAG=VALUE"),
        Flag::array("prependarg", "An argument that the alias puts before yours"),
        Flag::array("appendarg", "An argument that the alias puts after yours"),
        Flag::bool("overwrite", "Change defaults or an alias that exist"),
        Flag::string("policy", "Which credential plugins may run: AllowAll, DenyAll or Allowlist"),
        Flag::array("allowlist-entry", "A plugin that may run, as command=NAME or command=PATH"),
    ]],
    run: Some(run),
    ..Command::new("set", "Set defaults, an alias or the credential plugin policy")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    if !args.is_set("section") {
        fail!("required flag(s) \"section\" not set");
    }
    let path = super::location(context)?.path;
    validate(args)?;
    let bytes = super::read(&path)?.unwrap_or_default();
    let (before, document, after) = super::split(&bytes);
    let mut document = super::parse(document, UnknownFields::Keep)?;
    let options =
        args.list("option").iter().map(|option| parse_option(option)).collect::<Result<Vec<_>>>()?;
    let mut entry = json!({"command": args.string("command"), "options": Value::from(options)});
    match args.string("section") {
        "defaults" => {
            let conflict = format!("defaults for command {} already exist", quote(args.string("command")));
            put(
                &mut document,
                ("defaults", "command"),
                &entry,
                (!args.bool("overwrite")).then_some(conflict),
            )?;
        }
        "aliases" => {
            entry["name"] = args.string("name").into();
            entry["prependArgs"] = args.list("prependarg").into();
            entry["appendArgs"] = args.list("appendarg").into();
            let conflict = format!("alias {} already exists", quote(args.string("name")));
            put(&mut document, ("aliases", "name"), &entry, (!args.bool("overwrite")).then_some(conflict))?;
        }
        _ => {
            document["credentialPluginPolicy"] = args.string("policy").into();
            document["credentialPluginAllowlist"] = parse_allowlist(&args.list("allowlist-entry"))?.into();
        }
    }
    // Every later command, this one included, would refuse the file.
    let checked = preferences::PREFERENCE.conform(&document, UnknownFields::Drop)?;
    preferences::validate(&checked)?;
    preferences::plugin_policy(&checked)?;
    super::save(&path, &document, [&before, &after])
}

fn validate(args: &Args) -> Result<()> {
    const ALLOWLIST: &str = "--section=credentialplugin and --policy=Allowlist";
    let has = |flag| !args.string(flag).is_empty();
    match (args.string("section"), args.string("policy")) {
        ("aliases", _) if !has("name") => fail!("--name is required when --section=aliases"),
        ("defaults", _) if has("name") => fail!("--name should not be specified when --section=defaults"),
        ("defaults", _) if args.is_set("prependarg") || args.is_set("appendarg") => {
            fail!("--prependarg and --appendarg are only valid for --section=aliases")
        }
        ("aliases" | "defaults", _) if !has("command") => {
            fail!("--command is required when --section=aliases or --section=defaults")
        }
        ("credentialplugin", "") => fail!("--policy is required when --section=credentialplugin"),
        ("credentialplugin", "AllowAll" | "DenyAll") if args.is_set("allowlist-entry") => {
            fail!("--allowlist-entry may only be used when {ALLOWLIST}")
        }
        ("credentialplugin", "Allowlist") if !args.is_set("allowlist-entry") => {
            fail!("--allowlist-entry is required when {ALLOWLIST}")
        }
        ("aliases" | "defaults", _) | ("credentialplugin", "AllowAll" | "DenyAll" | "Allowlist") => Ok(()),
        ("credentialplugin", other) => {
            fail!(r#" --policy must be  "AllowAll", "DenyAll", or "Allowlist", got: {other}"#)
        }
        (other, _) => {
            fail!(r#"--section must be "defaults", "aliases", or "credentialplugin", got: {other}"#)
        }
    }
}

fn parse_option(option: &str) -> Result<Value> {
    match option.split_once('=') {
        Some((flag, value)) => Ok(json!({"name": flag.trim_start_matches('-'), "default": value})),
        None => fail!("invalid option format {}, expected flag=value", quote(option)),
    }
}

fn parse_allowlist(values: &[String]) -> Result<Vec<Value>> {
    let (mut entries, mut errors) = (Vec::new(), Vec::new());
    for pair in values.iter().flat_map(|value| value.split(',')) {
        errors.push(match pair.split_once('=') {
            Some(("command", command)) if !command.trim().is_empty() => {
                entries.push(json!({"command": command}));
                continue;
            }
            Some(("command", _)) => error!("empty value in allowlist entry for field \"command\""),
            Some(("name", _)) => {
                error!("allowlist entry field \"name\" is deprecated, use \"command\" instead")
            }
            Some((field, _)) => error!("unrecognized allowlist entry field: {}", quote(field)),
            None => error!("improperly formatted allowlist entry: {}", quote(pair)),
        });
    }
    Error::aggregate(errors).map(|()| entries)
}

/// Adds an entry to a list, or sets its non-empty fields in the entry that has the same `key`. If there is a
/// `conflict`, that is the error for such an entry.
fn put(
    document: &mut Value,
    (list, key): (&str, &str),
    entry: &Value,
    conflict: Option<String>,
) -> Result<()> {
    let mut entries = items(document, list).to_vec();
    let position = entries.iter().position(|other| other[key] == entry[key]);
    if let (Some(_), Some(conflict)) = (position, conflict) {
        fail!("{conflict}, use --overwrite to replace");
    }
    let position = position.unwrap_or_else(|| {
        entries.push(json!({}));
        entries.len() - 1
    });
    for (field, value) in entry.as_object().into_iter().flatten().filter(|(_, value)| **value != json!([])) {
        entries[position][field.as_str()] = value.clone();
    }
    document[list] = entries.into();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overwriting_keeps_what_is_not_given() {
        let mut document = json!({"aliases": [{"name": "a", "command": "get", "appendArgs": ["x"]}]});
        let entry = json!({"name": "a", "command": "logs", "appendArgs": []});
        assert!(put(&mut document, ("aliases", "name"), &entry, Some("exists".into())).is_err());
        put(&mut document, ("aliases", "name"), &entry, None).unwrap();
        assert_eq!(document["aliases"], json!([{"name": "a", "command": "logs", "appendArgs": ["x"]}]));
    }

    #[test]
    fn other_documents_are_kept() {
        for (file, expect) in [("a: 1\n", ""), ("# c\n---\na: 1\n---\nb: 2\n", "---\nb: 2\n")] {
            assert_eq!(super::super::split(file.as_bytes()).2, expect.as_bytes());
        }
    }
}
