//! How machines become part of a cluster: tokens, [`join`], and the approval of nodes. Also how they leave it
//! ([`node_removal`]), the cluster's [`users`], and the [`key_rotation`].

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod certificate_list;
pub mod chosen_token;
pub mod cluster_info;
pub mod join;
pub mod join_tokens;
pub mod joined_nodes;
pub mod key_rotation;
pub mod moved_server;
mod node_approver;
pub mod node_removal;
pub mod node_roles;
pub mod users;
