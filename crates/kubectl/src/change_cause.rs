//! The deprecated `--record`, which stores the command line in an annotation.

use tree::Value;

use crate::cli::Args;
use crate::object::ValueExt as _;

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
