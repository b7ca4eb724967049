//! `etcdctl` for the v3 API, with upstream's commands, flags, environment variables, messages and exit codes.
//!
//! [`run`] is the entry point. `tree` lists the commands, each of which is a function that takes a [`Call`].
//! `flags` parses the command line, and `output` prints responses in upstream's formats.

mod auth;
mod check;
mod completion;
mod endpoint;
mod fields;
mod flags;
mod json;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod member;
mod mirror;
mod output;
mod recipes;
mod session;
mod tree;
mod txn;
mod usage;
mod watch;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use bytes::Bytes;
use ordered::CollectOrdered;
use tokio::sync::mpsc;

use crate::go;
use flags::{Argument, Values};
pub(crate) use output::Format;
use session::Exit;
use tree::{Command, ROOT};

/// The upstream release whose messages and formats are reproduced.
const VERSION: &str = "3.5.30";
const API_VERSION: &str = "3.5";

/// The program's environment variables and input.
pub struct World {
    /// The environment variables, including `ETCDCTL_…`.
    pub variables: BTreeMap<String, String>,
    /// Starts reading stdin line by line. Each line includes its newline, except possibly the last.
    pub input: Box<dyn Fn() -> mpsc::UnboundedReceiver<Bytes> + Send + Sync>,
}

/// A parsed command line.
struct Call {
    /// The command, preceded by its parents.
    path: Vec<&'static Command>,
    flags: Values,
    /// The positional arguments.
    arguments: Vec<Bytes>,
    /// The number of arguments before `--`.
    separator: Option<usize>,
    world: World,
}

/// Runs the command in `arguments` (without the program name), and returns the exit code.
pub async fn run(arguments: impl IntoIterator<Item = OsString>, world: World) -> u8 {
    let arguments: Vec<Bytes> = arguments.into_iter().map(|word| word.into_vec().into()).collect();
    if let Some(version) = world.variables.get("ETCDCTL_API").filter(|version| *version != "3") {
        output::warn(&format!("unsupported API version: {version}"));
        return 1;
    }
    let call = match parse(&arguments, world) {
        Ok(call) => call,
        Err(ParseStop::Help(path)) => {
            output::print(usage::text(&path));
            return 0;
        }
        Err(ParseStop::Wrong(path, error)) => {
            output::warn(&format!("Error: {error}"));
            if let Some(path) = path {
                output::print(usage::text(&path));
            }
            return 1;
        }
    };
    let Some(run) = call.path.last().and_then(|command| command.run) else {
        output::print(usage::text(&call.path));
        return 0;
    };
    match run(&call).await {
        Ok(()) => 0,
        Err(exit) => {
            if !exit.message.is_empty() {
                output::warn(&format!("Error: {}", exit.message));
            }
            exit.code
        }
    }
}

/// Why parsing ends without a command to run.
enum ParseStop {
    Help(Vec<&'static Command>),
    /// A usage error, with the command whose usage to print.
    Wrong(Option<Vec<&'static Command>>, String),
}

fn parse(words: &[Bytes], world: World) -> Result<Call, ParseStop> {
    let mut path = vec![&ROOT];
    let mut values = Values::default();
    values.know(ROOT.shared);
    let mut arguments = Vec::new();
    let mut separator = None;
    let mut at = 0;
    while let Some(word) = words.get(at) {
        at += 1;
        let command = path.last().copied().unwrap_or(&ROOT);
        let shared = path.iter().flat_map(|command| command.shared);
        let flags: Vec<_> = command.flags.iter().chain(shared).collect();
        // The v2 client's spelling.
        let word =
            if path.len() == 1 && word == "--version" { &Bytes::from_static(b"version") } else { word };
        match flags::take(word, words.get(at), &flags, &mut values) {
            Err(error) => {
                // Print the help of the command, whose name may come after the bad flag.
                for word in words.iter().skip(at) {
                    path.extend(path.last().and_then(|command| find(command, word)));
                }
                return Err(ParseStop::Wrong(Some(path), error));
            }
            Ok(Argument::Help) => return Err(ParseStop::Help(path)),
            Ok(Argument::Flag(taken)) => at += usize::from(taken),
            Ok(Argument::End) => {
                separator = Some(arguments.len());
                arguments.extend(words.iter().skip(at).cloned());
                break;
            }
            Ok(Argument::Plain) if command.commands.is_empty() => arguments.push(word.clone()),
            Ok(Argument::Plain) if path.len() == 1 && word == "help" => {
                for word in words.iter().skip(at) {
                    path.extend(path.last().and_then(|command| find(command, word)));
                }
                return Err(ParseStop::Help(path));
            }
            Ok(Argument::Plain) => match find(command, word) {
                Some(below) => {
                    values.know(below.flags.iter().chain(below.shared));
                    path.push(below);
                }
                None if path.len() > 1 => return Err(ParseStop::Help(path)),
                None => return Err(ParseStop::Wrong(None, unknown_command(word))),
            },
        }
    }
    variables(&path, &mut values, &world.variables).map_err(|error| ParseStop::Wrong(None, error))?;
    Ok(Call { path, flags: values, arguments, separator, world })
}

fn unknown_command(word: &[u8]) -> String {
    let advice = if crate::ctl_v2::has_command(word) {
        let instead = if word == b"set" || word == b"mk" { "use put, or " } else { "" };
        format!(
            "It is a command of the v2 API: {instead}set ETCDCTL_API=2. The server then needs --enable-v2, and \
             keeps v2 keys apart from v3 keys."
        )
    } else {
        "Run 'etcdctl --help' for usage.".to_owned()
    };
    format!("unknown command {} for \"etcdctl\"\n{advice}", go::quote(word))
}

/// Finds a command by its name or by a unique prefix.
fn find(command: &Command, word: &[u8]) -> Option<&'static Command> {
    let word = std::str::from_utf8(word).ok()?;
    if let Some(exact) = command.commands.iter().find(|below| below.name == word) {
        return Some(exact);
    }
    let mut like = command.commands.iter().filter(|below| below.name.starts_with(word));
    like.next().filter(|_| like.next().is_none())
}

/// Fills unset flags from the `ETCDCTL_…` variables.
fn variables(
    path: &[&'static Command],
    values: &mut Values,
    variables: &BTreeMap<String, String>,
) -> Result<(), String> {
    const OTHERS: [&str; 3] = ["ETCDCTL_API", "ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];
    let above = path.iter().take(path.len().saturating_sub(1)).flat_map(|command| command.shared);
    let known: BTreeMap<String, _> = above
        .map(|flag| (format!("ETCDCTL_{}", flag.name.to_uppercase().replace('-', "_")), flag))
        .collect_map();
    for (variable, value) in variables.iter().filter(|(name, _)| name.starts_with("ETCDCTL_")) {
        match known.get(variable) {
            Some(flag) if values.is_set(flag.name) => {
                return Err(format!(
                    "conflicting environment variable is shadowed by corresponding command-line flag (either unset \
                     environment variable or disable flag): {variable}"
                ));
            }
            Some(_) if value.is_empty() => {}
            Some(flag) => {
                let wrong =
                    |what| format!("invalid value {} for {variable}: {what}", go::quote(value.as_bytes()));
                values.set(flag, value).map_err(wrong)?;
            }
            None if OTHERS.contains(&variable.as_str()) => {}
            None => output::warn(&format!("unrecognized environment variable {variable}")),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str, set: &[(&str, &str)]) -> Result<Call, ParseStop> {
        let words: Vec<Bytes> = line.split_whitespace().map(|word| word.to_owned().into()).collect();
        let variables = set.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        parse(&words, World { variables, input: Box::new(|| mpsc::unbounded_channel().1) })
    }

    #[test]
    fn command_lines() {
        let check = |line: &str, expected: &str| {
            let found = match read(line, &[("ETCDCTL_HEX", "true")]) {
                Ok(call) => {
                    let names: Vec<_> = call.path.iter().skip(1).map(|command| command.name).collect();
                    let arguments =
                        call.arguments.iter().map(|a| String::from_utf8_lossy(a)).collect::<Vec<_>>();
                    assert!(call.flags.bool("hex"));
                    format!("{} {:?} {}", names.join(" "), call.separator, arguments.join(" "))
                }
                Err(ParseStop::Help(path)) => format!("help {}", path.last().unwrap().name),
                Err(ParseStop::Wrong(_, error)) => error.lines().next().unwrap().into(),
            };
            assert_eq!(found, expected, "{line}");
        };
        check("get a b --prefix", "get None a b");
        check("-w json get -keys-only a", "get None a");
        check("watch a -- echo -n x", "watch Some(1) a echo -n x");
        check("put a -- -1", "put Some(1) a -1");
        check("endpoint --cluster health", "endpoint health None ");
        check("en st", "endpoint status None ");
        check("lease", "lease None ");
        check("lease foo", "help lease");
        check("help lease grant", "help grant");
        check("get --help", "help get");
        check("gett a", "unknown command \"gett\" for \"etcdctl\"");
        check("--prefix get a", "unknown flag: --prefix");
        check("m a", "unknown command \"m\" for \"etcdctl\"");
    }

    #[test]
    fn variables_do_not_contradict_flags() {
        let set = [("ETCDCTL_ENDPOINTS", "a:1, b:2"), ("ETCDCTL_API", "3")];
        let call = read("get a", &set).ok().unwrap();
        assert_eq!(call.flags.list("endpoints"), ["a:1", "b:2"]);
        assert!(matches!(read("get a --endpoints c:3", &set), Err(ParseStop::Wrong(None, _))));
        assert!(matches!(read("get a", &[("ETCDCTL_DIAL_TIMEOUT", "5")]), Err(ParseStop::Wrong(None, _))));
    }

    #[test]
    fn every_command_explains_itself() {
        fn all(command: &'static Command, path: &[&'static Command]) {
            let path: Vec<_> = path.iter().copied().chain([command]).collect();
            let text = usage::text(&path);
            assert!(text.contains(command.about) && text.contains("OPTIONS:\n"), "{text}");
            assert_eq!(command.run.is_some(), command.commands.is_empty(), "{}", command.name);
            assert!(command.commands.is_sorted_by_key(|below| below.name), "{}", command.name);
            command.commands.iter().for_each(|below| all(below, &path));
        }
        all(&ROOT, &[]);
    }
}
