//! Holds the virtual IP while this server leads, and decides how long it stays after that.

use client::Client;
use process::world::World;
use settings::data_dir::restart_notice::RestartNotice;
use settings::problems::{Problem, Problems};
use settings::{Directory, Settings};
use tasks::Tasks;
use tokio::sync::watch;

use crate::leases;

const SUBJECT: &str = "--vip";
/// How long the address waits for a server that restarts. Its traffic process serves meanwhile.
const RESTART_SECONDS: u32 = 10;
/// After any other stop. The API server's clients must learn that their connections end.
const STOP_SECONDS: u32 = 1;

pub fn hold(
    directory: &Directory,
    settings: &Settings,
    admin: &Client,
    leads: &watch::Receiver<bool>,
    world: &World,
    tasks: &Tasks,
) {
    let Some(address) = settings.control_plane.vip else { return };
    let (node_address, is_lone) = (settings.advertise_address, !settings.is_replicated());
    let extend = leases::extend_leadership(RESTART_SECONDS, settings, admin, world);
    let (directory, shutdown) = (directory.clone(), tasks.shutdown().clone());
    leases::while_leading("virtual-ip", leads.clone(), tasks, move |term| {
        let problems = Problems::of(&directory);
        let (directory, shutdown, extend) = (directory.clone(), shutdown.clone(), extend.clone());
        let linger = async move {
            if !shutdown.is_cancelled() {
                0
            } else if RestartNotice::is_posted_for_this_process(&directory) && (is_lone || extend.await) {
                RESTART_SECONDS
            } else {
                STOP_SECONDS
            }
        };
        let remedy = "give an address on the network of an Ethernet interface";
        let report = move |error: Option<&linux::Error>| match error {
            Some(error) => problems.report(&Problem::error(SUBJECT, error.chain(), remedy)),
            None => problems.clear(SUBJECT),
        };
        network::virtual_ip::hold(address, node_address, term.shutdown().clone(), linger, report)
    });
}
