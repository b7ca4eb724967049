//! What each command takes as arguments and as the values of its flags.

use ordered::CollectOrdered;

use super::{Completions, FILE_EXTENSIONS, NO_FILES, NO_SPACE, objects};
use crate::Context;
use crate::cli::Args;
use crate::kubeconfig::{self, Section};

const ROLLOUTS: &[&str] = &["deployment", "daemonset", "statefulset"];
const SCALABLE: &[&str] = &["deployment", "replicaset", "replicationcontroller", "statefulset"];
const EXPOSABLE: &[&str] = &["pod", "service", "replicationcontroller", "deployment", "replicaset"];
const WITH_IMAGES: &[&str] = &[
    "daemonsets",
    "deployments",
    "pods",
    "cronjobs",
    "replicasets",
    "replicationcontrollers",
    "statefulsets",
];
const WITH_PODS: &[&str] = &[
    "daemonsets",
    "deployments",
    "pods",
    "jobs",
    "replicasets",
    "replicationcontrollers",
    "services",
    "statefulsets",
];
const FORMATS: &[&str] = &[
    "json",
    "yaml",
    "kyaml",
    "name",
    "go-template",
    "go-template-file",
    "template",
    "templatefile",
    "jsonpath",
    "jsonpath-as-json",
    "jsonpath-file",
];

pub(super) fn flag_value(context: &Context, args: &Args, flag: &str, prefix: &str) -> Completions {
    let command = args.path.trim_start_matches("kubectl ");
    let owned = |values: &[&str]| values.iter().map(|value| (*value).to_owned()).collect::<Vec<_>>();
    let candidates = match (flag, command) {
        ("filename", _) => {
            return Completions { candidates: owned(&["json", "yaml", "yml"]), directive: FILE_EXTENSIONS };
        }
        ("subresource", _) => owned(&["status", "scale", "resize"]),
        ("dry-run", _) => owned(&["client", "none", "server"]),
        ("output", "get") => owned(&[FORMATS, &["custom-columns", "custom-columns-file", "wide"]].concat()),
        ("output", _) if args.has("template") => owned(FORMATS),
        ("namespace", _) => objects::names(context, "namespaces"),
        ("clusterrole", _) => objects::names(context, "clusterroles"),
        ("container", "exec" | "attach" | "logs") => containers(context, args),
        ("context", _) => entries(context, Section::Contexts),
        ("cluster", _) => entries(context, Section::Clusters),
        ("user", _) if !command.starts_with("create ") && !command.starts_with("set ") => {
            entries(context, Section::Users)
        }
        _ => return Completions::default(),
    };
    Completions::matching(prefix, candidates)
}

pub(super) fn positional(context: &Context, args: &Args, prefix: &str) -> Completions {
    let given = args.positional.as_slice();
    let first = |candidates: &dyn Fn() -> Vec<String>| {
        Completions::matching(prefix, if given.is_empty() { candidates() } else { Vec::new() })
    };
    let objects = |types: &[&str]| types_and_names(context, types, given, prefix);
    let is_one_object_given = given.len() > 1 || given.iter().any(|word| word.contains('/'));
    match args.path.trim_start_matches("kubectl ") {
        "get"
        | "describe"
        | "edit"
        | "delete"
        | "label"
        | "annotate"
        | "patch"
        | "debug"
        | "wait"
        | "apply edit-last-applied"
        | "apply view-last-applied" => objects(&[]),
        "rollout status" | "set image" if is_one_object_given => Completions::none(),
        "rollout history" | "rollout restart" | "rollout status" | "rollout undo" => objects(ROLLOUTS),
        "rollout pause" | "rollout resume" => objects(&["deployment"]),
        "set image" => objects(WITH_IMAGES),
        "scale" | "autoscale" => objects(SCALABLE),
        "expose" => objects(EXPOSABLE),
        "taint" => objects(&["node"]),
        "explain" => first(&|| objects::types(context)),
        "cordon" | "uncordon" | "drain" | "top node" => first(&|| objects::names(context, "nodes")),
        "top pod" => first(&|| objects::names(context, "pods")),
        "create token" => first(&|| objects::names(context, "serviceaccounts")),
        "exec" | "attach" | "logs" | "port-forward" if given.is_empty() => pods(context, prefix),
        "logs" if given.len() == 1 => Completions::matching(prefix, containers(context, args)),
        "port-forward" => {
            Completions::matching(prefix, port_pairs(&objects::ports(context, &given[0]), prefix))
        }
        "exec" | "attach" | "logs" => Completions::none(),
        "cp" => copy_source(context, given, prefix),
        "config use-context" | "config set-context" | "config rename-context" | "config delete-context" => {
            first(&|| entries(context, Section::Contexts))
        }
        "config delete-cluster" => first(&|| entries(context, Section::Clusters)),
        "config delete-user" => first(&|| entries(context, Section::Users)),
        "completion" => first(&|| ["bash", "fish", "zsh"].map(String::from).into()),
        _ => Completions::default(),
    }
}

fn entries(context: &Context, section: Section) -> Vec<String> {
    kubeconfig::merged(context).map(|config| config[section].keys().cloned().collect()).unwrap_or_default()
}

fn containers(context: &Context, args: &Args) -> Vec<String> {
    args.positional.first().map(|pod| objects::containers(context, pod)).unwrap_or_default()
}

/// `TYPE NAME...` or `TYPE/NAME...`. Without `types`, every type is offered.
fn types_and_names(context: &Context, types: &[&str], given: &[String], prefix: &str) -> Completions {
    let all_types = || match types {
        [] => objects::types(context),
        _ => types.iter().map(|name| (*name).to_owned()).collect(),
    };
    let mut found = match (given.first(), prefix.split_once('/')) {
        (Some(kind), _) if !kind.contains('/') => {
            Completions::matching(prefix, objects::names(context, kind))
        }
        (_, Some((kind, _))) => Completions::matching(prefix, qualified_names(context, kind)),
        (Some(_), None) => {
            Completions::matching(prefix, all_types().into_iter().map(|kind| kind + "/")).without_space()
        }
        (None, None) => {
            // Types can be joined with commas.
            let earlier = &prefix[..prefix.rfind(',').map_or(0, |comma| comma + 1)];
            Completions::matching(prefix, all_types().into_iter().map(|kind| format!("{earlier}{kind}")))
        }
    };
    let names = given.iter().enumerate().filter(|(position, word)| *position > 0 || word.contains('/'));
    names.for_each(|(_, name)| found.candidates.retain(|candidate| candidate != name));
    found
}

fn qualified_names(context: &Context, kind: &str) -> Vec<String> {
    objects::names(context, kind).into_iter().map(|name| format!("{kind}/{name}")).collect()
}

/// A pod, or `TYPE/NAME` of an object that has pods.
fn pods(context: &Context, prefix: &str) -> Completions {
    if let Some((kind, _)) = prefix.split_once('/') {
        return Completions::matching(prefix, qualified_names(context, kind));
    }
    let mut found = Completions::matching(prefix, objects::names(context, "pods"));
    found.directive = if found.candidates.is_empty() { NO_FILES | NO_SPACE } else { NO_FILES };
    found
        .candidates
        .extend(WITH_PODS.iter().filter(|kind| kind.starts_with(prefix)).map(|kind| format!("{kind}/")));
    found
}

/// `LOCAL:REMOTE`, where the local port is the one that has been typed, or else the remote one.
fn port_pairs(ports: &[i64], prefix: &str) -> Vec<String> {
    let pair = |port: &i64| match prefix.split(':').next().filter(|_| !prefix.is_empty()) {
        Some(local) => format!("{local}:{port}"),
        None => format!("{port}:{port}"),
    };
    ports.iter().map(pair).collect()
}

/// `POD:` or `NAMESPACE/POD:`. If nothing matches, the shell offers files.
fn copy_source(context: &Context, given: &[String], prefix: &str) -> Completions {
    let candidates = match prefix.split_once('/') {
        _ if !given.is_empty() || prefix.starts_with(['/', '.', '~']) || prefix.contains(':') => Vec::new(),
        Some((namespace, _)) => {
            let pods = objects::names_in(context, namespace, "pods");
            pods.into_iter().map(|pod| format!("{namespace}/{pod}:")).collect()
        }
        None => {
            let namespaces = objects::names(context, "namespaces").into_iter().map(|name| name + "/");
            namespaces.chain(objects::names(context, "pods").into_iter().map(|name| name + ":")).collect()
        }
    };
    let mut candidates = Completions::matching(prefix, candidates).candidates;
    if prefix.is_empty() && given.is_empty() {
        candidates.extend(["./", "/"].map(String::from));
    } else if !candidates.is_empty() {
        let name = |entry: std::fs::DirEntry| {
            entry.file_name().to_string_lossy().into_owned() + if entry.path().is_dir() { "/" } else { "" }
        };
        let files = std::fs::read_dir(".").into_iter().flatten().flatten().map(name);
        candidates.extend(Completions::matching(prefix, files.collect_set()).candidates);
    }
    Completions { candidates, directive: NO_SPACE }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_local_port_is_kept() {
        for (prefix, expect) in [("", "80:80 443:443"), ("8", "8:80 8:443"), ("8080:4", "8080:80 8080:443")] {
            assert_eq!(super::port_pairs(&[80, 443], prefix).join(" "), expect);
        }
    }
}
