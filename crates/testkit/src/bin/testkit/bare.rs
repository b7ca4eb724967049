//! `testkit bare`: a baseline server that only moves bytes. It shows how much of a request's cost on this machine is
//! transport and disk.
//!
//! It uses the API server's TLS, HTTP/2 and allocator. It reads a request and responds with fixed bytes.
//! Before it responds to a PATCH, it overwrites part of a file and syncs it, batched with other waiting
//! requests. It does not parse, store or authenticate anything.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use apiserver::connection::trust;
use apiserver::server::tls;
use bytes::Bytes;
use clap::Args;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use http_plumbing::server::{CoalescingStream, ConnectionTask, ReadAhead, StreamExecutor};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{rt::TokioIo, server::conn::auto};
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};

/// Response sizes in bytes, rounded down: the ConfigMap of `load get`, and the Deployment of `load apply`.
const GET_RESPONSE_BYTES: usize = 600;
const APPLY_RESPONSE_BYTES: usize = 23_000;
/// The store logs only what an apply changed. This is about the minimum size of such a record.
const RECORD_BYTES: usize = 64;
/// The file has the size of a segment of the store's log, and is preallocated in the same chunks.
const FILE_BYTES: usize = 16 << 20;
const CHUNK_BYTES: usize = 64 << 10;
/// Maximum number of writes that share a sync.
const MAX_BATCH: usize = 64;

#[derive(Args)]
pub struct Options {
    /// Port to listen on, at 127.0.0.1
    port: u16,
    /// Directory with apiserver.crt and apiserver.key
    pki: PathBuf,
    /// File to write; it must not exist
    log: PathBuf,
}

/// A request that waits for a sync.
type Write = oneshot::Sender<()>;

#[tokio::main]
pub async fn run(options: Options) -> Result<()> {
    let Options { port, pki, log } = options;
    let config =
        server_config(&pki).with_context(|| format!("reading the certificate in {}", pki.display()))?;
    let file = File::create_new(&log).with_context(|| format!("making {}", log.display()))?;
    (0..FILE_BYTES as u64)
        .step_by(CHUNK_BYTES)
        .try_for_each(|at| file.write_all_at(&[0; CHUNK_BYTES], at))?;
    file.sync_all()?;
    let (writes, waiting) = mpsc::unbounded_channel();
    std::thread::Builder::new()
        .spawn(move || write(&file, waiting).inspect_err(|error| eprintln!("writing the file: {error}")))?;
    let listener = TcpListener::bind(("127.0.0.1", port)).await.context("listening")?;
    // Padded with spaces, so it is still JSON when truncated.
    let response_body = Bytes::from(format!("{:APPLY_RESPONSE_BYTES$}", "{}"));
    loop {
        tokio::spawn(serve(
            listener.accept().await?.0,
            config.clone(),
            writes.clone(),
            response_body.clone(),
        ));
    }
}

fn server_config(pki: &Path) -> Result<Arc<ServerConfig>> {
    let chain = vec![CertificateDer::from_pem_file(pki.join("apiserver.crt"))?];
    let key = PrivateKeyDer::from_pem_file(pki.join("apiserver.key"))?;
    let shown = SingleCertAndKey::from(CertifiedKey::from_der(chain, key, &trust::provider())?);
    Ok(tls::server_config(Arc::new(shown), &tls::HandshakeOptions::default())?)
}

fn write(file: &File, mut waiting: mpsc::UnboundedReceiver<Write>) -> std::io::Result<()> {
    let (bytes, mut batch, mut at) = (vec![1; MAX_BATCH * RECORD_BYTES], Vec::new(), 0);
    while waiting.blocking_recv_many(&mut batch, MAX_BATCH) > 0 {
        let length = batch.len() * RECORD_BYTES;
        file.write_all_at(&bytes[..length], at as u64)?;
        file.sync_data()?;
        at = (at + length) % (FILE_BYTES - bytes.len());
        for write in batch.drain(..) {
            // The client may have disconnected.
            let _ = write.send(());
        }
    }
    Ok(())
}

async fn serve(
    stream: TcpStream,
    config: Arc<ServerConfig>,
    writes: mpsc::UnboundedSender<Write>,
    response_body: Bytes,
) -> Result<()> {
    stream.set_nodelay(true)?;
    let stream = ::tls::accept(&config, ReadAhead::new(stream)).await?;
    let (wire, begun) = (CoalescingStream::new(stream), StreamExecutor::default());
    let service = service_fn(move |request| respond(request, writes.clone(), response_body.clone()));
    let builder = auto::Builder::new(begun.clone());
    let connection = builder.serve_connection(TokioIo::new(wire.clone()), service);
    ConnectionTask::new(connection, wire, begun).await.map_err(anyhow::Error::from_boxed)
}

async fn respond(
    mut request: Request<Incoming>,
    writes: mpsc::UnboundedSender<Write>,
    mut response_body: Bytes,
) -> Result<Response<Full<Bytes>>> {
    while request.body_mut().frame().await.transpose()?.is_some() {}
    if request.method() == Method::PATCH {
        let (write, synced) = oneshot::channel();
        writes.send(write)?;
        synced.await?;
    } else {
        response_body.truncate(GET_RESPONSE_BYTES);
    }
    Ok(Response::new(response_body.into()))
}
