//! `cargo xtask compare-etcd`: runs one script of etcdctl commands twice, and reports the differences,
//! ignoring times and lease IDs. It compares either upstream's client with Corten's over an empty etcd, or
//! both servers under upstream's client. `--api 2` selects the v2 API of etcd 3.4, including plain HTTP
//! requests.
//!
//! Each server starts with the same ports, and so with the same IDs, so most responses are byte-identical.

mod normalize;
mod script;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::run::{command, output, root};
use normalize::{errors_of, normalize};
use script::{Step, read};

const USAGE: &str = "cargo xtask compare-etcd [--part clients|servers] [--api 2|3] [--etcd FILE] [--etcdctl FILE] \
                     [--corten FILE]";
const TIMEOUT: Duration = Duration::from_secs(20);
/// Expected differences: the end of the command, and the reason. `docs/compatibility/etcd.md` lists them all.
type KnownDifferences = &'static [(&'static str, &'static str)];
/// Between servers.
const KNOWN: KnownDifferences = &[
    ("endpoint status", "version, size, Raft's indexes"),
    ("snapshot status a.db", "the data stored besides the keys"),
    ("--user u:p endpoint health", "only root may list alarms, as in 3.6"),
];
const KNOWN_V2: KnownDifferences = &[
    ("curl /version", "another version"),
    ("curl /health", "3.5 and later give a reason"),
    ("curl /v2/keys/%zz", "Go's HTTP server responds before etcd does"),
    ("curl /v2/keys/a/../b//c", "Go's HTTP server redirects to the clean path, which Corten serves directly"),
    ("curl /v2/members -XPOST -H Content-Type: application/json -d x", "the JSON parser's message"),
];
/// Between any two runs of etcd 3.4.
const NONDETERMINISTIC_V2: KnownDifferences = &[
    ("ls", "random order"),
    ("curl /v2/keys", "random order"),
    ("curl /v2/stats/self", "times"),
    ("curl /v2/stats/store", "request counters"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Api {
    V2,
    V3,
}

impl Api {
    fn known(self, servers: bool) -> Vec<(&'static str, &'static str)> {
        match (self, servers) {
            (Api::V2, true) => [KNOWN_V2, NONDETERMINISTIC_V2].concat(),
            (Api::V2, false) => NONDETERMINISTIC_V2.to_vec(),
            (Api::V3, true) => KNOWN.to_vec(),
            (Api::V3, false) => Vec::new(),
        }
    }

    fn script(self) -> &'static str {
        match self {
            Api::V2 => include_str!("compare_etcd/v2.txt"),
            Api::V3 => include_str!("compare_etcd/script.txt"),
        }
    }
}

/// A step's output, with times and lease IDs masked.
#[derive(Debug, PartialEq, Default)]
struct Outcome {
    code: Option<i32>,
    out: String,
    err: String,
}

pub fn run(words: &[String]) -> Result<()> {
    let mut etcd = PathBuf::from("/usr/bin/etcd");
    let mut etcdctl = PathBuf::from("/usr/bin/etcdctl");
    let mut corten = root().join("target/debug/corten");
    let (mut servers, mut api) = (false, Api::V3);
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let value = words.next().with_context(|| format!("{word} has no value\n{USAGE}"))?;
        match (word.as_str(), value.as_str()) {
            ("--etcd", file) => etcd = file.into(),
            ("--etcdctl", file) => etcdctl = file.into(),
            ("--corten", file) => corten = file.into(),
            ("--api", "2") => api = Api::V2,
            ("--api", "3") => api = Api::V3,
            ("--part", "clients") => servers = false,
            ("--part", "servers") => servers = true,
            _ => bail!("{USAGE}"),
        }
    }
    for program in [&etcd, &etcdctl, &corten] {
        if !program.exists() {
            bail!("{} does not exist\n{USAGE}", program.display());
        }
    }
    let steps = read(api.script())?;
    let ports = [free_port()?, free_port()?];
    let other = if servers {
        ([corten.clone(), "etcd".into()], [etcdctl.clone(), "".into()])
    } else {
        ([etcd.clone(), "".into()], [corten, "etcdctl".into()])
    };
    let upstream = play(&[etcd, "".into()], &[etcdctl, "".into()], api, ports, &steps)?;
    let ours = play(&other.0, &other.1, api, ports, &steps)?;
    let known = api.known(servers);
    let (mut different, mut meant) = (0, 0);
    for ((step, upstream), ours) in steps.iter().zip(&upstream).zip(&ours) {
        let words = step.words.join(" ");
        match known.iter().find(|(end, _)| words.ends_with(end)) {
            _ if upstream == ours => {}
            Some((_, why)) => {
                meant += 1;
                println!("$ {words}\n  may differ: {why}\n");
            }
            None => {
                different += 1;
                println!("$ {words}\n- {upstream:?}\n+ {ours:?}\n");
            }
        }
    }
    println!("{} commands, {different} unexpected differences, {meant} expected ones", steps.len());
    if different == 0 { Ok(()) } else { bail!("not equal") }
}

fn free_port() -> Result<u16> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}

/// The command for a program and its subcommand. SIGINT is reset to its default, because this process may
/// ignore it (as in a script's background job), and `watch` would then never stop.
fn program([file, name]: &[PathBuf; 2]) -> Command {
    let mut command = command("env", &["--default-signal=INT"]);
    command.arg(file);
    if !name.as_os_str().is_empty() {
        command.arg(name);
    }
    command
}

/// Kills the server and removes its directory on drop.
struct Server(Child, PathBuf);

impl Drop for Server {
    fn drop(&mut self) {
        // It may have exited already. Any leftovers are in the system's temporary directory.
        let _ = self.0.kill();
        let _ = self.0.wait();
        let _ = std::fs::remove_dir_all(&self.1);
    }
}

fn play(
    etcd: &[PathBuf; 2],
    etcdctl: &[PathBuf; 2],
    api: Api,
    ports: [u16; 2],
    steps: &[Step],
) -> Result<Vec<Outcome>> {
    let folder = std::env::temp_dir().join(format!("compare-etcd-{}", std::process::id()));
    std::fs::create_dir_all(&folder)?;
    let [client, peer] = ports.map(|port| format!("http://127.0.0.1:{port}"));
    let server = program(etcd)
        .args(["--data-dir", &folder.join("data").to_string_lossy(), "--name", "default"])
        .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
        .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
        .args(["--initial-cluster", &format!("default={peer}")])
        .args((api == Api::V2).then_some("--enable-v2"))
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(folder.join("log"))?)
        .spawn()
        .with_context(|| format!("starting {}", etcd[0].display()))?;
    let _server = Server(server, folder.clone());
    let ctl = |step: &Step| {
        let curl = step.words.first().is_some_and(|word| word == "curl");
        let mut command = if curl { command("env", &[]) } else { program(etcdctl) };
        command.current_dir(&folder);
        if !step.words.iter().any(|word| word.starts_with("--endpoints")) {
            let plain = client.trim_start_matches("http://");
            command.env("ETCDCTL_ENDPOINTS", if api == Api::V2 { &client } else { plain });
        }
        if api == Api::V2 {
            command.env("ETCDCTL_API", "2");
        }
        command
    };
    let healthy: &[&str] = if api == Api::V2 { &["cluster-health"] } else { &["endpoint", "health"] };
    let begin = Instant::now();
    while output(ctl(&Step::default()).args(healthy).stderr(Stdio::null())).is_err() {
        if begin.elapsed() > TIMEOUT {
            let log = std::fs::read_to_string(folder.join("log")).unwrap_or_default();
            bail!("{} did not become healthy:\n{log}", etcd[0].display());
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    // etcd has used some indexes for its members and version. After this loop, both servers are at the same
    // index.
    let count = || output(ctl(&Step::default()).args(["-o", "extended", "set", "_begin", "x"]));
    while api == Api::V2 && !count()?.contains("Index: 10\n") {}
    let mut leases = Vec::new();
    steps.iter().map(|step| one(ctl(step), &addressed(step, &client), &mut leases)).collect()
}

/// `curl /path …` is a request to this server, whose whole response is printed.
fn addressed(step: &Step, server: &str) -> Step {
    let mut step = step.clone();
    if let [curl, path, ..] = step.words.as_mut_slice()
        && *curl == "curl"
    {
        path.insert_str(0, server);
        step.words.insert(1, "-is".to_owned());
    }
    step
}

fn one(mut ctl: Command, step: &Step, leases: &mut Vec<String>) -> Result<Outcome> {
    let lease = leases.last().cloned().unwrap_or_default();
    ctl.args(step.words.iter().map(|word| word.replace("$LEASE", &lease)));
    let mut child = ctl.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let input = step.input.clone();
    let endless = step.lines.is_some();
    let writer = std::thread::spawn(move || {
        let mut stdin = stdin?;
        // The command need not read its input.
        let _ = stdin.write_all(input.as_bytes());
        // Closing stdin would end an interactive command.
        endless.then_some(stdin)
    });
    let errors = std::thread::spawn(move || {
        let mut all = Vec::new();
        stderr.map(|mut stderr| stderr.read_to_end(&mut all));
        all
    });
    // No step takes long. One that hangs is killed, which shows in its outcome.
    let (done, wait) = std::sync::mpsc::channel::<()>();
    let id = child.id().to_string();
    std::thread::spawn(move || {
        if wait.recv_timeout(TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            // It may have exited just now.
            let _ = command("kill", &["-KILL", &id]).status();
        }
    });
    let mut stdout = BufReader::new(stdout.context("no output")?);
    let mut out = Vec::new();
    match step.lines {
        None => {
            stdout.read_to_end(&mut out)?;
        }
        Some(count) => {
            for _ in 0..count {
                stdout.read_until(b'\n', &mut out)?;
            }
            // It may have exited already, which its output shows.
            let _ = command("kill", &["-INT", &child.id().to_string()]).stderr(Stdio::null()).status();
            // Any further output depends on timing.
            stdout.read_to_end(&mut Vec::new())?;
        }
    }
    let code = child.wait()?.code();
    drop(done);
    let err = errors.join().unwrap_or_default();
    drop(writer.join());
    let text = |bytes: Vec<u8>| match String::from_utf8(bytes) {
        Ok(text) => text,
        Err(error) => format!("{:?}", error.into_bytes()),
    };
    let (out, err) = (text(out), text(err));
    if let Some(id) = out.strip_prefix("lease ").and_then(|rest| rest.split_once(" granted")) {
        leases.push(id.0.to_owned());
    }
    // An interrupted command may exit with a code or by the signal.
    let code = if endless { None } else { code };
    Ok(Outcome { code, out: normalize(&out, leases), err: normalize(&errors_of(&err), leases) })
}
