//! `kubectl kustomize`.

use std::path::Path;

use apimachinery::codec::yaml;
use kustomize::Options;

use crate::cli::{Args, Command, Flag};
use crate::error::path_error;
use crate::query::sources::build_kustomization;
use crate::{Context, Result, error, fail, output};

const FLAGS: &[Flag] = &[
    Flag::string("output", "Write to this file, or one file for each object into this directory").short('o'),
    Flag::string("load-restrictor", "LoadRestrictionsNone allows files outside the directory")
        .default("LoadRestrictionsRootOnly"),
    Flag::string("reorder", "The order of the objects: legacy or none").default("legacy").hidden(),
    Flag::bool("enable-managedby-label", "Add the managed-by label").hidden(),
];

/// Scripts pass these for every kustomization. One that needs them is refused, with the chart's or plugin's name.
const FOR_CHARTS_AND_PLUGINS: &[Flag] = &[
    Flag::bool("enable-helm", "").hidden(),
    Flag::string("helm-command", "").hidden(),
    Flag::array("helm-api-versions", "").hidden(),
    Flag::string("helm-kube-version", "").hidden(),
    Flag::bool("helm-debug", "").hidden(),
    Flag::bool("enable-alpha-plugins", "").hidden(),
    Flag::bool("as-current-user", "").hidden(),
    Flag::array("env", "").short('e').hidden(),
    Flag::array("mount", "").hidden(),
    Flag::bool("network", "").hidden(),
    Flag::string("network-name", "").hidden(),
];

pub static COMMAND: Command = Command {
    usage: "[DIRECTORY | URL]",
    description: "Prints the objects of the kustomization in a directory or a git repository. External plugins and \
                  helmCharts are not supported.",
    examples: &[("Print the objects of an overlay", "kubectl kustomize overlays/production")],
    flags: &[FLAGS, FOR_CHARTS_AND_PLUGINS],
    run: Some(run),
    ..Command::new("kustomize", "Build a kustomization")
};

fn run(_: &Context, args: &Args) -> Result<()> {
    let target = match args.positional.as_slice() {
        [] => ".",
        [target] => target,
        _ => fail!("specify one path to kustomization.yaml"),
    };
    let choice = |flag: &str, [off, on]: [&str; 2]| match args.string(flag) {
        value if value == off || value == on => Ok(value == on),
        value => Err(error!("illegal flag value --{flag} {value}; legal values: [{off} {on}]")),
    };
    let options = Options {
        allows_files_outside_root: choice(
            "load-restrictor",
            ["LoadRestrictionsRootOnly", "LoadRestrictionsNone"],
        )?,
        keeps_order: choice("reorder", ["legacy", "none"])?,
        adds_managed_by_label: args.bool("enable-managedby-label"),
    };
    let objects = build_kustomization(target, &options)?;
    let write = |path: &Path, text: String| {
        std::fs::write(path, text).map_err(|error| path_error("open", path, &error))
    };
    match Path::new(args.string("output")) {
        path if path.as_os_str().is_empty() => output::write(kustomize::to_yaml(&objects).as_bytes()),
        directory if directory.is_dir() => {
            let names = kustomize::file_names(&objects).map_err(|error| error!("{error}"))?;
            for (name, object) in names.iter().zip(&objects) {
                write(&directory.join(name), yaml::to_string(object))?;
            }
        }
        file => write(file, kustomize::to_yaml(&objects))?,
    }
    Ok(())
}
