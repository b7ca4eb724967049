//! The kubelet inside `up` and `join`: `--kubelet-arg`.
//!
//! In order of increasing precedence: the defaults of `up`, the file of `--kubelet-arg config=FILE`, the
//! flags of `up`, and the other arguments.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use clap::ValueEnum;
use kubelet::Config;
use kubelet::config::ImageGc;
use settings::eviction_flags::EvictionFlags;
use settings::options::CgroupDriver;

use super::{Flags, apply_flags, check_host, field_of_file, load_file};
use crate::component_args::{Component, Preset, last_value, require_absolute, split};
use crate::flags::logging_config::LoggingConfig;
use crate::flags::warnings::warn;

const CERTIFICATES: &str = "Corten issues and renews the node's certificates";
const PORT: &str = "Corten takes the first free port from 10250 on";
const ONE_PROCESS: &str = "all components share one process, which stays in its service's cgroup";
const CGROUP_ROOT: &str = "each cluster has a cgroup of its own";

pub const COMPONENT: Component = Component {
    name: "kubelet",
    managed: &[
        (&["hostname-override"], "use --node-name"),
        (&["node-ip"], "use --node-ip"),
        (&["cluster-domain"], "use --cluster-domain"),
        (&["container-runtime-endpoint"], "use --container-runtime-endpoint"),
        (&["root-dir"], "use --data-dir, or mount a disk at its kubelet folder"),
        (&["port"], PORT),
        (&["cgroup-root"], CGROUP_ROOT),
        (&["kubelet-cgroups", "system-cgroups"], ONE_PROCESS),
        (&["oom-score-adj"], "all components share one process; set OOMScoreAdjust in its systemd unit"),
        (&["rotate-server-certificates"], CERTIFICATES),
        (
            &["cert-dir", "client-ca-file", "rotate-certificates", "tls-cert-file", "tls-private-key-file"],
            CERTIFICATES,
        ),
    ],
};

/// What the settings of `up` decide for this component.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// `--kubelet-arg`.
    pub arguments: Vec<String>,
    pub node_name: String,
    /// One for each IP family, with a comma between them.
    pub node_ips: String,
    pub cluster_domain: String,
    pub max_pods: Option<u32>,
    pub resolv_conf: Option<PathBuf>,
    pub image_credential_provider_config: Option<PathBuf>,
    pub image_credential_provider_bin_dir: Option<PathBuf>,
    pub system_reserved: Vec<String>,
    pub allowed_unsafe_sysctls: Vec<String>,
    pub eviction: EvictionFlags,
    pub cgroup_driver: Option<CgroupDriver>,
    pub protect_kernel_defaults: Option<bool>,
}

/// The check of `--protect-kernel-defaults`.
pub fn check_kernel() -> Result<()> {
    super::kernel::check(|name| Ok(linux::sysctl::read(name)?))
        .context("--protect-kernel-defaults: set these in /etc/sysctl.d, and run `sysctl --system`")
}

/// Applies the settings and arguments to the `config` that `up` would use without them.
pub fn config(options: &Options, mut config: Config) -> Result<Config> {
    cgroup_driver(options)?;
    let mut arguments = options.arguments.clone();
    arguments.retain(|argument| split(argument).0 != "cgroup-driver");
    let flags = COMPONENT.parse::<Flags>(&presets(options), &arguments)?.0;
    flags.common.absent.warn_of_ignored();
    flags.absent.warn_of_ignored();
    let defaults = config.clone();
    let process = load_file(&flags, &mut config)?;
    refuse_managed_fields(&defaults, &config)?;
    flags.config.iter().for_each(|file| LoggingConfig::of_file(file).warn_of_shared_log());
    if std::mem::take(&mut config.server_tls_bootstrap) {
        warn(format!("serverTLSBootstrap has no effect: {CERTIFICATES}"));
    }
    crate::flags::eviction::merge_into(&options.eviction, &mut config.eviction)?;
    // The default low threshold of `up` must not invalidate a high threshold that upstream accepts on its
    // own.
    let images = &mut config.image_gc;
    let high = flags.image_gc_high_threshold.unwrap_or(images.high_percent);
    if images.low_percent == defaults.image_gc.low_percent && high <= images.low_percent {
        images.low_percent = ImageGc::default().low_percent;
    }
    let (mut config, process) = apply_flags(flags, config, process)?;
    (config.root_dir, config.node_ips) = (defaults.root_dir, defaults.node_ips);
    if !config.resolver_config.is_empty() {
        require_absolute("resolv-conf", Path::new(&config.resolver_config))?;
    }
    if process.oom_score_adj.is_some() {
        warn("oomScoreAdj has no effect: all components share one process");
    }
    check_host(&process)?;
    Ok(config)
}

fn presets(options: &Options) -> Vec<Preset> {
    let list = |items: &[String]| Some(items.join(",")).filter(|list| !list.is_empty());
    let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
    let chosen = [
        ("--max-pods", "max-pods", options.max_pods.map(|pods| pods.to_string())),
        ("--resolv-conf", "resolv-conf", path(&options.resolv_conf)),
        (
            "--image-credential-provider-config",
            "image-credential-provider-config",
            path(&options.image_credential_provider_config),
        ),
        (
            "--image-credential-provider-bin-dir",
            "image-credential-provider-bin-dir",
            path(&options.image_credential_provider_bin_dir),
        ),
        (
            "--protect-kernel-defaults",
            "protect-kernel-defaults",
            options.protect_kernel_defaults.map(|is_on| is_on.to_string()),
        ),
        ("--system-reserved", "system-reserved", list(&options.system_reserved)),
        ("--allowed-unsafe-sysctls", "allowed-unsafe-sysctls", list(&options.allowed_unsafe_sysctls)),
    ];
    let mut presets = vec![
        Preset::new("cluster-domain", &options.cluster_domain),
        Preset::new("hostname-override", &options.node_name),
        // Required, but not read.
        Preset::new("kubeconfig", "none"),
        Preset::new("node-ip", &options.node_ips),
        Preset::new("rotate-certificates", true),
    ];
    let preset =
        |(setting, flag, value): (_, _, Option<String>)| Some(Preset::from_setting(setting, flag, value?));
    presets.extend(chosen.into_iter().filter_map(preset));
    presets
}

/// Rejects the fields of a KubeletConfiguration that correspond to managed flags.
fn refuse_managed_fields(before: &Config, after: &Config) -> Result<()> {
    let runtime = before.container_runtime_endpoint != after.container_runtime_endpoint;
    for (field, is_changed, reason) in [
        ("clusterDomain", before.cluster_domain != after.cluster_domain, "use --cluster-domain"),
        ("containerRuntimeEndpoint", runtime, "use --container-runtime-endpoint"),
        ("port", before.port != after.port, PORT),
        ("cgroupRoot", before.cgroup_root != after.cgroup_root, CGROUP_ROOT),
        ("tlsCertFile", before.tls_cert_file != after.tls_cert_file, CERTIFICATES),
        ("tlsPrivateKeyFile", before.tls_private_key_file != after.tls_private_key_file, CERTIFICATES),
        ("clientCAFile", before.client_ca_file != after.client_ca_file, CERTIFICATES),
        ("kubeletCgroups", !after.kubelet_cgroups.is_empty(), ONE_PROCESS),
        ("systemCgroups", !after.system_cgroups.is_empty(), ONE_PROCESS),
        ("podLogsDir", before.pod_logs_dir != after.pod_logs_dir, "it depends on --data-dir"),
        ("registerNode", !after.register_node, "the node must register to become Ready"),
    ] {
        if is_changed {
            bail!("{field} cannot be set in the kubelet's configuration file: {reason}");
        }
    }
    Ok(())
}

/// The cgroup driver that `--cgroup-driver`, the kubelet's argument or its file asks for. containerd must use
/// the same one, so it is a setting of the whole node.
pub fn cgroup_driver(options: &Options) -> Result<Option<CgroupDriver>> {
    let (own, arguments) = (options.cgroup_driver, &options.arguments);
    if arguments.iter().any(|argument| split(argument) == ("cgroup-driver".to_owned(), None)) {
        bail!("cgroup-driver needs a value: give cgroupfs or systemd");
    }
    let name = match (last_value(arguments, "cgroup-driver"), last_value(arguments, "config")) {
        (Some(name), _) => name.to_owned(),
        (None, Some(file)) if own.is_none() && Path::new(file).is_absolute() => {
            field_of_file(Path::new(file), "cgroupDriver")?
        }
        _ => String::new(),
    };
    match CgroupDriver::from_str(&name, false) {
        _ if name.is_empty() => Ok(own),
        Ok(driver) if own.is_none_or(|own| own == driver) => Ok(Some(driver)),
        Ok(_) => bail!("cgroup-driver={name} contradicts --cgroup-driver: give only one of them"),
        Err(_) => bail!("{name:?} is not a cgroup driver: give cgroupfs or systemd"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::component_args::tests::{assert_no_flag_is_ignored, words};

    fn options() -> Options {
        Options {
            node_name: "a".into(),
            node_ips: "192.0.2.1".into(),
            cluster_domain: "cluster.local".into(),
            ..Options::default()
        }
    }

    fn file(body: &str) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        let head = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n";
        std::fs::write(&file, format!("{head}{body}")).unwrap();
        file
    }

    fn with_arguments(line: &str) -> Options {
        let mut options = options();
        options.arguments = words(line);
        options
    }

    #[test]
    fn without_arguments_nothing_changes() {
        let defaults = Config { root_dir: "/d".into(), healthz: None, ..Config::new("a") };
        let found = config(&options(), defaults.clone()).unwrap();
        assert_eq!(format!("{found:?}"), format!("{defaults:?}"));
    }

    #[test]
    fn arguments_beat_settings_which_beat_the_file() {
        let file = file("maxPods: 10\nkubeReserved: {cpu: 100m}\nsystemReserved: {cpu: '1', pid: '5'}\n");
        let mut options = with_arguments(&format!("config={}", file.path().display()));
        let found = |options: &Options| {
            let config = config(options, Config::new("a")).unwrap();
            format!("{} {:?}", config.max_pods, config.reserved)
        };
        assert_eq!(found(&options), r#"10 {"cpu": "1100m", "pid": "5"}"#);
        (options.max_pods, options.system_reserved) = (Some(20), words("cpu=200m memory=1Gi"));
        assert_eq!(found(&options), r#"20 {"cpu": "300m", "memory": "1Gi"}"#);
        options.arguments.extend(words("max-pods=30 kube-reserved="));
        assert_eq!(found(&options), r#"30 {"cpu": "200m", "memory": "1Gi"}"#);
    }

    #[test]
    fn the_file_cannot_set_what_is_managed() {
        for body in ["port: 7", "cgroupRoot: /a", "registerNode: false", "clusterDomain: a", "podLogsDir: /a"]
        {
            let file = file(body);
            let options = with_arguments(&format!("config={}", file.path().display()));
            let error = config(&options, Config::new("a")).unwrap_err().to_string();
            assert!(error.starts_with(body.split(':').next().unwrap()), "{body}: {error}");
        }
    }

    #[test]
    fn the_cgroup_driver_has_three_sources() {
        use CgroupDriver::{Cgroupfs, Systemd};
        let file = file("cgroupDriver: systemd");
        let named = format!("config={}", file.path().display());
        for (own, line, expect) in [
            (None, "", Some(None)),
            (None, "--cgroup-driver=systemd", Some(Some(Systemd))),
            (None, &named, Some(Some(Systemd))),
            (Some(Cgroupfs), &named, Some(Some(Cgroupfs))),
            (Some(Cgroupfs), "cgroup-driver=systemd", None),
            (None, "cgroup-driver=runc", None),
            (None, "cgroup-driver", None),
        ] {
            let mut options = with_arguments(line);
            options.cgroup_driver = own;
            assert_eq!(cgroup_driver(&options).ok(), expect, "{own:?} {line}");
        }
    }

    #[test]
    fn no_flag_is_ignored() {
        let file = file("maxPods: 7");
        let samples = [
            &format!("config={}", file.path().display()),
            "eviction-hard=memory.available<1Gi",
            "eviction-soft-grace-period=memory.available=1m",
            "eviction-soft-grace-period=memory.available=1m eviction-soft=memory.available<1Gi",
            "eviction-minimum-reclaim=memory.available=1Gi",
            "register-with-taints=a:NoSchedule",
            "address=127.0.0.1",
            "healthz-bind-address=127.0.0.2",
            "cluster-dns=10.0.0.1",
            "tls-min-version=VersionTLS13",
            "tls-cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
            "resolv-conf=/r",
            "manifest-url=http://127.0.0.1",
            "manifest-url-header=a:b",
            "cloud-provider=external",
            "pod-manifest-path=/m",
            "image-gc-high-threshold=99",
            "system-reserved=cpu=1",
            "kube-reserved=cpu=1",
            "authorization-mode=AlwaysAllow",
            "feature-gates=PodsAPI=false",
            "cgroup-driver=systemd",
            "read-only-port=0",
            "cpu-cfs-quota-period=10ms",
            "topology-manager-policy=restricted",
            "topology-manager-scope=pod",
            "topology-manager-policy=restricted topology-manager-policy-options=prefer-closest-numa-nodes=true",
            "memory-manager-policy=Static",
            "reserved-memory=0:memory=1Gi",
            "reserved-cpus=0",
            "reserved-cpus=0 cpu-manager-policy=static",
            "reserved-cpus=0 cpu-manager-policy=static cpu-manager-policy-options=full-pcpus-only=true",
            "image-credential-provider-config=/a image-credential-provider-bin-dir=/b image-credential-provider-bin-dir=/c",
            "image-credential-provider-bin-dir=/a image-credential-provider-config=/b image-credential-provider-config=/c",
        ];
        assert_no_flag_is_ignored::<Flags>(&COMPONENT, &samples, |arguments| {
            // The first takes one value only. The others check the host, and set nothing.
            let checks = ["read-only-port", "protect-kernel-defaults", "fail-swap-on"];
            let checks = checks.map(|name| last_value(&arguments, name));
            let options = with_arguments(&arguments.join(" "));
            Ok(format!("{:?} {:?} {checks:?}", config(&options, Config::new("a"))?, cgroup_driver(&options)?))
        });
    }
}
