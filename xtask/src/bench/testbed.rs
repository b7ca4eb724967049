//! The benchmarks' environment: a data directory, the cluster in it, standalone components that use its
//! certificates, and the load generator.

use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::run::{command, output, remove_directory, run as execute};

/// The release build of `corten`.
pub const PROGRAM: &str = "target/release/corten";
pub const TESTKIT: &str = "target/release/testkit";
/// A CIDR that is large enough for the 500 nodes of some benchmarks. Nodes without a pod CIDR would be
/// unrealistic.
const PODS: [&str; 2] = ["--cluster-cidr", "10.192.0.0/12"];
/// Clock ticks per second, on every Linux that Rust runs on.
pub const TICKS: f64 = 100.0;

pub struct Testbed {
    program: PathBuf,
    directory: PathBuf,
    port: u16,
}

impl Testbed {
    /// `program` is a `corten` binary.
    pub fn new(program: PathBuf) -> Result<Testbed> {
        let directory = std::env::temp_dir().join(format!("corten-bench-{}", std::process::id()));
        let port = TcpListener::bind("127.0.0.1:0").context("finding a free port")?.local_addr()?.port();
        Ok(Testbed { program, directory, port })
    }

    fn corten(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(args);
        command
    }

    /// A path in the data directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn data_dir(&self) -> String {
        self.directory.to_string_lossy().into_owned()
    }

    /// Starts the cluster.
    ///
    /// # Returns
    /// The seconds from the command's start until it says that the node is Ready.
    pub fn up(&self) -> Result<f64> {
        self.up_with(&[])
    }

    pub fn up_with(&self, flags: &[&str]) -> Result<f64> {
        let (data, port) = (self.data_dir(), self.port.to_string());
        let begin = Instant::now();
        let result = output(
            self.corten(&["up", "--data-dir", &data, "--secure-port", &port, "--detach"])
                .args(PODS)
                .args(flags),
        )?;
        let taken = begin.elapsed().as_secs_f64();
        print!("{result}");
        Ok(taken)
    }

    /// Stops the cluster's process, and leaves its containers running.
    pub fn stop(&self) -> Result<()> {
        end(self.cluster_pid()?, "-TERM")
    }

    /// Makes the traffic process, which outlives [`Testbed::stop`], drain and exit.
    pub fn stop_traffic(&self) -> Result<()> {
        end(self.traffic_pid()?, "-USR1")
    }

    /// Stops the cluster and its containers. Certificates and images stay.
    pub fn down(&self) -> Result<()> {
        execute(&mut self.corten(&["down", "--data-dir", &self.data_dir()]))
    }

    /// Restarts the cluster with an empty store.
    pub fn renew(&self) -> Result<()> {
        self.renew_with(&[])
    }

    pub fn renew_with(&self, flags: &[&str]) -> Result<()> {
        self.down()?;
        let store = self.path("store");
        std::fs::remove_dir_all(&store).with_context(|| format!("removing {}", store.display()))?;
        // A server that has run refuses to start without its store, and these are how it knows.
        let mut settings: Value = serde_json::from_slice(&std::fs::read(self.path("cluster.json"))?)?;
        settings["clusterId"] = Value::Null;
        std::fs::write(self.path("cluster.json"), settings.to_string())?;
        let _ = ["etcd.sock", "storage-class.json"].map(|name| std::fs::remove_file(self.path(name)));
        self.up_with(flags).map(|_| ())
    }

    /// Stops the cluster if it runs, and deletes all its data.
    pub fn clear(&self) -> Result<()> {
        // Without a terminal it does not ask. An earlier release, which may be measured too, has no `--yes`.
        execute(self.corten(&["down", "--data-dir", &self.data_dir(), "--purge"]).stdin(Stdio::null()))?;
        remove_directory(&self.directory)
    }

    pub fn cluster_pid(&self) -> Result<u32> {
        let path = self.path("corten.pid");
        let text = std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))?;
        text.trim().parse().with_context(|| format!("{} holds no process id", path.display()))
    }

    /// The newest process that serves the DNS and the Ingress.
    pub fn traffic_pid(&self) -> Result<u32> {
        let pattern = format!(" traffic .* {} ", self.data_dir());
        Ok(output(&mut command("pgrep", &["-nf", &pattern]))?.trim().parse()?)
    }

    /// An upgrade restarts with a new copy of the program.
    pub fn restart(&self, is_upgrade: bool) -> Result<()> {
        let program = if is_upgrade { self.path("upgrade") } else { self.program.clone() };
        if is_upgrade {
            let _ = std::fs::remove_file(&program);
            std::fs::copy(&self.program, &program)
                .with_context(|| format!("copying {}", self.program.display()))?;
        }
        output(Command::new(program).args(["restart", "--data-dir", &self.data_dir()])).map(drop)
    }

    /// Imports an image that sleeps, built from this machine's `sleep`.
    pub fn import_image(&self) -> Result<&'static str> {
        const NAME: &str = "bench.local/sleep:1";
        let file = self.path("sleep.tar");
        let program = Path::new("/usr/bin/sleep");
        oci::Image::new(NAME)
            .program(program, "/sleep")?
            .entrypoint(&["/sleep", "1000000"])
            .write_to(&file)?;
        execute(self.corten(&["image", "import", "--data-dir", &self.data_dir()]).arg(&file))?;
        Ok(NAME)
    }

    pub fn server(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.port).into()
    }

    /// Runs the load generator to completion, and returns its result.
    pub fn load(&self, args: &[&str]) -> Result<Value> {
        result(&mut self.load_command(args))
    }

    /// The load generator beside the program, or else the release build.
    pub fn load_command(&self, args: &[&str]) -> Command {
        let beside = self.program.with_file_name("testkit");
        let mut load = Command::new(if beside.is_file() { beside } else { TESTKIT.into() });
        load.args(["load", "--server", &self.server().to_string(), "--pki"]).arg(self.path("pki")).args(args);
        load
    }

    /// The command for a standalone API server over the named store, with the cluster's certificates.
    pub fn api_server_command(&self, store: &str) -> Vec<String> {
        let pki = |name: &str| self.path("pki").join(name).to_string_lossy().into_owned();
        let port = self.port.to_string();
        let store = self.path(store).to_string_lossy().into_owned();
        let pairs = [
            ("--data-dir", store),
            ("--bind-address", "127.0.0.1".to_owned()),
            ("--secure-port", port),
            ("--tls-cert-file", pki("apiserver.crt")),
            ("--tls-private-key-file", pki("apiserver.key")),
            ("--client-ca-file", pki("ca.crt")),
            ("--service-account-signing-key-file", pki("sa.key")),
            ("--service-account-key-file", pki("sa.pub")),
        ];
        let mut words = vec![self.program.to_string_lossy().into_owned(), "kube-apiserver".to_owned()];
        words.extend(pairs.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]));
        words
    }

    /// Starts the API server and waits until it is ready.
    pub fn api_server(&self, store: &str) -> Result<Process> {
        let words = self.api_server_command(store);
        let process = self.spawn("kube-apiserver", &words[1..])?;
        self.load(&["ready"])?;
        Ok(process)
    }

    /// Starts a baseline server that only moves bytes, in place of the API server.
    pub fn bare_server(&self) -> Result<Process> {
        let mut bare = command(TESTKIT, &["bare", &self.port.to_string()]);
        bare.arg(self.path("pki")).arg(self.path("bare"));
        let process = Process::new(bare.spawn().with_context(|| format!("starting {TESTKIT}"))?);
        self.load(&["ready"])?;
        Ok(process)
    }

    /// Starts a component that works with the API server, under its upstream name.
    pub fn component(&self, name: &str) -> Result<Process> {
        self.spawn(name, &self.component_command(name)[1..])
    }

    /// The command that [`Testbed::component`] runs.
    pub fn component_command(&self, name: &str) -> Vec<String> {
        let kubeconfig = self.path("admin.conf").to_string_lossy().into_owned();
        let mut words = vec![
            self.program.to_string_lossy().into_owned(),
            name.to_owned(),
            "--kubeconfig".to_owned(),
            kubeconfig,
        ];
        if name == "kube-controller-manager" {
            words.push("--root-ca-file".to_owned());
            words.push(self.path("pki/ca.crt").to_string_lossy().into_owned());
        }
        words
    }

    fn spawn(&self, name: &str, args: &[String]) -> Result<Process> {
        let log = self.path(&format!("bench-{name}.log"));
        let log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(&log)
            .with_context(|| format!("opening {}", log.display()))?;
        let child = self
            .corten(&[])
            .args(args)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("starting {name}"))?;
        Ok(Process::new(child))
    }
}

/// Runs a program that prints one JSON value.
pub fn result(program: &mut Command) -> Result<Value> {
    let result = output(program)?;
    serde_json::from_str(&result).with_context(|| format!("reading the load generator's result: {result}"))
}

/// A component in a process of its own; killed if it is not stopped.
pub struct Process(Child);

impl Process {
    pub fn new(child: Child) -> Process {
        Process(child)
    }

    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// The process id as an argument.
    pub fn pid(&self) -> String {
        self.id().to_string()
    }

    pub fn stop(mut self) -> Result<()> {
        if let Some(status) = self.0.try_wait()? {
            bail!("a component exited unexpectedly: {status}");
        }
        execute(&mut command("kill", &[&self.pid()]))?;
        self.0.wait().context("waiting for a component to exit")?;
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Harmless after `stop`: the handle knows that the process was reaped.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Sends a signal to a process, and waits for it to exit.
fn end(pid: u32, signal: &str) -> Result<()> {
    execute(&mut command("kill", &[signal, &pid.to_string()]))?;
    let begin = Instant::now();
    while runs(pid) {
        if begin.elapsed() > Duration::from_secs(30) {
            bail!("process {pid} did not exit within 30 s");
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// Whether a process exists and is not a zombie.
fn runs(pid: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat"))
        .is_ok_and(|text| text.rsplit_once(')').is_some_and(|(_, rest)| !rest.starts_with(" Z")))
}

/// VmRSS and RssAnon, in MiB.
pub fn memory_mib(pid: u32) -> Result<(f64, f64)> {
    let path = format!("/proc/{pid}/status");
    let text = std::fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;
    let field = |name: &str| -> Result<f64> {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        let word = line.and_then(|line| line.split_whitespace().next());
        let kib: f64 =
            word.and_then(|word| word.parse().ok()).with_context(|| format!("no {name} in {path}"))?;
        Ok(kib / 1024.0)
    };
    Ok((field("VmRSS:")?, field("RssAnon:")?))
}

/// The utime and stime of a process, including threads that have exited.
pub fn cpu_seconds(pid: u32) -> Result<f64> {
    let path = format!("/proc/{pid}/stat");
    let text = std::fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;
    // The name in parentheses may hold anything; utime is the 14th field, and the 12th after the name.
    let (_, fields) = text.rsplit_once(')').with_context(|| format!("reading {path}"))?;
    let ticks: Vec<f64> =
        fields.split_whitespace().skip(11).take(2).filter_map(|word| word.parse().ok()).collect();
    let [user, system] = ticks[..] else { bail!("reading {path}: no times") };
    Ok((user + system) / TICKS)
}

/// Describes the machine and its load average.
pub fn machine() -> Result<String> {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let info = std::fs::read_to_string("/proc/cpuinfo").context("reading /proc/cpuinfo")?;
    let model = info.lines().find_map(|line| line.strip_prefix("model name")).unwrap_or_default();
    let model = model.trim_start_matches(['\t', ' ', ':']);
    let kernel =
        std::fs::read_to_string("/proc/sys/kernel/osrelease").context("reading the kernel's version")?;
    let load = std::fs::read_to_string("/proc/loadavg").context("reading /proc/loadavg")?;
    Ok(format!("machine: {cores} cores, {model}, Linux {}; load average {}", kernel.trim(), load.trim()))
}
