//! Reads and checks the flags of `kubectl debug`.

use std::collections::BTreeMap;

use go_compat::quote;
use tree::Value;

use super::container::{DebugContainer, PodCopy, pod_around};
use super::profile::Profile;
use crate::cli::{Args, parse_csv};
use crate::error::path_error;
use crate::object::ValueExt as _;
use crate::{Result, errln, error, fail, image, outln, typed};

pub(super) struct DebugOptions {
    /// The arguments before `--`.
    pub targets: Vec<String>,
    pub container: DebugContainer,
    /// Applies only if its name is not empty.
    pub copy: PodCopy,
    pub attach: bool,
}

impl DebugOptions {
    pub fn from_flags(args: &Args) -> Result<DebugOptions> {
        let (env, images) = (pairs_flag(args, "env")?, pairs_flag(args, "set-image")?);
        let (targets, command) = args.positional.split_at(args.dash_at.unwrap_or(args.positional.len()));
        let probes = [
            ("keep-liveness", "livenessProbe"),
            ("keep-readiness", "readinessProbe"),
            ("keep-startup", "startupProbe"),
        ];
        let options = DebugOptions {
            targets: targets.to_vec(),
            container: DebugContainer {
                image: args.string("image").to_owned(),
                pull_policy: args.string("image-pull-policy").to_owned(),
                command: command.to_vec(),
                arguments_only: args.bool("arguments-only"),
                env,
                stdin: args.bool("stdin"),
                tty: args.bool("tty"),
                profile: Profile::parse(args.string("profile"))?,
                custom: Some(args.string("custom"))
                    .filter(|path| !path.is_empty())
                    .map(read_custom_profile)
                    .transpose()?,
            },
            copy: PodCopy {
                name: args.string("copy-to").to_owned(),
                images,
                same_node: args.bool("same-node"),
                share_processes: args.is_set("share-processes").then(|| args.bool("share-processes")),
                keep_labels: args.bool("keep-labels"),
                keep_annotations: args.bool("keep-annotations"),
                keep_init_containers: args.bool("keep-init-containers"),
                removed_probes: probes
                    .into_iter()
                    .filter(|(flag, _)| !args.bool(flag))
                    .map(|(_, field)| field)
                    .collect(),
            },
            attach: args.bool(if args.is_set("attach") { "attach" } else { "stdin" }),
        };
        options.check_mode(args)?;
        options.check_values(args)?;
        Ok(options)
    }

    /// Checks that the flags fit a copy, or else an ephemeral container or a node.
    fn check_mode(&self, args: &Args) -> Result<()> {
        let DebugOptions { container, copy, .. } = self;
        let has_no_container = container.image.is_empty() && args.string("container").is_empty();
        if args.bool("attach") && has_no_container {
            fail!("you must specify --container or create a new container using --image in order to attach.");
        }
        if copy.name.is_empty() {
            let copy_flags = [
                ("replace", args.bool("replace")),
                ("same-node", copy.same_node),
                ("set-image", !copy.images.is_empty()),
            ];
            if let Some((flag, _)) = copy_flags.iter().find(|(_, is_given)| *is_given) {
                fail!("--{flag} may only be used with --copy-to.");
            } else if container.image.is_empty() {
                fail!("you must specify --image when not using --copy-to.");
            }
        } else if container.image.is_empty() && copy.images.is_empty() && container.command.is_empty() {
            fail!("you must specify --image, --set-image or command arguments.");
        } else if has_no_container && !container.command.is_empty() {
            fail!("you must specify an existing container or a new image when specifying args.");
        }
        Ok(())
    }

    fn check_values(&self, args: &Args) -> Result<()> {
        let DebugOptions { container, copy, .. } = self;
        if !container.image.is_empty() && !image::is_reference(&container.image) {
            fail!("invalid image name {}: invalid reference format", quote(&container.image));
        } else if self.targets.is_empty() && args.list("filename").is_empty() {
            fail!("NAME or filename is required for debug");
        } else if !matches!(container.pull_policy.as_str(), "" | "Always" | "IfNotPresent" | "Never") {
            fail!("invalid image pull policy: {}", container.pull_policy);
        } else if let Some((name, image)) = copy.images.iter().find(|(_, image)| !image::is_reference(image))
        {
            fail!(
                "invalid image name {} for container {}: invalid reference format",
                quote(image),
                quote(name)
            );
        }
        match args.string("target") {
            "" => {}
            _ if !copy.name.is_empty() => {
                fail!("--target is incompatible with --copy-to. Use --share-processes instead.")
            }
            _ if args.bool("quiet") => {}
            target => outln!(
                "Targeting container {}. If you don't see processes from this container it may be because the \
                 container runtime doesn't support this feature.",
                quote(target)
            ),
        }
        if container.tty && !container.stdin {
            fail!("-i/--stdin is required for containers with -t/--tty=true");
        }
        let fixed_fields = ["name", "command", "image", "lifecycle", "volumeDevices"];
        let mut custom_fields = container.custom.iter().flat_map(Value::entries);
        if custom_fields.any(|(field, value)| fixed_fields.contains(&field) && *value != "") {
            fail!("name, command, image, lifecycle and volume devices are not modifiable via custom profile");
        }
        if container.profile == Profile::Legacy {
            errln!(
                "--profile=legacy is deprecated and planned to be removed in v1.39. It is recommended to specify \
                 other profile, for example \"--profile=general\"."
            );
        }
        Ok(())
    }
}

fn read_custom_profile(path: &str) -> Result<Value> {
    let bytes = std::fs::read(path).map_err(|error| {
        error!(
            "must pass a container spec json file for custom profile: {}",
            path_error("open", path, &error)
        )
    })?;
    let parsed = apimachinery::codec::yaml::parse(&bytes).map_err(|error| error!("{error}"));
    let pod = parsed.and_then(|(container, _)| typed::normalize(&pod_around(&container)));
    let pod = pod.map_err(|error| error!("{path} does not contain a valid container spec: {error}"))?;
    Ok(pod["spec"]["containers"][0].clone())
}

fn pairs_flag(args: &Args, flag: &str) -> Result<BTreeMap<String, String>> {
    let mut pairs = BTreeMap::new();
    for value in args.list(flag) {
        pairs.extend(parse_pairs(&value).map_err(|error| {
            error!(
                "invalid argument {} for \"--{flag}\" flag: {error}\nSee '{} --help' for usage.",
                quote(&value),
                args.path
            )
        })?);
    }
    Ok(pairs)
}

/// pflag's `StringToString`: a text with one `=` is one pair, and any other is a line of CSV.
fn parse_pairs(text: &str) -> Result<Vec<(String, String)>> {
    let fields = match text.matches('=').count() {
        0 => vec![text.to_owned()],
        1 => vec![text.trim_matches('"').to_owned()],
        _ => parse_csv(text).ok_or_else(|| error!("invalid quoting"))?,
    };
    let pair = |field: &String| match field.split_once('=') {
        Some((key, value)) => Ok((key.to_owned(), value.to_owned())),
        None => fail!("{field} must be formatted as key=value"),
    };
    fields.iter().map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commas_separate_only_several_pairs() {
        for (text, expected) in [
            ("a=1,2", Some("a:1,2")),
            ("a=1,b=2=3", Some("a:1 b:2=3")),
            ("\"a=1,2\",b=", Some("a:1,2 b:")),
            ("a=1,b=2,c", None),
            ("a", None),
        ] {
            let shown = |pairs: Vec<(String, String)>| {
                pairs.iter().map(|(key, value)| format!("{key}:{value}")).collect::<Vec<_>>().join(" ")
            };
            assert_eq!(parse_pairs(text).ok().map(shown).as_deref(), expected, "{text}");
        }
    }
}
