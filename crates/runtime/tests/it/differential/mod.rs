//! Gives the built-in runtime, with crun or runc, and containerd with runc the same generated containers, and
//! compares what their first process and an exec'd one see. `CORTEN_SEED=N` runs one case.

mod cases;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cri::containerd::{self, Images};
use cri::v1;
use nix::sys::stat::{Mode, umask};
use serde_json::{Value, json};

use self::cases::Case;
use crate::fixture::{self, Fixture, eventually, texts, write_program};

const PERL: &str = "/usr/bin/perl";

/// The probe's lines, or why the container did not start.
type Outcome = Result<BTreeSet<String>, String>;

#[test]
fn containers_are_the_same_as_under_containerd() {
    if fixture::has_programs(&["containerd", "ctr", "crun", PERL]) {
        fixture::with_crun(compare);
    }
}

async fn compare(node: Fixture) {
    let count = if prerequisites::is_full_run() { 300 } else { 16 };
    let seeds = std::env::var("CORTEN_SEED").map_or(0..=count - 1, |seed| {
        let seed = seed.parse().unwrap();
        seed..=seed
    });
    let cases: Vec<Case> = seeds.map(cases::generate).collect();
    let archive = node.path("cases.tar");
    write_archive(&archive, &cases);
    node.images().import(&archive).await.unwrap();

    let mut config = containerd::Config::below(&node.path("containerd"));
    (config.cni_bin_dir, config.cni_conf_dir) = (node.path("cni"), node.path("cni"));
    write_program(&node.path("cni/loopback"), r#"cat >/dev/null; echo '{"cniVersion": "0.3.1"}'"#);
    let pause = node.path("pause.tar");
    oci::pause(&config.sandbox_image).unwrap().write_to(&pause).unwrap();
    let run_all = async |client: cri::Client| {
        for archive in [&pause, &archive] {
            Images::new(&config).import(archive).await.unwrap();
        }
        let mut ours = Subject::new(&node, node.client.clone(), "builtin");
        let mut theirs = Subject::new(&node, client, "reference");
        let (mut report, mut started) = (String::new(), 0);
        for case in &cases {
            let outcomes = tokio::join!(ours.run(case, case.handler), theirs.run(case, ""));
            started += usize::from(outcomes.0.is_ok());
            report.extend(differences(case, outcomes));
        }
        for (id, _) in theirs.pods.values() {
            theirs.client.stop_pod_sandbox(id).await.unwrap();
            theirs.client.remove_pod_sandbox(id).await.unwrap();
        }
        (report, started)
    };
    let (report, started) = containerd::run_during(&config, run_all).await.unwrap();
    node.finish().await;
    assert!(report.is_empty(), "{report}");
    assert!(2 * started >= cases.len(), "only {started} of {} containers have started", cases.len());
}

fn differences(case: &Case, outcomes: (Outcome, Outcome)) -> Option<String> {
    let lines = match outcomes {
        (Err(_), Err(_)) => return None,
        (Ok(ours), Ok(theirs)) if ours == theirs => return None,
        (Ok(ours), Ok(theirs)) => {
            let only_ours = ours.difference(&theirs).map(|line| format!("  built-in:   {line}\n"));
            only_ours.chain(theirs.difference(&ours).map(|line| format!("  containerd: {line}\n"))).collect()
        }
        // Only crun creates a mount point, or the working directory, inside a read-only volume.
        (Ok(_), Err(error)) if error.contains("mkdir") && error.contains("read-only file system") => {
            return None;
        }
        (Err(error), _) => format!("  only the built-in runtime fails: {error}\n"),
        (_, Err(error)) => format!("  only containerd fails: {error}\n"),
    };
    let Case { seed, handler, image_config, container, .. } = case;
    let mut container = container.clone();
    let show = |pair: v1::KeyValue| format!("{}={}", pair.key, String::from_utf8_lossy(&pair.value));
    let variables: Vec<String> = container.envs.drain(..).map(show).collect();
    let input = format!("  image: {image_config}\n  variables: {variables:?}\n  {container:?}");
    Some(format!("seed {seed}, handler {handler:?}\n{lines}{input}\n"))
}

/// Leaves out what differs between crun and runc and means nothing to a program.
fn normalize(case: &Case, line: &str) -> Option<String> {
    let is_kernels = |path: &str| ["/proc/", "/sys/"].iter().any(|prefix| path.starts_with(prefix));
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        // Each masks these paths in its own way.
        ["mount", path @ ("/proc/kcore" | "/proc/keys"), ..] => Some(format!("mount {path}")),
        ["mount", path, kind, options, ..] if matches!(path, "/" | "/dev/console") || is_kernels(path) => {
            Some(format!("mount {path} {kind} {}", &options[..2]))
        }
        // runc leaves it out if the kernel has no `/proc/kcore`.
        ["entry", "/dev/core", ..] => None,
        // Older versions of crun give the container's own device to its user.
        ["entry", "/dev/null", mode, _, "device", number] => Some(format!("entry /dev/null {mode} {number}")),
        // containerd 1.6 gives the image's user the memberships of root. The kubelet always names a user.
        ["groups", ..] if case.takes_user_from_image() => None,
        // The C library reserves the signals above 31.
        ["SigIgn:", mask] => {
            Some(format!("SigIgn: {}", u64::from_str_radix(mask, 16).unwrap() & 0x7fff_ffff))
        }
        // crun sets the sticky bit on the parents of mount points.
        _ => Some(line.replace(" 41755 ", " 40755 ")),
    }
}

/// One of the two runtimes.
struct Subject<'a> {
    node: &'a Fixture,
    client: cri::Client,
    dir: PathBuf,
    /// By their handler, and whether they use the host's namespaces.
    pods: BTreeMap<(&'static str, bool), (String, v1::PodSandboxConfig)>,
}

impl<'a> Subject<'a> {
    fn new(node: &'a Fixture, client: cri::Client, name: &str) -> Subject<'a> {
        fs::create_dir(node.path(name)).unwrap();
        Subject { node, client, dir: node.path(name), pods: BTreeMap::new() }
    }

    async fn pod(&mut self, handler: &'static str, is_host: bool) -> (String, v1::PodSandboxConfig) {
        if !self.pods.contains_key(&(handler, is_host)) {
            let mut config = self.node.pod_config(&format!("pod-{handler}-{is_host}"));
            config.hostname = if is_host { "" } else { "web" }.into();
            config.log_directory = self.dir.to_str().unwrap().into();
            config.dns_config =
                Some(v1::DnsConfig { servers: vec!["192.0.2.53".into()], ..Default::default() });
            let context = config.linux.get_or_insert_default().security_context.get_or_insert_default();
            (context.privileged, context.namespace_options) = (true, Some(cases::namespace_options(is_host)));
            let id = self.client.run_pod_sandbox(config.clone(), handler).await.unwrap();
            self.pods.insert((handler, is_host), (id, config));
        }
        self.pods[&(handler, is_host)].clone()
    }

    async fn run(&mut self, case: &Case, handler: &'static str) -> Outcome {
        // Both subjects get here before either waits. containerd has the umask 022, as under systemd.
        let volumes = self.dir.join("volumes");
        umask(Mode::from_bits_truncate(0o022));
        cases::create_volumes(&volumes);
        umask(Mode::from_bits_truncate(case.daemon_umask));
        let mut config = case.container.clone();
        let mounts = config.mounts.iter_mut().map(|mount| &mut mount.host_path);
        for path in mounts.chain(config.devices.iter_mut().map(|device| &mut device.host_path)) {
            *path = volumes.join(&path).to_str().unwrap().into();
        }
        let (pod, pod_config) = self.pod(handler, case.uses_host_namespaces).await;
        let outcome = match self.client.create_container(&pod, config, pod_config).await {
            Ok(id) => {
                let outcome = self.observe(case, &id).await;
                self.client.stop_container(&id, Duration::ZERO).await.unwrap();
                self.client.remove_container(&id).await.unwrap();
                outcome
            }
            Err(error) => Err(error.to_string()),
        };
        linux::mount::unmount_lazily(&volumes).unwrap();
        outcome
    }

    async fn observe(&self, case: &Case, id: &str) -> Outcome {
        self.client.start_container(id).await.map_err(|error| error.to_string())?;
        let log = self.dir.join(&case.container.log_path);
        let first = eventually("the probe ends", async || {
            let state = self.client.container_status(id).await.unwrap().state();
            let lines = texts(&log);
            match lines.last() {
                Some(last) if last == "end" => Some(Ok(lines)),
                _ => (state == v1::ContainerState::ContainerExited).then(|| Err(lines.join("\n"))),
            }
        })
        .await?;
        let command = ["/probe/perl", "/probe/probe.pl", "exec"].map(String::from);
        let second = match self.client.exec_sync(id, &command, Duration::ZERO).await {
            Ok(output) => String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
            Err(error) => error.to_string(),
        };
        let image = self.client.image_status(&case.image).await.unwrap().unwrap();
        let mut all =
            BTreeSet::from([format!("the image's user is {:?} or {:?}", image.uid, image.username)]);
        all.extend(first.iter().filter_map(|line| normalize(case, line)));
        all.extend(
            second.lines().filter_map(|line| normalize(case, line)).map(|line| format!("exec: {line}")),
        );
        Ok(all)
    }
}

/// An archive as `docker save` writes it. All images share the layer with the probe.
fn write_archive(path: &Path, cases: &[Case]) {
    let mut archive = tar::Builder::new(fs::File::create(path).unwrap());
    let mut append = |name: &str, bytes: &[u8]| {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o644);
        archive.append_data(&mut header, name, bytes).unwrap();
    };
    let parts = |image: &oci::Image| {
        let (config, layer) = image.blobs();
        (serde_json::from_slice::<Value>(&config).unwrap(), layer)
    };
    let probe = oci::Image::new("probe").program(Path::new(PERL), "/probe/perl").unwrap();
    let (probe_config, probe_layer) = parts(&probe.file("/probe/probe.pl", include_str!("probe.pl"), 0o644));
    append("probe.tar", &probe_layer);
    let mut manifest = Vec::new();
    for case in cases {
        let (mut config, layer) = parts(&case.layer);
        config["rootfs"]["diff_ids"] =
            json!([probe_config["rootfs"]["diff_ids"][0], config["rootfs"]["diff_ids"][0]]);
        (config["config"], config["history"]) = (case.image_config.clone(), json!([{}, {}]));
        let (config_name, layer_name) = (format!("{}.json", case.seed), format!("{}.tar", case.seed));
        append(&config_name, config.to_string().as_bytes());
        append(&layer_name, &layer);
        manifest.push(
            json!({"Config": config_name, "RepoTags": [case.image], "Layers": ["probe.tar", layer_name]}),
        );
    }
    append("manifest.json", json!(manifest).to_string().as_bytes());
    archive.finish().unwrap();
}
