//! In-process API clients, for the components that share a process with the API server.

use std::sync::Arc;

use apiserver::request::UserInfo;
use apiserver::server::ApiServer;
use client::Client;

/// A client of the server in this process, as this user. It fails while this server's store does, so work that
/// needs a leader Lease moves to another server.
pub fn client(server: &Arc<ApiServer>, user: &str, groups: &[&str], agent: &str) -> Client {
    server.client(authenticated(user, groups), agent)
}

/// The same for the parts of the node, which must go on: another server then serves it.
pub fn node_client(server: &Arc<ApiServer>, user: &str, groups: &[&str], agent: &str) -> Client {
    server.client_with_failover(authenticated(user, groups), agent)
}

fn authenticated(user: &str, groups: &[&str]) -> UserInfo {
    UserInfo::new(user, &[groups, &["system:authenticated"]].concat())
}
