//! The store that a cluster's settings name, and the client for its socket.

use anyhow::{Result, anyhow, bail};
use components::datastore::{Datastore, connect, is_members, open_with};
use components::flags::etcd::EtcdFlags;
use components::world::World;

use crate::data_dir::Directory;
use crate::data_dir::trial::Trial;
use crate::settings::Settings;

/// The configuration of the built-in store, alone or as a member. Deferred renewals need log format 3.
pub fn config(directory: &Directory) -> etcd::Config {
    etcd::Config::default().deferring_renewals(!Trial::holds_formats(directory))
}

/// Opens the store that a cluster's settings name: an external etcd, or the directory.
///
/// # Errors
/// Also if the data is in the other place, since the cluster would come up empty.
pub async fn of_cluster(directory: &Directory, settings: &Settings, world: &World) -> Result<Datastore> {
    let path = directory.store();
    let has_data = path.join("meta").exists();
    let of_member = has_data && is_members(&path)?;
    match settings.etcd.as_ref().and_then(EtcdFlags::mirror) {
        None if of_member => bail!(
            "{} belongs to a member of an etcd cluster: name the members with --etcd-servers",
            path.display()
        ),
        None if !has_data && directory.restored_store().exists() => bail!(
            "a restore did not finish: run it again, or remove {} to give it up",
            directory.restored_store().display()
        ),
        None => open_with(&path, config(directory), world),
        Some(_) if has_data && !of_member => bail!(
            "the cluster's data is in {path}, and not in the etcd of --etcd-servers: `corten etcd \
             --data-dir {path} …` serves it as an etcd; move the directory away if it is not needed",
            path = path.display()
        ),
        Some(config) => connect(config).await,
    }
}

/// A client of the running cluster's store.
pub fn local_client(directory: &Directory) -> Result<etcd::client::Client> {
    Ok(etcd::client::Client::at(format!("unix://{}", directory.etcd_socket().display()))?)
}

/// The error for the message of a failed call of [`local_client`].
pub fn call_error(message: &str) -> anyhow::Error {
    anyhow!("{}", message.trim_start_matches("etcdserver: "))
}
