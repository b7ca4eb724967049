//! Generates containerd's configuration file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use super::DropIn;
use super::drop_in::{CRI, RUNTIMES};

/// Plugins that are disabled because a node does not need them. The snapshotter in use is removed from the
/// list.
const UNUSED_PLUGINS: [&str; 10] = [
    "io.containerd.internal.v1.opt",
    "io.containerd.internal.v1.restart",
    "io.containerd.internal.v1.tracing",
    "io.containerd.monitor.v1.cgroups",
    "io.containerd.snapshotter.v1.aufs",
    "io.containerd.snapshotter.v1.blockfile",
    "io.containerd.snapshotter.v1.btrfs",
    "io.containerd.snapshotter.v1.devmapper",
    "io.containerd.snapshotter.v1.zfs",
    "io.containerd.tracing.processor.v1.otlp",
];

/// The configuration of a managed containerd. It is plain data, and has no effect until
/// [`super::Containerd::build`].
#[derive(Debug, Clone)]
pub struct Config {
    /// The directory for images and container file systems.
    pub root: PathBuf,
    /// The directory for runtime state: PID file and mounts. It may or may not survive a reboot.
    pub state: PathBuf,
    /// The socket of containerd and of the CRI.
    pub socket: PathBuf,
    /// The file for containerd's standard output and error.
    pub log: PathBuf,
    /// `containerd` or a path to it.
    pub binary: PathBuf,
    /// `ctr` or a path to it. It is used to import archives.
    pub ctr: PathBuf,
    /// The pause image, which holds a pod's namespaces. It is never garbage-collected.
    pub sandbox_image: String,
    /// The directory of the CNI plugins.
    pub cni_bin_dir: PathBuf,
    /// The directory of the CNI configuration.
    pub cni_conf_dir: PathBuf,
    /// Credentials for pulls that have none of their own, by the host (and port) of the registry or mirror.
    pub credentials: BTreeMap<String, Credentials>,
    /// Runtime handlers; the first one is the default.
    pub runtimes: Vec<Runtime>,
    /// The snapshotter: `overlayfs`, or `native` if the file system does not support overlays.
    pub snapshotter: String,
    /// Keeps the OOM score of containers from going below containerd's own. Required without
    /// CAP_SYS_RESOURCE, where sandboxes fail otherwise.
    pub restrict_oom_score_adj: bool,
    /// Whether runc creates cgroups through systemd.
    pub systemd_cgroup: bool,
    /// Whether containers get SELinux labels.
    pub enable_selinux: bool,
    /// Concurrent layer downloads per image.
    pub max_concurrent_downloads: u32,
    /// The idle timeout of exec, attach and port-forward streams, as a Go duration.
    pub stream_idle_timeout: String,
    /// `trace`, `debug`, `info`, `warn` or `error`.
    pub log_level: String,
    /// The user's drop-in files, merged in this order.
    pub drop_ins: Vec<DropIn>,
}

/// Credentials for a registry. `Debug` hides them.
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    Password { username: String, password: String },
    IdentityToken(String),
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Credentials")
    }
}

/// A runtime handler.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Runtime {
    /// Handler name, as RuntimeClass objects use it.
    pub name: String,
    /// `runc`, `crun` or a path; or the type of a shim, such as `io.containerd.runsc.v1`.
    pub binary: String,
}

impl Config {
    /// A configuration with everything below `dir`, runc, and Debian's plugin directory.
    pub fn below(dir: &Path) -> Config {
        Config {
            root: dir.join("root"),
            state: dir.join("state"),
            socket: dir.join("containerd.sock"),
            log: dir.join("containerd.log"),
            binary: "containerd".into(),
            ctr: "ctr".into(),
            sandbox_image: "localhost/pause:1".into(),
            cni_bin_dir: "/usr/lib/cni".into(),
            cni_conf_dir: dir.join("cni"),
            credentials: BTreeMap::new(),
            runtimes: vec![Runtime { name: "runc".into(), binary: "runc".into() }],
            snapshotter: "overlayfs".into(),
            restrict_oom_score_adj: true,
            systemd_cgroup: false,
            enable_selinux: false,
            max_concurrent_downloads: 3,
            stream_idle_timeout: "4h0m0s".into(),
            log_level: "info".into(),
            drop_ins: Vec::new(),
        }
    }

    /// The endpoint in the format of the kubelet's `--container-runtime-endpoint`.
    pub fn endpoint(&self) -> String {
        format!("unix://{}", self.socket.display())
    }

    /// Where containerd reads the registries' `hosts.toml` files.
    pub fn certs_dir(&self) -> PathBuf {
        self.root.with_file_name("certs.d")
    }

    /// The directory of the user's drop-in files.
    pub fn drop_in_dir(&self) -> PathBuf {
        self.root.with_file_name("config.d")
    }

    /// Where the configuration is written.
    pub fn path(&self) -> PathBuf {
        self.root.with_file_name("containerd.toml")
    }

    /// The PID file, with which the next start finds the process.
    pub(super) fn pid_file(&self) -> PathBuf {
        self.state.with_file_name("containerd.pid")
    }

    /// The configuration file: version 2, which containerd 1.6, 1.7 and 2.x read. It may hold passwords.
    pub fn toml(&self) -> String {
        let mut table = self.generated();
        for drop_in in &self.drop_ins {
            drop_in.merge_into(&mut table);
        }
        self.complete_runc_runtimes(&mut table);
        format!(
            "# Corten overwrites this file at every start. Put your changes into a file of their own in\n\
             # {:?}, with a name that ends in .toml.\n\n{table}",
            self.drop_in_dir()
        )
    }

    /// The configuration without drop-ins.
    pub(super) fn generated(&self) -> Table {
        let path = |path: &Path| Value::from(path.to_string_lossy().as_ref());
        let mut file = Table::new();
        let mut set = |section: &[&str], key: &str, value: Value| {
            table_at(&mut file, section).insert(key.to_owned(), value);
        };
        set(&[], "version", 2.into());
        set(&[], "root", path(&self.root));
        set(&[], "state", path(&self.state));
        let snapshotter = format!("{}{}", super::snapshotter::PLUGIN_PREFIX, self.snapshotter);
        let unused: Vec<&str> = UNUSED_PLUGINS.into_iter().filter(|plugin| *plugin != snapshotter).collect();
        set(&[], "disabled_plugins", unused.into());
        set(&["grpc"], "address", path(&self.socket));
        set(&["debug"], "level", self.log_level.as_str().into());

        // containerd 2 enables NRI, and would replace the socket of the machine's own containerd with its
        // own.
        let nri = ["plugins", "io.containerd.nri.v1.nri"];
        set(&nri, "disable", true.into());
        set(&nri, "socket_path", path(&self.state.join("nri.sock")));
        if self.snapshotter != "overlayfs" {
            // The transfer service, through which containerd 2.1 pulls, unpacks for overlayfs only.
            set(&["plugins", "io.containerd.cri.v1.images"], "use_local_image_pull", true.into());
        }

        let cri = ["plugins", CRI];
        set(&cri, "sandbox_image", self.sandbox_image.as_str().into());
        set(&cri, "restrict_oom_score_adj", self.restrict_oom_score_adj.into());
        set(&cri, "max_concurrent_downloads", self.max_concurrent_downloads.into());
        // By default containerd drops the limits of huge pages.
        set(&cri, "disable_hugetlb_controller", false.into());
        // DRA drivers pass devices by CDI, which is off by default in containerd 1.7.
        set(&cri, "enable_cdi", true.into());
        if self.enable_selinux {
            set(&cri, "enable_selinux", true.into());
        }
        set(&cri, "enable_unprivileged_ports", true.into());
        set(&cri, "enable_unprivileged_icmp", true.into());
        set(&cri, "disable_tcp_service", true.into());
        set(&cri, "stream_server_address", "127.0.0.1".into());
        set(&cri, "stream_server_port", "0".into());
        set(&cri, "stream_idle_timeout", self.stream_idle_timeout.as_str().into());
        set(&["plugins", CRI, "cni"], "bin_dir", path(&self.cni_bin_dir));
        set(&["plugins", CRI, "cni"], "conf_dir", path(&self.cni_conf_dir));
        set(&["plugins", CRI, "registry"], "config_path", path(&self.certs_dir()));
        // hosts.toml has no place for credentials.
        for (host, credentials) in &self.credentials {
            let auth = ["plugins", CRI, "registry", "configs", host, "auth"];
            match credentials {
                Credentials::Password { username, password } => {
                    set(&auth, "username", username.as_str().into());
                    set(&auth, "password", password.as_str().into());
                }
                Credentials::IdentityToken(token) => set(&auth, "identitytoken", token.as_str().into()),
            }
        }

        let containerd = ["plugins", CRI, "containerd"];
        set(&containerd, "snapshotter", self.snapshotter.as_str().into());
        if let Some(first) = self.runtimes.first() {
            set(&containerd, "default_runtime_name", first.name.as_str().into());
        }
        for Runtime { name, binary } in &self.runtimes {
            if binary.starts_with("io.containerd.") {
                set(&[&RUNTIMES[..], &[name]].concat(), "runtime_type", binary.as_str().into());
                continue;
            }
            set(&[&RUNTIMES[..], &[name]].concat(), "runtime_type", "io.containerd.runc.v2".into());
            set(&[&RUNTIMES[..], &[name, "options"]].concat(), "BinaryName", binary.as_str().into());
        }
        file
    }

    /// Sets the cluster's cgroup driver and a private state directory for every runtime that uses the runc
    /// shim, unless the runtime sets its own.
    fn complete_runc_runtimes(&self, file: &mut Table) {
        for (name, runtime) in table_at(file, &RUNTIMES).iter_mut() {
            let kind = runtime.get("runtime_type").and_then(Value::as_str);
            let is_runc = kind.is_some_and(|kind| kind.starts_with("io.containerd.runc."));
            if let Some(runtime) = runtime.as_table_mut().filter(|_| is_runc) {
                let options = table_at(runtime, &["options"]);
                let root = self.state.join("runtimes").join(name);
                options.entry("Root").or_insert(root.to_string_lossy().as_ref().into());
                options.entry("SystemdCgroup").or_insert(self.systemd_cgroup.into());
            }
        }
    }
}

/// Returns the table at this path. A missing or non-table entry on the path becomes an empty table.
fn table_at<'a>(table: &'a mut Table, path: &[&str]) -> &'a mut Table {
    let Some((key, rest)) = path.split_first() else { return table };
    if !table.get(*key).is_some_and(Value::is_table) {
        table.insert((*key).to_owned(), Table::new().into());
    }
    match table.get_mut(*key) {
        Some(Value::Table(inner)) => table_at(inner, rest),
        _ => unreachable!("a table was just put there"),
    }
}

/// The value at this path.
pub(super) fn value_at<'a>(table: &'a Table, path: &[&str]) -> Option<&'a Value> {
    let (first, rest) = path.split_first()?;
    rest.iter().try_fold(table.get(*first)?, |value, key| value.get(*key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(config: &Config, path: &[&str]) -> Option<Value> {
        value_at(&config.toml().parse().unwrap(), path).cloned()
    }

    #[test]
    fn no_path_is_the_machines() {
        let config = Config::below(Path::new("/d/\"x\n"));
        let text = config.toml();
        let mut pending = vec![Value::Table(text.parse().unwrap())];
        while let Some(value) = pending.pop() {
            match value {
                Value::Table(table) => pending.extend(table.into_iter().map(|(_, value)| value)),
                Value::String(path) if path.starts_with('/') => {
                    assert!(path.starts_with("/d/\"x\n/") || path == "/usr/lib/cni", "{path}");
                }
                _ => {}
            }
        }
        assert_eq!(read(&config, &["plugins", "io.containerd.nri.v1.nri", "disable"]), Some(true.into()));
        assert!(text.starts_with("# Corten overwrites this file") && text.contains("config.d"), "{text}");
    }

    #[test]
    fn the_snapshotter_in_use_is_not_disabled() {
        let config = Config { snapshotter: "btrfs".into(), ..Config::below(Path::new("/d")) };
        let disabled = read(&config, &["disabled_plugins"]).unwrap().to_string();
        assert!(!disabled.contains("btrfs") && disabled.contains("zfs"), "{disabled}");
    }

    #[test]
    fn selinux_is_named_only_where_it_is_used() {
        for (enable_selinux, expect) in [(true, Some(true.into())), (false, None)] {
            let config = Config { enable_selinux, ..Config::below(Path::new("/d")) };
            assert_eq!(read(&config, &["plugins", CRI, "enable_selinux"]), expect);
        }
    }

    #[test]
    fn a_password_stays_text_and_out_of_debug_output() {
        let mut config = Config::below(Path::new("/d"));
        let password = "s3cret\"'\\\n[grpc]";
        let credentials = Credentials::Password { username: "u".into(), password: password.into() };
        config.credentials.insert("r.test:5000".into(), credentials);
        let path = ["plugins", CRI, "registry", "configs", "r.test:5000", "auth", "password"];
        assert_eq!(read(&config, &path), Some(password.into()));
        assert!(!format!("{config:?}").contains("s3cret"));
    }
}
