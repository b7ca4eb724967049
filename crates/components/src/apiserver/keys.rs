//! `kube-apiserver`'s flags for the keys of service account tokens: key files, or an external signer.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use apiserver::authentication::signer::{self, Signer};
use clap::Args;
use process::text::read;
use process::world::World;
use tasks::Tasks;

use crate::api_server::TokenKeys;

#[derive(Args)]
pub struct KeyFlags {
    /// The private key that signs service account tokens
    #[arg(long, value_name = "FILE", required_unless_present = "service_account_signing_endpoint")]
    service_account_signing_key_file: Option<PathBuf>,
    /// Keys that verify service account tokens; may be repeated [default: the signing key]
    #[arg(long, value_name = "FILE")]
    service_account_key_file: Vec<PathBuf>,
    /// The socket of an external JWT signer, instead of key files: a path, or @NAME for an abstract socket
    #[arg(
        long,
        value_name = "SOCKET",
        value_parser = endpoint,
        conflicts_with_all = ["service_account_signing_key_file", "service_account_key_file"]
    )]
    service_account_signing_endpoint: Option<String>,
}

fn endpoint(text: &str) -> Result<String> {
    let is_word = |word: &str| {
        !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'))
    };
    match text.strip_prefix('@') {
        Some(name) if !name.split('.').all(is_word) => {
            bail!("an abstract socket name must be dot-separated words of letters, digits, _ and -")
        }
        _ => Ok(text.to_owned()),
    }
}

impl KeyFlags {
    /// Loads the keys. Waits up to a minute for an external signer.
    pub async fn keys(&self, world: &World, tasks: &Tasks) -> Result<TokenKeys> {
        if let Some(endpoint) = &self.service_account_signing_endpoint {
            tracing::info!(%endpoint, "fetching the keys of the external token signer");
            let started =
                Signer::start(endpoint, signer::TIMEOUT, world.clock.clone(), &tasks.independent()).await;
            let flag = || format!("--service-account-signing-endpoint {endpoint}");
            return started.map(TokenKeys::Signer).map_err(anyhow::Error::msg).with_context(flag);
        }
        let file = self.service_account_signing_key_file.as_deref();
        let signing = read(file.context("--service-account-signing-key-file is required")?)?;
        let mut verifying: Vec<String> =
            self.service_account_key_file.iter().map(|path| read(path)).collect::<Result<_>>()?;
        if verifying.is_empty() {
            verifying.push(signing.clone());
        }
        Ok(TokenKeys::Own { signing, verifying })
    }
}
