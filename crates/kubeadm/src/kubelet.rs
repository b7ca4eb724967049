//! The kubelet's configuration, and starting and stopping it: as a systemd service, or else as a process.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use api::core::v1::Taint;
use nix::sys::signal::Signal;
use serde_json::{Map, Value, json};

use crate::config::{Cluster, KUBELET_VERSION, Node};
use crate::host::{Host, KUBELET_CONFIG, KUBELET_FLAGS, MANIFESTS_DIR, PKI_DIR};

const UNIT: &str = "/etc/systemd/system/kubelet.service";
const UNIT_HEADER: &str = "# Written by corten kubeadm, and removed by its reset.\n";
const PID_FILE: &str = "/run/kubeadm-kubelet.pid";
const LOG_FILE: &str = "/var/log/kubelet.log";
const SYSTEMD_RESOLV_CONF: &str = "/run/systemd/resolve/resolv.conf";
const ARGUMENTS: [&str; 4] = [
    "kubelet",
    "--bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf",
    "--kubeconfig=/etc/kubernetes/kubelet.conf",
    "--config=/var/lib/kubelet/config.yaml",
];

/// The configuration that all kubelets share. Each of the user's top-level fields replaces the default.
pub fn shared_config(cluster: &Cluster, given: Map<String, Value>, cgroup_driver: &str) -> Result<Value> {
    let mut config = json!({
        "apiVersion": KUBELET_VERSION,
        "kind": "KubeletConfiguration",
        "cgroupDriver": cgroup_driver,
        "clusterDNS": [cluster.service_address(10)?],
        "clusterDomain": cluster.networking.dns_domain,
        "rotateCertificates": true,
        "staticPodPath": MANIFESTS_DIR,
    });
    given.into_iter().for_each(|(name, value)| config[name] = value);
    let mut section = &mut config;
    for name in ["authentication", "x509"] {
        section = &mut section[name];
        ensure!(section.is_null() || section.is_object(), "the kubelet's {name} must be an object");
    }
    if section["clientCAFile"].is_null() {
        section["clientCAFile"] = format!("{PKI_DIR}/ca.crt").into();
    }
    Ok(config)
}

/// The flags of this node's kubelet.
pub fn flags(node: &Node, is_control_plane: bool) -> Result<Vec<String>> {
    let mut flags = vec![format!("--hostname-override={}", node.name), format!("--node-ip={}", node.address)];
    let text = |it: &Taint| format!("{}={}:{}", it.key, it.value.as_deref().unwrap_or_default(), it.effect);
    let taints: Vec<String> = match &node.taints {
        Some(given) => given.iter().map(text).collect(),
        None => is_control_plane
            .then(|| "node-role.kubernetes.io/control-plane:NoSchedule".to_owned())
            .into_iter()
            .collect(),
    };
    flags.extend((!taints.is_empty()).then(|| format!("--register-with-taints={}", taints.join(","))));
    flags.extend(node.kubelet_args.iter().map(|it| format!("--{}={}", it.name, it.value)));
    let is_plain = |flag: &String| !flag.contains(|it: char| it.is_whitespace() || "\"'\\$`".contains(it));
    ensure!(flags.iter().all(is_plain), "kubeletExtraArgs cannot have spaces, quotes, `\\` or `$`");
    Ok(flags)
}

/// Writes the kubelet's files. From here on, `reset` treats the machine as kubeadm's.
pub fn configure(
    host: &Host,
    node: &Node,
    flags: &[String],
    config: Value,
    cgroup_driver: &str,
) -> Result<()> {
    let config = local_config(host, config, &node.cri_socket, cgroup_driver)?;
    host.write(KUBELET_FLAGS, &format!("KUBELET_KUBEADM_ARGS=\"{}\"\n", flags.join(" ")), 0o644)?;
    host.write(KUBELET_CONFIG, &config, 0o644)?;
    std::fs::create_dir_all(host.path(MANIFESTS_DIR)).with_context(|| format!("creating {MANIFESTS_DIR}"))
}

/// The flags that [`configure`] has written.
pub fn saved_flags(host: &Host) -> Result<Vec<String>> {
    let text = host.read(KUBELET_FLAGS)?;
    let line = text.lines().find_map(|line| line.trim().strip_prefix("KUBELET_KUBEADM_ARGS="));
    let line = line.with_context(|| format!("{KUBELET_FLAGS} does not set KUBELET_KUBEADM_ARGS"))?;
    Ok(line.trim_matches(['"', '\'']).split_whitespace().map(str::to_owned).collect())
}

/// The text of this machine's configuration file, from the shared configuration.
pub fn local_config(host: &Host, mut config: Value, cri_socket: &str, cgroup_driver: &str) -> Result<String> {
    config["containerRuntimeEndpoint"] = cri_socket.into();
    config["cgroupDriver"] = cgroup_driver.into();
    // The stub resolver on 127.0.0.53 cannot be reached from a pod.
    if config["resolvConf"].is_null() && host.path(SYSTEMD_RESOLV_CONF).exists() {
        config["resolvConf"] = SYSTEMD_RESOLV_CONF.into();
    }
    crate::yaml::to_string(&config)
}

fn has_systemd(host: &Host) -> bool {
    host.path("/run/systemd/system").is_dir()
}

fn systemctl(arguments: &[&str]) -> Result<String> {
    let output = Command::new("systemctl").args(arguments).output().context("running systemctl")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "systemctl {}: {}", arguments.join(" "), stderr.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Whether there is a kubelet service that would ignore kubeadm's files.
pub fn has_unsuitable_unit(host: &Host) -> bool {
    has_systemd(host)
        && systemctl(&["cat", "kubelet.service"]).is_ok_and(|unit| !unit.contains(KUBELET_FLAGS))
}

fn unit(program: &str) -> String {
    format!(
        "{UNIT_HEADER}[Unit]\nDescription=kubelet (Corten)\nWants=network-online.target\n\
         After=network-online.target containerd.service\nStartLimitIntervalSec=0\n\n\
         [Service]\nEnvironmentFile={KUBELET_FLAGS}\nEnvironmentFile=-/etc/default/kubelet\n\
         ExecStart={:?} {} $KUBELET_KUBEADM_ARGS $KUBELET_EXTRA_ARGS\nRestart=always\nRestartSec=2\n\n\
         [Install]\nWantedBy=multi-user.target\n",
        program.replace('%', "%%"),
        ARGUMENTS.join(" ")
    )
}

/// Runs a new node's kubelet, and then `steps`.
pub async fn start_then<T>(
    host: &Host,
    flags: &[String],
    steps: impl Future<Output = Result<T>>,
) -> Result<T> {
    run_then(host, flags, steps).await.with_context(|| {
        let log = log_name(host);
        format!("the node did not start; see {log} and /var/log/pods, and run `kubeadm reset` before the next attempt")
    })
}

pub fn log_name(host: &Host) -> &'static str {
    if has_systemd(host) { "`journalctl -u kubelet`" } else { LOG_FILE }
}

/// Whether kubeadm can stop and start the kubelet.
pub fn is_managed(host: &Host) -> bool {
    has_systemd(host) || host.path(PID_FILE).exists()
}

/// Runs the kubelet, and then `steps`. Without systemd, they fail at once if the kubelet exits.
pub async fn run_then<T>(host: &Host, flags: &[String], steps: impl Future<Output = Result<T>>) -> Result<T> {
    if has_systemd(host) {
        // A unit from a package, or the user's own, is used as it is.
        if has_own_unit(host) || systemctl(&["cat", "kubelet.service"]).is_err() {
            host.write(UNIT, &unit(&host.program.to_string_lossy()), 0o644)?;
            systemctl(&["daemon-reload"])?;
        }
        systemctl(&["enable", "kubelet.service"])?;
        systemctl(&["restart", "kubelet.service"])?;
        return steps.await;
    }
    eprintln!("warning: systemd is not running, so nothing restarts the kubelet after a crash or a reboot");
    let log = std::fs::File::options().create(true).append(true).open(host.path(LOG_FILE));
    let log = log.with_context(|| format!("opening {LOG_FILE}"))?;
    let mut command = Command::new(&host.program);
    command.arg0("corten").args(ARGUMENTS).args(flags).current_dir("/").process_group(0);
    command.env(linux::log_file::PATH_VARIABLE, host.path(LOG_FILE));
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    let mut child = tokio::process::Command::from(command).spawn().context("starting the kubelet")?;
    host.write(PID_FILE, &child.id().unwrap_or_default().to_string(), 0o644)?;
    tokio::select! {
        biased;
        outcome = steps => outcome,
        _ = child.wait() => {
            let log = host.read(LOG_FILE).unwrap_or_default();
            Err(anyhow::anyhow!("the kubelet exited: {}", log.lines().last().unwrap_or_default()))
        }
    }
}

fn has_own_unit(host: &Host) -> bool {
    host.read(UNIT).is_ok_and(|text| text.starts_with(UNIT_HEADER))
}

/// Stops the kubelet, and removes its unit if kubeadm wrote that.
pub async fn remove(host: &Host) -> Result<()> {
    stop(host).await?;
    if has_systemd(host) && has_own_unit(host) {
        systemctl(&["disable", "kubelet.service"])?;
        host.remove(UNIT)?;
        systemctl(&["daemon-reload"])?;
    }
    host.remove(PID_FILE)
}

/// Its containers keep running.
pub async fn stop(host: &Host) -> Result<()> {
    if has_systemd(host) && systemctl(&["cat", "kubelet.service"]).is_ok() {
        systemctl(&["stop", "kubelet.service"])?;
    }
    let pid = host.read(PID_FILE).ok().and_then(|text| text.parse().ok());
    if let Some(process) = pid.and_then(|pid| linux::process::Pidfd::open(pid).ok()) {
        // The PID may belong to another program by now.
        let line = std::fs::read_to_string(format!("/proc/{}/cmdline", process.pid())).unwrap_or_default();
        if line.contains(&ARGUMENTS.join("\0")) && process.signal(Signal::SIGTERM)? {
            process.ended().await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn given_taints_replace_the_default() {
        let (_, node) = crate::config::tests::sample();
        let own = Taint { key: "a".to_owned(), effect: "NoExecute".to_owned(), ..Taint::default() };
        for (taints, is_control_plane, expect) in [
            (None, true, Some("node-role.kubernetes.io/control-plane:NoSchedule")),
            (None, false, None),
            (Some(vec![]), true, None),
            (Some(vec![own]), true, Some("a=:NoExecute")),
        ] {
            let flags = flags(&Node { taints, ..node.clone() }, is_control_plane).unwrap();
            assert_eq!(flags.iter().find_map(|it| it.strip_prefix("--register-with-taints=")), expect);
        }
    }

    #[test]
    fn the_users_fields_replace_defaults_but_keep_the_ca() {
        let (cluster, _) = crate::config::tests::sample();
        let with = |given: Value| shared_config(&cluster, given.as_object().unwrap().clone(), "cgroupfs");
        let config = with(json!({"clusterDNS": ["10.0.0.2"], "authentication": {"anonymous": {}}})).unwrap();
        assert_eq!(config["clusterDNS"], json!(["10.0.0.2"]));
        assert_eq!(config["authentication"]["x509"]["clientCAFile"], "/etc/kubernetes/pki/ca.crt");
        assert!(with(json!({"authentication": {"x509": 7}})).is_err());
    }
}
