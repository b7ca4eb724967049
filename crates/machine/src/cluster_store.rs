//! The store that a cluster's settings name, and the client for its socket.

use anyhow::{Result, anyhow, bail};
use components::datastore::{Datastore, connect, is_members, mirror_config, open_with};
use process::world::World;
use settings::data_dir::trial::Trial;
use settings::{Directory, Settings};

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
    match settings.etcd.as_ref().and_then(mirror_config) {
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

#[cfg(test)]
mod tests {
    use settings::data_dir::trial::{ProgramTrial, Stage};

    use super::*;

    /// Before another of the store's formats changes, it must learn to write the earlier one while
    /// [`Trial::holds_formats`].
    #[tokio::test]
    async fn the_store_writes_a_newer_format_only_after_the_trial() {
        let world = World::real();
        for (stage, newer) in
            [(Stage::Trying, None), (Stage::Healthy, None), (Stage::Committed, Some((b'l', 3)))]
        {
            let temporary = tempfile::tempdir().unwrap();
            let directory = Directory::new(temporary.path()).unwrap();
            directory.create().unwrap();
            let mut trial = Trial::new("1f", stage, 300);
            trial.program = Some(ProgramTrial {
                path: "/new".into(),
                version: "2".into(),
                installed_path: "/old".into(),
                installed_version: "1".into(),
            });
            trial.write(&directory).unwrap();
            let opened = open_with(&directory.store(), config(&directory), &world).unwrap();
            let revision = opened.store.put(etcd::Put::new("/lease", "1")).await.unwrap().revision;
            opened.store.renew("/lease".into(), "2".into(), revision).await.unwrap().unwrap();
            opened.close();
            let files = std::fs::read_dir(directory.store()).unwrap();
            let contents = files.filter_map(|file| std::fs::read(file.unwrap().path()).ok());
            let headers =
                contents.filter(|bytes| bytes.starts_with(b"corten-")).map(|bytes| (bytes[7], bytes[8]));
            let expected = [(b'e', 1), (b'l', 2), (b'm', 1)].into_iter().chain(newer);
            assert_eq!(std::collections::BTreeSet::from_iter(headers), expected.collect(), "{stage:?}");
        }
    }
}
