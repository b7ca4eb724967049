//! The endpoint through which the machines of a `corten up` cluster take part in a rollout.

use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use tokio::time::timeout;

use super::pipeline::limit_unauthenticated;
use crate::body::Body;
use crate::proxy::node_tunnel::calling_node;
use crate::request::{Peer, RequestInfo};
use crate::response;
use crate::state::{ApiServer, RolloutHandler};

const MAX_BYTES: usize = 64 << 10;
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// It takes no seat, since a node's request stays open until there is an order.
pub(super) async fn serve(
    server: &Arc<ApiServer>,
    handler: &RolloutHandler,
    peer: &Peer,
    info: &RequestInfo,
    request: Request<Body>,
) -> Response<Body> {
    let (head, body) = request.into_parts();
    let user = server.authenticate(peer, info, &head.headers).await.user.ok();
    let node = user.as_deref().and_then(|user| calling_node(user, &head.headers)).map(str::to_owned);
    let is_node = node.is_some();
    let response = match timeout(READ_TIMEOUT, response::read(body, MAX_BYTES)).await {
        Ok(Ok(body)) => {
            let (code, content) = handler.0(node, body).await;
            response::bytes(code, "application/octet-stream", content)
        }
        Ok(Err(status)) => response::text(status.code, &status.message),
        Err(_) => response::text(408, "the request's body did not arrive"),
    };
    if is_node || response.status().is_success() { response } else { limit_unauthenticated(response) }
}
