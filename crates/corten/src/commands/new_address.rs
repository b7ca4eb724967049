//! The flags of `corten restart` for the changes of addresses that a machine cannot follow by itself.

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use go_compat::shell_quote;
use machine::resolve::arguments::Source;
use machine::resolve::data_dir_flag::DataDirFlag;
use machine::resolve::{self, up_flags};
use membership::moved_server::FoundServer;
use settings::Directory;
use settings::ip::dual_stack::NodeIps;

use super::config::NextStart;

#[derive(Args)]
#[group(skip)]
pub struct Flags {
    /// Move the node to this address of the machine, or to one of each IP family with a comma between them
    #[arg(long, value_name = "ADDRESS")]
    node_ip: Option<NodeIps>,
    /// The new address of a server, for a machine that has lost all of them
    #[arg(long, value_name = "ADDRESS")]
    server: Option<String>,
}

/// What to save between the stop and the start.
#[derive(Default)]
pub struct NewAddresses {
    /// Those of the next start, with the new `--node-ip`.
    flags: Option<up_flags::Flags>,
    server: Option<FoundServer>,
}

impl Flags {
    fn is_empty(&self) -> bool {
        self.node_ip.is_none() && self.server.is_none()
    }

    /// For a systemd unit that the user has written, whose flags Corten does not know.
    pub fn refuse_for_unit(&self, unit: &str) -> Result<()> {
        ensure!(
            self.is_empty(),
            "{unit} runs Corten: stop it, run this command again, and then run corten stop and start the unit"
        );
        Ok(())
    }

    pub fn check(&self, which: &DataDirFlag) -> Result<NewAddresses> {
        let mut new = NewAddresses::default();
        if self.is_empty() {
            return Ok(new);
        }
        let (directory, next) = (which.directory()?, NextStart::of(which, Vec::new())?);
        if let Some(text) = &self.server {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let found = runtime.block_on(FoundServer::find(&directory, &next.settings, text));
            new.server = Some(found.context("--server")?);
        }
        if let Some(ips) = self.node_ip {
            if let Some(address) = ips.iter().find(|address| linux::tcp::is_foreign(*address)) {
                bail!("--node-ip: this machine does not have the address {address}");
            }
            refuse_other_setting(&next, ips)?;
            let flags = up_flags::Flags { node_ip: Some(ips), ..next.flags };
            resolve::resolve(&directory, directory.settings()?.as_ref(), &flags)?;
            new.flags = Some(flags);
        }
        Ok(new)
    }
}

/// The service's flags and the configuration file beat what the data directory remembers.
fn refuse_other_setting(next: &NextStart, ips: NodeIps) -> Result<()> {
    let setting = next.flags.sources.settings.get("node-ip").filter(|_| next.flags.node_ip != Some(ips));
    match setting.map(|setting| &setting.source) {
        None => Ok(()),
        Some(Source::File(place)) => {
            bail!("{place} sets node-ip: change it to {ips} there, and run corten restart")
        }
        Some(_) => {
            let kept =
                next.flags.sources.command_line().into_iter().filter(|word| !word.starts_with("--node-ip="));
            let kept = String::from_iter(kept.map(|word| format!(" {}", shell_quote(&word))));
            bail!("the service has another --node-ip: run corten install{kept} --node-ip {ips}")
        }
    }
}

impl NewAddresses {
    /// The process is stopped.
    pub fn save(self, directory: &Directory) -> Result<()> {
        if let Some(flags) = &self.flags {
            resolve::resolve_and_save(directory, flags)?;
        }
        self.server.map_or(Ok(()), |server| server.save(directory))
    }
}
