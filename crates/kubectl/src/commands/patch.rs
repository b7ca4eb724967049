//! `kubectl patch`.

use apimachinery::codec::yaml;
use apimachinery::patch::{json, merge, strategic_merge};
use apimachinery::status::reason;
use go_compat::quote;
use http::Method;

use crate::cli::{Args, Command, Flag};
use crate::error::path_error;
use crate::flags::{self, DryRun};
use crate::object::to_json;
use crate::printer::Printer;
use crate::query::{Item, Query};
use crate::rest::{PatchType, Request, WriteOptions};
use crate::{Context, Result, change_cause, error, fail, typed};

pub static COMMAND: Command = Command {
    usage: "(TYPE NAME | -f FILE) (-p PATCH | --patch-file FILE)",
    description: "The patch is JSON or YAML. Custom resources take no strategic merge patch: use --type=merge.",
    examples: &[
        ("Suspend a CronJob", r#"kubectl patch cronjob backup -p '{"spec":{"suspend":true}}'"#),
        (
            "Remove the finalizers",
            r#"kubectl patch pvc data --type=json -p '[{"op":"remove","path":"/metadata/finalizers"}]'"#,
        ),
    ],
    flags: &[
        flags::FILES,
        flags::OUTPUT,
        &[
            Flag::string("patch", "The patch").short('p'),
            Flag::string("patch-file", "The file with the patch"),
            Flag::string("type", "The patch type: json, merge or strategic").default("strategic"),
            flags::LOCAL,
            flags::SUBRESOURCE,
            flags::DRY_RUN,
            flags::RECORD,
            flags::field_manager("kubectl-patch"),
        ],
    ],
    run: Some(run),
    ..Command::new("patch", "Change fields with a patch")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let options = WriteOptions::from_flags(args)?;
    let query = Query::from_flags(context, args, &args.positional)?;
    let text = match (args.string("patch"), args.string("patch-file")) {
        ("", "") => fail!("must specify --patch or --patch-file containing the contents of the patch"),
        (patch, "") => patch.as_bytes().to_vec(),
        ("", file) => std::fs::read(file)
            .map_err(|error| error!("unable to read patch file: {}", path_error("open", file, &error)))?,
        _ => fail!("cannot specify --patch and --patch-file together"),
    };
    if query.local && !args.positional.is_empty() {
        fail!("cannot specify --local and server resources");
    }
    if query.local && options.dry_run == DryRun::Server {
        fail!("{}", flags::LOCAL_WITH_SERVER_DRY_RUN);
    }
    let patch_type = match args.string("type").to_lowercase().as_str() {
        "json" => PatchType::Json,
        "merge" => PatchType::Merge,
        "strategic" | "" => PatchType::Strategic,
        _ => fail!("--type must be one of [json merge strategic], not {}", quote(args.string("type"))),
    };
    let patch =
        as_json(text).map_err(|error| error!("unable to parse {}: {error}", quote(args.string("patch"))))?;
    // Upstream does not mark a dry run in this command's output.
    let printer = Printer::from_flags(args, DryRun::None)?;
    let mut count = 0;
    query.visit(|item| {
        count += 1;
        let is_local = query.local || options.dry_run == DryRun::Client;
        let patched = match is_local {
            true => apply_locally(&item, patch_type, &patch)?,
            false => send(context, &item, patch_type, &patch, &options)?,
        };
        let operation = if patched == item.object { "patched (no change)" } else { "patched" };
        let recorded =
            if is_local { None } else { change_cause::record_on_server(context, args, &item, &options)? };
        printer.print(&recorded.unwrap_or(patched), operation)
    })?;
    if count == 0 {
        fail!("no objects passed to patch");
    }
    Ok(())
}

/// As upstream, text that starts with a brace is sent as it is, so that the server reports its errors.
fn as_json(text: Vec<u8>) -> Result<Vec<u8>, apimachinery::codec::Error> {
    if text.trim_ascii_start().starts_with(b"{") {
        return Ok(text);
    }
    Ok(to_json(&yaml::parse_file(&yaml::text_of(&text)?, 0)?).into_bytes())
}

fn send(
    context: &Context,
    item: &Item,
    patch_type: PatchType,
    patch: &[u8],
    options: &WriteOptions,
) -> Result<tree::Value> {
    let request =
        Request::object(Method::PATCH, &item.resource, &item.namespace, &item.name, &options.subresource)?;
    let content_type = patch_type.content_type();
    context.api()?.json(options.add_to(request).body(content_type, patch.to_vec())).map_err(|error| {
        match error.has_reason(reason::UNSUPPORTED_MEDIA_TYPE) {
            true => error!("{content_type} is not supported by {}: {error}", item.resource.go_kind()),
            false => error,
        }
    })
}

fn apply_locally(item: &Item, patch_type: PatchType, patch: &[u8]) -> Result<tree::Value> {
    let object = item.object.clone();
    let patched = match (patch_type, typed::type_of(&object)) {
        (PatchType::Json, _) => json::Patch::parse(patch).and_then(|patch| patch.apply(object)),
        (PatchType::Strategic, Some(ty)) => strategic_merge::apply_bytes(api::schema(), ty, object, patch),
        (PatchType::Strategic, None) => {
            fail!(
                "strategic merge patch is not supported for {} locally, try --type merge",
                item.resource.go_kind()
            )
        }
        _ => merge::apply_bytes(object, patch),
    };
    patched.map_err(|error| error!("{error}"))
}
