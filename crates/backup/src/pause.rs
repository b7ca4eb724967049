//! Keeps pods still for the last pass over their volumes: pre hooks, freeze, thaw, post hooks.
//!
//! **Invariant.** No pod stays frozen. A guard process does all four steps, and thaws when its input closes or its
//! time is up, so the backup may hang or be killed. If the guard is killed too, [`thaw_abandoned`] finds its record.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use serde::{Deserialize, Serialize};

use crate::plan::Hook;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Serialize, Deserialize)]
pub struct PausePlan {
    pub pods: Vec<PausedPod>,
    /// The longest that they are frozen.
    pub timeout: Duration,
    /// The CRI endpoint, which runs the hooks.
    pub runtime: String,
    /// The file that lists the frozen cgroups, and that the guard keeps locked.
    pub record: PathBuf,
}

#[derive(Serialize, Deserialize)]
pub struct PausedPod {
    pub name: String,
    /// The directory of its cgroup; with v1, in the freezer's hierarchy.
    pub cgroup: PathBuf,
    /// The kubelet runs none of its probes until the modification time of this file.
    pub probe_pause_file: PathBuf,
    pub pre_hook: Option<Hook>,
    pub post_hook: Option<Hook>,
}

/// A running guard. Dropping it thaws the pods.
pub struct Pause {
    guard: Child,
    /// Open while the pods are frozen.
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
    record: PathBuf,
    frozen_at: Instant,
    thawed_at: Option<Instant>,
}

impl Pause {
    /// Starts `command`, which calls [`run_guard`], and waits until the pods are frozen.
    pub fn start(mut command: Command, plan: &PausePlan) -> Result<Pause> {
        // Ctrl-C and Ctrl-Z must not reach it.
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut guard = command.spawn().context("starting the process that freezes pods")?;
        let (mut input, output) = guard.stdin.take().zip(guard.stdout.take()).context("it has no pipes")?;
        let mut output = BufReader::new(output);
        writeln!(input, "{}", serde_json::to_string(plan)?)?;
        // If it has died, `finish` says so.
        output.read_line(&mut String::new())?;
        let (record, frozen_at) = (plan.record.clone(), Instant::now());
        Ok(Pause { guard, input: Some(input), output, record, frozen_at, thawed_at: None })
    }

    /// Returns how long the pods were frozen.
    pub fn thaw(&mut self) -> Duration {
        self.input = None;
        *self.thawed_at.get_or_insert_with(Instant::now) - self.frozen_at
    }

    /// Waits for the post hooks, and returns all that went wrong.
    pub fn finish(mut self) -> Vec<String> {
        self.thaw();
        let problems = serde_json::from_reader(self.output);
        let _ = self.guard.wait();
        thaw_abandoned(&self.record);
        problems.unwrap_or_else(|_| vec!["the process that freezes pods has failed".to_owned()])
    }
}

/// The guard: reads a plan, prints a line once the pods are frozen, and at last its problems.
pub fn run_guard() -> Result<()> {
    // It ends with the backup, to which such a signal goes too.
    SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP]).thread_block()?;
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    let plan: PausePlan = serde_json::from_str(&line).context("only `corten backup create` runs this")?;
    let problems = hold(&plan, |time_left| {
        // The backup may have died, and the pods must be thawed all the same.
        let _ = writeln!(io::stdout(), "frozen");
        let (input, timeout) = (io::stdin(), PollTimeout::try_from(time_left).unwrap_or(PollTimeout::MAX));
        poll(&mut [PollFd::new(input.as_fd(), PollFlags::POLLIN)], timeout).is_ok_and(|ready| ready > 0)
    })?;
    let _ = serde_json::to_writer(io::stdout(), &problems);
    Ok(())
}

/// Calls `wait` with the time that is left, while the pods are frozen. It returns whether that was enough.
pub(crate) fn hold(plan: &PausePlan, wait: impl FnOnce(Duration) -> bool) -> Result<Vec<String>> {
    let mut record = File::options().create(true).append(true).open(&plan.record)?;
    record.lock()?;
    plan.pods.iter().try_for_each(|pod| writeln!(record, "{}", pod.cgroup.display()))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut problems = Vec::new();
    let mut for_each_pod = |step: &str, act: &dyn Fn(&PausedPod) -> Result<()>| {
        // A pod without its cgroup has stopped.
        for pod in plan.pods.iter().filter(|pod| pod.cgroup.exists()) {
            problems.extend(act(pod).err().map(|error| format!("{step} pod {}: {error:#}", pod.name)));
        }
    };
    let run = |hook: &Option<Hook>| runtime.block_on(run_hook(&plan.runtime, hook.as_ref()));
    for_each_pod("the pre hook of", &|pod| run(&pod.pre_hook));
    let deadline = Instant::now() + plan.timeout;
    for_each_pod("freezing", &|pod| {
        pause_probes(pod, plan.timeout)?;
        Ok(set_frozen(&pod.cgroup, true)?)
    });
    for_each_pod("freezing", &|pod| {
        while !is_frozen(&pod.cgroup)? {
            ensure!(Instant::now() < deadline, "its processes do not stop");
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    });
    let was_in_time = wait(deadline.saturating_duration_since(Instant::now()));
    for_each_pod("thawing", &|pod| Ok(set_frozen(&pod.cgroup, false)?));
    for_each_pod("resuming the probes of", &|pod| Ok(pause_probes(pod, Duration::ZERO)?));
    for_each_pod("the post hook of", &|pod| run(&pod.post_hook));
    if !was_in_time {
        problems.push(format!("the last pass took longer than {:?} (--freeze-timeout)", plan.timeout));
    }
    record.set_len(0)?;
    Ok(problems)
}

async fn run_hook(endpoint: &str, hook: Option<&Hook>) -> Result<()> {
    let Some(hook) = hook else { return Ok(()) };
    let run = async {
        let client = cri::Client::lazy(endpoint)?;
        let result = client.exec_sync(&hook.container_id, &hook.command, hook.timeout).await?;
        let errors = String::from_utf8_lossy(&result.stderr);
        let last_line = String::from_iter(errors.lines().next_back().unwrap_or_default().chars().take(200));
        ensure!(result.exit_code == 0, "it exited with {}: {last_line:?}", result.exit_code);
        Ok(())
    };
    run.await.or_else(|error| if hook.is_required { Err(error) } else { Ok(()) })
}

fn pause_probes(pod: &PausedPod, duration: Duration) -> io::Result<()> {
    let file = File::options().create(true).append(true).open(&pod.probe_pause_file)?;
    file.set_modified(SystemTime::now() + duration)
}

fn is_v2(cgroup: &Path) -> bool {
    cgroup.join("cgroup.freeze").exists()
}

fn set_frozen(cgroup: &Path, is_frozen: bool) -> io::Result<()> {
    match is_v2(cgroup) {
        true => fs::write(cgroup.join("cgroup.freeze"), if is_frozen { "1" } else { "0" }),
        false => fs::write(cgroup.join("freezer.state"), if is_frozen { "FROZEN" } else { "THAWED" }),
    }
}

pub(crate) fn is_frozen(cgroup: &Path) -> io::Result<bool> {
    if is_v2(cgroup) {
        return Ok(fs::read_to_string(cgroup.join("cgroup.events"))?.contains("frozen 1"));
    }
    // With v1, a process that forks at that moment is missed until the state is written again.
    let state = fs::read_to_string(cgroup.join("freezer.state"))?;
    if state.starts_with("FREEZING") {
        set_frozen(cgroup, true)?;
    }
    Ok(state.starts_with("FROZEN"))
}

/// Thaws what a guard has left frozen when it was killed.
pub fn thaw_abandoned(record: &Path) {
    let Ok(file) = File::options().read(true).write(true).open(record) else { return };
    if file.try_lock().is_ok() {
        // A cgroup may be gone.
        io::read_to_string(&file)
            .unwrap_or_default()
            .lines()
            .for_each(|path| drop(set_frozen(path.as_ref(), false)));
        let _ = file.set_len(0);
    }
}
