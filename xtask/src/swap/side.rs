//! One side of the swap test: an API server, a TCP proxy (the gate) in front of it, and the components and
//! hollow nodes that connect through the gate.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::Options;
use crate::bench::testbed::{cpu_seconds, memory_mib};
use crate::run::{command, output, remove_directory, run as execute};

/// How many hollow nodes there are.
pub const NODES: usize = 10;
/// Connections through the gate are cut this often.
const CUT_INTERVAL: Duration = Duration::from_secs(150);
/// The names of the etcd members.
const MEMBERS: [&str; 3] = ["etcd", "etcd-2", "etcd-3"];
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// The API server's advertised address, for the Service `kubernetes`. Upstream rejects a loopback address.
pub const ADVERTISED: &str = "192.0.2.1";

/// The implementation of the part under test. The other parts are the same on both sides.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Implementation {
    Corten,
    Upstream,
}

impl Implementation {
    pub fn name(self) -> &'static str {
        match self {
            Implementation::Corten => "corten",
            Implementation::Upstream => "upstream",
        }
    }
}

pub struct Side {
    pub make: Implementation,
    directory: PathBuf,
    options: Options,
    pub server: u16,
    pub gate: u16,
    /// Each member's client port and peer port.
    etcd: Vec<[u16; 2]>,
    processes: Vec<Process>,
    /// By name, the CPU time of processes that were stopped, and their earlier unexpected exits.
    past: BTreeMap<&'static str, (f64, Vec<String>)>,
    /// The timed steps, with their durations in seconds.
    figures: Vec<Value>,
    begun: Instant,
}

/// A process that is restarted when it exits unexpectedly.
struct Process {
    name: &'static str,
    words: Vec<String>,
    child: Child,
    /// The CPU time of earlier instances, and of this one at the last check.
    used: f64,
    seen: f64,
    /// The unexpected exits of earlier instances.
    ended: Vec<String>,
}

impl Side {
    /// Creates the certificates, and starts all processes.
    pub fn start(make: Implementation, options: &Options) -> Result<Side> {
        let directory = options.out.join(make.name());
        remove_directory(&directory)?;
        std::fs::create_dir_all(directory.join("pki")).context("creating the directory")?;
        let (server, gate) = (port()?, port()?);
        let members = if options.part.embedded(make) { 0 } else { options.members };
        let etcd = (0..members).map(|_| Ok([port()?, port()?])).collect::<Result<Vec<_>>>()?;
        let mut side = Side {
            make,
            directory,
            options: options.clone(),
            server,
            gate,
            etcd,
            processes: Vec::new(),
            past: BTreeMap::new(),
            figures: Vec::new(),
            begun: Instant::now(),
        };
        side.certificates()?;
        for (member, &name) in MEMBERS.iter().enumerate().take(members) {
            let words = side.member(member);
            side.spawn(name, words)?;
        }
        let words = side.api_server(side.is_ours("kube-apiserver"));
        side.spawn("kube-apiserver", words)?;
        side.ready()?;
        let testkit = side.options.testkit.to_string_lossy().into_owned();
        let (listen, to) = (format!("127.0.0.1:{gate}"), format!("127.0.0.1:{server}"));
        let every = CUT_INTERVAL.as_secs().to_string();
        side.spawn(
            "gate",
            strings(&[&testkit, "hollow", "gate", "--listen", &listen, "--to", &to, "--every", &every]),
        )?;
        let mut nodes = strings(&[&testkit, "hollow", "nodes"]);
        nodes.extend((1..=NODES).map(|number| side.path(&format!("hollow-{number}.conf"))));
        side.spawn("nodes", nodes)?;
        for name in ["kube-controller-manager", "kube-scheduler"] {
            let words = side.component(name)?;
            side.spawn(name, words)?;
        }
        Ok(side)
    }

    fn is_ours(&self, component: &str) -> bool {
        self.options.part.is_ours(self.make, component)
    }

    /// A component's command line, without its flags.
    fn program(&self, name: &str, ours: bool) -> Vec<String> {
        if ours {
            vec![self.options.corten.to_string_lossy().into_owned(), name.to_owned()]
        } else if name == "etcd" {
            vec![self.options.etcd.to_string_lossy().into_owned()]
        } else {
            vec![self.options.upstream.join(name).to_string_lossy().into_owned()]
        }
    }

    pub fn path(&self, name: &str) -> String {
        self.directory.join(name).to_string_lossy().into_owned()
    }

    pub fn pki(&self, name: &str) -> String {
        self.path(&format!("pki/{name}"))
    }

    /// A member of etcd, as kubeadm starts it.
    fn member(&self, member: usize) -> Vec<String> {
        let name = MEMBERS.get(member).copied().unwrap_or_default();
        self.member_over(member, self.is_ours("etcd"), &self.path(name))
    }

    fn member_over(&self, member: usize, ours: bool, directory: &str) -> Vec<String> {
        let mut words = self.program("etcd", ours);
        let url = |port: u16| format!("https://127.0.0.1:{port}");
        let name = |member: usize| MEMBERS.get(member).copied().unwrap_or_default();
        let [clients, peers] = self.etcd[member].map(url);
        let cluster: Vec<_> = self
            .etcd
            .iter()
            .enumerate()
            .map(|(n, [_, peers])| format!("{}={}", name(n), url(*peers)))
            .collect();
        for (flag, value) in [
            ("name", name(member).to_owned()),
            ("data-dir", directory.to_owned()),
            ("listen-client-urls", clients.clone()),
            ("advertise-client-urls", clients),
            ("listen-peer-urls", peers.clone()),
            ("initial-advertise-peer-urls", peers),
            ("initial-cluster", cluster.join(",")),
            ("client-cert-auth", "true".to_owned()),
            ("peer-client-cert-auth", "true".to_owned()),
            ("trusted-ca-file", self.pki("ca.crt")),
            ("peer-trusted-ca-file", self.pki("ca.crt")),
            ("cert-file", self.pki("etcd.crt")),
            ("key-file", self.pki("etcd.key")),
            ("peer-cert-file", self.pki("etcd.crt")),
            ("peer-key-file", self.pki("etcd.key")),
        ] {
            words.push(format!("--{flag}={value}"));
        }
        words
    }

    /// The same flags for both implementations, as kubeadm sets them, except for the storage location.
    fn api_server(&self, ours: bool) -> Vec<String> {
        let mut words = self.program("kube-apiserver", ours);
        if self.etcd.is_empty() {
            words.push(format!("--data-dir={}", self.path("store")));
        } else {
            let members: Vec<_> =
                self.etcd.iter().map(|[port, _]| format!("https://127.0.0.1:{port}")).collect();
            words.push(format!("--etcd-servers={}", members.join(",")));
            for (flag, file) in
                [("cafile", "ca.crt"), ("certfile", "etcd-client.crt"), ("keyfile", "etcd-client.key")]
            {
                words.push(format!("--etcd-{flag}={}", self.pki(file)));
            }
        }
        words.extend(self.options.part.flags().iter().map(|flag| (*flag).to_owned()));
        for (flag, value) in [
            ("bind-address", "127.0.0.1".to_owned()),
            ("advertise-address", ADVERTISED.to_owned()),
            ("secure-port", self.server.to_string()),
            ("tls-cert-file", self.pki("apiserver.crt")),
            ("tls-private-key-file", self.pki("apiserver.key")),
            ("client-ca-file", self.pki("ca.crt")),
            ("requestheader-client-ca-file", self.pki("front-proxy-ca.crt")),
            ("requestheader-allowed-names", "front-proxy-client".to_owned()),
            ("requestheader-username-headers", "X-Remote-User".to_owned()),
            ("requestheader-group-headers", "X-Remote-Group".to_owned()),
            ("requestheader-extra-headers-prefix", "X-Remote-Extra-".to_owned()),
            ("authorization-mode", "Node,RBAC".to_owned()),
            ("enable-admission-plugins", "NodeRestriction".to_owned()),
            ("allow-privileged", "true".to_owned()),
            ("service-cluster-ip-range", "10.96.0.0/12".to_owned()),
            ("service-account-issuer", "https://kubernetes.default.svc.cluster.local".to_owned()),
            ("service-account-key-file", self.pki("sa.pub")),
            ("service-account-signing-key-file", self.pki("sa.key")),
        ] {
            words.push(format!("--{flag}={value}"));
        }
        words
    }

    /// The flags that kubeadm sets: no tuning, only paths and addresses.
    fn component(&self, name: &str) -> Result<Vec<String>> {
        let config = self.path(&format!("{name}.conf"));
        let mut words = self.program(name, self.is_ours(name));
        for flag in ["kubeconfig", "authentication-kubeconfig", "authorization-kubeconfig"] {
            words.push(format!("--{flag}={config}"));
        }
        words.push("--bind-address=127.0.0.1".to_owned());
        words.push("--leader-elect=true".to_owned());
        words.push(format!("--secure-port={}", port()?));
        if name == "kube-controller-manager" {
            words.push("--use-service-account-credentials=true".to_owned());
            words.push(format!("--controllers={}", self.options.controllers));
            for (flag, file) in [
                ("root-ca-file", "ca.crt"),
                ("service-account-private-key-file", "sa.key"),
                ("cluster-signing-cert-file", "ca.crt"),
                ("cluster-signing-key-file", "ca.key"),
            ] {
                words.push(format!("--{flag}={}", self.pki(file)));
            }
        }
        Ok(words)
    }

    fn log(&self, name: &str) -> Result<File> {
        let path = self.path(&format!("{name}.log"));
        OpenOptions::new().create(true).append(true).open(&path).with_context(|| format!("opening {path}"))
    }

    fn launch(&self, name: &str, words: &[String]) -> Result<Child> {
        let [program, args @ ..] = words else { bail!("{name} has no program") };
        let log = self.log(name)?;
        let mut command = Command::new(program);
        command.args(args).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        command.spawn().with_context(|| format!("starting {program}"))
    }

    fn spawn(&mut self, name: &'static str, words: Vec<String>) -> Result<()> {
        let child = self.launch(name, &words)?;
        self.processes.push(Process { name, words, child, used: 0.0, seen: 0.0, ended: Vec::new() });
        Ok(())
    }

    /// Restarts processes that have exited, and records that. Called while the script waits.
    fn restart_exited(&mut self) -> Result<()> {
        for index in 0..self.processes.len() {
            let process = &mut self.processes[index];
            if let Some(status) = process.child.try_wait()? {
                process.used += std::mem::take(&mut process.seen);
                process.ended.push(format!("{status} after {} s", self.begun.elapsed().as_secs()));
                let (name, words) = (process.name, process.words.clone());
                self.say(&format!("{name} exited unexpectedly: {status}"));
                let child = self.launch(name, &words)?;
                self.processes[index].child = child;
            } else if let Ok(seen) = cpu_seconds(process.child.id()) {
                process.seen = seen;
            }
        }
        Ok(())
    }

    /// Stops the API server with a signal, and restarts it.
    pub fn restart_server(&mut self, signal: &str) -> Result<()> {
        let begin = Instant::now();
        let words = self.end("kube-apiserver", signal)?;
        let down = begin.elapsed();
        self.spawn("kube-apiserver", words)?;
        self.ready()?;
        self.figure(&format!("API server stopped by {signal}"), down);
        self.figure(&format!("API server ready again after {signal}"), begin.elapsed());
        Ok(())
    }

    /// Replaces the API server with the other implementation's, over the same etcd.
    pub fn serve_with(&mut self, make: Implementation) -> Result<()> {
        self.end("kube-apiserver", "TERM")?;
        self.say(&format!("the API server is now that of {}", make.name()));
        let words = self.api_server(make == Implementation::Corten);
        self.spawn("kube-apiserver", words)?;
        self.ready()
    }

    /// Kills a member of etcd without warning, and starts it again after a moment.
    pub fn kill_member(&mut self, member: usize) -> Result<()> {
        let name = MEMBERS.get(member).copied().context("there is no such member")?;
        let words = self.end(name, "KILL")?;
        std::thread::sleep(Duration::from_secs(2));
        self.say(&format!("{name} was killed and starts again"));
        self.spawn(name, words)
    }

    /// Starts this implementation's etcd over a directory, in place of the stopped one.
    pub fn store_with(&mut self, make: Implementation, directory: &str) -> Result<()> {
        let words = self.member_over(0, make == Implementation::Corten, directory);
        self.spawn("etcd", words)?;
        let begin = Instant::now();
        while let Err(error) = self.etcdctl(&["--user", "nobody:x", "get", "x"]) {
            let text = format!("{error:#}");
            if text.contains("authentication") {
                return Ok(());
            }
            if begin.elapsed() > READY_TIMEOUT {
                return Err(error.context("waiting for etcd"));
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        Ok(())
    }

    /// Restarts a stopped process.
    pub fn resume(&mut self, name: &'static str, words: Vec<String>) -> Result<()> {
        self.spawn(name, words)?;
        self.ready()
    }

    /// Runs upstream's etcdctl, from the directory of its etcd.
    pub fn etcdctl(&self, args: &[&str]) -> Result<String> {
        let mut command = Command::new(self.options.etcd.with_file_name("etcdctl"));
        let endpoints: Vec<_> =
            self.etcd.iter().map(|[port, _]| format!("https://127.0.0.1:{port}")).collect();
        command.args(["--endpoints", &endpoints.join(","), "--command-timeout=60s", "--dial-timeout=20s"]);
        command.args(["--cacert", &self.pki("ca.crt")]);
        command.args(["--cert", &self.pki("etcd-client.crt"), "--key", &self.pki("etcd-client.key")]);
        output(command.args(args).stderr(Stdio::piped()))
    }

    /// An implementation's etcdutl. Upstream's is in the directory of its etcd.
    pub fn etcdutl(&self, make: Implementation) -> Command {
        match make {
            Implementation::Corten => {
                let mut command = Command::new(&self.options.corten);
                command.arg("etcdutl");
                command
            }
            Implementation::Upstream => Command::new(self.options.etcd.with_file_name("etcdutl")),
        }
    }

    /// The flags for restoring a snapshot into a single member.
    pub fn membership(&self) -> Vec<String> {
        let peers =
            self.etcd.first().map(|[_, port]| format!("https://127.0.0.1:{port}")).unwrap_or_default();
        vec![
            "--name=etcd".to_owned(),
            format!("--initial-cluster=etcd={peers}"),
            format!("--initial-advertise-peer-urls={peers}"),
        ]
    }

    /// How many members the etcd of this side has.
    pub fn members(&self) -> usize {
        self.etcd.len()
    }

    /// Stops a process with a signal, and returns its command line.
    pub fn end(&mut self, name: &str, signal: &str) -> Result<Vec<String>> {
        let index = self.processes.iter().position(|process| process.name == name);
        let mut process = self.processes.remove(index.with_context(|| format!("there is no {name}"))?);
        let used = process.used + cpu_seconds(process.child.id())?;
        let past = self.past.entry(process.name).or_default();
        past.0 += used;
        past.1.append(&mut process.ended);
        execute(&mut command("kill", &["-s", signal, &process.child.id().to_string()]))?;
        process.child.wait().with_context(|| format!("waiting for {name} to exit"))?;
        Ok(process.words)
    }

    /// Waits until the API server says that it is ready.
    fn ready(&mut self) -> Result<()> {
        let begin = Instant::now();
        while self.kubectl(&["get", "--raw", "/readyz"]).is_err() {
            if begin.elapsed() > READY_TIMEOUT {
                bail!("the API server is not ready after {} s", READY_TIMEOUT.as_secs());
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        Ok(())
    }

    /// Waits, and keeps everything running meanwhile.
    pub fn rest(&mut self, time: Duration) -> Result<()> {
        let begin = Instant::now();
        self.restart_exited()?;
        while let Some(left) = time.checked_sub(begin.elapsed()).filter(|left| !left.is_zero()) {
            std::thread::sleep(left.min(Duration::from_secs(1)));
            self.restart_exited()?;
        }
        Ok(())
    }

    /// Runs kubectl, and returns its output.
    pub fn kubectl(&self, args: &[&str]) -> Result<String> {
        output(self.kubectl_command().args(args))
    }

    fn kubectl_command(&self) -> Command {
        let mut command = Command::new(&self.options.kubectl);
        command.args(["--kubeconfig", &self.path("admin.conf"), "--cache-dir", &self.path("cache")]);
        command
    }

    /// Reads something as JSON.
    pub fn get(&self, args: &[&str]) -> Result<Value> {
        let mut words = vec!["get", "-o", "json"];
        words.extend(args);
        serde_json::from_str(&self.kubectl(&words)?).context("reading what kubectl printed")
    }

    /// `kubectl apply` of a few objects.
    pub fn apply(&self, objects: &[Value]) -> Result<()> {
        self.give(&["apply", "-f", "-"], objects)
    }

    /// Server-side, under a manager's name.
    pub fn apply_as(&self, manager: &str, objects: &[Value]) -> Result<()> {
        self.give(&["apply", "--server-side", "--field-manager", manager, "-f", "-"], objects)
    }

    pub fn create(&self, objects: &[Value]) -> Result<()> {
        self.give(&["create", "-f", "-"], objects)
    }

    fn give(&self, args: &[&str], objects: &[Value]) -> Result<()> {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string();
        let mut command = self.kubectl_command();
        // kubectl's client-side validation is not under test, and needs schemas that a freshly started server
        // lacks.
        command
            .args(args)
            .arg("--validate=false")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut child = command.spawn().context("starting kubectl")?;
        child.stdin.take().context("kubectl has no stdin")?.write_all(list.as_bytes())?;
        let output = child.wait_with_output().context("waiting for kubectl")?;
        if !output.status.success() {
            bail!("kubectl {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr));
        }
        Ok(())
    }

    pub fn say(&self, what: &str) {
        println!("[{:>8} {:>4} s] {what}", self.make.name(), self.begun.elapsed().as_secs());
    }

    /// Records how long a step took.
    pub fn figure(&mut self, what: &str, time: Duration) {
        self.say(&format!("{what}: {:.1} s", time.as_secs_f64()));
        self.figures.push(json!({"what": what, "seconds": time.as_secs_f64()}));
    }

    /// Saves the state of all objects, and each process's resource usage.
    pub fn save_results(&mut self) -> Result<()> {
        let mut used = Vec::new();
        for process in &self.processes {
            let id = process.child.id();
            let (resident, anonymous) = memory_mib(id)?;
            let (before, ended) = self.past.get(process.name).cloned().unwrap_or_default();
            let (seconds, ended) =
                (before + process.used + cpu_seconds(id)?, [&ended[..], &process.ended].concat());
            used.push(json!({
                "name": process.name, "processorSeconds": seconds,
                "residentMiB": resident, "anonymousMiB": anonymous, "ended": ended,
            }));
        }
        let kinds = self.kubectl(&["api-resources", "--verbs=list", "-o", "name"])?;
        let kinds: Vec<&str> = kinds.lines().filter(|kind| *kind != "events.events.k8s.io").collect();
        // Write the figures first, because they cannot be recovered.
        self.write("figures.json", &json!({"processes": used, "figures": self.figures, "resources": kinds}))?;
        let state = self.get(&[&kinds.join(","), "--all-namespaces", "--show-managed-fields"])?;
        self.write("state.json", &state)
    }

    fn write(&self, name: &str, value: &Value) -> Result<()> {
        let path = self.path(name);
        std::fs::write(&path, serde_json::to_string_pretty(value)?).with_context(|| format!("writing {path}"))
    }

    /// Stops all processes, in reverse start order.
    pub fn stop(&mut self) {
        while let Some(mut process) = self.processes.pop() {
            // It may have exited already.
            let _ = process.child.kill();
            let _ = process.child.wait();
        }
    }
}

impl Drop for Side {
    fn drop(&mut self) {
        self.stop();
    }
}

fn strings(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

fn port() -> Result<u16> {
    Ok(TcpListener::bind("127.0.0.1:0").context("finding a free port")?.local_addr()?.port())
}

/// The log of a component on a side.
pub fn log_of(out: &Path, make: Implementation, name: &str) -> Result<String> {
    let path = out.join(make.name()).join(format!("{name}.log"));
    std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))
}
