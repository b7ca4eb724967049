//! The components' flags, and the fields of their configuration files.
//!
//! ```text
//! <component>                  type <import path>.<Name>
//!  --<flag> [deprecated]        <JSON name> <type> [gate=<Name>,…]
//! ```
//!
//! Upstream publishes no list of flags, so they are read from the calls that register them. A flag whose name is
//! computed at run time is missed. `shared` has the flags of the libraries that several components use.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::{Result, ensure};
use regex::Regex;

use super::{declarations, import_path};
use crate::repository::Release;

const COMPONENTS: [(&str, &str); 8] = [
    (
        "kube-apiserver",
        r"^(cmd/kube-apiserver/app|pkg/kubeapiserver|pkg/controlplane/apiserver|staging/src/k8s.io/apiserver/pkg/server)/options/[^/]*\.go$",
    ),
    (
        "kube-controller-manager",
        r"^(cmd/kube-controller-manager/app|pkg/controller/.*|staging/src/k8s.io/controller-manager\b.*)/options/[^/]*\.go$",
    ),
    ("kube-proxy", r"^cmd/kube-proxy/app/[^/]*\.go$"),
    ("kube-scheduler", r"^cmd/kube-scheduler/app/options/[^/]*\.go$"),
    ("kubeadm", r"^cmd/kubeadm/app/cmd/.*\.go$"),
    ("kubectl", r"^staging/src/k8s.io/(kubectl/pkg/(cmd|kuberc)|cli-runtime/pkg/genericclioptions)/.*\.go$"),
    ("kubelet", r"^cmd/kubelet/app/options/[^/]*\.go$"),
    (
        "shared",
        r"^staging/src/k8s.io/component-base/(compatibility|config/options|featuregate|logs|metrics)\b.*\.go$",
    ),
];

const CONFIGURATION: &str = concat!(
    r"^(staging/src/k8s.io/(kubelet/config|kube-proxy/config|kube-scheduler/config|apiserver/pkg/apis/(apiserver|audit)",
    r"|component-base/(config|logs/api|tracing/api)|kubectl/pkg/config)|cmd/kubeadm/app/apis/kubeadm)",
    r"/v\d\w*/types\w*\.go$"
);

pub fn inputs() -> Vec<&'static str> {
    COMPONENTS.iter().map(|(_, pattern)| *pattern).chain([CONFIGURATION]).collect()
}

pub fn table(release: &Release) -> Result<String> {
    let mut out = String::new();
    for (component, pattern) in COMPONENTS {
        let flags = flags_in(release, pattern)?;
        ensure!(!flags.is_empty(), "no flag of {component} was found");
        writeln!(out, "{component}")?;
        for (name, is_deprecated) in flags {
            writeln!(out, " --{name}{}", if is_deprecated { " deprecated" } else { "" })?;
        }
    }
    Ok(out)
}

/// Each flag, and whether it is deprecated.
fn flags_in(release: &Release, pattern: &str) -> Result<BTreeMap<String, bool>> {
    let constants = declarations(release, pattern)?;
    // The name follows the variable, which may be wrapped in calls or literals. Without a variable it comes first.
    let call = Regex::new(concat!(
        r"(?:[Ff]lags(?:\(\))?|\bfs|[Ff]lag[Ss]et(?:\([^()]*\))?)\.",
        r"(?:\w*VarP?F?\((?:[^,(){}]|[({](?:[^(){}]|[({][^(){}]*[)}])*[)}])+,|(?:String\w*|Bool|Int\d*|Duration)P?\(|(MarkDeprecated)\()",
        r#"\s*(?:"([a-z0-9-]+)"|(?:(\w+)\.)?(\w+))\s*,"#
    ))?;
    let (paths, mut flags) = (release.paths(pattern)?, BTreeMap::new());
    for path in &paths {
        for found in call.captures_iter(release.text(path)?) {
            let in_package =
                |package: String| constants.constant(&format!("{package}.{}", found.get(4)?.as_str()));
            let named = || match found.get(3) {
                Some(alias) => {
                    let packages = paths.iter().map(|it| import_path(it));
                    packages.filter(|it| it.rsplit('/').next() == Some(alias.as_str())).find_map(in_package)
                }
                None => in_package(import_path(path)),
            };
            if let Some(name) = found.get(2).map(|it| it.as_str()).or_else(named) {
                *flags.entry(name.to_owned()).or_default() |= found.get(1).is_some();
            }
        }
    }
    Ok(flags)
}

pub fn configuration(release: &Release) -> Result<String> {
    let mut out = String::new();
    for (name, fields) in declarations(release, CONFIGURATION)?.structs {
        writeln!(out, "type {}", name.trim_start_matches("k8s.io/"))?;
        for field in fields.iter().filter(|it| !it.base_type.ends_with(".TypeMeta")) {
            let kind = field.base_type.rsplit('.').next().unwrap_or_default();
            let gates = if field.gates.is_empty() {
                String::new()
            } else {
                format!(" gate={}", field.gates.join(","))
            };
            writeln!(out, " {} {kind}{gates}", field.json_name.as_deref().unwrap_or("inline"))?;
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_found_however_they_are_registered() {
        let command = r#"
const own = "own"

func add() {
	fs.StringVar(&o.Plain, "plain", o.Plain, "help, with a comma")
	fs.Var(cliflag.NewMap(&o.A, f(1, 2)), "wrapped", "help")
	fs.Var(&utilflag.IPVar{Val: &o.B},
		"next-line", "help")
	cmd.Flags().BoolP("direct", "d", false, "help")
	fss.FlagSet("misc").IntVar(&o.C, own, 1, "help")
	flags.StringVar(&o.D, options.Shared, "default", "help")
	fs.MarkDeprecated("plain", "use another")
	fs.StringVar(&o.E, computed, "default", "help")
	log.String("not-a-flag", "value")
}
"#;
        let release = Release::of(&[
            ("cmd/kubeadm/app/cmd/init.go", command),
            ("cmd/kubeadm/app/cmd/options/constant.go", "const Shared = \"shared\"\n"),
        ]);
        let flags = flags_in(&release, "kubeadm").unwrap();
        assert_eq!(
            Vec::from_iter(flags.keys()),
            ["direct", "next-line", "own", "plain", "shared", "wrapped"]
        );
        assert_eq!(Vec::from_iter(flags.iter().filter(|it| *it.1).map(|it| it.0)), ["plain"]);
    }
}
