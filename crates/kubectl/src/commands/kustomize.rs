//! `kubectl kustomize`, which runs `kustomize build`.

use crate::cli::{Args, Command, Flag};
use crate::query::sources::kustomize;
use crate::{Context, Result, output};

/// Passed on as they are.
const FLAGS: &[Flag] = &[
    Flag::string("output", "Write to this file or directory").short('o'),
    Flag::string("load-restrictor", "LoadRestrictionsNone allows files outside the directory"),
    Flag::string("reorder", "The order of the objects: legacy or none").hidden(),
    Flag::bool("enable-helm", "Allow Helm charts"),
    Flag::string("helm-command", "The helm program"),
    Flag::array("helm-api-versions", "API versions for Helm's capabilities"),
    Flag::string("helm-kube-version", "The Kubernetes version for Helm's capabilities"),
    Flag::bool("helm-debug", "Show Helm's debug output"),
    Flag::bool("enable-alpha-plugins", "Allow kustomize plugins"),
    Flag::bool("enable-managedby-label", "Add the managed-by label").hidden(),
    Flag::bool("as-current-user", "Run functions in containers as the current user"),
    Flag::array("env", "An environment variable for functions").short('e'),
    Flag::array("mount", "A mount for functions"),
    Flag::bool("network", "Give functions network access"),
    Flag::string("network-name", "The Docker network for functions"),
];

pub static COMMAND: Command = Command {
    usage: "[DIRECTORY | URL]",
    description: "Runs `kustomize build`. kustomize is a separate program, and must be on PATH.",
    examples: &[("Print the objects of an overlay", "kubectl kustomize overlays/production")],
    flags: &[FLAGS],
    run: Some(run),
    ..Command::new("kustomize", "Build a kustomization")
};

fn run(_: &Context, args: &Args) -> Result<()> {
    let own = args.given().filter(|(name, _)| FLAGS.iter().any(|flag| flag.name == *name));
    let flags: Vec<String> = own.map(|(name, value)| format!("--{name}={value}")).collect();
    let words =
        flags.iter().map(String::as_str).chain(["--"]).chain(args.positional.iter().map(String::as_str));
    output::write(&kustomize(&words.collect::<Vec<_>>())?);
    Ok(())
}
