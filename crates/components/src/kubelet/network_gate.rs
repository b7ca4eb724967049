//! Lets a standalone kubelet wait for the built-in pod network, which runs in a pod on a node that has joined with
//! kubeadm. Each connection to a Unix socket carries one question and its response, as JSON.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use api::meta::v1::ObjectMeta;
use futures::stream::{FuturesUnordered, StreamExt as _};
use kubelet::NetworkGate;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

/// The pod network's directory on the node.
pub const STATE_DIR: &str = "/var/lib/corten-pod-network";
/// It stays while the network's pod is gone, and so holds containers back meanwhile.
const SOCKET: &str = "gate.v1.sock";
/// Longer than the network waits for a pod's rules.
const TIMEOUT: Duration = Duration::from_secs(30);
/// More than an object can have.
const MAX_BYTES: u64 = 8 << 20;

async fn send(stream: &mut UnixStream, message: &(impl Serialize + Sync)) -> Result<()> {
    stream.write_all(&serde_json::to_vec(message)?).await?;
    Ok(stream.shutdown().await?)
}

async fn receive<T: DeserializeOwned>(stream: &mut UnixStream) -> Result<T> {
    let mut text = Vec::new();
    stream.take(MAX_BYTES).read_to_end(&mut text).await?;
    Ok(serde_json::from_slice(&text)?)
}

/// The kubelet's side. On a node without that network, every pod passes.
pub async fn ask(directory: &Path, pod: ObjectMeta, addresses: Vec<IpAddr>) -> Result<(), String> {
    let exchange = async {
        let mut stream = match UnixStream::connect(directory.join(SOCKET)).await {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Ok(())),
            connected => connected?,
        };
        send(&mut stream, &(pod, addresses)).await?;
        receive::<Result<(), String>>(&mut stream).await
    };
    timeout(TIMEOUT, exchange).await.unwrap_or_else(|late| Err(late.into())).unwrap_or_else(|error| {
        Err(format!(
            "the pod waits for this node's pod corten-pod-network: {error}; if the node has another network now, run \
             `corten pod-network --cleanup` there"
        ))
    })
}

/// Replaces the socket in one step, since a kubelet that finds none does not wait.
pub fn bind(directory: &Path) -> Result<UnixListener> {
    let (socket, new) = (directory.join(SOCKET), directory.join("gate.new"));
    let bind = || {
        // There is one only if an earlier process was killed here.
        let _ = std::fs::remove_file(&new);
        let listener = UnixListener::bind(&new)?;
        std::fs::set_permissions(&new, std::fs::Permissions::from_mode(0o600))?;
        std::fs::rename(&new, &socket).map(|()| listener)
    };
    bind().with_context(|| format!("listening on {}", socket.display()))
}

/// The network's side. Runs until it is dropped, or the socket fails.
pub async fn serve(listener: UnixListener, gate: NetworkGate) -> Result<()> {
    let mut open = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                open.push(timeout(TIMEOUT, respond(accepted.context("accepting the kubelet")?.0, &gate)));
            }
            // The kubelet reports a failure, and asks again.
            Some(_) = open.next() => {}
        }
    }
}

async fn respond(mut stream: UnixStream, gate: &NetworkGate) -> Result<()> {
    let (pod, addresses) = receive(&mut stream).await?;
    let admitted = gate(pod, addresses).await;
    send(&mut stream, &admitted).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_pod_waits_from_the_first_start_of_the_network_until_its_removal() {
        let directory = tempfile::tempdir().unwrap();
        let ask = |name: &str| {
            let pod = ObjectMeta { name: Some(name.into()), ..ObjectMeta::default() };
            ask(directory.path(), pod, vec![[10, 0, 0, 2].into()])
        };
        assert_eq!(ask("isolated").await, Ok(()));
        for _ in 0..2 {
            let gate: NetworkGate = Box::new(|pod, addresses| {
                let is_free = pod.name.as_deref() == Some("free");
                Box::pin(
                    async move { if is_free { Ok(()) } else { Err(format!("no rules for {addresses:?}")) } },
                )
            });
            let served = serve(bind(directory.path()).unwrap(), gate);
            let responses = tokio::select! {
                ended = served => panic!("{ended:?}"),
                both = futures::future::join(ask("free"), ask("isolated")) => both,
            };
            assert_eq!(responses, (Ok(()), Err("no rules for [10.0.0.2]".to_owned())));
            assert!(ask("free").await.unwrap_err().contains("waits for this node's pod"));
        }
    }
}
