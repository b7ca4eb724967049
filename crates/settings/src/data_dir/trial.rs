//! This machine's part in the latest rollout, in `D/corten.state/trial.json`.
//!
//! A new program or new settings run *on trial* until the whole cluster has them. The record holds the way back, so a
//! machine that does not start takes it without a server's help.
//!
//! **Invariant.** A program on trial writes only formats that the installed one reads; see [`Trial::holds_formats`].
//! That includes this record.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::learned::Learned;
use super::reserve;
use crate::{ClusterSettings, Directory, saved_settings, stored};

const FORMAT: u32 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    /// The change is validated, and waits for its turn.
    Prepared,
    /// The change makes no difference here.
    Unchanged,
    /// On trial, and not yet healthy.
    Trying,
    /// On trial until the other machines are healthy too.
    Healthy,
    Committed,
    /// It has refused the change, or has gone back by itself.
    Failed,
    /// It has gone back, because the cluster has.
    Undone,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Trial {
    format: u32,
    /// The rollout's ID.
    pub rollout: String,
    pub stage: Stage,
    /// Why it has failed, or what the user should know.
    pub message: Option<String>,
    /// How long a start may take to become healthy.
    pub timeout_seconds: u64,
    /// The subjects of the errors that the machine had before. They do not count against the change.
    pub known_errors: Vec<String>,
    /// Set at a start and cleared at an orderly stop, so that the next start recognizes a crash.
    pub is_running: bool,
    pub settings: Option<SettingsTrial>,
    pub program: Option<ProgramTrial>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SettingsTrial {
    pub values: ClusterSettings,
    /// The saved settings from before the trial, in their [`stored`] form, until they are restored.
    pub earlier: Option<serde_json::Value>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ProgramTrial {
    pub path: PathBuf,
    pub version: String,
    /// The program that it is to replace.
    pub installed_path: PathBuf,
    pub installed_version: String,
}

fn path(directory: &Directory) -> PathBuf {
    directory.state().join("trial.json")
}

impl Trial {
    pub fn new(rollout: &str, stage: Stage, timeout_seconds: u64) -> Trial {
        Trial {
            format: FORMAT,
            rollout: rollout.to_owned(),
            stage,
            message: None,
            timeout_seconds,
            known_errors: Vec::new(),
            is_running: false,
            settings: None,
            program: None,
        }
    }

    /// A record that cannot be read counts as absent, which leaves the installed program.
    pub fn read(directory: &Directory) -> Option<Trial> {
        let trial: Trial = serde_json::from_slice(&std::fs::read(path(directory)).ok()?).ok()?;
        (trial.format == FORMAT).then_some(trial)
    }

    pub fn write(&self, directory: &Directory) -> Result<()> {
        reserve::release_if_disk_is_full(directory);
        pki::file::write_file(&path(directory), &serde_json::to_vec(self)?, 0o600)
    }

    /// Changes the record, if there is one, and returns the result.
    pub fn update(directory: &Directory, change: impl FnOnce(&mut Trial)) -> Result<Option<Trial>> {
        static UPDATE: Mutex<()> = Mutex::new(());
        let _guard = UPDATE.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(before) = Trial::read(directory) else { return Ok(None) };
        let mut trial = before.clone();
        change(&mut trial);
        if trial != before {
            trial.write(directory)?;
        }
        Ok(Some(trial))
    }

    pub fn is_on_trial(&self) -> bool {
        matches!(self.stage, Stage::Trying | Stage::Healthy)
    }

    /// Whether the installed program may have to run again. A migration to a newer format must wait until this is false,
    /// which it is at the start that follows the installation.
    pub fn holds_formats(directory: &Directory) -> bool {
        Trial::read(directory).is_some_and(|trial| trial.is_on_trial() && trial.program.is_some())
    }

    /// Ends a trial, so that the next start goes back.
    pub fn fail(directory: &Directory, reason: &str) -> Result<()> {
        let failed = Trial::update(directory, |trial| {
            if trial.is_on_trial() {
                (trial.stage, trial.message) = (Stage::Failed, Some(reason.to_owned()));
            }
        });
        match failed {
            // This needs no free space.
            Err(_) if Trial::holds_formats(directory) => Ok(std::fs::remove_file(path(directory))?),
            failed => failed.map(drop),
        }
    }

    /// For the installed program, which has this `version`, before it starts. Returns the trial if that goes on.
    pub fn resume(directory: &Directory, version: &str) -> Result<Option<Trial>> {
        let Some(trial) = Trial::read(directory).filter(Trial::is_on_trial) else { return Ok(None) };
        match &trial.program {
            Some(program) if program.installed_version != version && program.version == version => {
                Trial::update(directory, |trial| trial.stage = Stage::Committed)?;
            }
            Some(program) if program.installed_version != version => {
                Trial::fail(directory, &format!("version {version} was installed meanwhile"))?;
            }
            _ if trial.stage == Stage::Trying && trial.is_running => {
                Trial::fail(directory, "it has crashed or lost power before it was healthy")?;
            }
            _ => return Ok(Some(trial)),
        }
        Ok(None)
    }

    /// Puts the settings on trial in force, or restores the earlier ones. The caller holds the pid file.
    pub fn begin_start(directory: &Directory) -> Result<()> {
        let updated = Trial::update(directory, |trial| trial.is_running = trial.is_on_trial())?;
        let Some(Trial { stage, settings: Some(SettingsTrial { values, earlier }), .. }) = updated else {
            return Ok(());
        };
        match (stage, earlier) {
            (Stage::Trying, _) => directory.remember(Learned::ClusterSettings(values)),
            (Stage::Failed | Stage::Undone, Some(earlier)) => {
                let saved = directory.settings()?.context("the settings are gone")?;
                let restored = saved_settings::restore(&saved, &stored::decode(&earlier)?, values.keys())?;
                if restored != saved {
                    directory.save(&restored)?;
                }
                Trial::update(directory, |trial| trial.settings = None).map(drop)
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Settings, example};

    /// As the first release with this record stores it.
    const GOLDEN: &str = r#"{"format":1,"rollout":"1f","stage":"trying","message":null,"timeoutSeconds":300,"knownErrors":["clock"],"isRunning":false,"settings":null,"program":{"path":"/usr/bin/.corten-upgrade-0/corten","version":"0.4.0","installedPath":"/usr/bin/corten","installedVersion":"0.3.0"}}"#;

    fn directory() -> (tempfile::TempDir, Directory) {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        directory.create().unwrap();
        (temporary, directory)
    }

    #[test]
    fn a_trial_goes_on_unless_it_has_crashed_or_another_version_is_installed() {
        let (_temporary, directory) = directory();
        let golden: Trial = serde_json::from_str(GOLDEN).unwrap();
        assert_eq!(serde_json::to_string(&golden).unwrap(), GOLDEN);
        for (stage, is_running, installed, expect) in [
            (Stage::Trying, false, "0.3.0", Stage::Trying),
            (Stage::Trying, true, "0.3.0", Stage::Failed),
            (Stage::Healthy, true, "0.3.0", Stage::Healthy),
            (Stage::Healthy, false, "0.4.0", Stage::Committed),
            (Stage::Healthy, false, "0.5.0", Stage::Failed),
            (Stage::Prepared, false, "0.5.0", Stage::Prepared),
        ] {
            Trial { stage, is_running, ..golden.clone() }.write(&directory).unwrap();
            let goes_on = Trial::resume(&directory, installed).unwrap().is_some();
            let after = Trial::read(&directory).unwrap();
            assert_eq!((after.stage, goes_on), (expect, after.is_on_trial()), "{stage:?} {installed}");
        }
    }

    #[test]
    fn going_back_restores_remembered_values_and_keeps_what_was_learned() {
        let (_temporary, directory) = directory();
        let before = Settings { snapshot_retention: Some(3), ..example() };
        directory.save(&before).unwrap();
        let values = [("snapshot-retention", "7"), ("tls-san", "a")];
        let values = ClusterSettings::from(values.map(|(key, value)| (key.into(), vec![value.into()])));
        let earlier = Some(serde_json::to_value(stored::encode(&before)).unwrap());
        let settings = Some(SettingsTrial { values: values.clone(), earlier });
        Trial { settings, ..Trial::new("1f", Stage::Trying, 1) }.write(&directory).unwrap();

        Trial::begin_start(&directory).unwrap();
        let mut on_trial = directory.settings().unwrap().unwrap();
        assert_eq!(on_trial.cluster_settings, values);
        (on_trial.snapshot_retention, on_trial.cluster_id) = (Some(7), Some("1".into()));
        on_trial.control_plane.tls_san = vec!["a".into()];
        directory.save(&on_trial).unwrap();

        Trial::fail(&directory, "no").unwrap();
        Trial::begin_start(&directory).unwrap();
        assert_eq!(directory.settings().unwrap(), Some(Settings { cluster_id: Some("1".into()), ..before }));
    }

    #[test]
    fn settings_keep_their_format_until_the_program_is_installed() {
        let (_temporary, directory) = directory();
        let mut earlier = serde_json::to_value(stored::encode(&example())).unwrap();
        earlier["format"] = (stored::FORMAT - 1).into();
        std::fs::write(directory.settings_path(), earlier.to_string()).unwrap();
        for (stage, is_migrated) in
            [(Stage::Trying, false), (Stage::Healthy, false), (Stage::Committed, true)]
        {
            Trial { stage, ..serde_json::from_str(GOLDEN).unwrap() }.write(&directory).unwrap();
            directory.save(&example()).unwrap();
            assert_eq!(directory.settings_in_earlier_format().is_none(), is_migrated, "{stage:?}");
        }
    }
}
