//! `--data-dir`, which selects a cluster on this machine.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use settings::{Directory, config_file};

use crate::service::Service;

/// The flag that selects a cluster by its data directory.
#[derive(Args, Clone, Debug, Default)]
pub struct DataDirFlag {
    /// The cluster's data directory; each cluster on a machine has its own [default: /var/lib/corten; or the
    /// configuration file's data-dir]
    #[arg(long, value_name = "D", env = "CORTEN_DATA_DIR", hide_env_values = true)]
    pub data_dir: Option<PathBuf>,
}

impl DataDirFlag {
    /// The path as it was given, which may be a link.
    pub fn path(&self) -> Result<PathBuf> {
        let Some(given) = &self.data_dir else {
            // With the errors of the file's other keys.
            return config_file::default_data_dir()
                .map_err(|error| super::arguments::check_default_file().err().unwrap_or(error));
        };
        Ok(given.clone())
    }

    pub fn directory(&self) -> Result<Directory> {
        Ok(Directory::new(&self.path()?)?.under_known_path())
    }

    /// Defaults to the installed service's data directory.
    pub fn or_service(self) -> Result<DataDirFlag> {
        match Service::installed() {
            Some(service) if self.data_dir.is_none() => {
                Ok(DataDirFlag { data_dir: Some(service.directory()?.root) })
            }
            _ => Ok(self),
        }
    }
}
