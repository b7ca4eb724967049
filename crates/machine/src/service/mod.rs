//! Corten as a service of systemd or OpenRC: installing it, and starting and stopping it through its manager.

pub mod files;
pub mod units;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use pki::file::write_file;
use settings::{Directory, config_file};

pub const UNIT: &str = "corten.service";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manager {
    Systemd,
    OpenRc,
}

impl Manager {
    /// The service manager that runs this machine.
    pub fn detect() -> Option<Manager> {
        let runs = |marker: &str| Path::new(marker).is_dir();
        (runs("/run/systemd/system").then_some(Manager::Systemd))
            .or(runs("/run/openrc").then_some(Manager::OpenRc))
    }

    /// The service manager that has started this process as Corten's service, if any.
    pub fn of_this_process() -> Option<Manager> {
        match std::env::var(files::SERVICE_VARIABLE).as_deref() {
            Ok("systemd") => Some(Manager::Systemd),
            Ok("openrc") => Some(Manager::OpenRc),
            _ => None,
        }
    }

    pub fn file(self) -> &'static Path {
        Path::new(match self {
            Manager::Systemd => "/etc/systemd/system/corten.service",
            Manager::OpenRc => "/etc/init.d/corten",
        })
    }
}

/// The service that `corten install` writes. A machine has one.
#[derive(Clone, Debug)]
pub struct Service {
    pub manager: Manager,
    /// The arguments of `corten up`, each as `--key=value`.
    pub arguments: Vec<String>,
}

impl Service {
    pub fn installed() -> Option<Service> {
        let manager = Manager::detect()?;
        let arguments = files::arguments(&std::fs::read_to_string(manager.file()).ok()?)?;
        Some(Service { manager, arguments })
    }

    /// The installed service, if it runs this data directory.
    pub fn of(directory: &Directory) -> Option<Service> {
        Service::installed().filter(|service| service.directory().is_ok_and(|own| own.is(directory)))
    }

    pub fn directory(&self) -> Result<Directory> {
        let named = self.arguments.iter().find_map(|word| word.strip_prefix("--data-dir="));
        let root = named.map_or_else(config_file::default_data_dir, |root| Ok(PathBuf::from(root)))?;
        Ok(Directory::new(&root)?.under_known_path())
    }

    /// The text of its unit or script, which runs this program.
    pub fn render(&self) -> Result<String> {
        let program = std::env::current_exe().context("finding this program")?;
        let (program, directory) = (program.to_string_lossy(), self.directory()?);
        let data_dir = directory.root.to_string_lossy();
        match self.manager {
            Manager::Systemd => files::systemd_unit(&program, &data_dir, &self.arguments),
            Manager::OpenRc => files::openrc_script(&program, &data_dir, &self.arguments),
        }
    }

    /// Writes the unit or script, and has it started at boot. `proxies` replaces the saved ones unless it is
    /// empty.
    pub fn install(&self, text: &str, proxies: &str) -> Result<()> {
        if !proxies.is_empty() {
            let file = Path::new(files::PROXY_FILE);
            file.parent().map_or(Ok(()), std::fs::create_dir_all).context("creating /etc/corten")?;
            write_file(file, proxies.as_bytes(), 0o600)?;
        }
        match self.manager {
            Manager::Systemd => {
                write_file(self.manager.file(), text.as_bytes(), 0o644)?;
                run("systemctl", &["daemon-reload"])?;
                run("systemctl", &["enable", UNIT])
            }
            Manager::OpenRc => {
                write_file(self.manager.file(), text.as_bytes(), 0o755)?;
                run("rc-update", &["add", "corten", "default"])
            }
        }
    }

    /// Removes what [`Service::install`] wrote. The service is stopped.
    pub fn uninstall(&self) -> Result<()> {
        match self.manager {
            Manager::Systemd => {
                run("systemctl", &["disable", UNIT])?;
                units::remove_memory_protection();
                // It is an error for a unit that has not failed and is no longer loaded.
                let _ = run("systemctl", &["reset-failed", UNIT]);
            }
            // It is an error if the user has done that already.
            Manager::OpenRc => drop(run("rc-update", &["--all", "delete", "corten"])),
        }
        for file in
            [Path::new(files::PROXY_FILE), self.manager.file()].into_iter().filter(|file| file.exists())
        {
            std::fs::remove_file(file).with_context(|| format!("removing {}", file.display()))?;
        }
        // Fails, harmlessly, if the directory holds the user's configuration.
        let _ = Path::new(files::PROXY_FILE).parent().map(std::fs::remove_dir);
        match self.manager {
            Manager::Systemd => run("systemctl", &["daemon-reload"]),
            Manager::OpenRc => Ok(()),
        }
    }

    /// Under systemd this returns when the service has started or failed; under OpenRC at once.
    pub fn start(&self) -> Result<()> {
        match self.manager {
            Manager::Systemd => run("systemctl", &["start", UNIT]),
            Manager::OpenRc => run("rc-service", &["corten", "start"]),
        }
    }

    pub fn stop(&self) -> Result<()> {
        match self.manager {
            Manager::Systemd => run("systemctl", &["stop", UNIT]),
            // The script itself runs `corten down` when the machine shuts down.
            Manager::OpenRc if Manager::of_this_process().is_some() => Ok(()),
            Manager::OpenRc => run("rc-service", &["--ifstarted", "corten", "stop"]),
        }
    }
}

/// Refuses a data directory that a service was installed for, and that is empty now. `corten install` saves the
/// settings, or the token of a join, before the service first starts, so a service never has to create a cluster.
pub fn refuse_missing_disk(directory: &Directory) -> Result<()> {
    let is_installed = || Manager::of_this_process().is_some() || Service::of(directory).is_some();
    if directory.is_new() && !directory.is_joining() && is_installed() {
        bail!(
            "the service was installed for a cluster in {}, which is not there: mount its disk, or restore a \
             snapshot. To create a new cluster, run corten uninstall first",
            directory.root.display()
        );
    }
    Ok(())
}

/// What a program printed, and whether it succeeded.
fn output(program: &str, args: &[&str]) -> Result<std::process::Output> {
    let path = linux::program::find(program).with_context(|| format!("{program} is not installed"))?;
    Command::new(path).args(args).stdin(Stdio::null()).output().with_context(|| format!("running {program}"))
}

pub(crate) fn run(program: &str, args: &[&str]) -> Result<()> {
    let output = output(program, args)?;
    if !output.status.success() {
        bail!("{program} {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}
