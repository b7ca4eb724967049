//! Finds, decodes and validates a kuberc file.

use std::path::{Path, PathBuf};

use go_compat::quote;
use tree::{Value, json};

use crate::kubeconfig::PluginPolicy;
use crate::settings::schema::Type::{self, Text};
use crate::settings::schema::{Struct, UnknownFields, always, optional};
use crate::settings::{self, items, paths, text};
use crate::{Result, fail};

pub const VERSION: &str = "kubectl.config.k8s.io/v1beta1";
const OLD_VERSION: &str = "kubectl.config.k8s.io/v1alpha1";

const OPTIONS: Type = Type::List(&Type::Struct(&Struct {
    name: "CommandOptionDefault",
    fields: &[always("name", Text), always("default", Text)],
}));

const DEFAULTS: Struct =
    Struct { name: "CommandDefaults", fields: &[always("command", Text), always("options", OPTIONS)] };

const ALIAS: Struct = Struct {
    name: "AliasOverride",
    fields: &[
        always("name", Text),
        always("command", Text),
        optional("prependArgs", Type::List(&Text)),
        optional("appendArgs", Type::List(&Text)),
        optional("options", OPTIONS),
    ],
};

const ALLOWLIST_ENTRY: Struct =
    Struct { name: "AllowlistEntry", fields: &[optional("name", Text), optional("command", Text)] };

pub const PREFERENCE: Struct = Struct {
    name: "Preference",
    fields: &[
        optional("kind", Text),
        optional("apiVersion", Text),
        always("defaults", Type::List(&Type::Struct(&DEFAULTS))),
        always("aliases", Type::List(&Type::Struct(&ALIAS))),
        optional("credentialPluginPolicy", Text),
        optional("credentialPluginAllowlist", Type::List(&Type::Struct(&ALLOWLIST_ENTRY))),
    ],
};

/// Where the kuberc is.
#[derive(Debug, PartialEq)]
pub struct Location {
    pub path: PathBuf,
    /// A flag or a variable names it, so it must exist.
    pub is_explicit: bool,
}

/// The file of `--kuberc`, of `KUBERC`, or in `~/.kube`; `None` if `KUBERC` is `off`.
pub fn locate(flag: &str) -> Result<Option<Location>> {
    let variable = std::env::var_os("KUBERC").unwrap_or_default();
    Ok(match (flag, variable.to_str()) {
        ("", Some("off")) => None,
        (_, Some("off")) => {
            fail!("disabling kuberc via KUBERC=off and passing kuberc flag are mutually exclusive")
        }
        ("", Some("")) => {
            Some(Location { path: kubeconfig::in_kube_directory("kuberc"), is_explicit: false })
        }
        ("", _) => Some(Location { path: variable.into(), is_explicit: true }),
        _ => Some(Location { path: flag.into(), is_explicit: true }),
    })
}

/// Converts a `v1alpha1` document to `v1beta1`; others are returned as they are.
pub fn upgrade(mut document: Value) -> Value {
    let rename = |object: &mut Value, old: &str, new: &str| {
        if let Some(value) = object.as_object_mut().and_then(|fields| fields.remove(old)) {
            object[new] = value;
        }
    };
    if text(&document, "apiVersion") == OLD_VERSION {
        document["apiVersion"] = VERSION.into();
        rename(&mut document, "overrides", "defaults");
        for section in ["defaults", "aliases"] {
            for item in document.get_mut(section).and_then(Value::as_array_mut).into_iter().flatten() {
                rename(item, "flags", "options");
            }
        }
    }
    document
}

/// The result of reading a file, which may hold a document for each version of kubectl.
#[derive(Default)]
pub struct Decoded {
    /// The first document that is valid.
    pub preferences: Option<Value>,
    pub unknown_fields: Vec<String>,
    /// Why each document before it was skipped.
    pub skipped: Vec<String>,
}

pub fn decode(bytes: &[u8]) -> Decoded {
    let mut decoded = Decoded::default();
    for document in split_documents(bytes) {
        match decode_document(document) {
            Ok(None) => {}
            Ok(Some(document)) => {
                decoded.unknown_fields = PREFERENCE.unknown_fields(&document, "");
                decoded.preferences = Some(document);
                break;
            }
            Err(why) => decoded.skipped.push(why.to_string()),
        }
    }
    decoded
}

/// Splits at the lines that start with `---`. UTF-16 has no such bytes, and so yields its first document.
pub fn split_documents(bytes: &[u8]) -> Vec<&[u8]> {
    let mut starts = vec![0];
    starts.extend(memchr::memmem::find_iter(bytes, b"\n---").map(|at| at + 1));
    let ends = starts.iter().skip(1).copied().chain([bytes.len()]);
    starts.iter().zip(ends).map(|(start, end)| &bytes[*start..end]).collect()
}

fn decode_document(bytes: &[u8]) -> Result<Option<Value>> {
    let given = upgrade(settings::parse(bytes)?);
    if given == json!({}) {
        return Ok(None);
    }
    let (kind, version) = (text(&given, "kind"), text(&given, "apiVersion"));
    if (kind, version) != ("Preference", VERSION) {
        fail!("no kind {} is registered for version {}", quote(kind), quote(version));
    }
    let mut document = PREFERENCE.conform(&given, UnknownFields::Keep)?;
    // An empty allowlist is an error of its own, unlike an absent one.
    if given["credentialPluginAllowlist"].as_array().is_some_and(|list| list.is_empty()) {
        document["credentialPluginAllowlist"] = json!([]);
    }
    Ok(Some(document))
}

/// Checks the names of aliases and flags.
pub fn validate(preferences: &Value) -> Result<()> {
    let aliases = items(preferences, "aliases");
    for (index, alias) in aliases.iter().enumerate() {
        let name = text(alias, "name");
        if name.is_empty() || !name.chars().all(|letter| letter.is_ascii_alphabetic()) {
            fail!("invalid alias name, can only include alphabetical characters");
        }
        if aliases[..index].iter().any(|earlier| earlier["name"] == name) {
            fail!("duplicate alias name {name}");
        }
    }
    let options =
        aliases.iter().chain(items(preferences, "defaults")).flat_map(|item| items(item, "options"));
    match options.map(|option| text(option, "name")).find(|name| name.starts_with('-')) {
        Some(name) => fail!("flag name {name} should be in long form without dashes"),
        None => Ok(()),
    }
}

pub fn plugin_policy(preferences: &Value) -> Result<PluginPolicy> {
    const MISCONFIGURED: &str = "misconfigured credential plugin allowlist";
    const NEEDS_LIST: &str = "credential plugin policy set to \"Allowlist\", but allowlist is";
    let policy = text(preferences, "credentialPluginPolicy");
    let entries = match (policy, preferences["credentialPluginAllowlist"].as_array()) {
        ("" | "AllowAll", None) => return Ok(PluginPolicy::AllowAll),
        ("DenyAll", None) => return Ok(PluginPolicy::DenyAll),
        ("" | "AllowAll" | "DenyAll", Some(_)) => {
            fail!("{MISCONFIGURED}: plugin policy is {} but allowlist is non-nil", quote(policy))
        }
        ("Allowlist", None) => fail!("{NEEDS_LIST} unspecified"),
        ("Allowlist", Some(list)) if list.is_empty() => {
            fail!("{NEEDS_LIST} empty; use \"DenyAll\" policy instead")
        }
        ("Allowlist", Some(list)) => list,
        _ => fail!("unknown plugin policy: {}", quote(policy)),
    };
    let command = |(index, entry): (usize, &Value)| {
        let command = match (text(entry, "name"), text(entry, "command")) {
            ("", "") => fail!("{MISCONFIGURED}: empty allowlist entry #{}", index + 1),
            (command, "") | ("", command) => command,
            (name, command) if name == command => command,
            _ => fail!("{MISCONFIGURED}: entry #{} has both `name` and `command`; use `command`", index + 1),
        };
        let cleaned = paths::clean(Path::new(command));
        if cleaned.as_os_str() != command {
            fail!("non-normalized file path: {} vs {}", quote(command), quote(&cleaned.to_string_lossy()));
        }
        Ok(command.to_owned())
    };
    entries.iter().enumerate().map(command).collect::<Result<_>>().map(PluginPolicy::Allowlist)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn preferences(body: &str) -> Value {
        decode(format!("apiVersion: {VERSION}\nkind: Preference\n{body}").as_bytes()).preferences.unwrap()
    }

    #[test]
    fn the_first_document_of_a_known_version_is_used() {
        let file = format!(
            "# mine\n---\napiVersion: v9\nkind: Preference\n---\napiVersion: {OLD_VERSION}\nkind: Preference\n\
             overrides: [{{command: get, flags: [{{name: output, default: wide}}]}}]\nother: 1\n---\n["
        );
        let decoded = decode(file.as_bytes());
        assert_eq!(decoded.preferences.unwrap()["defaults"][0]["options"][0]["default"], "wide");
        assert_eq!((decoded.skipped.len(), decoded.unknown_fields), (1, vec!["other".to_owned()]));
    }

    #[test]
    fn names() {
        for (body, is_valid) in [
            ("aliases: [{name: a}, {name: b}]", true),
            ("aliases: [{name: a}, {name: a}]", false),
            ("aliases: [{name: a1}]", false),
            ("defaults: [{options: [{name: --all}]}]", false),
        ] {
            assert_eq!(validate(&preferences(body)).is_ok(), is_valid, "{body}");
        }
    }

    #[test]
    fn policies() {
        for (policy, list, expect) in [
            ("", "", Some(PluginPolicy::AllowAll)),
            ("DenyAll", "", Some(PluginPolicy::DenyAll)),
            (
                "Allowlist",
                "[{name: a}, {command: /b}]",
                Some(PluginPolicy::Allowlist(vec!["a".into(), "/b".into()])),
            ),
            ("Allowlist", "[{command: ./a}]", None),
            ("Allowlist", "[{name: a, command: b}]", None),
            ("Allowlist", "[]", None),
            ("Allowlist", "", None),
            ("", "[]", None),
            ("denyall", "", None),
        ] {
            let body = format!("credentialPluginPolicy: {policy}\ncredentialPluginAllowlist: {list}");
            assert_eq!(plugin_policy(&preferences(&body)).ok(), expect, "{body}");
        }
    }
}
