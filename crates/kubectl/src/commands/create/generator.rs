//! What the subcommands of `create` share: the name, the namespace, the request and the output.

use tree::Value;

use crate::cli::{Args, Flag};
use crate::discovery::Resource;
use crate::flags::{self, DryRun};
use crate::object::ValueExt as _;
use crate::printer::Printer;
use crate::rest::WriteOptions;
use crate::{Context, Result, error, fail, last_applied, typed};

pub const FLAGS: &[Flag] =
    &[flags::DRY_RUN, flags::VALIDATE, flags::SAVE_CONFIG, flags::field_manager("kubectl-create")];

/// The one argument before `--`.
pub fn name(args: &Args) -> Result<&str> {
    match (args.dash_at.unwrap_or(args.positional.len()), args.positional.first()) {
        (1, Some(name)) => Ok(name),
        (count, _) => Err(args.usage_error(format!("exactly one NAME is required, got {count}"))),
    }
}

/// The arguments after the name.
pub fn container_command(args: &Args) -> &[String] {
    args.positional.get(1..).unwrap_or_default()
}

/// `fields` with a type and a name.
pub fn object(api_version: &str, kind: &str, name: &str, mut fields: Value) -> Value {
    *fields.at(&["apiVersion"]) = api_version.into();
    *fields.at(&["kind"]) = kind.into();
    *fields.at(&["metadata", "name"]) = name.into();
    fields
}

/// Creates and prints the object that `generate` returns for the name. It may have null and empty fields.
/// The server's error is printed after `failure`, or as a status if that is empty.
pub fn create(
    context: &Context,
    args: &Args,
    failure: &str,
    generate: impl FnOnce(&Args, &str) -> Result<Value>,
) -> Result<()> {
    let name = name(args)?;
    let options = WriteOptions::from_flags(args)?;
    let printer = Printer::from_flags(args, options.dry_run)?;
    let (namespace, is_explicit) = context.namespace_and_origin()?;
    if name.is_empty() {
        fail!("name must be specified");
    }
    let mut object = typed::normalize(&generate(args, name)?)?;
    let (group, version) = object.group_version();
    let Some(builtin) = api::resources().by_kind(group, version, object.kind()) else {
        fail!("no resource is known for the kind {}", object.kind());
    };
    let resource = Resource::builtin(object["apiVersion"].text(), &builtin.plural);
    if resource.namespaced && is_explicit {
        *object.at(&["metadata", "namespace"]) = namespace.into();
    }
    last_applied::update_typed(&mut object, args.bool("save-config"))?;
    if options.dry_run != DryRun::Client {
        let created = context.api()?.create(&resource, namespace, &object, &options);
        object =
            created.map_err(|error| if failure.is_empty() { error } else { error!("{failure} {error}") })?;
    }
    printer.print_typed(&object, "created")
}

/// Checks that each row of flags gives this JSON at this pointer, or, for an empty pointer, this error.
#[cfg(test)]
pub fn check_cases(
    command: &str,
    generate: impl Fn(&Args, &str) -> Result<Value>,
    cases: &[(&str, &str, &str)],
) {
    for (flags, pointer, expected) in cases {
        let line = format!("create {command} web {flags}");
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let (path, rest) = crate::cli::find(&crate::commands::ROOT, &words);
        let generated = generate(&crate::cli::parse(&path, &rest).unwrap(), "web");
        let shown = match generated.and_then(|object| typed::normalize(&object)) {
            Ok(object) => object.pointer(pointer).unwrap_or(&Value::Null).to_string().replace('"', ""),
            Err(error) => error.to_string(),
        };
        assert_eq!(&shown, expected, "{line}");
    }
}
