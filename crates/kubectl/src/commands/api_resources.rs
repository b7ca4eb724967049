//! `kubectl api-resources`: the resources that the server has, each in its preferred version.

use std::collections::HashSet;

use ordered::StableSort;
use serde::Serialize;

use crate::cli::{Args, Command, Flag};
use crate::discovery::{Discovery, Resource};
use crate::formats::kyaml;
use crate::object::parse_json;
use crate::output::escape_terminal;
use crate::printer::indent_json;
use crate::table_writer::TableWriter;
use crate::{Context, Result, error, fail, out, outln};

pub static COMMAND: Command = Command {
    usage: "[flags]",
    description: "Prints the resource types that the server has, with their short names, API versions and kinds.",
    examples: &[
        ("List all types, with their verbs and categories", "kubectl api-resources -o wide"),
        ("List the types of one group", "kubectl api-resources --api-group=apps"),
        (
            "Name the namespaced types that can be listed",
            "kubectl api-resources --namespaced --verbs=list -o name",
        ),
    ],
    flags: &[&[
        Flag::string("api-group", "Only the types of this group; empty for the core group"),
        Flag::bool("cached", "Use the cached list if there is one"),
        Flag::list("categories", "Only the types that are in all of these categories"),
        Flag::bool("namespaced", "Only namespaced types, or with =false only the others").default("true"),
        Flag::bool("no-headers", "Leave out the header of the table"),
        Flag::string("output", "The format: wide, name, json, yaml or kyaml").short('o'),
        Flag::bool("show-managed-fields", "Keep managedFields in JSON and YAML; this list has none"),
        Flag::string("sort-by", "Sort by name or kind, and not by group"),
        Flag::list("verbs", "Only the types that have all of these verbs"),
    ]],
    run: Some(run),
    ..Command::new("api-resources", "List the server's resource types")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    if !args.positional.is_empty() {
        return Err(args.usage_error(format!("unexpected arguments: [{}]", args.positional.join(" "))));
    }
    let format = args.string("output").to_lowercase();
    if !matches!(format.as_str(), "" | "wide" | "name" | "json" | "yaml" | "kyaml") {
        fail!(
            "unable to match a printer suitable for the output format {}, allowed formats are: json,kyaml,name,wide,yaml",
            go_compat::quote(args.string("output"))
        );
    }
    let sort_key: fn(&Resource) -> &str = match args.string("sort-by") {
        "" => |resource| &resource.group,
        "name" => |resource| &resource.plural,
        "kind" => |resource| &resource.kind,
        _ => fail!("--sort-by accepts only name or kind"),
    };
    let discovery = if args.bool("cached") { context.discovery()? } else { context.fresh_discovery()? };
    let mut resources = selected(&discovery, args);
    resources.stable_sort_by_key(|resource| (sort_key(resource), &resource.plural));
    match format.as_str() {
        "" | "wide" => print_table(&resources, format == "wide", !args.bool("no-headers")),
        "name" => resources.iter().for_each(|resource| outln!("{}", resource.qualified_plural())),
        "json" => out!("{}", indent_json(&to_json(&resources)?)),
        "yaml" => out!("{}", apimachinery::codec::yaml::to_string(&parse_json(&to_json(&resources)?)?)),
        _ => out!("{}", kyaml::to_string(&parse_json(&to_json(&resources)?)?)),
    }
    let mut failures: Vec<String> =
        discovery.failed.iter().map(|(version, cause)| format!("{version}: {cause}")).collect();
    failures.sort();
    if !failures.is_empty() {
        fail!("unable to retrieve the complete list of server APIs: {}", failures.join(", "));
    }
    Ok(())
}

fn selected<'d>(discovery: &'d Discovery, args: &Args) -> Vec<&'d Resource> {
    let (verbs, categories) = (args.list("verbs"), args.list("categories"));
    let mut seen = HashSet::new();
    (discovery.resources.iter().map(|resource| &**resource))
        // A group's preferred version comes first.
        .filter(|resource| seen.insert((&resource.group, &resource.plural)))
        .filter(|resource| !args.is_set("api-group") || resource.group == args.string("api-group"))
        .filter(|resource| !args.is_set("namespaced") || resource.namespaced == args.bool("namespaced"))
        .filter(|resource| {
            !resource.verbs.is_empty() && verbs.iter().all(|verb| resource.verbs.contains(verb))
        })
        .filter(|resource| categories.iter().all(|category| resource.categories.contains(category)))
        .collect()
}

fn print_table(resources: &[&Resource], wide: bool, with_header: bool) {
    let column_count = if wide { 7 } else { 5 };
    let mut writer = TableWriter::default();
    if with_header {
        let names = ["NAME", "SHORTNAMES", "APIVERSION", "NAMESPACED", "KIND", "VERBS", "CATEGORIES"];
        writer.write_line(&names[..column_count].join("\t"));
    }
    for resource in resources {
        let cells = [
            resource.plural.clone(),
            resource.short_names.join(","),
            resource.api_version(),
            resource.namespaced.to_string(),
            resource.kind.clone(),
            resource.verbs.join(","),
            resource.categories.join(","),
        ];
        writer.write_line(&escape_terminal(&cells[..column_count].join("\t")));
    }
    writer.flush();
}

/// An `APIResource`, with its fields in upstream's order.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ListEntry<'r> {
    name: &'r str,
    singular_name: &'r str,
    namespaced: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    group: &'r str,
    version: &'r str,
    kind: &'r str,
    verbs: &'r [String],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    short_names: &'r [String],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    categories: &'r [String],
}

fn to_json(resources: &[&Resource]) -> Result<Vec<u8>> {
    let entries = resources.iter().map(|resource| ListEntry {
        name: &resource.plural,
        singular_name: &resource.singular,
        namespaced: resource.namespaced,
        group: &resource.group,
        version: &resource.version,
        kind: &resource.kind,
        verbs: &resource.verbs,
        short_names: &resource.short_names,
        categories: &resource.categories,
    });
    let entries = (!resources.is_empty()).then(|| entries.collect::<Vec<_>>());
    let entries = serde_json::to_string(&entries).map_err(|cause| error!("{cause}"))?;
    Ok(format!(r#"{{"kind":"APIResourceList","apiVersion":"v1","groupVersion":"","resources":{entries}}}"#)
        .into_bytes())
}
