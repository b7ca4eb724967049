//! Asks the nodes' proxies for a challenge before the CA does. The CA asks once, and failures count against its
//! limits.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::BoxError;
use http::{Request, header};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::model::ACME_CHALLENGES;

/// Returns the HTTP port of each node that may serve Ingresses now.
pub type ProxyAddresses = Arc<dyn Fn() -> Vec<SocketAddr> + Send + Sync>;

/// For a proxy that responds, but not with the challenge.
const LAG_TIMEOUT: Duration = Duration::from_secs(30);
/// For an address that gives no response: its node is down, or it can be reached only from outside.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_millis(200);
const MAX_RESPONSE_SIZE: usize = 64 << 10;

/// `challenges` are the responses, by token. Returns the addresses that have not confirmed them in time. These do not
/// stop an order, since the host may lead to other nodes.
pub async fn wait_for(addresses: Vec<SocketAddr>, challenges: BTreeMap<String, String>) -> Vec<SocketAddr> {
    let challenges = Arc::new(challenges);
    let checks = addresses.into_iter().map(|address| {
        let challenges = challenges.clone();
        async move { (!confirms(address, &challenges).await).then_some(address) }
    });
    JoinSet::from_iter(checks).join_all().await.into_iter().flatten().collect()
}

async fn confirms(address: SocketAddr, challenges: &BTreeMap<String, String>) -> bool {
    let (begin, mut limit) = (Instant::now(), SILENCE_TIMEOUT);
    for (token, expected) in challenges {
        loop {
            if let Ok(Ok(body)) = timeout(SILENCE_TIMEOUT, fetch(address, token)).await {
                limit = LAG_TIMEOUT;
                if body == expected.as_bytes() {
                    break;
                }
            }
            if begin.elapsed() >= limit {
                return false;
            }
            sleep(INTERVAL).await;
        }
    }
    true
}

/// A proxy responds to a challenge for any host.
async fn fetch(address: SocketAddr, token: &str) -> Result<Bytes, BoxError> {
    let stream = TokioIo::new(TcpStream::connect(address).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
    let request = Request::get(format!("{ACME_CHALLENGES}{token}"))
        .header(header::HOST, address.to_string())
        .header(header::CONNECTION, "close")
        .body(Empty::<Bytes>::new())?;
    let exchange = async move {
        let body = sender.send_request(request).await?.into_body();
        Ok::<_, BoxError>(Limited::new(body, MAX_RESPONSE_SIZE).collect().await?.to_bytes())
    };
    tokio::join!(exchange, connection).0
}
