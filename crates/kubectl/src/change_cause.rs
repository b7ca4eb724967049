//! The deprecated `--record`, which stores the command line in an annotation.

use tree::Value;

use crate::cli::Args;
use crate::object::ValueExt as _;
use crate::query::Item;
use crate::rest::{PatchType, WriteOptions};
use crate::{Context, Result};

pub const ANNOTATION: &str = "kubernetes.io/change-cause";

/// Sets the annotation if `--record` is given.
pub fn record(args: &Args, object: &mut Value) {
    if !args.bool("record") {
        return;
    }
    let verbs = args.path.split(' ').map(str::to_owned);
    let flags = args.given().map(|(name, value)| match name {
        "token" | "password" | "username" => format!("--{name}=CLASSIFIED"),
        _ => format!("--{name}={value}"),
    });
    let words: Vec<String> = verbs.chain(args.positional.iter().cloned()).chain(flags).collect();
    *object.at(&["metadata", "annotations", ANNOTATION]) = words.join(" ").into();
}

/// Sets the annotation with a request of its own, if `--record` is given, and returns the updated object.
pub fn record_on_server(
    context: &Context,
    args: &Args,
    item: &Item,
    options: &WriteOptions,
) -> Result<Option<Value>> {
    let mut patch = Value::Null;
    record(args, &mut patch);
    let options = WriteOptions { subresource: String::new(), ..options.clone() };
    (!patch.is_null()).then(|| item.patch(context.api()?, PatchType::Merge, &patch, &options)).transpose()
}
