//! The secret settings of S3. They are stored in `D/s3-secrets.json`, which only its owner can read.
//!
//! **Invariant.** They are never part of serialized settings, of `Debug` output, of a service's unit, or of
//! the command line of a running cluster.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use pki::file::write_file;
use serde::{Deserialize, Serialize};

const SECRET_KEY_VARIABLE: &str = "CORTEN_ETCD_S3_SECRET_KEY";
const SESSION_TOKEN_VARIABLE: &str = "CORTEN_ETCD_S3_SESSION_TOKEN";

/// Each secret flag with its environment variable.
pub const FLAGS: [(&str, &str); 2] =
    [("etcd-s3-secret-key", SECRET_KEY_VARIABLE), ("etcd-s3-session-token", SESSION_TOKEN_VARIABLE)];

/// What is printed in place of a secret.
pub const HIDDEN: &str = "(hidden)";

const FORMAT: u32 = 1;

pub fn is_secret(key: &str) -> bool {
    variable_of(key).is_some()
}

/// The environment variable of a secret flag, also of a token's.
fn variable_of(key: &str) -> Option<&'static str> {
    FLAGS.iter().chain(&super::tokens::FLAGS).find(|(flag, _)| *flag == key).map(|(_, variable)| *variable)
}

#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Secret {
        Secret(text)
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(HIDDEN)
    }
}

#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct S3Secrets {
    /// The secret key [default: $AWS_SECRET_ACCESS_KEY]
    #[arg(long, value_name = "KEY", env = SECRET_KEY_VARIABLE, hide_env_values = true, allow_hyphen_values = true)]
    pub etcd_s3_secret_key: Option<Secret>,
    /// The session token of temporary credentials [default: $AWS_SESSION_TOKEN]
    #[arg(long, value_name = "TOKEN", env = SESSION_TOKEN_VARIABLE, hide_env_values = true, allow_hyphen_values = true)]
    pub etcd_s3_session_token: Option<Secret>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SecretsFile {
    format: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    secret_key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    session_token: Option<String>,
}

impl S3Secrets {
    /// The value of the flag with this name, if it is a secret one.
    pub(crate) fn by_key(&mut self, key: &str) -> Option<&mut Option<Secret>> {
        let values = [&mut self.etcd_s3_secret_key, &mut self.etcd_s3_session_token];
        FLAGS.iter().zip(values).find_map(|((flag, _), value)| (*flag == key).then_some(value))
    }

    /// These secrets with the `given` ones on top. An empty string unsets one.
    pub fn overlay(&self, given: &S3Secrets) -> S3Secrets {
        let pick = |given: &Option<Secret>, kept: &Option<Secret>| {
            given.as_ref().or(kept.as_ref()).filter(|secret| !secret.0.is_empty()).cloned()
        };
        // A session token belongs to one key.
        let is_new_key = given.etcd_s3_secret_key.is_some()
            && self.etcd_s3_secret_key.is_some()
            && given.etcd_s3_secret_key != self.etcd_s3_secret_key;
        let kept_token = self.etcd_s3_session_token.clone().filter(|_| !is_new_key);
        S3Secrets {
            etcd_s3_secret_key: pick(&given.etcd_s3_secret_key, &self.etcd_s3_secret_key),
            etcd_s3_session_token: pick(&given.etcd_s3_session_token, &kept_token),
        }
    }

    /// There are none for a user who may not read the file.
    pub fn load(path: &Path) -> Result<S3Secrets> {
        let text = match std::fs::read(path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
                return Ok(S3Secrets::default());
            }
            text => text.with_context(|| format!("reading {}", path.display()))?,
        };
        let (path, remedy) = (path.display(), "remove it, and give --etcd-s3-secret-key again");
        // The parser's message may quote the content.
        let file: SecretsFile =
            serde_json::from_slice(&text).map_err(|_| anyhow!("{path} is damaged: {remedy}"))?;
        ensure!(
            file.format == FORMAT,
            "{path} has format {}, and this corten knows format {FORMAT}: {remedy}",
            file.format
        );
        Ok(S3Secrets {
            etcd_s3_secret_key: file.secret_key.map(Secret),
            etcd_s3_session_token: file.session_token.map(Secret),
        })
    }

    pub fn save(&self, path: &Path) -> Result<()> {
        if *self == S3Secrets::default() {
            return match std::fs::remove_file(path) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removed => removed.with_context(|| format!("removing {}", path.display())),
            };
        }
        let [secret_key, session_token] =
            [&self.etcd_s3_secret_key, &self.etcd_s3_session_token].map(|it| it.clone().map(|it| it.0));
        let text = serde_json::to_string_pretty(&SecretsFile { format: FORMAT, secret_key, session_token })?;
        write_file(path, format!("{text}\n").as_bytes(), 0o600)
    }
}

/// Splits a command line into the other words, and the secret flags as environment variables.
pub fn split_command_line(
    mut words: impl Iterator<Item = OsString>,
) -> (Vec<OsString>, Vec<(&'static str, OsString)>) {
    let (mut others, mut variables) = (Vec::new(), Vec::new());
    while let Some(word) = words.next() {
        let flag = word.to_str().and_then(|word| word.strip_prefix("--")).unwrap_or_default();
        let (key, value) =
            flag.split_once('=').map_or((flag, None), |(key, value)| (key, Some(value.into())));
        match variable_of(key) {
            Some(variable) => variables.extend(value.or_else(|| words.next()).map(|value| (variable, value))),
            None => others.push(word),
        }
    }
    (others, variables)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn the_golden_file_is_read_and_written_privately() {
        let temporary = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|name| temporary.path().join(name));
        let golden = include_str!("../tests/golden/s3-secrets.json");
        std::fs::write(&old, golden).unwrap();
        S3Secrets::load(&old).unwrap().save(&new).unwrap();
        assert_eq!(std::fs::read_to_string(&new).unwrap(), golden);
        assert_eq!(new.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        S3Secrets::default().save(&new).unwrap();
        assert!(!new.exists());
        for (text, expected) in [(r#""hidden""#, "is damaged"), (r#"{"format": 2}"#, "has format 2")] {
            std::fs::write(&old, text).unwrap();
            let error = format!("{:#}", S3Secrets::load(&old).unwrap_err());
            assert!(error.contains(expected) && !error.contains("hidden"), "{error}");
        }
    }

    #[test]
    fn secret_flags_become_variables() {
        let line = "up --etcd-s3-secret-key -a --etcd-s3 --etcd-s3-session-token=b=c";
        let (others, variables) = split_command_line(line.split(' ').map(Into::into));
        assert_eq!(others, ["up", "--etcd-s3"]);
        assert_eq!(variables, [(SECRET_KEY_VARIABLE, "-a".into()), (SESSION_TOKEN_VARIABLE, "b=c".into())]);
    }
}
