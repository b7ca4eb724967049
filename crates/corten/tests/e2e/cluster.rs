//! The test harness: starts a cluster for one test, and runs programs against it.

use std::fmt::Display;
use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

use prerequisites::external_store::{ExternalStore, StoreKind};
use tempfile::TempDir;
use tree::Value;

pub use crate::ports::free_port;
pub use prerequisites::find;

pub const CORTEN: &str = env!("CARGO_BIN_EXE_corten");
/// The image that all pods of these tests run.
pub const IMAGE: &str = "e2e.local/busybox:1";
/// The same with another name, for updates. Only a test that needs it adds it.
pub const IMAGE_2: &str = "e2e.local/busybox:2";

/// How long a command may take, and how long [`eventually`] waits. It only ends a hanging test; it is not a
/// performance bound. `CORTEN_TEST_TIMEOUT` gives an emulated machine more seconds.
pub static TIMEOUT: LazyLock<Duration> = LazyLock::new(|| {
    Duration::from_secs(std::env::var("CORTEN_TEST_TIMEOUT").map_or(120, |seconds| seconds.parse().unwrap()))
});

/// Makes kubectl use less CPU time. The tests start it thousands of times.
pub const GO_SETTINGS: [(&str, &str); 2] = [("GOGC", "400"), ("GOMAXPROCS", "1")];

/// Prints the name of a step, and the seconds since the first. The last one printed before a failure is the step
/// that failed.
pub fn step(name: &str) {
    static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);
    eprintln!("--- {} s: {name}", FIRST.elapsed().as_secs());
}

/// Retries a check until it succeeds. The pauses grow with the wait and with the check's own duration, since a check
/// often costs more CPU time than the cluster.
#[track_caller]
pub fn eventually<T, E: Display>(what: &str, mut ask: impl FnMut() -> Result<T, E>) -> T {
    let begin = Instant::now();
    loop {
        let attempt = Instant::now();
        match ask() {
            Ok(found) => return found,
            Err(error) if begin.elapsed() > *TIMEOUT => {
                panic!("{what}: not so after {} s; last error: {error}", TIMEOUT.as_secs())
            }
            Err(_) => std::thread::sleep(
                (begin.elapsed() / 5)
                    .max(attempt.elapsed() * 2)
                    .clamp(Duration::from_millis(50), Duration::from_secs(1)),
            ),
        }
    }
}

/// A program's output and exit code.
#[derive(Debug)]
pub struct CommandOutput {
    command: String,
    /// -1 when a signal or this suite's time limit ended it.
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl Display for CommandOutput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ended with {}\n{}{}", self.command, self.code, self.out, self.err)
    }
}

impl CommandOutput {
    /// Asserts success.
    #[track_caller]
    pub fn ok(self) -> CommandOutput {
        assert_eq!(self.code, 0, "{self}");
        self
    }

    /// Asserts a non-zero exit code, rather than a signal or timeout.
    #[track_caller]
    pub fn fails(self) -> CommandOutput {
        assert!(self.code > 0, "{self}");
        self
    }

    /// Asserts that the output contains each of these strings.
    #[track_caller]
    pub fn has(self, words: &[&str]) -> CommandOutput {
        for word in words {
            assert!(self.out.contains(word) || self.err.contains(word), "lacks {word:?}: {self}");
        }
        self
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error} in {self}"))
    }

    /// For [`eventually`]: `Ok` on success.
    pub fn done(self) -> Result<CommandOutput, CommandOutput> {
        if self.code == 0 { Ok(self) } else { Err(self) }
    }

    /// For [`eventually`]: `Ok` on success with exactly this output.
    pub fn is(self, expect: &str) -> Result<CommandOutput, CommandOutput> {
        if self.code == 0 && self.out.trim() == expect { Ok(self) } else { Err(self) }
    }
}

fn collect(mut from: impl Read + Send + 'static) -> (Arc<Mutex<Vec<u8>>>, std::thread::JoinHandle<()>) {
    let all = Arc::new(Mutex::new(Vec::new()));
    let into = all.clone();
    let thread = std::thread::spawn(move || {
        let mut part = [0; 4096];
        while let Ok(length @ 1..) = from.read(&mut part) {
            into.lock().unwrap_or_else(PoisonError::into_inner).extend_from_slice(&part[..length]);
        }
    });
    (all, thread)
}

fn text(bytes: &Mutex<Vec<u8>>) -> String {
    String::from_utf8_lossy(&bytes.lock().unwrap_or_else(PoisonError::into_inner)).into_owned()
}

/// Runs a program to completion, and kills it if it hangs.
pub fn run(command: &mut Command, input: &str) -> CommandOutput {
    let name =
        Path::new(command.get_program()).file_name().unwrap_or_default().to_string_lossy().into_owned();
    let name = command.get_args().fold(name, |name, arg| format!("{name} {}", arg.to_string_lossy()));
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap_or_else(|error| panic!("starting {name}: {error}"));
    let mut stdin = child.stdin.take().unwrap();
    let input = input.to_owned();
    // A program may end without reading all its input.
    let writer = std::thread::spawn(move || stdin.write_all(input.as_bytes()));
    let (out, out_thread) = collect(child.stdout.take().unwrap());
    let (err, err_thread) = collect(child.stderr.take().unwrap());
    let begin = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait().unwrap() {
            break Some(status);
        }
        if begin.elapsed() > *TIMEOUT {
            let _ = child.kill();
            let _ = child.wait();
            break None;
        }
        std::thread::sleep(Duration::from_millis(5));
    };
    if status.is_some() {
        for thread in [out_thread, err_thread] {
            let _ = thread.join();
        }
        let _ = writer.join();
    }
    let mut err = text(&err);
    if status.is_none() {
        err.push_str("\n(killed: it did not end)");
    }
    CommandOutput {
        command: name,
        code: status.and_then(|status| status.code()).unwrap_or(-1),
        out: text(&out),
        err,
    }
}

#[track_caller]
pub fn ip(words: &str) {
    run(Command::new("ip").args(words.split_whitespace()), "").ok();
}

/// Stops the process of a data directory, and leaves its pods running.
pub fn stop(dir: &Path) {
    let pid = std::fs::read_to_string(dir.join("corten.pid")).unwrap().trim().parse().unwrap();
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::SIGTERM).unwrap();
    let runs = || Path::new(&format!("/proc/{pid}/exe")).exists();
    eventually("the process has ended", || if runs() { Err("it runs") } else { Ok(()) });
}

/// A program that runs until this is dropped.
pub struct BackgroundProcess {
    child: Mutex<Child>,
    out: Arc<Mutex<Vec<u8>>>,
    err: Arc<Mutex<Vec<u8>>>,
}

impl BackgroundProcess {
    pub fn start(command: &mut Command) -> BackgroundProcess {
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("starting {command:?}: {error}"));
        let (out, _) = collect(child.stdout.take().unwrap());
        let (err, _) = collect(child.stderr.take().unwrap());
        BackgroundProcess { child: Mutex::new(child), out, err }
    }

    pub fn out(&self) -> String {
        text(&self.out)
    }

    pub fn err(&self) -> String {
        text(&self.err)
    }

    fn child(&self) -> std::sync::MutexGuard<'_, Child> {
        self.child.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends it a signal.
    pub fn signal(&self, signal: nix::sys::signal::Signal) {
        let pid = nix::unistd::Pid::from_raw(i32::try_from(self.child().id()).unwrap());
        nix::sys::signal::kill(pid, signal).unwrap();
    }

    /// For [`eventually`]: its exit status, or its output so far as the error.
    pub fn ended(&self) -> Result<std::process::ExitStatus, String> {
        let ended = self.child().try_wait().unwrap();
        ended.ok_or_else(|| format!("{}{}", self.out(), text(&self.err)))
    }

    /// Waits until its output matches.
    #[track_caller]
    pub fn until(&self, what: &str, predicate: impl Fn(&str) -> bool) -> String {
        eventually(what, || {
            let out = self.out();
            if predicate(&out) { Ok(out) } else { Err(format!("{out}{}", text(&self.err))) }
        })
    }
}

impl Drop for BackgroundProcess {
    fn drop(&mut self) {
        let _ = self.child().kill();
        let _ = self.child().wait();
    }
}

/// Whether the test goes on. The first call runs it again on a machine of its own, and is `true` only there.
pub fn can_run_cluster() -> bool {
    has_prerequisites() && life::own_machine::enter(CORTEN)
}

/// Whether this machine can run a cluster. If not, a skip is recorded.
pub fn has_prerequisites() -> bool {
    if !prerequisites::has_root() || !prerequisites::has_kubectl() {
        return false;
    }
    prerequisites::require_programs(&["containerd", "runc", "nft", "busybox", "curl"]);
    // With half of this, the node has DiskPressure and evicts its pods.
    let has_space = linux::mount::usage(Path::new("/tmp")).unwrap().available >= 1 << 30;
    if !has_space {
        prerequisites::skip_missing("1 GiB free in /tmp");
    }
    has_space
}

pub fn is_cgroup_v2() -> bool {
    linux::cgroup::Cgroups::discover().unwrap().version() == linux::cgroup::Version::V2
}

/// The PIDs of a container, found through their cgroups.
pub fn container_processes(id: &str) -> Vec<i32> {
    let Ok(all) = std::fs::read_dir("/proc") else { return Vec::new() };
    let mut found: Vec<i32> = all
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid| {
            std::fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(|text| text.contains(id))
        })
        .collect();
    found.sort_unstable();
    found
}

/// Writes an archive with busybox, and with curl: a static busybox cannot look names up.
pub fn busybox_archive(name: &str, to: &Path) {
    oci::Image::new(name)
        .busybox(&find("busybox").unwrap())
        .unwrap()
        .program(&find("curl").unwrap(), "/bin/curl")
        .unwrap()
        .env("PATH", "/bin:/usr/bin")
        .write_to(to)
        .unwrap();
}

/// A cluster in a data directory of its own. Dropping it stops it and removes everything.
pub struct Cluster {
    _temporary: TempDir,
    /// In the repeats over an external etcd, the cluster uses this in place of the built-in store.
    _store: Option<ExternalStore>,
    pub dir: PathBuf,
    /// Holds kubectl's cache and the test's files; survives a purge.
    pub home: PathBuf,
    pub port: u16,
    flags: Vec<String>,
}

impl Cluster {
    /// Starts a cluster with the test's images; `None` unless [`can_run_cluster`].
    #[track_caller]
    pub fn start() -> Option<Cluster> {
        Cluster::with(&[])
    }

    #[track_caller]
    pub fn with(flags: &[&str]) -> Option<Cluster> {
        let cluster = Cluster::prepare(flags)?;
        step("corten up --detach");
        cluster.up().ok().has(&["API server on port", "ready after"]);
        Some(cluster)
    }

    /// The data directory with images, nothing started.
    pub fn prepare(flags: &[&str]) -> Option<Cluster> {
        if !can_run_cluster() {
            return None;
        }
        let temporary = tempfile::Builder::new().prefix("e2e").rand_bytes(5).tempdir_in("/tmp").unwrap();
        let (dir, home) = (temporary.path().join("d"), temporary.path().join("h"));
        std::fs::create_dir_all(dir.join("images")).unwrap();
        std::fs::create_dir_all(&home).unwrap();
        busybox_archive(IMAGE, &dir.join("images/busybox.tar"));
        let mut flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let store =
            StoreKind::from_variable().map(|kind| ExternalStore::start(kind, Path::new(CORTEN)).unwrap());
        if let Some(store) = &store {
            flags.extend([format!("--etcd-servers={}", store.urls()), "--etcd-prefix=/e2e".to_owned()]);
        }
        Some(Cluster { _temporary: temporary, _store: store, dir, home, port: free_port(), flags })
    }

    /// Adds [`IMAGE_2`] to the images that a start imports.
    pub fn add_second_image(&self) {
        busybox_archive(IMAGE_2, &self.dir.join("images/busybox2.tar"));
    }

    /// `corten COMMAND --data-dir D ARGS`. `down` kills the pods, most of which ignore SIGTERM, unless it is
    /// given a grace period.
    pub fn corten(&self, command: &[&str], args: &[&str]) -> CommandOutput {
        let at_once = command == ["down"] && !args.iter().any(|arg| arg.starts_with("--grace-period"));
        let at_once = at_once.then_some("--grace-period=0");
        let mut corten = Command::new(CORTEN);
        if command == ["up"] {
            corten.env(crate::task_panics::SOCKET_VARIABLE, self.task_socket());
        }
        run(corten.args(command).arg("--data-dir").arg(&self.dir).args(args).args(at_once), "")
    }

    /// Where the cluster takes the order to make tasks panic.
    pub fn task_socket(&self) -> PathBuf {
        self.dir.with_extension("sock")
    }

    pub fn up(&self) -> CommandOutput {
        self.up_with(&[])
    }

    pub fn up_with(&self, flags: &[&str]) -> CommandOutput {
        let port = self.port.to_string();
        let mut args = vec!["--secure-port", &port, "--detach"];
        args.extend(self.flags.iter().map(String::as_str));
        args.extend(flags);
        self.corten(&["up"], &args)
    }

    /// The PID of the cluster's process.
    pub fn pid(&self) -> i32 {
        std::fs::read_to_string(self.dir.join("corten.pid")).unwrap().trim().parse().unwrap()
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.join("admin.conf")
    }

    fn command(&self, program: &Path, args: &[&str]) -> Command {
        let mut command = Command::new(program);
        command
            .env("KUBECONFIG", self.kubeconfig())
            .env("HOME", &self.home)
            .envs(GO_SETTINGS)
            .current_dir(&self.home)
            .args(args);
        // kubectl must not reach a local cluster through the machine's HTTP proxy.
        for name in ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "KUBECTL_EXTERNAL_DIFF"] {
            command.env_remove(name);
        }
        command
    }

    /// Runs the kubectl on `PATH` as the administrator.
    pub fn kubectl(&self, args: &[&str]) -> CommandOutput {
        self.kubectl_with(args, "")
    }

    pub fn kubectl_with(&self, args: &[&str], input: &str) -> CommandOutput {
        run(&mut self.command(Path::new("kubectl"), args), input)
    }

    /// Another kubectl.
    pub fn other_kubectl(&self, program: &Path, args: &[&str], input: &str) -> CommandOutput {
        run(&mut self.command(program, args), input)
    }

    /// Another kubectl, with variables in its environment.
    pub fn kubectl_in(
        &self,
        program: &Path,
        variables: &[(&str, &str)],
        args: &[&str],
        input: &str,
    ) -> CommandOutput {
        run(self.command(program, args).envs(variables.iter().copied()), input)
    }

    /// The same, left running.
    pub fn background_in(
        &self,
        program: &Path,
        variables: &[(&str, &str)],
        args: &[&str],
    ) -> BackgroundProcess {
        BackgroundProcess::start(self.command(program, args).envs(variables.iter().copied()))
    }

    /// kubectl, left running.
    pub fn background(&self, args: &[&str]) -> BackgroundProcess {
        BackgroundProcess::start(&mut self.command(Path::new("kubectl"), args))
    }

    #[track_caller]
    pub fn apply(&self, manifest: &str) -> CommandOutput {
        self.kubectl_with(&["apply", "-f", "-"], manifest).ok()
    }

    /// One field of one object.
    pub fn field(&self, namespace: &str, object: &str, path: &str) -> CommandOutput {
        self.kubectl(&["get", "-n", namespace, object, "-o", &format!("jsonpath={path}")])
    }

    /// Waits until a field has this value.
    #[track_caller]
    pub fn until_field(&self, namespace: &str, object: &str, path: &str, expect: &str) {
        eventually(&format!("{object} {path} is {expect:?}"), || {
            self.field(namespace, object, path).is(expect)
        });
    }

    /// Waits until an object in the namespace `default` has an event with this reason.
    #[track_caller]
    pub fn until_event(&self, name: &str, reason: &str) {
        let selector = format!("--field-selector=involvedObject.name={name},reason={reason}");
        eventually(&format!("{name} has the event {reason}"), || {
            self.kubectl(&["get", "events", &selector, "-o", "jsonpath={.items[0].reason}"]).is(reason)
        });
    }

    /// The words of a jsonpath over a list of objects, sorted.
    #[track_caller]
    pub fn words(&self, namespace: &str, what: &str, path: &str) -> Vec<String> {
        let path = format!("jsonpath={path}");
        let args = ["get", "-n", namespace, "-o", &path].into_iter().chain(what.split_whitespace());
        let output = self.kubectl(&args.collect::<Vec<_>>()).ok();
        let mut words: Vec<String> = output.out.split_whitespace().map(str::to_owned).collect();
        words.sort();
        words
    }

    /// Executes a shell command in a pod.
    pub fn sh(&self, namespace: &str, pod: &str, script: &str) -> CommandOutput {
        self.kubectl(&["exec", "-n", namespace, pod, "--", "sh", "-c", script])
    }

    /// A plain request to the API server: the status, and the body.
    #[track_caller]
    pub fn curl(&self, path: &str, args: &[&str]) -> (u16, String) {
        let output = run(
            Command::new("curl")
                // Over HTTP/2, curl 7.88 fails if the response arrives before the request body was read.
                .args([
                    "--http1.1",
                    "-sS",
                    "--noproxy",
                    "*",
                    "--max-time",
                    "60",
                    "-w",
                    "\n%{http_code}",
                    "--cacert",
                ])
                .arg(self.dir.join("pki/ca.crt"))
                .args(args)
                .arg(format!("https://127.0.0.1:{}{path}", self.port)),
            "",
        )
        .ok();
        let (body, code) = output.out.rsplit_once('\n').unwrap();
        (code.parse().unwrap(), body.to_owned())
    }

    /// As [`Cluster::curl`], with the administrator's certificate.
    #[track_caller]
    pub fn admin_curl(&self, path: &str, args: &[&str]) -> (u16, String) {
        let file = |name: &str| self.dir.join("pki").join(name).display().to_string();
        let (cert, key) = (file("admin.crt"), file("admin.key"));
        let mut all = vec!["--cert", &cert, "--key", &key];
        all.extend(args);
        self.curl(path, &all)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let taints =
                "jsonpath={range .items[*]}{.metadata.name} {.spec.taints} {.status.conditions}{end}";
            for args in [
                &["get", "pods", "-A", "-o", "wide"][..],
                &["get", "events", "-A"],
                &["get", "nodes", "-o", taints],
            ] {
                if self.kubeconfig().exists() {
                    eprintln!("{}", self.kubectl(args));
                }
            }
            for log in ["logs/corten.log", "containerd/containerd.log"] {
                let mut text = String::new();
                let read = File::open(self.dir.join(log)).and_then(|mut file| file.read_to_string(&mut text));
                if read.is_ok() {
                    let lines: Vec<&str> = text.lines().filter(|line| !line.contains("level=info")).collect();
                    eprintln!("=== the end of {log}\n{}", lines[lines.len().saturating_sub(60)..].join("\n"));
                }
            }
        }
        let output = self.corten(&["down"], &["--purge-all"]);
        if output.code != 0 {
            eprintln!("{output}");
            assert!(std::thread::panicking(), "the cluster could not be removed: {output}");
        }
    }
}
