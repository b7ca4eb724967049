//! The virtual machine, and the clients on its network.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::run::{command, output, root, run, target};

/// Where the package, the images and the manifests are in the guest.
pub const FILES: &str = "/root/files";

/// How long anything may take before a step gives up.
const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub struct Guest {
    pub name: String,
    pub address: String,
    index: u8,
    /// testvm's variables.
    settings: Vec<(&'static str, String)>,
    pub machines: PathBuf,
    work: PathBuf,
    /// The container runtime of a new guestbook cluster, if not the default.
    pub runtime: Option<String>,
}

impl Guest {
    pub fn new(work: &Path) -> Guest {
        Guest::other("corten-test", 12, work)
    }

    /// A further guest on the same switch. `index` is the last number of its address, from 2 to 250.
    pub fn other(name: &str, index: u8, work: &Path) -> Guest {
        Guest {
            name: name.to_owned(),
            address: format!("192.168.78.{index}"),
            index,
            settings: Vec::new(),
            machines: std::env::var_os("TESTVMS").map_or_else(|| target().join("vms"), PathBuf::from),
            work: work.to_owned(),
            runtime: None,
        }
    }

    /// Sets a variable of testvm, such as `TESTVM_MEM`, for the next boot.
    pub fn with(mut self, variable: &'static str, value: &str) -> Guest {
        self.settings.push((variable, value.to_owned()));
        self
    }

    pub fn testvm(&self, args: &[&str]) -> Command {
        let mut testvm = command("tests/vm/testvm", args);
        testvm.current_dir(root()).env("TESTVMS", &self.machines).stdin(std::process::Stdio::null());
        testvm.envs(self.settings.iter().cloned());
        testvm
    }

    /// Boots the guest unless it runs.
    pub fn start(&self) -> Result<()> {
        if self.sh("true").is_err() {
            run(&mut self.testvm(&["up", &self.name, &self.index.to_string()]))?;
        }
        Ok(())
    }

    pub fn reboot(&self) -> Result<()> {
        run(&mut self.testvm(&["reboot", &self.name]))
    }

    pub fn cut_power(&self) -> Result<()> {
        run(&mut self.testvm(&["cut", &self.name]))
    }

    pub fn delete(&self) -> Result<()> {
        run(&mut self.testvm(&["down", &self.name]))
    }

    pub fn how_to_enter(&self) -> String {
        let testvm = format!("TESTVMS={} tests/vm/testvm", self.machines.display());
        format!("The guest stays.\n  {testvm} sh {0} corten status\n  {testvm} down {0}", self.name)
    }

    /// Runs a shell script as root, which stops at the first failure, and returns its output.
    pub fn sh(&self, script: &str) -> Result<String> {
        let seconds = TIMEOUT.as_secs().to_string();
        let done = self.testvm(&["sh", &self.name, "timeout", &seconds, "sh", "-ec", script]).output()?;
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
        run(self.testvm(&["put", &self.name]).arg(from).arg(to))
    }

    /// All that the guest has written to its console, in all boots.
    pub fn console(&self) -> Result<Vec<u8>> {
        let path = self.machines.join(format!("{}.vm/console", self.name));
        std::fs::read(&path).with_context(|| format!("reading {}", path.display()))
    }

    /// Makes [`Guest::kubectl`] the administrator of the guest's present cluster.
    pub fn fetch_kubeconfig(&self) -> Result<()> {
        Ok(std::fs::write(self.kubeconfig(), self.sh("cat /var/lib/corten/admin.conf")?)?)
    }

    fn kubeconfig(&self) -> PathBuf {
        self.work.join(format!("{}.kubeconfig", self.name))
    }

    /// Runs outside the guest, where it is not emulated.
    pub fn kubectl(&self, args: &[&str]) -> Result<String> {
        let server = format!("--server=https://{}:6443", self.address);
        let mut kubectl = self.testvm(&["lan", "timeout", "300", "kubectl", &server]);
        kubectl.env("KUBECONFIG", self.kubeconfig()).env("KUBECACHEDIR", self.work.join("cache"));
        Ok(output(kubectl.env("NO_PROXY", &self.address).args(args))?.trim().to_owned())
    }

    /// The guestbook's page, over its node port. `args` are curl's.
    pub fn guestbook(&self, args: &[&str]) -> Result<String> {
        let mut curl = self.testvm(&["lan", "curl", "-q", "-sS", "--noproxy", "*", "--max-time", "10"]);
        let page = output(curl.args(args).arg(format!("http://{}:30080/", self.address)))?;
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
