//! The virtual machine, and the clients on its network.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::run::{command, output, root, run, target};

const NAME: &str = "corten-test";
const INDEX: &str = "12";
const ADDRESS: &str = "192.168.78.12";

/// Where the package, the images and the manifests are in the guest.
pub const FILES: &str = "/root/files";

/// How long anything may take before a step gives up.
const TIMEOUT: Duration = Duration::from_secs(600);

pub struct Guest {
    machines: PathBuf,
    work: PathBuf,
    /// The container runtime of a new guestbook cluster, if not the default.
    pub runtime: Option<String>,
}

impl Guest {
    pub fn new(work: &Path, runtime: Option<String>) -> Guest {
        let machines = std::env::var_os("TESTVMS").map_or_else(|| target().join("vms"), PathBuf::from);
        Guest { machines, work: work.to_owned(), runtime }
    }

    fn testvm(&self, args: &[&str]) -> Command {
        let mut testvm = command("tests/vm/testvm", args);
        testvm.current_dir(root()).env("TESTVMS", &self.machines).stdin(std::process::Stdio::null());
        testvm
    }

    /// Boots the guest unless it runs.
    pub fn start(&self) -> Result<()> {
        if self.sh("true").is_err() {
            run(&mut self.testvm(&["up", NAME, INDEX]))?;
        }
        Ok(())
    }

    pub fn reboot(&self) -> Result<()> {
        run(&mut self.testvm(&["reboot", NAME]))
    }

    pub fn cut_power(&self) -> Result<()> {
        run(&mut self.testvm(&["cut", NAME]))
    }

    pub fn delete(&self) -> Result<()> {
        run(&mut self.testvm(&["down", NAME]))
    }

    pub fn how_to_enter(&self) -> String {
        let testvm = format!("TESTVMS={} tests/vm/testvm", self.machines.display());
        format!("The guest stays.\n  {testvm} sh {NAME} corten status\n  {testvm} down {NAME}")
    }

    /// Runs a shell script as root, which stops at the first failure, and returns its output.
    pub fn sh(&self, script: &str) -> Result<String> {
        let seconds = TIMEOUT.as_secs().to_string();
        let done = self.testvm(&["sh", NAME, "timeout", &seconds, "sh", "-ec", script]).output()?;
        let [out, errors] = [&done.stdout, &done.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        ensure!(done.status.success(), "failed in the guest ({}): {script}\n{out}{errors}", done.status);
        Ok(out.trim().to_owned())
    }

    /// Fails unless the script succeeds and prints this text.
    pub fn expect(&self, script: &str, text: &str) -> Result<()> {
        let printed = self.sh(script)?;
        ensure!(printed.contains(text), "`{script}` did not print {text:?}, but:\n{printed}");
        Ok(())
    }

    /// Copies a file or a directory, in place of what is there.
    pub fn put(&self, from: &Path, to: &str) -> Result<()> {
        self.sh(&format!("rm -rf {to}"))?;
        run(self.testvm(&["put", NAME]).arg(from).arg(to))
    }

    /// All that the guest has written to its console, in all boots.
    pub fn console(&self) -> Result<Vec<u8>> {
        let path = self.machines.join(format!("{NAME}.vm/console"));
        std::fs::read(&path).with_context(|| format!("reading {}", path.display()))
    }

    /// Makes [`Guest::kubectl`] the administrator of the guest's present cluster.
    pub fn fetch_kubeconfig(&self) -> Result<()> {
        Ok(std::fs::write(self.work.join("kubeconfig"), self.sh("cat /var/lib/corten/admin.conf")?)?)
    }

    /// Runs outside the guest, where it is not emulated.
    pub fn kubectl(&self, args: &[&str]) -> Result<String> {
        let server = format!("--server=https://{ADDRESS}:6443");
        let mut kubectl = self.testvm(&["lan", "timeout", "300", "kubectl", &server]);
        kubectl.env("KUBECONFIG", self.work.join("kubeconfig")).env("KUBECACHEDIR", self.work.join("cache"));
        Ok(output(kubectl.env("NO_PROXY", ADDRESS).args(args))?.trim().to_owned())
    }

    /// The guestbook's page, over its node port. `args` are curl's.
    pub fn guestbook(&self, args: &[&str]) -> Result<String> {
        let mut curl = self.testvm(&["lan", "curl", "-q", "-sS", "--noproxy", "*", "--max-time", "10"]);
        let page = output(curl.args(args).arg(format!("http://{ADDRESS}:30080/")))?;
        ensure!(page.contains("answered by web-"), "the guestbook says: {page}");
        Ok(page)
    }
}

/// Repeats an attempt until it succeeds.
pub fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let begin = Instant::now();
    loop {
        match attempt() {
            Err(_) if begin.elapsed() < TIMEOUT => std::thread::sleep(Duration::from_secs(3)),
            last => return last.with_context(|| format!("waiting until {what}")),
        }
    }
}
