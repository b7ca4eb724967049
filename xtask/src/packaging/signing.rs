//! Signs files with minisign, for `install.sh` and `corten upgrade`.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use minisign::{KeyAlgorithm, PublicKey, SecretKeyBox};

use super::reproducible::{epoch, tool};
use crate::run::output;

/// A signature's name is its file's with this.
pub const SUFFIX: &str = ".minisig";
const PASSWORD_VARIABLE: &str = "MINISIGN_PASSWORD";

pub struct SigningKey {
    path: PathBuf,
    password: Option<String>,
    public: String,
}

impl SigningKey {
    /// Reads a key of `minisign -G`. The password of an encrypted one comes from the environment, or from the
    /// terminal.
    pub fn read(path: &Path) -> Result<SigningKey> {
        let read = || {
            let (text, mut password) = (std::fs::read_to_string(path)?, None);
            let key = match SecretKeyBox::from_string(&text)?.into_unencrypted_secret_key() {
                Ok(key) => key,
                Err(_) => {
                    ensure!(!text.contains("public key"), "this is the public key");
                    let ask = |_| rpassword::prompt_password(format!("Password of {}: ", path.display()));
                    password = Some(std::env::var(PASSWORD_VARIABLE).or_else(ask)?);
                    SecretKeyBox::from_string(&text)?.into_secret_key(password.clone())?
                }
            };
            ensure!(key.algorithm() == KeyAlgorithm::Ed25519, "Corten verifies only Ed25519 signatures");
            Ok(SigningKey {
                path: path.to_owned(),
                password,
                public: PublicKey::from_secret_key(&key)?.to_base64(),
            })
        };
        read().with_context(|| format!("reading the minisign secret key {}", path.display()))
    }

    /// As `upgrade-key` and `install.sh --key` take it.
    pub fn public(&self) -> &str {
        &self.public
    }

    /// Runs the program, whose signatures are deterministic. Those of the crate are not.
    pub fn sign(&self, file: &Path) -> Result<()> {
        let comment =
            format!("timestamp:{}\tfile:{}", epoch(), file.file_name().unwrap_or_default().display());
        let (input, mut password) = std::io::pipe()?;
        writeln!(password, "{}", self.password.as_deref().unwrap_or_default())?;
        drop(password);
        let mut minisign = tool("minisign", &["-S", "-t", &comment, "-s"]);
        output(minisign.arg(&self.path).arg("-m").arg(file).stdin(input))?;
        self.verify(file)
    }

    pub fn verify(&self, file: &Path) -> Result<()> {
        output(tool("minisign", &["-V", "-P", &self.public, "-m"]).arg(file).stdin(Stdio::null())).map(drop)
    }
}
