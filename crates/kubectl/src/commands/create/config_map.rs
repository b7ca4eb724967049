//! `kubectl create configmap`.

use apimachinery::names::is_config_map_key;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use go_compat::quote;
use tree::{Map, Value, json};

use super::data_sources::{self, Entries};
use super::generator::{self, create, object};
use crate::cli::Command;
use crate::{Result, fail, flags};

pub static COMMAND: Command = Command {
    aliases: &["cm"],
    usage: "NAME [--from-file=[KEY=]PATH] [--from-literal=KEY=VALUE] [--from-env-file=FILE]",
    description: "A file's key is its base name unless you give one. Files that are not UTF-8 go into binaryData.",
    examples: &[
        ("Store two values", "kubectl create configmap web --from-literal=mode=fast --from-literal=port=80"),
        ("Store a file under another key", "kubectl create configmap web --from-file=nginx.conf=prod.conf"),
        ("Store the variables of a file", "kubectl create configmap web --from-env-file=web.env"),
    ],
    flags: &[data_sources::FLAGS, &[data_sources::APPEND_HASH], generator::FLAGS, flags::OUTPUT],
    run: Some(|context, args| {
        create(context, args, "failed to create configmap:", |args, name| {
            generate(name, data_sources::from_flags(args, "config")?, args.bool("append-hash"))
        })
    }),
    ..Command::new("configmap", "Create a ConfigMap from files or values")
};

fn generate(name: &str, entries: Entries, append_hash: bool) -> Result<Value> {
    let (mut text, mut binary) = (Map::new(), Map::new());
    for (key, content) in entries {
        let problems = is_config_map_key(&key);
        if !problems.is_empty() {
            fail!("{} is not a valid key name for a ConfigMap: {}", quote(&key), problems.join(","));
        }
        for (field, existing) in [("Data", &text), ("BinaryData", &binary)] {
            if existing.contains_key(&key) {
                let (key, name) = (quote(&key), quote(name));
                fail!(
                    "cannot add key {key}, another key by that name already exists in {field} for ConfigMap {name}"
                );
            }
        }
        match str::from_utf8(&content) {
            Ok(content) => text.insert(key.into(), content.into()),
            Err(_) => binary.insert(key.into(), BASE64_STANDARD.encode(&content).into()),
        };
    }
    let mut fields = json!({"data": text});
    if !binary.is_empty() {
        fields["binaryData"] = binary.into();
    }
    let name =
        if append_hash { data_sources::hashed_name("ConfigMap", name, &fields) } else { name.to_owned() };
    Ok(object("v1", "ConfigMap", &name, fields))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_that_is_not_text_is_binary_data() {
        let entries = vec![("a".to_owned(), b"text".to_vec()), ("b".to_owned(), vec![0xff])];
        let config_map = generate("web", entries.clone(), false).unwrap();
        assert_eq!(config_map["data"], json!({"a": "text"}));
        assert_eq!(config_map["binaryData"], json!({"b": "/w=="}));
        let repeated = generate("web", [&entries[1..], &entries[..]].concat(), false).unwrap_err();
        assert!(repeated.to_string().contains("already exists in BinaryData"));
    }
}
