//! What `label` and `annotate` share: selecting the objects, and changing one map of their metadata.

use std::collections::BTreeMap;

use tree::{Value, json};

use crate::cli::{Args, Flag};
use crate::flags::{self, DryRun};
use crate::object::ValueExt as _;
use crate::query::{Item, Query};
use crate::rest::{PatchType, WriteOptions};
use crate::{Context, Result, change_cause, fail, outln};

pub const FLAGS: &[Flag] = &[
    Flag::bool("overwrite", "Allow a key to get another value"),
    Flag::bool("list", "Print the keys and values, and change nothing"),
    Flag::string("resource-version", "Fail unless the object has this resource version"),
    flags::ALL,
    flags::ALL_NAMESPACES,
    flags::SELECTOR,
    flags::FIELD_SELECTOR,
    flags::LOCAL,
    flags::DRY_RUN,
    flags::RECORD,
];

pub struct MetadataUpdate {
    /// `labels` or `annotations`.
    pub field: &'static str,
    pub set: BTreeMap<String, String>,
    pub remove: Vec<String>,
}

impl MetadataUpdate {
    /// `pairs` are `KEY=VALUE` and `KEY-`.
    pub fn new(field: &'static str, pairs: &[String]) -> MetadataUpdate {
        let mut update = MetadataUpdate { field, set: BTreeMap::new(), remove: Vec::new() };
        for pair in pairs {
            match pair.split_once('=').filter(|(key, _)| !key.is_empty()) {
                Some((key, value)) => drop(update.set.insert(key.to_owned(), value.to_owned())),
                None => update.remove.extend(pair.strip_suffix('-').map(str::to_owned)),
            }
        }
        update
    }

    /// The keys that are both set and removed.
    pub fn contradictions(&self) -> Vec<&str> {
        self.remove.iter().filter(|key| self.set.contains_key(*key)).map(String::as_str).collect()
    }

    /// The keys that would get another value, with their current one.
    pub fn overwritten<'a>(&'a self, object: &'a Value) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.set.iter().filter_map(|(key, value)| {
            let current = object["metadata"][self.field][key.as_str()].as_str()?;
            (current != value).then_some((key.as_str(), current))
        })
    }

    /// Changes the object. Returns the changes as a merge patch of the map: null for a removed key.
    pub fn apply(&self, object: &mut Value) -> Value {
        let (map, mut changes) = (object.at(&["metadata", self.field]), json!({}));
        if !map.is_object() {
            *map = json!({});
        }
        for (key, value) in &self.set {
            if map[key.as_str()] != value.as_str() {
                *map.at(&[key]) = value.as_str().into();
                *changes.at(&[key]) = value.as_str().into();
            }
        }
        for key in &self.remove {
            if map.remove_field(key).is_some() {
                *changes.at(&[key]) = Value::Null;
            }
        }
        changes
    }

    /// Checks the flags, and returns the query for the objects. `example` is a file name for error messages.
    pub fn query<'a>(
        &self,
        context: &'a Context,
        args: &Args,
        objects: &[String],
        example: &str,
    ) -> Result<Query<'a>> {
        let query = Query { latest: true, ..Query::from_flags(context, args, objects)? };
        if args.bool("list") && !args.string("output").is_empty() {
            fail!("--list and --output may not be specified together");
        }
        if let Some(flag) =
            ["selector", "field-selector"].iter().find(|flag| query.all && !args.string(flag).is_empty())
        {
            fail!("cannot set --all and --{flag} at the same time");
        }
        let files = format!("-f {example}.yaml or --filename={example}.json");
        match (query.local, objects.is_empty(), query.has_files()) {
            (true, ..) if args.string("dry-run") == "server" => fail!("{}", flags::LOCAL_WITH_SERVER_DRY_RUN),
            (true, false, _) => fail!("can only use local files by {files} when --local=true is set"),
            (true, true, false) => fail!("one or more files must be specified as {files}"),
            (false, true, false) => {
                fail!("one or more resources must be specified as <resource> <name> or <resource>/<name>")
            }
            _ => {}
        }
        if self.set.is_empty() && self.remove.is_empty() && !args.bool("list") {
            fail!("at least one {} update is required", self.field.trim_end_matches('s'));
        }
        if !args.string("resource-version").is_empty() && !query.implies_single_item() {
            query.targets()?;
            fail!("--resource-version may only be used with a single resource");
        }
        Ok(query)
    }

    /// Sends the changes that [`MetadataUpdate::apply`] returned.
    pub fn send(
        &self,
        context: &Context,
        args: &Args,
        item: &Item,
        changes: Value,
        options: &WriteOptions,
    ) -> Result<Value> {
        let mut patch = json!({});
        *patch.at(&["metadata", self.field]) = changes;
        if patch["metadata"]["annotations"].get(change_cause::ANNOTATION).is_none() {
            change_cause::record(args, &mut patch);
        }
        if let Some(version) = Some(args.string("resource-version")).filter(|version| !version.is_empty()) {
            *patch.at(&["metadata", "resourceVersion"]) = version.into();
        }
        item.patch(context.api()?, PatchType::Merge, &patch, options)
    }

    /// `--list`.
    pub fn list(&self, item: &Item, is_only_object: bool) {
        if !is_only_object {
            outln!(
                "Listing {} for {}.{}/{}:",
                self.field,
                item.resource.kind,
                item.resource.group,
                item.name
            );
        }
        for (key, value) in item.object["metadata"][self.field].entries() {
            outln!("{}{key}={}", if is_only_object { "" } else { " " }, value.text());
        }
    }
}

/// Whether the changes go to the server.
pub fn is_sent(args: &Args, options: &WriteOptions) -> bool {
    options.dry_run != DryRun::Client && !args.bool("local") && !args.bool("list")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_real_changes_are_in_the_patch() {
        let update = MetadataUpdate::new(
            "labels",
            &["same=1", "new=a=b", "other=2", "old-", "absent-"].map(str::to_owned),
        );
        let mut object = json!({"metadata": {"labels": {"same": "1", "other": "1", "old": ""}}});
        assert_eq!(update.overwritten(&object).collect::<Vec<_>>(), [("other", "1")]);
        assert_eq!(update.apply(&mut object), json!({"new": "a=b", "other": "2", "old": null}));
        assert_eq!(object["metadata"]["labels"], json!({"same": "1", "new": "a=b", "other": "2"}));
    }
}
