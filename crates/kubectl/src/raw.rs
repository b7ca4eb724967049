//! `--raw`: one request to a path of the user's choice, whose response is printed as it is.

use go_compat::quote;
use http::Method;

use crate::cli::Args;
use crate::query::sources::Source;
use crate::rest::Request;
use crate::{Context, Result, fail, output};

/// Sends the file of `-f`, if there is one, to the path of `--raw`.
pub fn send(context: &Context, args: &Args, method: Method) -> Result<()> {
    let source = match args.list("filename").as_slice() {
        [] if method == Method::DELETE => None,
        [name] if name.starts_with("http://") || name.starts_with("https://") => {
            fail!("--raw cannot read from a url")
        }
        [name] if name == "-" => Some(Source::Stdin),
        [name] => Some(Source::File(name.into())),
        _ => fail!("--raw can only use a single local file or stdin"),
    };
    if args.bool("recursive") {
        fail!("--raw and --recursive are mutually exclusive");
    }
    if !args.string("output").is_empty() {
        fail!("--raw and --output are mutually exclusive");
    }
    let request = Request::new(method, path_of(args.string("raw"))?);
    // Upstream accepts this and makes the change all the same.
    if args.is_set("dry-run") && args.string("dry-run") != "none" {
        fail!("--raw and --dry-run are mutually exclusive; add ?dryRun=All to the path");
    }
    context.stdin_in_use.set(matches!(source, Some(Source::Stdin)));
    let request = match source {
        Some(source) => request.body("application/json", source.read()?),
        None => request,
    };
    output::write(&context.api()?.bytes(request)?);
    Ok(())
}

/// Of a whole URL only the path and the query count: the request always goes to the cluster.
fn path_of(raw: &str) -> Result<&str> {
    match raw.split_once("://") {
        _ if raw.starts_with('/') => Ok(raw),
        Some((_, rest)) => Ok(rest.find('/').map_or("/", |start| &rest[start..])),
        None => fail!("--raw must be a valid URL path: parse {}: invalid URI for request", quote(raw)),
    }
}
