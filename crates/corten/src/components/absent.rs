//! Flags of upstream's programs that have nothing to set here: refused with the reason, taken where the value asks for
//! what is done anyway, or taken with a note in the log, so that manifests for upstream's programs start.

use std::marker::PhantomData;

use apimachinery::time::parse_duration;
use apiserver::server::features::{Gates, boolean};
use clap::{Arg, ArgAction, ArgMatches, Command, error::ErrorKind};

use super::warnings::warn;

pub enum Rule {
    /// Unless the value is empty, this is why not.
    Refused(&'static str),
    /// One of these values asks for what is done anyway; for others, this is why not.
    Only(&'static [&'static str], &'static str),
    /// Has no effect: this is why.
    Idle(Form, &'static str),
    /// The same, but one of these values asks for what is done anyway, and needs no note.
    IdleUnless(Form, &'static [&'static str], &'static str),
    /// A list with commas. Of each entry this says why it has no effect, or why it is refused.
    Entries(fn(&str) -> Result<&'static str, &'static str>),
    /// Names a version of Kubernetes (KEP-4330), which may be this one and no other.
    Version(&'static str),
}

/// What upstream takes as the value of a flag. A wrong one is refused though it would have no effect.
#[derive(Clone, Copy)]
pub enum Form {
    Bool,
    Integer,
    Number,
    Duration,
    Text,
}

impl Form {
    fn check(self, text: &str) -> Result<String, &'static str> {
        match self {
            Bool if boolean(text).is_none() => Err("it is true or false"),
            Integer if text.parse::<i64>().is_err() => Err("it is a whole number"),
            Number if text.parse::<f64>().is_err() => Err("it is a number"),
            Duration if parse_duration(text).is_err() => Err("it is a duration, such as 1m30s"),
            _ => Ok(text.to_owned()),
        }
    }
}

use Form::{Bool, Duration, Integer, Number, Text};
use Rule::{Entries, Idle, IdleUnless, Only, Refused, Version};

/// By the flag's name. A flag that takes no value upstream may come without one.
pub type Rules = &'static [(&'static str, Rule)];

/// The rules of one program.
pub trait Table {
    const PARTS: &'static [Rules];
}

pub const EMULATION: &str = "no older version is emulated";
pub const RATES: &str = "requests are not held back here: the API server shares itself out among its clients";
pub const FLEX_VOLUMES: &str = "FlexVolume drivers are not built";
const PROFILING: &str = "profiling is not built";
const PULL_RATE: &str = "image pulls are not rate-limited";
const CLOUD: &str = "a cloud has a controller manager of its own";

const OF_BOTH: Rules = &[
    ("contention-profiling", IdleUnless(Bool, &["false"], PROFILING)),
    ("kube-api-burst", Idle(Integer, RATES)),
    ("kube-api-content-type", Idle(Text, "what is spoken depends on the request")),
    ("kube-api-qps", Idle(Number, RATES)),
    ("profiling", IdleUnless(Bool, &["false"], PROFILING)),
];

const OF_CONTROLLERS: Rules = &[
    ("attach-detach-reconcile-sync-period", Idle(Duration, "attachments are watched")),
    ("cloud-config", Idle(Text, CLOUD)),
    ("cloud-provider", Only(&["", "external"], CLOUD)),
    ("cluster-name", IdleUnless(Text, &["kubernetes"], CLOUD)),
    ("configure-cloud-routes", IdleUnless(Bool, &["false"], CLOUD)),
    ("controller-start-interval", IdleUnless(Duration, &["0s", "0"], "all controllers start at once")),
    (
        "enable-hostpath-provisioner",
        IdleUnless(Bool, &["false"], "the provisioner kubernetes.io/host-path is not built"),
    ),
    ("flex-volume-plugin-dir", Idle(Text, FLEX_VOLUMES)),
    ("min-resync-period", Idle(Duration, "changes are seen as they come")),
];

const OF_KUBELET: Rules = &[
    ("authentication-token-webhook", Only(&["true"], "tokens are always checked with the API server")),
    ("cloud-provider", Only(&[""], "cloud providers are not supported")),
    ("cpu-manager-policy", Only(&["none"], "the CPU manager is not supported")),
    ("enforce-node-allocatable", Only(&["pods"], "only the cgroup of all pods gets limits")),
    ("event-burst", Idle(Integer, RATES)),
    ("event-qps", IdleUnless(Integer, &["0"], RATES)),
    ("kube-api-burst", Idle(Integer, RATES)),
    ("kube-api-qps", Idle(Integer, RATES)),
    ("make-iptables-util-chains", IdleUnless(Bool, &["false"], "the kubelet creates no iptables chains")),
    ("registry-burst", Idle(Integer, PULL_RATE)),
    ("registry-qps", IdleUnless(Integer, &["0"], PULL_RATE)),
    ("runtime-cgroups", Idle(Text, "what the runtime itself uses is not measured")),
    (
        "streaming-connection-idle-timeout",
        Idle(Duration, "the kubelet does not close idle streams, as upstream"),
    ),
    ("volume-plugin-dir", Idle(Text, FLEX_VOLUMES)),
];

#[derive(Clone, Debug)]
pub enum OfAll {}

impl Table for OfAll {
    const PARTS: &'static [Rules] = &[&[("vmodule", Idle(Text, "-v sets how much is logged"))]];
}

pub enum OfKubelet {}

impl Table for OfKubelet {
    const PARTS: &'static [Rules] = &[OF_KUBELET];
}

pub enum OfScheduler {}

impl Table for OfScheduler {
    const PARTS: &'static [Rules] = &[OF_BOTH];
}

pub enum OfControllers {}

impl Table for OfControllers {
    const PARTS: &'static [Rules] = &[OF_BOTH, OF_CONTROLLERS];
}

/// The flags of a [`Table`], hidden from the help.
#[derive(Clone, Debug)]
pub struct Absent<T> {
    /// What was given and has no effect: flag and why.
    pub idle: Vec<(&'static str, &'static str)>,
    table: PhantomData<T>,
}

impl<T> Absent<T> {
    /// Warns of each.
    pub fn note(&self) {
        for (flag, why) in &self.idle {
            warn(format!("--{flag} has no effect: {why}"));
        }
    }
}

/// Warns of the gates that have no effect.
pub fn note_gates(gates: &Gates) {
    for name in gates.idle() {
        warn(format!("the feature gate {name} has no effect: the store itself is the watch cache"));
    }
}

impl<T: Table> clap::FromArgMatches for Absent<T> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut idle = Vec::new();
        for (flag, rule) in T::PARTS.iter().copied().flatten() {
            let given: Vec<&String> = matches.get_many(flag).into_iter().flatten().collect();
            let Some(last) = given.last() else { continue };
            let why = match rule {
                Refused(_) if last.is_empty() => continue,
                Refused(why) => *why,
                Only(values, _) | IdleUnless(_, values, _) if is_among(values, last) => continue,
                Only(_, why) => why,
                Entries(judge) => {
                    let entries =
                        given.iter().flat_map(|list| list.split(',')).filter(|entry| !entry.is_empty());
                    match entries.map(*judge).collect::<Result<Vec<_>, _>>() {
                        Ok(whys) => {
                            idle.extend(whys.first().map(|why| (*flag, *why)));
                            continue;
                        }
                        Err(why) => why,
                    }
                }
                Version(own) if given.iter().all(|text| names_only(text, own)) => continue,
                Version(own) => &format!("{EMULATION}; it can only be {own}"),
                Idle(_, why) | IdleUnless(_, _, why) => {
                    idle.push((*flag, *why));
                    continue;
                }
            };
            return Err(clap::Error::raw(ErrorKind::InvalidValue, format!("--{flag}: {why}\n")));
        }
        Ok(Self { idle, table: PhantomData })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// `true` and `false` stand for all of Go's words for them.
fn is_among(values: &[&str], given: &str) -> bool {
    let truth = boolean(given).map(|truth| if truth { "true" } else { "false" });
    values.iter().any(|value| *value == given || Some(*value) == truth)
}

/// Whether a list such as `1.36` or `kube=v1.36` has nothing but this version.
fn names_only(list: &str, own: &str) -> bool {
    list.split(',').filter(|entry| !entry.is_empty()).all(|entry| {
        let version = entry.strip_prefix("kube=").unwrap_or(entry);
        version.strip_prefix('v').unwrap_or(version) == own
    })
}

impl<T: Table> clap::Args for Absent<T> {
    fn augment_args(command: Command) -> Command {
        T::PARTS.iter().copied().flatten().fold(command, |command, (flag, rule)| {
            let flag = Arg::new(*flag).long(*flag).hide(true).action(ArgAction::Append);
            let bare = flag.clone().num_args(0..=1).default_missing_value("true");
            command.arg(match rule {
                Idle(form, _) | IdleUnless(form, ..) => {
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
