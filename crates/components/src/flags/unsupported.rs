//! Upstream flags that Corten does not implement. Each is rejected with a reason, accepted if its value
//! matches what Corten does anyway, or ignored with a warning, so that manifests written for upstream's
//! components still start.

use std::marker::PhantomData;

use UnsupportedFlag::{Entries, Ignored, IgnoredUnless, Only, Rejected};
use ValueType::{Bool, Duration, Integer, Number, Text};
use anyhow::bail;
use apimachinery::time::parse_duration;
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command};
use go_compat::parse_bool;

use super::warnings::warn;

pub enum UnsupportedFlag {
    /// Rejected with this reason, unless the value is empty.
    Rejected(&'static str),
    /// These values match Corten's behaviour and are accepted. Any other is rejected with this reason.
    Only(&'static [&'static str], &'static str),
    /// Accepted and ignored, with a warning that gives this reason.
    Ignored(ValueType, &'static str),
    /// Also ignored, but these values match Corten's behaviour and cause no warning.
    IgnoredUnless(ValueType, &'static [&'static str], &'static str),
    /// A comma-separated list. For each entry the function returns why it is ignored (`Ok`) or rejected
    /// (`Err`).
    Entries(fn(&str) -> Result<&'static str, &'static str>),
}

/// The type of a flag's value upstream. A malformed value is rejected even if the flag is ignored.
#[derive(Clone, Copy)]
pub enum ValueType {
    Bool,
    Integer,
    Number,
    Duration,
    Text,
}

impl ValueType {
    fn check(self, text: &str) -> anyhow::Result<String> {
        match self {
            Bool if parse_bool(text).is_none() => bail!("expected true or false"),
            Integer if text.parse::<i64>().is_err() => bail!("expected an integer"),
            Number if text.parse::<f64>().is_err() => bail!("expected a number"),
            Duration if parse_duration(text).is_err() => bail!("expected a duration, such as 1m30s"),
            _ => Ok(text.to_owned()),
        }
    }
}

/// Flag names and their treatment. A flag that needs no value upstream needs none here.
pub type FlagRules = &'static [(&'static str, UnsupportedFlag)];

/// The unsupported flags of one component.
pub trait Table {
    const PARTS: &'static [FlagRules];
}

pub const NO_RATE_LIMIT: &str =
    "there is no client-side rate limit: the API server applies priority and fairness";
pub const FLEX_VOLUMES: &str = "FlexVolume drivers are not supported";
const PROFILING: &str = "profiling is not supported";
const CLOUD: &str = "cloud providers run their own controller manager";

const OF_BOTH: FlagRules = &[
    ("contention-profiling", IgnoredUnless(Bool, &["false"], PROFILING)),
    ("kube-api-burst", Ignored(Integer, NO_RATE_LIMIT)),
    ("kube-api-content-type", Ignored(Text, "the content type depends on the request")),
    ("kube-api-qps", Ignored(Number, NO_RATE_LIMIT)),
    ("profiling", IgnoredUnless(Bool, &["false"], PROFILING)),
];

const OF_CONTROLLERS: FlagRules = &[
    ("attach-detach-reconcile-sync-period", Ignored(Duration, "attachments are watched, not polled")),
    ("cloud-config", Ignored(Text, CLOUD)),
    ("cloud-provider", Only(&["", "external"], CLOUD)),
    ("cluster-name", IgnoredUnless(Text, &["kubernetes"], CLOUD)),
    ("configure-cloud-routes", IgnoredUnless(Bool, &["false"], CLOUD)),
    ("controller-start-interval", IgnoredUnless(Duration, &["0s", "0"], "all controllers start at once")),
    (
        "enable-hostpath-provisioner",
        IgnoredUnless(Bool, &["false"], "the provisioner kubernetes.io/host-path is not supported"),
    ),
    ("flex-volume-plugin-dir", Ignored(Text, FLEX_VOLUMES)),
    ("min-resync-period", Ignored(Duration, "changes are watched, so no resync is needed")),
];

const OF_KUBELET: FlagRules = &[
    ("authentication-token-webhook", Only(&["true"], "tokens are always checked with the API server")),
    ("cloud-config", Ignored(Text, CLOUD)),
    ("containerd", Ignored(Text, "there is no cAdvisor; --container-runtime-endpoint names the runtime")),
    ("enforce-node-allocatable", Only(&["pods"], "only the cgroup of all pods gets limits")),
    ("make-iptables-util-chains", IgnoredUnless(Bool, &["false"], "the kubelet creates no iptables chains")),
    ("pod-infra-container-image", Ignored(Text, "the container runtime chooses the sandbox image")),
    ("runtime-cgroups", Ignored(Text, "the runtime's own resource usage is not measured")),
    (
        "streaming-connection-idle-timeout",
        Ignored(Duration, "the kubelet does not close idle streams, as upstream"),
    ),
    ("volume-plugin-dir", Ignored(Text, FLEX_VOLUMES)),
];

#[derive(Clone, Debug)]
pub enum CommonTable {}

impl Table for CommonTable {
    const PARTS: &'static [FlagRules] = &[&[
        ("log-flush-frequency", Ignored(Duration, "lines are not buffered")),
        ("vmodule", Ignored(Text, "-v sets the verbosity of all modules")),
    ]];
}

pub enum KubeletTable {}

impl Table for KubeletTable {
    const PARTS: &'static [FlagRules] = &[OF_KUBELET];
}

pub enum SchedulerTable {}

impl Table for SchedulerTable {
    const PARTS: &'static [FlagRules] = &[OF_BOTH];
}

pub enum ControllerManagerTable {}

impl Table for ControllerManagerTable {
    const PARTS: &'static [FlagRules] = &[OF_BOTH, OF_CONTROLLERS];
}

/// The command-line flags generated from a [`Table`]. They are hidden from `--help`.
#[derive(Clone, Debug)]
pub struct UnsupportedFlags<T> {
    /// The flags that were set and are ignored, each with the reason.
    pub ignored: Vec<(&'static str, &'static str)>,
    table: PhantomData<T>,
}

impl<T> UnsupportedFlags<T> {
    /// Warns about each ignored flag.
    pub fn warn_of_ignored(&self) {
        for (flag, why) in &self.ignored {
            warn(format!("--{flag} has no effect: {why}"));
        }
    }
}

impl<T: Table> clap::FromArgMatches for UnsupportedFlags<T> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut ignored = Vec::new();
        for (flag, rule) in T::PARTS.iter().copied().flatten() {
            let given: Vec<&String> = matches.get_many(flag).into_iter().flatten().collect();
            let Some(last) = given.last() else { continue };
            let why = match rule {
                Rejected(_) if last.is_empty() => continue,
                Rejected(why) => *why,
                Only(values, _) | IgnoredUnless(_, values, _) if is_among(values, last) => continue,
                Only(_, why) => why,
                Entries(judge) => {
                    let entries =
                        given.iter().flat_map(|list| list.split(',')).filter(|entry| !entry.is_empty());
                    match entries.map(*judge).collect::<Result<Vec<_>, _>>() {
                        Ok(whys) => {
                            ignored.extend(whys.first().map(|why| (*flag, *why)));
                            continue;
                        }
                        Err(why) => why,
                    }
                }
                Ignored(_, why) | IgnoredUnless(_, _, why) => {
                    ignored.push((*flag, *why));
                    continue;
                }
            };
            return Err(clap::Error::raw(ErrorKind::InvalidValue, format!("--{flag}: {why}\n")));
        }
        Ok(Self { ignored, table: PhantomData })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// `true` and `false` in `values` match every spelling that Go accepts for them.
fn is_among(values: &[&str], given: &str) -> bool {
    let truth = parse_bool(given).map(|truth| if truth { "true" } else { "false" });
    values.iter().any(|value| *value == given || Some(*value) == truth)
}

impl<T: Table> clap::Args for UnsupportedFlags<T> {
    fn augment_args(command: Command) -> Command {
        T::PARTS.iter().copied().flatten().fold(command, |command, (flag, rule)| {
            let flag = Arg::new(*flag).long(*flag).hide(true).action(ArgAction::Append);
            let bare = flag.clone().num_args(0..=1).default_missing_value("true");
            command.arg(match rule {
                Ignored(form, _) | IgnoredUnless(form, ..) => {
                    let flag = if matches!(form, Bool) { bare } else { flag };
                    flag.value_parser(move |text: &str| form.check(text))
                }
                _ => bare,
            })
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}
