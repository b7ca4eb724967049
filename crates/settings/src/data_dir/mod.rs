//! The data directory: the paths of everything that a cluster stores, and its saved [`Settings`].

pub mod contents;
pub mod kept;
pub mod known_servers;
pub mod learned;
mod migration;
pub mod missing_data;
pub mod node_conf;
pub mod pid_file;
pub mod reserve;
pub mod restart_notice;
pub mod run_record;
pub mod trial;

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};
use pki::file::write_file;
use sha2::{Digest, Sha256};

use crate::options::ContainerRuntime;
use crate::s3_secrets::S3Secrets;
use crate::stored::{self, DecodeError};
use crate::tokens::Tokens;
use crate::{Settings, config_file};

/// A socket's path must fit into `sockaddr_un`, and containerd derives longer paths from ours.
const MAX_PATH_LENGTH: usize = 70;

/// A data directory. Every name at its top is listed in [`contents`].
#[derive(Clone, Debug)]
pub struct Directory {
    pub root: PathBuf,
}

impl Directory {
    /// Whether this is the machine's default data directory, which may use machine-wide paths such as
    /// `/var/log/pods`.
    pub fn is_default(&self) -> bool {
        // A broken configuration file is reported by the commands that read it.
        let root = config_file::default_data_dir().unwrap_or_else(|_| config_file::DEFAULT_DATA_DIR.into());
        self.is(&Directory { root })
    }

    /// The flag that selects this directory, for commands quoted in messages: ` --data-dir D`, or empty for
    /// the default one.
    pub fn as_flag(&self) -> String {
        if self.is_default() {
            String::new()
        } else {
            format!(" --data-dir {}", go_compat::shell_quote(&self.root.to_string_lossy()))
        }
    }

    /// Makes the path absolute, and creates nothing.
    pub fn new(root: &Path) -> Result<Directory> {
        let root = std::path::absolute(root)
            .with_context(|| format!("finding the data directory {}", root.display()))?;
        if root.as_os_str().len() > MAX_PATH_LENGTH {
            bail!(
                "the path of the data directory is too long: {} has {} bytes, and the limit is \
                 {MAX_PATH_LENGTH} because it holds sockets",
                root.display(),
                root.as_os_str().len()
            );
        }
        Ok(Directory { root })
    }

    /// The same directory, under the path saved in its settings. The bridge, the rules and containerd are
    /// identified by that path's bytes, so a trailing slash, `..` or a symlink would miss them.
    pub fn under_known_path(self) -> Directory {
        // Invalid settings are reported by the code that needs them.
        let known = self.settings().ok().flatten().and_then(|settings| settings.data_dir);
        known.map(|root| Directory { root: root.into() }).filter(|known| known.is(&self)).unwrap_or(self)
    }

    /// Whether both paths lead to one directory.
    pub fn is(&self, other: &Directory) -> bool {
        let place = |root: &Path| root.metadata().ok().map(|it| (it.dev(), it.ino()));
        self.root == other.root || place(&self.root).is_some_and(|own| place(&other.root) == Some(own))
    }

    /// The short ID that is derived from this path; see [`Settings::id`].
    pub fn id(&self) -> String {
        let digest = Sha256::digest(self.root.as_os_str().as_encoded_bytes());
        hex::encode(&digest[..3])
    }

    /// Creates the directory, or adopts an existing one.
    ///
    /// # Errors
    /// Also if a later purge would delete files that may not be the cluster's.
    pub fn create(&self) -> Result<()> {
        // A restore or a failed first start leaves the pid file but no settings.
        if self.settings()?.is_none() && !self.pid_file().exists() {
            let root = self.root.display();
            if let Some(name) =
                contents::first_conflict(&self.root).with_context(|| format!("reading {root}"))?
            {
                bail!(
                    "{root} holds no cluster, and a new cluster would take over its {}: give a new or \
                     empty --data-dir; nothing was changed",
                    name.display()
                );
            }
        }
        // Accessible only to root, even if they already exist. containerd leaves images world-readable, and
        // its older versions also the volumes that images declare, where a pod can place a setuid-root program.
        for directory in [self.containerd(), self.images(), self.logs(), self.state()] {
            // A running node has opened it for user namespaces, and has closed what is in it.
            let is_passable = directory.metadata().is_ok_and(|it| it.mode() & 0o777 == 0o711);
            if is_passable && directory == self.containerd() {
                continue;
            }
            std::fs::create_dir_all(&directory)
                .and_then(|()| std::fs::set_permissions(&directory, std::fs::Permissions::from_mode(0o700)))
                .with_context(|| format!("creating the directory {}", directory.display()))?;
        }
        Ok(())
    }

    pub fn settings_path(&self) -> PathBuf {
        self.root.join("cluster.json")
    }

    /// The settings of an existing cluster. An earlier format is migrated in memory, since reading must not write.
    ///
    /// # Errors
    /// When they cannot be read, or belong to another version of this program.
    pub fn settings(&self) -> Result<Option<Settings>> {
        let path = self.settings_path();
        let text = match std::fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("reading {}", path.display())),
        };
        let mut settings = stored::parse(&text).map_err(|error| match error {
            DecodeError::UnknownFormat(_) => {
                anyhow!("the data directory {} {error}; nothing was changed", self.root.display())
            }
            DecodeError::Damaged(error) => {
                anyhow!(error).context(format!("{} is damaged; nothing was changed", path.display()))
            }
        })?;
        settings.s3.secrets = S3Secrets::load(&self.s3_secrets())?;
        settings.tokens = Tokens::load(&self.tokens())?;
        // This is a copy, or was moved away for a new cluster. With the other cluster's ID it would kill that
        // cluster's pods, and with its identity delete its snapshots.
        let origin = settings.data_dir.as_ref().map(|root| Directory { root: root.into() });
        if origin.is_some_and(|origin| !origin.is(self) && origin.settings_path().exists()) {
            (settings.id, settings.cluster_id) = (self.id(), None);
        }
        Ok(Some(settings))
    }

    pub fn save(&self, settings: &Settings) -> Result<()> {
        let mut text =
            serde_json::to_vec_pretty(&stored::encode(settings)).context("writing the cluster's settings")?;
        text.push(b'\n');
        if let Some((format, earlier)) = self.settings_in_earlier_format() {
            // The start after the trial resolves and learns all of it again.
            if trial::Trial::holds_formats(self) {
                return Ok(());
            }
            migration::migrate_files(self, format, &earlier)?;
        }
        write_file(&self.settings_path(), &text, 0o644)?;
        settings.s3.secrets.save(&self.s3_secrets())?;
        settings.tokens.save(&self.tokens())
    }

    /// Whether no cluster has been created, joined or restored here.
    pub fn is_new(&self) -> bool {
        !self.settings_path().exists() && !self.has_store()
    }

    /// Whether this machine has been told to join a cluster, and has not been admitted yet.
    pub fn is_joining(&self) -> bool {
        self.is_new() && self.tokens().exists()
    }

    /// The format and the text of the saved settings, if no save has migrated them yet.
    pub fn settings_in_earlier_format(&self) -> Option<(u64, Vec<u8>)> {
        let text = std::fs::read(self.settings_path()).ok()?;
        Some((stored::earlier_format(&serde_json::from_slice(&text).ok()?)?, text))
    }

    /// Keeps the node IP on its network, since a worker has joined.
    pub fn pin_address(&self) -> Result<()> {
        let directory = self.joined_nodes();
        // No node can have this name.
        let marker = directory.join("_joined");
        if marker.exists() {
            return Ok(());
        }
        std::fs::create_dir_all(&directory).with_context(|| format!("creating {}", directory.display()))?;
        write_file(&marker, b"", 0o644)
    }

    /// Whether any worker has ever joined.
    pub fn has_workers(&self) -> bool {
        self.joined_nodes().read_dir().is_ok_and(|mut all| all.next().is_some())
    }

    pub fn joined_nodes(&self) -> PathBuf {
        self.root.join("nodes")
    }
    pub fn pki(&self) -> PathBuf {
        self.root.join("pki")
    }
    pub fn store(&self) -> PathBuf {
        self.root.join("store")
    }
    pub fn has_store(&self) -> bool {
        self.store().join("meta").exists()
    }
    /// What purges and restores have set aside; see [`kept`].
    pub fn kept(&self) -> PathBuf {
        self.root.join(contents::KEPT)
    }
    /// The store that `corten snapshot restore` builds, until it replaces the old one.
    pub fn restored_store(&self) -> PathBuf {
        self.root.join("store.new")
    }
    /// The recorded usage of the last day.
    pub fn usage(&self) -> PathBuf {
        self.root.join("corten.usage")
    }

    /// The files of `corten history`.
    pub fn history(&self) -> PathBuf {
        self.root.join("corten.history")
    }
    /// The socket on which the store serves the etcd API.
    pub fn etcd_socket(&self) -> PathBuf {
        self.root.join("etcd.sock")
    }
    fn s3_secrets(&self) -> PathBuf {
        self.root.join("s3-secrets.json")
    }
    /// The file of [`Tokens`].
    pub fn tokens(&self) -> PathBuf {
        self.root.join("corten.tokens")
    }
    /// The snapshot directory.
    pub fn snapshots(&self, settings: Option<&Settings>) -> PathBuf {
        let chosen = settings.and_then(|settings| settings.snapshot_dir.clone());
        chosen.unwrap_or_else(|| self.root.join("snapshots"))
    }
    pub fn images(&self) -> PathBuf {
        self.root.join("images")
    }
    pub fn containerd(&self) -> PathBuf {
        self.root.join("containerd")
    }
    pub fn containerd_socket(&self) -> PathBuf {
        self.containerd().join("containerd.sock")
    }
    pub fn builtin_runtime(&self) -> PathBuf {
        self.root.join("corten.runtime")
    }
    pub fn builtin_runtime_socket(&self) -> PathBuf {
        self.builtin_runtime().join("cri.sock")
    }
    /// The CRI endpoint of the node's runtime.
    pub fn runtime_endpoint(&self, settings: &Settings) -> String {
        let own = match settings.own_runtime() {
            Some(ContainerRuntime::Builtin) => self.builtin_runtime_socket(),
            _ => self.containerd_socket(),
        };
        settings.container_runtime_endpoint.clone().unwrap_or_else(|| format!("unix://{}", own.display()))
    }
    pub fn kubelet(&self) -> PathBuf {
        self.root.join("kubelet")
    }
    pub fn cni(&self) -> PathBuf {
        self.root.join("cni")
    }
    /// What the DNS and the Ingress last served.
    pub fn traffic_configuration(&self) -> PathBuf {
        self.state().join("traffic.json")
    }
    pub fn wireguard_key(&self) -> PathBuf {
        self.state().join("wireguard-key.json")
    }
    /// The persistent volumes that are directories of this node.
    pub fn volumes(&self) -> PathBuf {
        self.root.join("volumes")
    }
    /// The default StorageClass as Corten created it.
    pub fn storage_class(&self) -> PathBuf {
        self.root.join("storage-class.json")
    }
    /// The user's manifests. Not in [`contents`]: a purge leaves them.
    pub fn manifests(&self) -> PathBuf {
        self.root.join("manifests")
    }
    /// The user's chart archives, as in k3s's static folder. A purge leaves them too.
    pub fn static_files(&self) -> PathBuf {
        self.root.join("static")
    }
    /// The objects that a lone server has applied from them.
    pub fn manifests_record(&self) -> PathBuf {
        self.state().join("manifests.json")
    }
    /// Small records that parts of the cluster keep between starts. A purge deletes them.
    pub fn state(&self) -> PathBuf {
        self.root.join("corten.state")
    }
    /// The API servers that a joined node knows.
    pub fn known_servers(&self) -> PathBuf {
        self.state().join("api-servers.json")
    }
    pub fn logs(&self) -> PathBuf {
        self.root.join("logs")
    }
    pub fn log_file(&self) -> PathBuf {
        self.logs().join("corten.log")
    }
    pub fn reserve(&self) -> PathBuf {
        self.root.join("corten.reserve")
    }
    pub fn pid_file(&self) -> PathBuf {
        self.root.join("corten.pid")
    }
    /// The certificate of the cluster CA.
    pub fn authority(&self) -> PathBuf {
        self.pki().join("ca.crt")
    }

    /// The key to which the cluster ties the name of a node that has joined with a token.
    pub fn node_key(&self) -> PathBuf {
        self.root.join("corten.node-key")
    }
    /// What a worker has got when it joined; see [`node_conf`].
    pub fn node_conf(&self) -> PathBuf {
        self.root.join("node.conf")
    }
    pub fn admin_conf(&self) -> PathBuf {
        self.root.join("admin.conf")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_containers_and_logs_are_closed_to_the_machines_users() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        std::fs::create_dir(directory.containerd()).unwrap();
        std::fs::set_permissions(directory.containerd(), std::fs::Permissions::from_mode(0o755)).unwrap();
        directory.create().unwrap();
        for path in [directory.containerd(), directory.images(), directory.logs()] {
            assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700, "{path:?}");
        }
    }

    #[test]
    fn settings_of_another_format_are_refused_and_kept() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        assert_eq!(directory.settings().unwrap(), None);
        let path = temporary.path().join("cluster.json");
        for (text, expect) in [
            ("{\"format\": 4}", "has format 4"),
            ("{}", "has format unknown"),
            ("{\"format\"", "is damaged"),
            ("{\"format\": 1}", "is damaged"),
        ] {
            std::fs::write(&path, text).unwrap();
            let error = format!("{:#}", directory.settings().unwrap_err());
            assert!(error.contains(expect), "{error}");
            assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
        }
    }

    #[test]
    fn a_directory_that_is_in_use_for_something_else_is_not_taken() {
        let table: [(&[&str], bool); 8] = [
            (&["lost+found/1", "images/a.tar", "pki/ca.crt", "snapshots/a.db", "node.conf"], true),
            (&["logs/corten.log", "volumes/lost+found/1"], true),
            (&["corten.pid", "logs/corten.log.1"], true),
            // As left by a join on a full disk.
            (&["cluster.json.new"], true),
            // As left by a purge.
            (&["encryption.yaml", "backups/a.db", "corten.kept/purge-1/pki/ca.key"], true),
            (&["images/a.png", "src/main.rs"], false),
            (&["logs/mail.log"], false),
            (&["kubelet/config.yaml"], false),
        ];
        for (files, taken) in table {
            let temporary = tempfile::tempdir().unwrap();
            for file in files {
                let path = temporary.path().join(file);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, "").unwrap();
            }
            let directory = Directory::new(temporary.path()).unwrap();
            assert_eq!(directory.create().is_ok(), taken, "{files:?}");
            assert_eq!(directory.containerd().exists(), taken, "{files:?}");
            // As `--detach` does.
            assert_eq!(directory.create().is_ok(), taken, "{files:?}");
        }
    }
}
