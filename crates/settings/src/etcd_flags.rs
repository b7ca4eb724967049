//! The `--etcd-*` flags, for an API server that stores its data in an external etcd.

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Args;
use serde::{Deserialize, Serialize};

#[derive(Args, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EtcdFlags {
    /// Store the data in an external etcd, upstream's or Corten's, at these URLs [default: the built-in
    /// store]
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub etcd_servers: Vec<String>,
    /// The CA of etcd's serving certificates
    #[arg(long, value_name = "FILE", requires = "etcd_servers")]
    pub etcd_cafile: Option<PathBuf>,
    /// The client certificate for etcd
    #[arg(long, value_name = "FILE", requires = "etcd_keyfile")]
    pub etcd_certfile: Option<PathBuf>,
    /// The private key of --etcd-certfile
    #[arg(long, value_name = "FILE", requires = "etcd_certfile")]
    pub etcd_keyfile: Option<PathBuf>,
    /// The prefix of all keys in etcd
    #[arg(long, value_name = "PREFIX", default_value = "/registry")]
    pub etcd_prefix: String,
}

impl EtcdFlags {
    /// The flags in a form that can be saved: absolute paths, and no empty server URLs. `None` if
    /// `--etcd-servers` was not set.
    pub fn for_saving(&self) -> Result<Option<EtcdFlags>> {
        if self.etcd_servers.is_empty() {
            return Ok(None);
        }
        let mut kept = self.clone();
        kept.etcd_servers.retain(|server| !server.is_empty());
        for file in [&mut kept.etcd_cafile, &mut kept.etcd_certfile, &mut kept.etcd_keyfile] {
            let absolute = file.as_ref().map(std::path::absolute).transpose();
            *file = absolute.context("resolving the paths of etcd's certificates")?;
        }
        Ok(Some(kept))
    }

    /// Whether an external etcd replaces the built-in store.
    pub fn is_external(&self) -> bool {
        !self.etcd_servers.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_kept_for_the_next_start() {
        let check = |servers: &[&str], kept: bool, used: bool| {
            let etcd_servers = servers.iter().map(|server| (*server).to_owned()).collect();
            let flags =
                EtcdFlags { etcd_servers, etcd_cafile: Some("ca.crt".into()), ..EtcdFlags::default() };
            let found = flags.for_saving().unwrap();
            assert_eq!(found.is_some(), kept, "{servers:?}");
            assert_eq!(found.as_ref().is_some_and(EtcdFlags::is_external), used, "{servers:?}");
            assert!(found.is_none_or(|etcd| etcd.etcd_cafile.unwrap().is_absolute()));
        };
        check(&[], false, false);
        check(&[""], true, false);
        check(&["https://a:2379"], true, true);
    }
}
