//! Lets `up` and `join` parse those flags of k3s that are no settings of Corten, so that each gets its own response.

use anyhow::{Result, bail};
use clap::{Arg, ArgAction, Command};
use settings::k3s_keys::{ALIASES, RULES};
use settings::{K3sKey, config_file, k3s_value};

/// In k3s these take a list, with one item for each IP family. Corten's flags have a comma between them.
const ONE_FOR_EACH_FAMILY: [&str; 5] =
    ["cluster-cidr", "cluster-dns", "node-external-ip", "node-ip", "service-cluster-ip-range"];

pub(super) fn takes_one_for_each_family(key: &str) -> bool {
    ONE_FOR_EACH_FAMILY.contains(&key)
}

/// For these, an empty value parses, and yet means the default in k3s.
pub(super) fn is_unset_when_empty(written: &str) -> bool {
    ["cluster-domain", "container-runtime-endpoint", "datastore-endpoint", "node-name"].contains(&written)
}

/// Some of these flags are shared with upstream's programs, which must not get the aliases.
pub(super) fn with_aliases(command: Command) -> Command {
    command.mut_args(|flag| {
        let has = |alias: &str| flag.get_all_aliases().is_some_and(|all| all.contains(&alias));
        let missing = ALIASES.iter().filter(|(alias, key)| flag.get_long() == Some(*key) && !has(alias));
        let missing = Vec::from_iter(missing.map(|(alias, _)| *alias));
        flag.aliases(missing)
    })
}

/// Adds a hidden flag for each key that has no effect or is refused.
pub(super) fn with_hidden_flags(command: Command) -> Command {
    command.args(RULES.iter().map(|(name, rule)| {
        let flag = Arg::new(*name).long(*name).hide(true);
        if rule.is_switch() {
            let flag = flag.value_name("BOOL").num_args(0..=1).require_equals(true);
            flag.default_missing_value("true").value_parser(config_file::boolean)
        } else {
            flag.value_name("VALUE").action(ArgAction::Append).allow_hyphen_values(true)
        }
    }))
}

pub(super) fn is_hidden_flag(key: &str) -> bool {
    RULES.iter().any(|(name, _)| *name == key)
}

/// The error does not quote the values, which may be secrets.
pub(super) fn check(key: &str, values: &[String]) -> Result<()> {
    for value in values {
        if let K3sKey::Refused(advice) = k3s_value(key, value) {
            bail!("{key} is not supported: {advice}");
        }
    }
    Ok(())
}
