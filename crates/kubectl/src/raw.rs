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

/// The path and query of `--raw`. As upstream, the host of a URL is dropped: the request goes to the cluster.
pub fn path_of(location: &str) -> Result<String> {
    let path = match location.split_once("://") {
        _ if location.starts_with('/') => location,
        Some((_, rest)) => rest.find('/').map_or("/", |start| &rest[start..]),
        None => fail!("--raw must be a valid URL path: parse {}: invalid URI for request", quote(location)),
    };
    let escape = |byte: u8| match byte.is_ascii_graphic() && !b"\"<>`".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    Ok(path.bytes().map(escape).collect())
}

#[cfg(test)]
mod tests {
    #[test]
    fn raw_requests_go_to_the_cluster() {
        for (location, expected) in [
            ("/api?a=b c", Some("/api?a=b%20c")),
            ("https://example.invalid/healthz?verbose", Some("/healthz?verbose")),
            ("/proxy?to=http://a/b", Some("/proxy?to=http://a/b")),
            ("healthz", None),
        ] {
            assert_eq!(super::path_of(location).ok().as_deref(), expected, "{location}");
        }
    }
}
