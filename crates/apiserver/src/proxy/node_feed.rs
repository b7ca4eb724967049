//! Streams the Ingress's routing table to the workers that serve it. It has TLS keys, so the server's owner decides
//! which node gets it, and no role can grant it.

use std::sync::Arc;
use std::time::Duration;

use apimachinery::status::Status;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use http::{HeaderMap, Response};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::body::Body;
use crate::request::{NODE_FEED_PATH, UserInfo};

pub const PATH: &str = NODE_FEED_PATH;
/// How often a stream checks that this server still learns of changes.
const FRESHNESS_INTERVAL: Duration = Duration::from_secs(10);

type Open = dyn Fn(&str) -> Option<BoxStream<'static, Bytes>> + Send + Sync;

/// Takes the name of an authenticated node. `None` refuses it.
#[derive(Clone)]
pub struct NodeFeed(pub Arc<Open>);

impl std::fmt::Debug for NodeFeed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(PATH)
    }
}

impl NodeFeed {
    /// The response ends when this server is cut off from the others, so that the node asks one of those.
    pub(crate) fn serve(
        &self,
        user: &UserInfo,
        headers: &HeaderMap,
        store: etcd::Store,
        shutdown: CancellationToken,
    ) -> Result<Response<Body>, Status> {
        let refusal =
            || Status::failure(403, "Forbidden", "only a node that serves the Ingress gets its routes");
        let lines = super::node_tunnel::calling_node(user, headers).and_then(&*self.0).ok_or_else(refusal)?;
        let cut_off = async move {
            while let Ok(Ok(_)) = timeout(FRESHNESS_INTERVAL, store.linearizable()).await {
                sleep(FRESHNESS_INTERVAL).await;
            }
        };
        let lines = lines.take_until(async move { shutdown.run_until_cancelled(cut_off).await });
        Ok(Response::new(StreamBody::new(lines.map(|line| Ok(Frame::data(line)))).boxed_unsync()))
    }
}
