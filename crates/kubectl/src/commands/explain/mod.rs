//! `kubectl explain`: the documentation of a type or field, from the server's OpenAPI v3.

mod render;

use std::rc::Rc;

use go_compat::quote;
use tree::Value;

use crate::cli::{Args, Command, Flag};
use crate::discovery::Resource;
use crate::object::ValueExt as _;
use crate::output::escape_terminal;
use crate::rest::Request;
use crate::{Context, Error, Result, error, fail, out};

pub static COMMAND: Command = Command {
    usage: "TYPE[.FIELD...]",
    examples: &[
        ("Show the fields of a container", "kubectl explain pod.spec.containers"),
        ("Show all field names of a kind", "kubectl explain ingress --recursive"),
    ],
    flags: &[&[
        Flag::bool("recursive", "List the fields of all levels, without descriptions").short('R'),
        Flag::int("max-depth", "With --recursive, list only so many levels; 0 for all"),
        Flag::string("api-version", "Explain this GROUP/VERSION of the type"),
        Flag::string("output", "The format: plaintext").short('o').default("plaintext"),
    ]],
    run: Some(run),
    ..Command::new("explain", "Show the documentation of a type or field")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let argument = match &args.positional[..] {
        [] => fail!(
            "You must specify the type of resource to explain. Use \"kubectl api-resources\" for a complete list of supported resources."
        ),
        [argument] => argument.strip_suffix('.').unwrap_or(argument),
        _ => fail!("We accept only this format: explain RESOURCE"),
    };
    let levels = match (args.bool("recursive"), usize::try_from(args.int("max-depth"))) {
        (_, Err(_)) => fail!("--max-depth must be non-negative"),
        (false, Ok(0)) => None,
        (false, Ok(_)) => fail!("--max-depth requires --recursive"),
        (true, Ok(0)) => Some(usize::MAX),
        (true, Ok(levels)) => Some(levels),
    };
    if argument.contains(['[', '*']) || argument.contains("..") {
        fail!("invalid jsonpath syntax, first node must be field node");
    }
    let (resource, path) = split(context, argument)?;
    match args.string("output") {
        "plaintext" => {}
        "plaintext-openapiv2" => fail!("--output=plaintext-openapiv2 is not supported: use plaintext"),
        other => fail!("unrecognized format: {other}"),
    }
    let resource = match args.string("api-version") {
        "" => Resource::clone(&resource),
        api_version => Resource::builtin(api_version, &resource.plural),
    };
    let prefix =
        format!("{}/{}", if resource.group.is_empty() { "api" } else { "apis" }, resource.api_version());
    let document = context.api()?.json(Request::get(format!("/openapi/v3/{prefix}"))).map_err(|error| {
        match error.is_not_found() {
            true => error!("couldn't find resource for {}", quote(&resource.go_resource())),
            false => error!("failed to fetch openapi schema for {prefix}: {error}"),
        }
    })?;
    let kind = kind_in(&document, &prefix, &resource.plural)
        .ok_or_else(|| error!("GVR ({}) not found in OpenAPI schema", resource.go_resource()))?;
    if !kind["group"].text().is_empty() {
        out!("GROUP:      {}\n", kind["group"].text());
    }
    out!("KIND:       {}\nVERSION:    {}\n\n", kind["kind"].text(), kind["version"].text());
    let mut schemas = document["components"]["schemas"].entries().map(|(_, schema)| schema);
    let schema = (schemas.find(|schema| schema["x-kubernetes-group-version-kind"].items().contains(kind)))
        .ok_or_else(|| {
            error!("GVK {} not found in OpenAPI schema", apimachinery::patch::strategic_merge::go_print(kind))
        })?;
    let text = render::explain(&document, schema, &path, levels)
        .ok_or_else(|| error!("field \"{}\" does not exist", path.last().unwrap_or(&"")))?;
    out!("{}\n", escape_terminal(&text));
    Ok(())
}

/// Splits `TYPE[.GROUP].FIELD...` into the resource and the fields.
fn split<'a>(context: &Context, argument: &'a str) -> Result<(Rc<Resource>, Vec<&'a str>)> {
    let name = argument.split('.').next().unwrap_or_default();
    let Some(preferred) = context.find_resource(|discovery| discovery.by_name("", "", name))? else {
        return Err(Error::Exit {
            code: 1,
            message: format!("the server doesn't have a resource type {}", quote(name)),
        });
    };
    let discovery = context.discovery()?;
    let qualified =
        discovery.resources.iter().filter(|resource| !resource.group.is_empty()).find_map(|resource| {
            let rest = argument.strip_prefix(&resource.qualified_plural())?;
            (rest.is_empty() || rest.starts_with('.')).then(|| (resource.clone(), rest))
        });
    let (resource, fields) = qualified.unwrap_or((preferred, &argument[name.len()..]));
    Ok((resource, fields.split('.').skip(1).collect()))
}

/// The group, version and kind that the operations on a resource's paths name.
fn kind_in<'a>(document: &'a Value, prefix: &str, plural: &str) -> Option<&'a Value> {
    let paths = ["", "/namespaces/{namespace}"]
        .into_iter()
        .flat_map(|scope| ["", "/{name}"].map(|name| format!("/{prefix}{scope}/{plural}{name}")));
    let operations = paths.flat_map(|path| document["paths"][path.as_str()].entries());
    operations.filter_map(|(_, operation)| operation.get("x-kubernetes-group-version-kind")).next()
}
