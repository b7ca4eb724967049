//! How machines become and stay part of a cluster: tokens, [`join`], the approval of nodes, [`replication`]
//! among the servers, a worker's [`failover`] between them, a node's [`saved_state`] without them, and the [`restore`]
//! that leaves one server. Also how they leave it ([`node_removal`]), the cluster's [`users`], and the
//! [`key_rotation`]. [`administration`] serves what the commands do to clients of the API.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod address_conflicts;
pub mod administration;
mod backup_command;
pub mod backup_record;
pub mod backup_schedule;
pub mod backups;
pub mod ca_refresh;
pub mod certificate_list;
pub mod chosen_token;
pub mod cluster_info;
mod discovery;
pub mod failover;
pub mod join;
pub mod join_tokens;
pub mod joined_nodes;
pub mod key_rotation;
pub mod local_volumes;
pub mod machine_comparison;
pub mod moved_server;
mod node_approver;
pub mod node_removal;
pub mod node_roles;
pub mod replication;
pub mod restore;
pub mod rollout;
pub mod rotation_record;
pub mod saved_state;
pub mod server_tokens;
pub mod snapshot;
pub mod users;

/// Turns "not found" into `None`.
fn optional<T>(result: Result<T, client::Error>) -> Result<Option<T>, client::Error> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}
