//! The manifests of several servers, which belong to the cluster.
//!
//! Each server's [`publisher`] merges the changes of its folder into one [`state`], which the [`store`] keeps in
//! Secrets. The [`leader`] applies the files of that state, and keeps the record of objects there too.
//!
//! **Invariants.**
//! - Only a change in a folder changes the cluster's files. What a folder merely lacks, or has in an older version,
//!   changes nothing.
//! - The list of files and the record are one object, so no leader sees the record without its files.
//! - Corten adds a file to a folder only if no server has it any more, and never changes or deletes one.

mod leader;
mod merge;
mod publisher;
mod state;
mod store;

use std::sync::Arc;

use client::Client;
use process::world::World;
use settings::Directory;
use tasks::Tasks;
use tokio::sync::watch;

pub use leader::Leader;
pub use store::exists;

/// This server, and what it knows of the others.
#[derive(Clone)]
pub struct Server {
    pub name: String,
    pub directory: Directory,
    /// An administrator's.
    pub client: Client,
    /// The names of the store's members, which include those that are down.
    pub all_servers: Arc<dyn Fn() -> Vec<String> + Send + Sync>,
    pub leads: watch::Receiver<bool>,
    pub world: World,
}

impl Server {
    /// Starts publishing this server's folder, and returns what it runs while it leads.
    pub fn start(self, tasks: &Tasks) -> Leader {
        let changes = store::watch(&self.client, &self.world, tasks);
        let leader = Leader::new(&self, changes.clone());
        tasks.restarting("manifests-folder", move |_| publisher::run(self.clone(), changes.clone()));
        leader
    }
}
