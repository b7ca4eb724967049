//! Signs with the releaser's GnuPG, whose agent asks for the passphrase or talks to a smart card.
//!
//! A signature bears the time of what it signs, so that signing again gives the same bytes.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};

use crate::packages;
use crate::run::{command, output};

pub struct OpenPgpKey {
    pub fingerprint: String,
    /// When its newest subkey was created. A signature that is older than its key is invalid.
    created: u64,
}

impl OpenPgpKey {
    pub fn find(id: &str) -> Result<OpenPgpKey> {
        let listing = output(&mut command("gpg", &["--with-colons", "--list-secret-keys", "--", id]))
            .with_context(|| format!("finding the secret key {id}; `gpg --list-secret-keys` shows yours"))?;
        let records = Vec::from_iter(listing.lines().map(|line| Vec::from_iter(line.split(':'))));
        let field = |kind: &str, index: usize| {
            Vec::from_iter(records.iter().filter(|it| it[0] == kind).filter_map(|it| it.get(index).copied()))
        };
        let capabilities = field("sec", 11);
        ensure!(capabilities.len() == 1, "{id} names several keys; give a fingerprint");
        ensure!(capabilities[0].contains('S'), "the key {id} cannot sign; it may have expired");
        let fingerprint = field("fpr", 9).first().context("gpg printed no fingerprint")?.to_string();
        let times = [field("sec", 5), field("ssb", 5)].concat();
        let created =
            times.iter().filter_map(|time| time.parse().ok()).max().context("gpg printed no time")?;
        Ok(OpenPgpKey { fingerprint, created })
    }

    fn signing_flags(&self, time: u64) -> [String; 2] {
        [format!("--faked-system-time={}!", time.max(self.created)), "--digest-algo=SHA256".to_owned()]
    }

    /// The public key, in ASCII armor.
    pub fn export(&self) -> Result<String> {
        output(&mut command(
            "gpg",
            &["--armor", "--export-options=export-minimal", "--export", &self.fingerprint],
        ))
    }

    /// `mode` is `--clearsign` or `--detach-sign`.
    pub fn sign(&self, mode: &str, file: &Path, signature: &Path, time: u64) -> Result<()> {
        let mut gpg = command("gpg", &["--armor", "--local-user", &self.fingerprint]);
        gpg.args(self.signing_flags(time)).arg("--output").arg(signature).arg(mode).arg(file);
        // gpg finds the terminal for its prompt through standard input.
        output(gpg.stdin(Stdio::inherit())).map(drop)
    }

    pub fn sign_rpm(&self, file: &Path, time: u64) -> Result<()> {
        let mut rpmsign = command("rpmsign", &["--addsign"]);
        for definition in [
            format!("_gpg_name {}", self.fingerprint),
            format!("__gpg {}", packages::find("gpg")?.display()),
            format!("_gpg_sign_cmd_extra_args {}", self.signing_flags(time).join(" ")),
        ] {
            rpmsign.arg("--define").arg(definition);
        }
        output(rpmsign.arg(file).stdin(Stdio::inherit())).map(drop)
    }
}
