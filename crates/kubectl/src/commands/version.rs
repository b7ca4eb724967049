//! `kubectl version`.

use apimachinery::codec::yaml;
use apimachinery::version::{GIT_VERSION, MINOR};
use tree::Value;

use crate::cli::{Args, Command, Flag};
use crate::object::{ValueExt as _, parse_json};
use crate::output::{escape_terminal, warn};
use crate::printer::indent_json_by;
use crate::rest::{PLATFORM, Request, decode};
use crate::{Context, Result, fail, out, outln};

pub static COMMAND: Command = Command {
    examples: &[("Print the client's version, without a cluster", "kubectl version --client")],
    flags: &[&[
        Flag::bool("client", "Do not ask the server"),
        Flag::string("output", "The format: json or yaml").short('o'),
    ]],
    run: Some(run),
    ..Command::new("version", "Print the versions of the client and the server")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    if !args.positional.is_empty() && !args.bool("client") {
        fail!("extra arguments: [{}]", args.positional.join(" "));
    }
    if !matches!(args.string("output"), "" | "json" | "yaml") {
        fail!("--output must be 'yaml' or 'json'");
    }
    let server = match args.bool("client") {
        true => Ok(None),
        false => {
            context.api()?.bytes(Request::get("/version")).and_then(|body| Ok(Some((decode(&body)?, body))))
        }
    };
    let known_server = server.as_ref().ok().and_then(Option::as_ref);
    // JSON is put together as text, to keep upstream's order of fields.
    let mut fields = vec![format!(
        r#""clientVersion":{{"major":"1","minor":"{MINOR}","gitVersion":"{GIT_VERSION}","gitCommit":"","gitTreeState":"clean","buildDate":"1970-01-01T00:00:00Z","goVersion":"","compiler":"rustc","platform":"{PLATFORM}"}}"#
    )];
    fields.push(format!(r#""kustomizeVersion":"{}""#, kustomize::VERSION));
    let compact = known_server.and_then(|(_, body)| apimachinery::codec::json::compacted(body).ok());
    fields.extend(compact.map(|version| format!(r#""serverVersion":{version}"#)));
    let document = format!("{{{}}}", fields.join(","));
    match args.string("output") {
        "json" => out!("{}", indent_json_by(document.as_bytes(), 2)),
        "yaml" => outln!("{}", yaml::to_string(&parse_json(document.as_bytes())?)),
        _ => {
            outln!("Client Version: {GIT_VERSION}");
            outln!("Kustomize Version: {}", kustomize::VERSION);
            if let Some((version, _)) = known_server {
                outln!("Server Version: {}", escape_terminal(version["gitVersion"].text()));
            }
        }
    }
    match server?.and_then(|(version, _)| skew_warning(&version)) {
        Some(warning) if args.bool("warnings-as-errors") => fail!("{warning}"),
        Some(warning) => warn(&warning),
        None => {}
    }
    Ok(())
}

fn skew_warning(server: &Value) -> Option<String> {
    let mut numbers = server["gitVersion"].text().trim_start_matches('v').split('.').map(str::parse::<u32>);
    let (major, minor) = (numbers.next()?.ok()?, numbers.next()?.ok()?);
    (major != 1 || minor.abs_diff(MINOR.parse().ok()?) > 1).then(|| {
        format!(
            "version difference between client (1.{MINOR}) and server ({major}.{minor}) exceeds the supported minor \
             version skew of +/-1"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_skew_of_more_than_one_minor_version_is_reported() {
        let own: u32 = MINOR.parse().unwrap();
        for (minor, expected) in [(own - 2, true), (own - 1, false), (own + 1, false), (own + 2, true)] {
            assert_eq!(
                skew_warning(&tree::json!({"gitVersion": format!("v1.{minor}.0+k3s1")})).is_some(),
                expected,
                "{minor}"
            );
        }
    }
}
