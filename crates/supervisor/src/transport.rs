//! In-process API clients, for the components that share a process with the API server.

use std::sync::Arc;

use apiserver::request::UserInfo;
use apiserver::server::ApiServer;
use client::Client;

/// A client of the server in this process, as this user.
pub fn client(server: &Arc<ApiServer>, user: &str, groups: &[&str], agent: &str) -> Client {
    let mut all = groups.to_vec();
    all.push("system:authenticated");
    server.client(UserInfo::new(user, &all), agent)
}
