//! Flags for the components that run inside `up` and `join`, such as `--kubelet-arg max-pods=200`, as in k3s.
//!
//! The component's own flag definitions parse them, on top of the flags that `up` presets. Each component's
//! `in_process` module then applies them with the code of the standalone program.
//!
//! **Invariant.** A flag takes effect, is rejected, or causes a warning. Each `in_process` module tests that
//! for all flags.

use std::any::TypeId;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use apimachinery::version::Release;
use clap::{Arg, Args, Command, FromArgMatches as _};
use settings::flag_values::parse_emulated_version;
use settings::problems::Problem;

use crate::flags::go_compat::{with_go_booleans, without_empty_flags};
use crate::flags::parsed::WithParsedFlags;
use crate::flags::warnings::{self, warn};

/// Flag names, each with at most one `*` wildcard, and the reason why they are rejected.
pub type ManagedFlags = &'static [(&'static [&'static str], &'static str)];

/// Rejected for every component.
const MANAGED_FOR_ALL: ManagedFlags = &[
    (&["v", "logging-format"], "all components share one log; use -v"),
    (&["kubeconfig", "bootstrap-kubeconfig", "master"], "Corten gives each component its credentials"),
    (&["leader-elect*"], "Corten sets up the election among its servers"),
];

/// The flags of the HTTPS port of the controller manager and the scheduler, except for its address.
pub const SERVING: (&[&str], &str) = (
    &[
        "secure-port",
        "permit-port-sharing",
        "tls-*",
        "client-ca-file",
        "requestheader-*",
        "authentication-*",
        "authorization-*",
    ],
    "its metrics have upstream's port, the node's certificate and the cluster's authentication",
);

/// A component that runs inside `up` or `join`.
pub struct Component {
    /// The upstream name. Flags are passed with `--NAME-arg`.
    pub name: &'static str,
    /// The flags that `up` manages itself, or that cannot take effect in one process.
    pub managed: ManagedFlags,
}

/// What has no effect among the arguments of one component.
#[derive(Debug)]
pub struct Warning {
    /// `--NAME-arg`.
    pub setting: String,
    pub message: String,
    pub remedy: String,
}

impl From<Warning> for Problem {
    fn from(Warning { setting, message, remedy }: Warning) -> Problem {
        Problem::warning(setting, message, remedy)
    }
}

/// A flag that `up` passes to a component unless the user sets the same one.
pub struct Preset {
    flag: &'static str,
    value: String,
    /// The flag of `up` with which the user chose the value.
    setting: Option<&'static str>,
}

impl Preset {
    pub fn new(flag: &'static str, value: impl ToString) -> Preset {
        Preset { flag, value: value.to_string(), setting: None }
    }

    pub(crate) fn from_setting(setting: &'static str, flag: &'static str, value: impl ToString) -> Preset {
        Preset { setting: Some(setting), ..Preset::new(flag, value) }
    }
}

/// The name and value of `flag=value`, `--flag=value` or a bare `flag`. Upstream reads `_` in a name as `-`.
pub fn split(argument: &str) -> (String, Option<&str>) {
    let argument = argument.trim_start().trim_start_matches('-');
    let (name, value) =
        argument.split_once('=').map_or((argument, None), |(name, value)| (name, Some(value)));
    (name.trim_end().replace('_', "-"), value)
}

/// The value of the last argument that sets `flag`.
pub fn last_value<'a>(arguments: &'a [String], flag: &str) -> Option<&'a str> {
    arguments.iter().map(|argument| split(argument)).rfind(|(name, _)| name == flag)?.1
}

/// The version that the arguments name. The component's own parser reports an invalid one.
pub fn emulated_version(arguments: &[String]) -> Option<Release> {
    parse_emulated_version(last_value(arguments, "emulated-version")?).ok()
}

impl Component {
    /// Parses the user's `arguments` on top of `presets`.
    pub fn parse<F: Args>(&self, presets: &[Preset], arguments: &[String]) -> Result<WithParsedFlags<F>> {
        let command = self.command::<F>();
        let mut given: Vec<(&str, &str)> = Vec::new();
        let add = |argument| {
            let (name, value) = split(argument);
            let flag = self.find(&command, &name)?;
            let long = flag.get_long().unwrap_or_default();
            let preset = presets.iter().find(|preset| preset.flag == long);
            // Hardening guides set many flags to the value that `up` uses anyway.
            let is_preset = preset.is_some_and(|preset| preset.value == value.unwrap_or("true"));
            if let Some(reason) = self.refusal(long).filter(|_| !is_preset) {
                bail!("{long} cannot be set for {}: {reason}", self.name);
            }
            if let Some(setting) = preset.and_then(|preset| preset.setting).filter(|_| !is_preset) {
                warn(format!("--{long} overrides {setting}, which has no effect on {}", self.name));
            }
            given.push((long, checked_value(flag, value)?));
            Ok(())
        };
        let added =
            arguments.iter().map(String::as_str).filter(|argument| !argument.trim().is_empty()).map(add);
        let errors = Vec::from_iter(added.filter_map(|result| Some(format!("{:#}", result.err()?))));
        ensure!(errors.is_empty(), "{}", errors.join("\n"));
        let kept = presets.iter().filter(|preset| given.iter().all(|(flag, _)| *flag != preset.flag));
        let all = kept.map(|preset| (preset.flag, preset.value.as_str())).chain(given.iter().copied());
        let words = without_empty_flags(&command, all.map(|(flag, value)| format!("--{flag}={value}")));
        let parsed = command.try_get_matches_from(words);
        parsed.and_then(|matches| WithParsedFlags::from_arg_matches(&matches)).map_err(|error| {
            // Only the first paragraph: the rest is the standalone program's usage.
            let text = error.to_string();
            anyhow!(
                "{}",
                text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ").trim_end()
            )
        })
    }

    /// Runs `work`, which configures this component. An error names the setting, and warnings are added to
    /// `problems`.
    pub fn configure<T>(
        &self,
        problems: &mut Vec<impl From<Warning>>,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let setting = format!("--{}-arg", self.name);
        let (result, warnings) = warnings::collect(work);
        if !warnings.is_empty() {
            let remedy = format!("change or remove it in {setting}, or in the file that this names");
            problems.push(Warning { setting: setting.clone(), message: warnings.join("\n"), remedy }.into());
        }
        result.context(setting)
    }

    fn command<F: Args>(&self) -> Command {
        let command = Command::new(self.name).no_binary_name(true).disable_help_flag(true);
        F::augment_args(command).args_override_self(true).mut_args(with_go_booleans)
    }

    fn find<'a>(&self, command: &'a Command, name: &str) -> Result<&'a Arg> {
        let has_name = |flag: &&Arg| flag.get_long().is_some_and(|long| long.replace('_', "-") == name);
        command.get_arguments().find(has_name).ok_or_else(|| {
            let known = command.get_arguments().filter_map(Arg::get_long);
            let nearest = known.map(|long| (strsim::levenshtein(long, name), long)).min();
            let hint = match nearest {
                Some((distance, long)) if distance <= 3 => format!("did you mean {long}?"),
                _ => format!("give FLAG=VALUE; `corten {} --help` lists the flags", self.name),
            };
            anyhow!("{} has no flag {name:?}: {hint}", self.name)
        })
    }

    fn refusal(&self, flag: &str) -> Option<&'static str> {
        let fits = |pattern: &&str| match pattern.split_once('*') {
            Some((start, end)) => flag.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
            None => flag == *pattern,
        };
        let mut all = MANAGED_FOR_ALL.iter().chain(self.managed);
        all.find(|(patterns, _)| patterns.iter().any(fits)).map(|(_, reason)| *reason)
    }
}

fn checked_value<'a>(flag: &Arg, value: Option<&'a str>) -> Result<&'a str> {
    let name = flag.get_long().unwrap_or_default();
    let Some(value) = value else {
        if flag.get_num_args().is_none_or(|count| count.min_values() > 0) {
            bail!("{name} needs a value: give {name}=VALUE");
        }
        return Ok("true");
    };
    if flag.get_value_parser().type_id() == TypeId::of::<PathBuf>() && !["", "-"].contains(&value) {
        require_absolute(name, Path::new(value))?;
    }
    Ok(value)
}

/// Arguments are saved, and the next start may have a different working directory.
pub(crate) fn require_absolute(flag: &str, path: &Path) -> Result<()> {
    if path.is_relative() {
        bail!("{flag}={}: give an absolute path", path.display());
    }
    Ok(())
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    /// Checks the module's invariant for every flag of `F`. `describe` applies arguments and prints
    /// everything that they may change. `samples` are the arguments to try for a flag whose value cannot be
    /// guessed; the flag under test comes last.
    pub fn assert_no_flag_is_ignored<F: Args>(
        component: &Component,
        samples: &[&str],
        describe: impl Fn(Vec<String>) -> Result<String>,
    ) {
        let mut ignored = Vec::new();
        // Hidden flags are the unsupported ones, which have their own test.
        for flag in component.command::<F>().get_arguments().filter(|flag| !flag.is_hide_set()) {
            let name = flag.get_long().unwrap();
            if component.refusal(name).is_some() {
                let error = describe(vec![format!("{name}=7")]).unwrap_err().to_string();
                assert!(error.contains("cannot be set"), "{name}: {error}");
                continue;
            }
            let mut samples = samples.iter().map(|sample| words(sample));
            let sample = samples.find(|sample| split(sample.last().unwrap()).0 == name);
            let guesses = ["7", "77m", "true", "false", "0.015"].map(|value| vec![format!("{name}={value}")]);
            let has_effect = |arguments: Vec<String>| {
                let before = describe(arguments[..arguments.len() - 1].to_vec()).unwrap();
                let (after, warnings) = warnings::collect(|| describe(arguments));
                after.is_ok_and(|after| after != before || !warnings.is_empty())
            };
            if !sample.map_or(guesses.to_vec(), |sample| vec![sample]).into_iter().any(has_effect) {
                ignored.push(name.to_owned());
            }
        }
        assert!(ignored.is_empty(), "no effect of {ignored:?}: apply them, refuse them, or give a sample");
    }

    #[derive(Args, Debug)]
    struct Flags {
        #[arg(long, num_args = 0..=1, default_missing_value = "true")]
        fast: Option<bool>,
        #[arg(long)]
        max_pods: Option<u32>,
        #[arg(long, value_delimiter = ',')]
        names: Vec<String>,
        #[arg(long)]
        file: Option<PathBuf>,
        #[arg(long)]
        tls_port: u16,
    }

    #[test]
    fn arguments_are_read_as_in_k3s() {
        let component = Component { name: "part", managed: &[(&["tls-*"], "use --port")] };
        let presets = [
            Preset::new("tls-port", 1),
            Preset::new("names", "a,b"),
            Preset::from_setting("--pods", "max-pods", 5),
        ];
        for (line, expect) in [
            ("", r#"fast: None, max_pods: Some(5), names: ["a", "b"], file: None, tls_port: 1 } []"#),
            ("fast", "fast: Some(true)"),
            ("--fast -fast=False", "fast: Some(false)"),
            ("names=c --names=d=e", r#"names: ["c", "d=e"]"#),
            ("max_pods=7", "max_pods: Some(7)"),
            ("max-pods=7", "--max-pods overrides --pods"),
            ("max-pods=5 tls-port=1 file=", "file: None, tls_port: 1 } []"),
            ("tls-port=2", "--part-arg: tls-port cannot be set for part: use --port"),
            ("max-pod=7", "--part-arg: part has no flag \"max-pod\": did you mean max-pods?"),
            ("something-else", "`corten part --help` lists the flags"),
            ("max-pods", "max-pods needs a value"),
            ("max-pods=many", "--part-arg: invalid value 'many' for '--max-pods"),
            ("file=audit.yaml", "file=audit.yaml: give an absolute path"),
        ] {
            let mut problems = Vec::<Warning>::new();
            let parsed =
                component.configure(&mut problems, || component.parse::<Flags>(&presets, &words(line)));
            let found =
                parsed.map_or_else(|error| format!("{error:#}"), |it| format!("{:?} {problems:?}", it.0));
            assert!(found.contains(expect), "{line}: {found}");
        }
    }
}
