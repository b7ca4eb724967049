//! One request of each kind. None is retried, so that every failure is seen.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::{Access, Gvr, HttpTransport, Patch};
use tree::Value;

use crate::cluster::kubeconfig;
use crate::machine::Machine;

pub const TIMEOUT: Duration = Duration::from_secs(3);
const API_TIMEOUT: Duration = Duration::from_secs(5);

const DNS_SERVER: (Ipv4Addr, u16) = (Ipv4Addr::new(10, 96, 0, 10), 53);
/// A header with one question, and that question: the A record of the Service `web`.
const DNS_QUERY: &[u8] =
    b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03web\x07default\x03svc\x07cluster\x05local\0\0\x01\0\x01";
/// The length and data of that record, with which the response ends.
const DNS_RECORD: [u8; 6] = [0, 4, 10, 96, 0, 80];

/// A socket's timeout is reported as `EAGAIN`, whose text misleads.
fn name_timeout(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::WouldBlock { io::ErrorKind::TimedOut.into() } else { error }
}

/// Sends an HTTP request on a new connection, and returns the body of a response with the status 200.
pub fn http(server: impl Into<SocketAddr>, method: &str, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&server.into(), TIMEOUT).context("connecting")?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(
        format!("{method} {path} HTTP/1.1\r\nHost: web.example\r\nConnection: close\r\n\r\n").as_bytes(),
    )?;
    let mut response = String::new();
    stream.read_to_string(&mut response).map_err(name_timeout).context("reading the response")?;
    let (head, body) =
        response.split_once("\r\n\r\n").context("the connection was closed without a response")?;
    ensure!(head.starts_with("HTTP/1.1 200"), "{}: {}", head.lines().next().unwrap_or_default(), body.trim());
    Ok(body.to_owned())
}

pub fn expect_page(server: impl Into<SocketAddr>, expected: &str) -> Result<()> {
    let body = http(server, "GET", "/")?;
    ensure!(body == expected, "the response is {body:?}, not {expected:?}");
    Ok(())
}

pub fn resolve_service() -> Result<()> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect(DNS_SERVER)?;
    socket.send(DNS_QUERY)?;
    let mut response = [0; 512];
    let length = socket.recv(&mut response).map_err(name_timeout)?;
    ensure!(
        response[..length].ends_with(&DNS_RECORD),
        "a response with the code {} lacks the IP",
        response[3] & 15
    );
    Ok(())
}

/// A blocking client of one API server. After a failure, or with a new kubeconfig, it takes a new connection.
pub struct Api<'a> {
    server: &'a Machine,
    /// With the kubeconfig that it was created from.
    client: Option<(client::Client, Vec<u8>)>,
    runtime: tokio::runtime::Runtime,
}

impl Api<'_> {
    pub fn new(server: &Machine) -> Result<Api<'_>> {
        Ok(Api {
            server,
            client: None,
            runtime: tokio::runtime::Builder::new_current_thread().enable_all().build()?,
        })
    }

    fn call<T>(&mut self, request: impl AsyncFnOnce(&client::Client) -> Result<T>) -> Result<T> {
        let _context = self.runtime.enter();
        let config = std::fs::read(kubeconfig())?;
        let client = match self.client.take().filter(|(_, earlier)| *earlier == config) {
            Some((client, _)) => client,
            None => {
                let server = format!("https://{}:6443", self.server.address());
                let access = Access { server, ..Access::from_kubeconfig(&kubeconfig(), None)? };
                client::Client::new(Arc::new(HttpTransport::new(access)?), "life")
            }
        };
        let response = self.runtime.block_on(tokio::time::timeout(API_TIMEOUT, request(&client)));
        let response = response.ok().context("timed out")??;
        self.client = Some((client, config));
        Ok(response)
    }

    pub fn get(&mut self, path: &str) -> Result<Value> {
        self.call(async |client| Ok(client.get_path(path).await?))
    }

    /// Returns false if the patch names a resource version that is no longer the current one.
    pub fn patch_config_map(&mut self, name: &str, patch: Value) -> Result<bool> {
        self.call(async |client| {
            let config_maps = client.dynamic(&Gvr::new("", "v1", "configmaps"));
            match config_maps.patch("default", name, &Patch::Merge(patch), "").await {
                Ok(_) => Ok(true),
                Err(error) if error.is_conflict() => Ok(false),
                Err(error) => Err(error.into()),
            }
        })
    }
}
