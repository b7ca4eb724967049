//! What the store holds of a key rotation (see `membership::key_rotation`). None of it can be reached through the API.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result};
use etcd::{KeyRange, Store};
use serde::{Deserialize, Serialize};
use settings::Settings;
use settings::join_token::NAMESPACE;

pub const FORMAT: u32 = 1;
/// The prefix of its keys in the built-in store.
pub const PREFIX: &str = "/corten/v1/key-rotation/";
/// In an external etcd, they are below `--etcd-prefix`. No resource has this name, since it has no dot.
pub const EXTERNAL_FOLDER: &str = "corten-key-rotation/";
/// The key of the [`Rotation`], after the prefix.
pub const RECORD: &str = "record";
/// The ConfigMap in `kube-system` that tells the nodes their part.
pub const ANNOUNCEMENT: &str = "corten-key-rotation";
/// A shorter wait is the normal course of a phase, and is not shown.
pub const QUIET_WAIT: Duration = Duration::from_secs(15);
/// What the lines of [`Rotation::waiting`] say, by which the command chooses a remedy.
pub const OLD_TOKEN_USED: &str = "an old token was used within the grace period by";
pub const NO_RESPONSE: &str = "it does not respond";
pub const LATE_NODE: &str = "node ";

/// The prefix of its keys in the store that a running machine has.
pub fn prefix(settings: &Settings) -> String {
    match settings.etcd {
        Some(_) => format!("{}/{EXTERNAL_FOLDER}", apiserver::storage::ROOT),
        None => PREFIX.to_owned(),
    }
}

/// What is replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Scope {
    /// The cluster's CA, the front proxy's and the peers'.
    pub ca: bool,
    /// The certificates that these have signed.
    pub certificates: bool,
    pub service_account_key: bool,
    pub encryption_key: bool,
}

/// A phase ends when every machine has done its part. So no two machines are more than one phase apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    /// The servers get the new keys.
    Prepare,
    /// All machines accept them beside the old ones.
    Trust,
    /// The servers sign and encrypt with them.
    Switch,
    /// The nodes get new certificates, and their pods new tokens.
    Renew,
    /// The servers wait until no client uses an old token.
    Drain,
    /// The old keys are refused.
    Retire,
    Done,
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

impl Scope {
    pub fn has_keys(self) -> bool {
        self.ca || self.service_account_key || self.encryption_key
    }

    /// In order, without [`Phase::Done`].
    pub fn phases(self) -> Vec<Phase> {
        let has_signer = self.ca || self.service_account_key;
        let all = [
            (Phase::Prepare, true),
            (Phase::Trust, self.has_keys()),
            (Phase::Switch, self.has_keys()),
            (Phase::Renew, has_signer || self.certificates),
            (Phase::Drain, self.service_account_key),
            (Phase::Retire, has_signer),
        ];
        all.into_iter().filter_map(|(phase, is_needed)| is_needed.then_some(phase)).collect()
    }

    pub fn phase_after(self, phase: Phase) -> Phase {
        self.phases().into_iter().find(|next| *next > phase).unwrap_or(Phase::Done)
    }

    pub fn involves_nodes(self, phase: Phase) -> bool {
        phase == Phase::Renew || (self.ca && matches!(phase, Phase::Trust | Phase::Retire))
    }

    pub fn includes(self, other: Scope) -> bool {
        let each = |it: Scope| [it.ca, it.certificates, it.service_account_key, it.encryption_key];
        each(self).into_iter().zip(each(other)).all(|(own, other)| own || !other)
    }

    /// The command that asks for it.
    pub fn command(self) -> String {
        let flags = [
            (self.ca, " --ca"),
            (self.service_account_key && !self.ca, " --service-account-key"),
            (self.encryption_key && !self.ca, " --encryption-key"),
        ];
        let flags: String = flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
        format!("corten certificate rotate{flags}")
    }
}

/// The rotation in progress, or the last one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rotation {
    pub format: u32,
    /// Random. It is part of the names of the new keys.
    pub id: String,
    pub scope: Scope,
    /// The server that generates the keys.
    pub origin: String,
    /// The machines that have got them.
    pub holders: Vec<String>,
    pub phase: Phase,
    /// For how long no old token must have been used.
    pub grace_seconds: u64,
    /// The nodes that are not waited for.
    pub skipped: Vec<String>,
    /// What keeps the phase from ending.
    pub waiting: Vec<String>,
    /// What the user must know afterwards.
    pub notes: Vec<String>,
}

impl Rotation {
    pub fn parse(stored: &[u8]) -> Result<Rotation> {
        let record = serde_json::from_slice::<Rotation>(stored).ok().filter(|record| record.format == FORMAT);
        record.context("the record of the last key rotation is from a newer Corten: upgrade this machine")
    }

    /// The one in progress in a built-in store, if there is one.
    pub fn in_progress(store: &Store) -> Option<Rotation> {
        Rotation::in_progress_below(store, PREFIX)
    }

    /// The same for any store, with its [`prefix`].
    pub fn in_progress_below(store: &Store, prefix: &str) -> Option<Rotation> {
        let stored = store.get(format!("{prefix}{RECORD}").as_bytes())?;
        Rotation::parse(&stored.value).ok().filter(|rotation| rotation.phase != Phase::Done)
    }

    /// Blocks. Takes the one in progress out of a store that is being restored. It has probably ended since, and its
    /// keys are no longer saved, so it would begin again unasked and lock out every copy of `admin.conf`.
    pub fn discard(store: &Store) -> Result<Option<Rotation>> {
        let Some(rotation) = Rotation::in_progress(store) else { return Ok(None) };
        let announcement = format!("{}/configmaps/{NAMESPACE}/{ANNOUNCEMENT}", apiserver::storage::ROOT);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        for keys in [KeyRange::key(announcement), KeyRange::prefix(PREFIX)] {
            runtime.block_on(store.delete(keys)).context("discarding the key rotation")?;
        }
        Ok(Some(rotation))
    }
}

/// As the first release with this record stores it.
const GOLDEN: &str = r#"{"format":1,"id":"1a","scope":{"ca":true,"certificates":true,"serviceAccountKey":true,"encryptionKey":false},"origin":"a","holders":["a"],"phase":"prepare","graceSeconds":75,"skipped":[],"waiting":[],"notes":[]}"#;

/// A rotation that has just begun, for tests.
pub fn example() -> Rotation {
    Rotation::parse(GOLDEN.as_bytes()).expect("the example is valid")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_format_is_written_and_a_later_one_is_refused() {
        assert_eq!(serde_json::to_string(&example()).unwrap(), GOLDEN);
        assert!(Rotation::parse(GOLDEN.replacen('1', "2", 1).as_bytes()).is_err());
    }

    #[test]
    fn each_scope_has_only_the_phases_that_it_needs() {
        let none = Scope::default();
        for (scope, expected) in [
            (Scope { certificates: true, ..none }, "prepare renew"),
            (Scope { encryption_key: true, ..none }, "prepare trust switch"),
            (Scope { service_account_key: true, ..none }, "prepare trust switch renew drain retire"),
        ] {
            assert_eq!(Vec::from_iter(scope.phases().iter().map(Phase::to_string)).join(" "), expected);
            assert_eq!(scope.phase_after(*scope.phases().last().unwrap()), Phase::Done);
        }
    }
}
