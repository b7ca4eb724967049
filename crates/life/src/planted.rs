//! Bugs that show that each check can fail. They are planted into the running cluster or its disks, and the history
//! does not know of them.

use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;

use crate::checks::Check;
use crate::clients::DATABASE_PORT;
use crate::cluster::{Cluster, VIRTUAL_IP};
use crate::faults;
use crate::schedule::{Fault, FaultKind, SERVERS, WORKERS};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Bug {
    /// The API's counter goes back to 0
    LostApiWrite,
    /// The database does not sync, and its machine loses power
    UnsyncedDatabase,
    /// The NetworkPolicy is deleted
    MissingPolicy,
    /// A worker takes the virtual IP too
    DuplicateAddress,
    /// A server refuses connections to its Ingress for a second
    RefusedConnections,
    /// Corten is stopped on a worker, and stays so
    StoppedWorker,
    /// A rule that Corten does not know of blocks the database
    SilentBreakage,
}

impl Bug {
    /// The check that must catch it.
    pub fn check(self) -> Check {
        match self {
            Bug::LostApiWrite | Bug::UnsyncedDatabase => Check::Writes,
            Bug::MissingPolicy => Check::Isolation,
            Bug::DuplicateAddress => Check::Addresses,
            Bug::RefusedConnections => Check::Requests,
            Bug::StoppedWorker => Check::Convergence,
            Bug::SilentBreakage => Check::Status,
        }
    }

    /// Whether the cluster cannot converge afterwards.
    pub(crate) fn is_permanent(self) -> bool {
        matches!(self, Bug::StoppedWorker | Bug::SilentBreakage)
    }

    pub(crate) fn plant(self, cluster: &Cluster) -> Result<()> {
        let (server, database) = (cluster.server_other_than(&[])?, cluster.machine(cluster.database));
        let worker = WORKERS.into_iter().find(|it| cluster.members().contains(it)).unwrap_or(SERVERS[0]);
        let worker = cluster.machine(worker);
        let refuse = |port: u16| {
            format!(
                "nft 'table ip planted {{ chain refuse {{ type filter hook prerouting priority raw
                   tcp dport {port} reject with tcp reset; }}; }}'"
            )
        };
        match self {
            Bug::LostApiWrite => {
                server.run(r#"corten kubectl patch configmap counter -p '{"data": {"value": "0"}}'"#)?
            }
            Bug::MissingPolicy => server.run("corten kubectl delete networkpolicy isolated")?,
            Bug::DuplicateAddress => {
                let address = format!("{VIRTUAL_IP}/32 dev eth0");
                worker.run(&format!("ip address add {address}; sleep 5; ip address delete {address}"))?
            }
            Bug::RefusedConnections => {
                server.run(&format!("{}; sleep 1; nft delete table planted", refuse(80)))?
            }
            Bug::StoppedWorker => worker.run("corten stop")?,
            Bug::SilentBreakage => database.run(&refuse(DATABASE_PORT))?,
            Bug::UnsyncedDatabase => {
                database.run(
                    "log=$(find /var/lib/corten/volumes -name log); touch \"${log%/log}/no-fsync\"; sleep 2",
                )?;
                let power_cut =
                    Fault { kind: FaultKind::PowerCut, machine: database.id, hold: Duration::ZERO };
                return faults::run(cluster, &[power_cut]);
            }
        };
        Ok(())
    }
}
