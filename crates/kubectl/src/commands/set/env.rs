//! `kubectl set env`.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use go_compat::quote;
use ordered::CollectOrdered;
use tree::{Value, json};

use super::containers::{self, CONTAINERS};
use super::{Unchanged, Updater, env_references, typed_items};
use crate::cli::{Args, Command, Flag};
use crate::commands::create::check_variable_name;
use crate::discovery::Resource;
use crate::object::ValueExt as _;
use crate::query::Query;
use crate::{Context, Result, errln, fail, flags, outln, output};

pub static COMMAND: Command = Command {
    usage: "(-f FILENAME | TYPE NAME) [KEY=VALUE | KEY- | -]…",
    description: "Works for pods and for workloads with a pod template. KEY- removes a variable, and - reads \
        KEY=VALUE lines from standard input.",
    examples: &[
        ("Set one variable and remove another", "kubectl set env deployment/web MODE=fast DEBUG-"),
        ("Refer to all keys of a Secret", "kubectl set env deployment/web --from=secret/db --prefix=DB_"),
        ("List the variables with their values", "kubectl set env deployment/web --list --resolve"),
    ],
    flags: &[
        &[
            Flag::array("env", "KEY=VALUE, KEY- or -").short('e'),
            Flag::string("from", "Add a reference to each key of this configmap/NAME or secret/NAME"),
            Flag::list("keys", "With --from, only these keys"),
            Flag::string("prefix", "Put this before the name of each new variable"),
            Flag::bool("overwrite", "Allow changing a variable that has a value").default("true"),
            Flag::bool("list", "Print the variables as they would be, and change nothing"),
            Flag::bool("resolve", "With --list, print the values of references"),
            CONTAINERS,
            flags::SELECTOR,
        ],
        flags::FILES,
        super::FLAGS,
        flags::OUTPUT,
    ],
    run: Some(run),
    ..Command::new("env", "Change or list the environment variables of containers")
};

#[derive(Default)]
struct Changes {
    set: Vec<Value>,
    remove: Vec<String>,
}

impl Changes {
    fn parse(words: &[String], mut read_stdin: impl FnMut() -> Result<String>) -> Result<Changes> {
        let variable = |(name, value): (&str, &str)| json!({"name": name, "value": value});
        let (mut changes, mut named) = (Changes::default(), Vec::new());
        for word in words {
            if word == "-" {
                let text = read_stdin()?;
                let pairs = text.lines().filter_map(|line| line.split('#').next()?.split_once('='));
                changes.set.extend(pairs.map(variable));
            } else if let Some(pair) = word.split_once('=') {
                check_variable_name(pair.0)?;
                named.push(pair.0);
                changes.set.push(variable(pair));
            } else if let Some(name) = word.strip_suffix('-') {
                changes.remove.push(name.to_owned());
            } else {
                fail!("unknown environment variable: {word}");
            }
        }
        if changes.remove.iter().any(|name| named.contains(&name.as_str())) {
            fail!("can not both modify and remove the same environment variable in the same command");
        }
        Ok(changes)
    }

    /// Variables keep their place, because later ones may refer to them. Of repeated changes the first counts.
    fn apply(&self, existing: &[Value], overwrite: bool) -> Result<Vec<Value>> {
        for new in self.set.iter().filter(|_| !overwrite) {
            let current =
                existing.iter().find(|old| old["name"] == new["name"]).map(|old| old["value"].text());
            if let Some(value) = current.filter(|value| *value != new["value"].text()) {
                fail!("'{}' already has a value ({value}), and --overwrite is false", new["name"].text());
            }
        }
        let mut finished: BTreeSet<&str> = self.remove.iter().map(String::as_str).collect_set();
        let mut variables = Vec::new();
        for variable in existing.iter().chain(&self.set) {
            let name = variable["name"].text();
            if !finished.contains(name) {
                let new = self.set.iter().find(|new| new["name"].text() == name);
                finished.extend(new.map(|_| name));
                variables.push(new.unwrap_or(variable).clone());
            }
        }
        Ok(variables)
    }
}

/// The arguments that name objects, and the changes that follow.
fn split_arguments(words: &[String]) -> Result<(&[String], &[String])> {
    let is_change =
        |word: &String| word.ends_with('-') || word.rfind('=').is_some_and(|position| position > 0);
    let (arguments, changes) = words.split_at(words.iter().position(is_change).unwrap_or(words.len()));
    if !changes.iter().all(is_change) {
        fail!("all resources must be specified before environment changes: {}", words.join(" "));
    }
    Ok((arguments, changes))
}

fn run(context: &Context, args: &Args) -> Result<()> {
    let (arguments, trailing_changes) = split_arguments(&args.positional)?;
    let updater = Updater::new(context, args, "env updated")?;
    let query = updater.query(if args.bool("local") { &[] } else { arguments })?;
    if arguments.is_empty() && !query.has_files() {
        fail!("one or more resources must be specified as <resource> <name> or <resource>/<name>");
    }
    if args.bool("list") && !args.string("output").is_empty() {
        fail!("--list and --output may not be specified together");
    }
    let changes = read_changes(args, trailing_changes, &query)?;
    let items = typed_items(&query)?;
    if args.bool("list") {
        for mut item in items {
            // As upstream, listing succeeds for objects without a pod template, and prints nothing for them.
            if let Ok(changed) = change_containers(args, &changes, &mut item.object) {
                list(context, args, &item.object, &changed);
            }
        }
        return Ok(());
    }
    updater.update_all(&items, "failed to patch env update to pod template:", Unchanged::Skip, |object| {
        change_containers(args, &changes, object).map(|_| true)
    })
}

fn read_changes(args: &Args, trailing: &[String], query: &Query) -> Result<Changes> {
    let (source, keys) = (args.string("from"), args.list("keys"));
    if source.is_empty() && !keys.is_empty() {
        fail!("when specifying --keys, a configmap or secret must be provided with --from");
    }
    let mut changes = Changes::parse(&[&args.list("env"), trailing].concat(), || {
        if query.filenames.iter().any(|name| name == "-") {
            fail!("standard input cannot be used for multiple arguments");
        }
        Ok(std::io::read_to_string(std::io::stdin())?)
    })?;
    if !source.is_empty() {
        let arguments = if query.local { Vec::new() } else { vec![source.to_owned()] };
        for item in typed_items(&Query { arguments, ..query.clone() })? {
            changes.set.extend(references_to(&item.object, &keys)?);
        }
    }
    for variable in &mut changes.set {
        variable["name"] = format!("{}{}", args.string("prefix"), variable["name"].text()).into();
    }
    Ok(changes)
}

/// A variable for each of these keys of a ConfigMap or Secret, or for all its keys if none are given.
fn references_to(source: &Value, keys: &[String]) -> Result<Vec<Value>> {
    let field = match source.kind() {
        "Secret" => "secretKeyRef",
        "ConfigMap" => "configMapKeyRef",
        _ => fail!("unsupported resource specified in --from"),
    };
    let reference = |key: &str| {
        let name = key.replace(|c: char| !c.is_ascii_alphanumeric(), "_").to_uppercase();
        if name != key {
            output::warn(&format!("key {key} transferred to {name}"));
        }
        let mut variable = json!({"name": name});
        *variable.at(&["valueFrom", field]) = json!({"name": source.name(), "key": key});
        variable
    };
    let all_keys = source["data"].entries().map(|(key, _)| key);
    Ok(all_keys
        .filter(|key| keys.is_empty() || keys.iter().any(|candidate| candidate == key))
        .map(reference)
        .collect())
}

/// Returns the selected containers as they are afterwards.
fn change_containers(args: &Args, changes: &Changes, object: &mut Value) -> Result<Vec<Value>> {
    let pattern = args.string("containers");
    let mut changed = Vec::new();
    for container in containers::select(object, |name| containers::matches(pattern, name))? {
        let variables = changes.apply(container["env"].items(), args.bool("overwrite"))?;
        *container.at(&["env"]) = variables.into();
        changed.push(container.clone());
    }
    if changed.is_empty() {
        let (kind, name) = (object.kind(), object.name());
        output::warn(&format!("{kind}/{name} does not have any containers matching {}", quote(pattern)));
    }
    Ok(changed)
}

fn list(context: &Context, args: &Args, object: &Value, containers: &[Value]) {
    let mut fetched = HashMap::new();
    let mut fetch = |plural: &'static str, name: &str| {
        let get = || {
            let namespace =
                if object.namespace().is_empty() { context.namespace()? } else { object.namespace() };
            context.api()?.get(&Resource::builtin("v1", plural), namespace, name)
        };
        fetched.entry((plural, name.to_owned())).or_insert_with(get).clone()
    };
    for container in containers {
        outln!("# {} {}, container {}", object.kind(), object.name(), container["name"].text());
        let mut names_by_error: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
        for variable in container["env"].items() {
            let (name, source) = (variable["name"].text(), &variable["valueFrom"]);
            let value = match source {
                Value::Null => Some(variable["value"].text().to_owned()),
                _ if !args.bool("resolve") => None,
                _ => env_references::resolve(source, object, container, &mut fetch)
                    .map_err(|error| names_by_error.entry(error.to_string()).or_default().insert(name))
                    .ok(),
            };
            match value {
                Some(value) => outln!("{name}={value}"),
                None => outln!("# {name} from {}", env_references::describe(source)),
            }
        }
        let failures: BTreeSet<String> = names_by_error
            .into_iter()
            .map(|(error, names)| format!("{}: {error}", Vec::from_iter(names).join(", ")))
            .collect_set();
        failures.iter().for_each(|failure| errln!("error retrieving reference for {failure}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_keep_the_order_of_variables() {
        let existing = [json!({"name": "A", "value": "1"}), json!({"name": "B", "value": "2"})];
        for (line, overwrite, expected) in [
            ("C=3 A=x=y", true, "A=x=y B=2 C=3"),
            ("A- Z-", true, "B=2"),
            ("C=1 C=2", true, "A=1 B=2 C=1"),
            ("-", true, "A=1 B=in C=d"),
            ("A=1 C=", false, "A=1 B=2 C="),
            ("A=2", false, "'A' already has a value (1), and --overwrite is false"),
            (
                "A=2 A-",
                true,
                "can not both modify and remove the same environment variable in the same command",
            ),
            ("A", true, "unknown environment variable: A"),
        ] {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let changes = Changes::parse(&words, || Ok("# X=1\nB=in\r\nnoise\nC=d#note".to_owned()));
            let show = |variable: &Value| format!("{}={}", variable["name"].text(), variable["value"].text());
            let shown = changes.and_then(|changes| changes.apply(&existing, overwrite)).map_or_else(
                |error| error.to_string(),
                |all| all.iter().map(show).collect::<Vec<_>>().join(" "),
            );
            assert_eq!(shown, expected, "{line}");
        }
    }
}
