//! The handler of the endpoints that manage a `corten up` cluster: its machines, backups, volumes and users.

use std::sync::Arc;

use apimachinery::status::Status;
use bytes::Bytes;
use futures::future::BoxFuture;

use super::ApiServer;
use crate::authorization::Attributes;
use crate::request::{Query, UserInfo};

/// A request whose user may do `verb` on `resource` of [`ClusterHandler::GROUP`].
pub struct ClusterRequest {
    pub server: Arc<ApiServer>,
    pub user: Arc<UserInfo>,
    pub verb: String,
    pub resource: String,
    pub name: String,
    pub query: Query,
    pub body: Bytes,
}

impl ClusterRequest {
    /// Whether the user may do everything, as `kubectl auth can-i '*' '*' -A` asks.
    pub async fn is_from_administrator(&self) -> bool {
        let everything = Attributes {
            is_resource: true,
            verb: "*",
            group: "*",
            version: "*",
            resource: "*",
            ..Attributes::default()
        };
        self.server.authorizer.ask(&self.user, &everything).await.is_allowed()
    }
}

type HandleCluster = dyn Fn(ClusterRequest) -> BoxFuture<'static, Result<Bytes, Status>> + Send + Sync;

/// Turns a request to `PREFIX/RESOURCE[/NAME]` into a JSON text.
#[derive(Clone)]
pub struct ClusterHandler {
    /// Other names stay non-resource paths, so that a client cannot add labels to the metrics.
    pub resources: &'static [&'static str],
    pub handle: Arc<HandleCluster>,
}

impl ClusterHandler {
    pub const PREFIX: &str = "/corten/v1/cluster/";
    pub const GROUP: &str = "corten.dev";
}

impl std::fmt::Debug for ClusterHandler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(ClusterHandler::PREFIX)
    }
}
