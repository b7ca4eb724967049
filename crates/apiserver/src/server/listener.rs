//! The HTTPS listener: accepts connections, and shuts down gracefully.

use std::{io, sync::Arc, time::Duration};

use futures::future::{BoxFuture, select_all};
use shedding::{Pool, Share};
use tokio::{
    net::TcpListener,
    runtime::Handle,
    time::{Instant, sleep},
};
use tokio_util::{
    sync::CancellationToken,
    task::{AbortOnDropHandle, TaskTracker},
};

use super::{client_connection, tls::Acceptor};
use crate::state::ApiServer;

/// How long long-running requests may continue after shutdown begins. Other requests get their full timeout.
const DRAIN: Duration = Duration::from_secs(10);
/// Replaces that period if in-flight requests were already awaited before the GOAWAY.
const FINAL_DRAIN: Duration = Duration::from_secs(2);
/// How many connections are still accepted at the shutdown, so that a flood of them does not keep the listeners open.
const MAX_BACKLOG: usize = 128;

/// Serves connections and runs the background tasks until `shutdown`. Then it drains requests and watches
/// (`ending`), and returns.
pub fn serve(
    server: Arc<ApiServer>,
    listener: TcpListener,
    tls: Acceptor,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    serve_all(server, vec![listener], tls, None, shutdown)
}

/// As [`serve`], on one or more listeners, which share the limit of connections.
///
/// With an `accept_runtime`, connections are established there, so that a node's first heartbeat waits for no ordinary
/// task (docs/decisions/0049-heartbeats.md).
#[inline(never)]
pub fn serve_all(
    server: Arc<ApiServer>,
    listeners: Vec<TcpListener>,
    tls: Acceptor,
    accept_runtime: Option<Handle>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(listen(server, listeners, tls, accept_runtime, shutdown))
}

async fn listen(
    server: Arc<ApiServer>,
    listeners: Vec<TcpListener>,
    tls: Acceptor,
    accept_runtime: Option<Handle>,
    shutdown: CancellationToken,
) {
    super::upkeep::start(&server);
    let (connections, ordinary) = (TaskTracker::new(), Handle::current());
    let sends_retry_after = server.ending.sends_retry_after;
    // Cancelling this closes the listeners, and the connections gracefully.
    let closing = if sends_retry_after { CancellationToken::new() } else { shutdown.clone() };
    let accepting =
        accept(server.clone(), listeners, tls, connections.clone(), ordinary.clone(), closing.clone());
    let accepting = AbortOnDropHandle::new(accept_runtime.unwrap_or(ordinary).spawn(accepting));
    let has_listened_enough = async {
        shutdown.cancelled().await;
        // Watches would hold their connections until the drain is over.
        server.stop();
        if sends_retry_after {
            tokio::join!(server.ending.wait_for_watches(), at_rest(&server, server.settings.request_timeout));
        }
        closing.cancel();
        Ok(())
    };
    if let Err(error) = tokio::try_join!(has_listened_enough, async { accepting.await? }) {
        return tracing::error!(%error, "the API server cannot accept connections");
    }
    connections.close();
    server.ending.wait_for_watches().await;
    let is_over = async {
        if sends_retry_after {
            sleep(FINAL_DRAIN).await;
        } else {
            sleep(DRAIN).await;
            at_rest(&server, server.settings.request_timeout.saturating_sub(DRAIN)).await;
            // Let the last response reach its client.
            sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        biased;
        () = connections.wait() => {}
        () = is_over => tracing::warn!(connections = connections.len(), "connections still open at the end of the drain"),
    }
}

/// Accepts connections until `closing`, and starts them on this task's runtime.
async fn accept(
    server: Arc<ApiServer>,
    listeners: Vec<TcpListener>,
    mut tls: Acceptor,
    connections: TaskTracker,
    ordinary: Handle,
    closing: CancellationToken,
) -> io::Result<()> {
    // So that this runtime reports their readiness.
    let register = |listener: TcpListener| TcpListener::from_std(listener.into_std()?);
    let listeners = listeners.into_iter().map(register).collect::<io::Result<Vec<_>>>()?;
    let pool = Pool::new(Share::API_SERVER.capacity());
    let mut accepted_late = 0;
    while accepted_late < MAX_BACKLOG {
        let incoming = select_all(listeners.iter().map(|listener| Box::pin(pool.accept(listener))));
        // Closing a listener resets the connections that wait in its backlog.
        let stream = tokio::select! {
            biased;
            (stream, ..) = incoming => stream,
            () = closing.cancelled() => break,
        };
        accepted_late += usize::from(closing.is_cancelled());
        let (usage, tls) = (stream.usage(), tls.naming(server.authenticator.authorities()));
        // A token of its own, since all that wait on one token share its lock.
        let served =
            client_connection::serve(server.clone(), tls, stream, ordinary.clone(), closing.child_token());
        connections.spawn(usage.until_shed(served));
    }
    Ok(())
}

/// Waits until no request is in flight, or `time_limit` has passed.
async fn at_rest(server: &ApiServer, time_limit: Duration) {
    let last = Instant::now() + time_limit;
    while server.flow.is_busy() && Instant::now() < last {
        sleep(Duration::from_millis(100)).await;
    }
}
