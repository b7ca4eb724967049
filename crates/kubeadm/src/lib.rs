//! `corten kubeadm`: the classic cluster layout, with files in `/etc/kubernetes` and the control plane as
//! static pods. Files and API objects have upstream's names.
//!
//! Start at `init` and `join`, which list the steps in order. [`token`] and [`kubeconfig`] are
//! shared with `corten up`.
//!
//! ```text
//! commands:  init join upgrade reset tokens expiration
//! steps:     discovery preflight runtime kubelet certificates shared_keys members objects
//! pure:      config manifests token kubeconfig yaml
//! ```

mod certificates;
mod config;
mod discovery;
mod expiration;
mod flags;
mod host;
mod init;
mod join;
mod kubelet;
mod manifests;
mod members;
mod objects;
mod preflight;
mod reset;
mod runtime;
mod shared_keys;
mod tokens;
mod upgrade;
mod yaml;

use anyhow::Result;

pub use flags::Command;
pub use host::Host;
pub use objects::create_proxy_for_label;
pub use oci::components::{POD_NETWORK, add_on as add_on_image};

/// Runs one command.
pub async fn run(command: Command, host: &Host) -> Result<()> {
    match command {
        Command::Init(flags) => init::run(*flags, host).await,
        Command::Join(flags) => join::run(*flags, host).await,
        Command::Upgrade(command) => upgrade::run(command, host).await,
        Command::Reset(flags) => reset::run(flags, host).await,
        Command::Token(flags) => tokens::run(flags, host).await,
        Command::Certs(command) => expiration::run(command, host),
    }
}
