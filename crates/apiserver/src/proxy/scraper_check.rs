//! Tells a node whether the pod at an address may read metrics. A node cannot see the pods of other nodes, and it
//! learns no more than yes or no.

use std::net::IpAddr;
use std::sync::Arc;

use apimachinery::status::Status;
use futures::future::BoxFuture;
use http::Response;

use crate::body::Body;
use crate::request::Query;
use crate::response;

/// It takes the parameter `address`, and responds with `true` or `false`.
pub const PATH: &str = "/corten/v1/metrics-readers";

type Check = dyn Fn(IpAddr) -> BoxFuture<'static, Result<bool, String>> + Send + Sync;

/// Takes a client's address.
#[derive(Clone)]
pub struct ScraperCheck(pub Arc<Check>);

impl std::fmt::Debug for ScraperCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(PATH)
    }
}

impl ScraperCheck {
    pub(crate) async fn serve(&self, is_node: bool, query: &Query) -> Result<Response<Body>, Status> {
        if !is_node {
            return Err(Status::failure(403, "Forbidden", "only a node may ask who reads its metrics"));
        }
        let address = query.all("address").next().and_then(|address| address.parse().ok());
        let address =
            address.ok_or_else(|| Status::failure(400, "BadRequest", "address: expected an IP address"))?;
        let is_allowed = self.0(address).await.map_err(Status::internal)?;
        Ok(response::bytes(200, "application/json", is_allowed.to_string()))
    }
}
