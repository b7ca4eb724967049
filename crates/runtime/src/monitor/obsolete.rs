//! Finds a running monitor whose protocol is older than [`protocol::VERSION`].
//!
//! Such a monitor cannot hand its containers over. A runtime that started beside it would take them for lost, and
//! kill them.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;

use super::client::HELLO_TIMEOUT;
use super::handover::Handover;
use super::protocol::{self, Hello, Reply, Request};
use crate::error::{Context as _, Error, Result};
use crate::files::SocketPath;
use crate::records::{self, ContainerRecord, Layout, SandboxRecord};

/// Where release 0.3.0 moves the socket of a monitor with protocol 1, to run its own beside it.
const MOVED_SOCKET: &str = "monitor-1.sock";

/// Fails, with the remedy, while such a monitor runs containers. It blocks, changes nothing, and works beside a running
/// runtime. The directories are those of the [`crate::Config`], and need not exist.
pub fn refuse_obsolete_monitor(root: &Path, state: &Path) -> Result<()> {
    if !state.is_dir() {
        return Ok(());
    }
    let layout = Layout { root: root.to_owned(), state: state.to_owned(), scratch: Default::default() };
    let mut sockets = vec![state.join(MOVED_SOCKET)];
    // Only a current monitor records its identity. It is not asked, since the runtime replaces one that hangs.
    let identity = Handover(layout.handover(&crate::host::boot_id()?)).identity()?;
    if identity.is_none() {
        sockets.push(layout.monitor_socket());
    }
    for socket in sockets {
        if let Some(hello) = read_hello(&socket).at("asking the container monitor at", &socket)?
            && hello.version < protocol::VERSION
            && !hello.containers.is_empty()
        {
            let pods = BTreeSet::from_iter(hello.containers.iter().map(|id| pod_name(&layout, id)));
            return Err(Error::wrong_state(format!(
                "the container monitor of Corten 0.2 (process {}) still runs these pods, which this version cannot \
                 take over: {}. Delete them while Corten 0.3 runs, or reboot this machine; then try again",
                hello.pid,
                Vec::from_iter(pods).join(", ")
            )));
        }
    }
    Ok(())
}

/// `None` if no monitor runs, or it was about to exit.
fn read_hello(socket: &Path) -> io::Result<Option<Hello>> {
    use ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof};
    let exchange = || -> io::Result<Reply> {
        let mut stream = UnixStream::connect(&SocketPath::new(socket)?.path)?;
        stream.set_read_timeout(Some(HELLO_TIMEOUT))?;
        let mut request = Vec::new();
        protocol::encode_message(&Request::Watch, &mut request);
        stream.write_all(&request)?;
        let (mut received, mut chunk) = (Vec::new(), [0; 4096]);
        loop {
            if let Some((_, message)) = protocol::decode(&mut received) {
                return Ok(serde_json::from_slice(&message)?);
            }
            match stream.read(&mut chunk)? {
                0 => return Err(UnexpectedEof.into()),
                length => received.extend_from_slice(&chunk[..length]),
            }
        }
    };
    match exchange() {
        Ok(Reply::Hello(hello)) => Ok(Some(hello)),
        Ok(other) => Err(io::Error::other(format!("unexpected reply: {other:?}"))),
        Err(error) => match error.kind() {
            NotFound | ConnectionRefused | ConnectionReset | BrokenPipe | UnexpectedEof => Ok(None),
            _ => Err(error),
        },
    }
}

/// `NAMESPACE/NAME` for the ID of a container or a sandbox. Without a readable record, the ID itself.
fn pod_name(layout: &Layout, id: &str) -> String {
    let container = records::read_record::<ContainerRecord>(&layout.container_record(id)).ok().flatten();
    let sandbox_id = container.map_or(id.to_owned(), |container| container.sandbox_id);
    let sandbox = records::read_record::<SandboxRecord>(&layout.sandbox_record(&sandbox_id)).ok().flatten();
    match sandbox.and_then(|sandbox| sandbox.config.metadata) {
        Some(pod) => format!("{}/{}", pod.namespace, pod.name),
        None => id.to_owned(),
    }
}
