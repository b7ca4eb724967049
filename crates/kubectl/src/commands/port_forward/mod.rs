//! `kubectl port-forward`.

mod ports;

use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use client::Wire;
use futures::FutureExt as _;
use futures::StreamExt as _;
use futures::stream::{self, FuturesUnordered};
use go_compat::quote;
use http::Method;
use streaming::tunnel;
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};

use self::ports::{ListenAddress, PortPair};
use super::exec;
use crate::cli::{Args, Command, Flag};
use crate::error::os_message;
use crate::object::ValueExt as _;
use crate::output::{self, escape_terminal};
use crate::rest::{Api, Request};
use crate::streams::port_forward::{ForwardError, Forwarder, PROTOCOL};
use crate::streams::upgrade::{self, Connection, Protocols};
use crate::{Context, Result, errln, error, fail, log, outln, pods};

const TUNNEL_BUFFER_BYTES: usize = 256 << 10;
/// The pause after a failed `accept`, which usually means that the process has no free file descriptors.
pub const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub static COMMAND: Command = Command {
    usage: "(POD | TYPE/NAME) [LOCAL_PORT:]REMOTE_PORT...",
    description: "Forwards TCP connections until it is interrupted or the pod is gone. For a workload or a \
        Service, one of its pods is chosen, and a Service's port stands for its target port.",
    examples: &[
        ("Reach port 80 of a pod at localhost:8080", "kubectl port-forward web 8080:80"),
        ("Use a Service's named port, and any free local port", "kubectl port-forward service/db :postgres"),
        (
            "Accept connections from other machines",
            "kubectl port-forward --address 0.0.0.0 deployment/web 8080",
        ),
    ],
    flags: &[&[
        Flag::list("address", "The IP addresses to listen on; localhost is 127.0.0.1 and ::1")
            .default("localhost"),
        exec::POD_RUNNING_TIMEOUT,
    ]],
    run: Some(run),
    ..Command::new("port-forward", "Forward local ports to a pod")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let Some((name, arguments)) = args.positional.split_first().filter(|(_, ports)| !ports.is_empty()) else {
        return Err(args.usage_error("TYPE/NAME and list of ports are required for port-forward"));
    };
    let timeout = exec::pod_running_timeout(args)?;
    let object = exec::named_object(context, args, Some(("pods", name)))?;
    let pod = pods::attachable_pod(context, &object, timeout)?;
    let service = Some(&object).filter(|object| object.kind() == "Service");
    let resolved = arguments.iter().map(|argument| ports::resolve(argument, service, &pod));
    let resolved = resolved.collect::<Result<Vec<_>>>()?;
    let phase = pod["status"]["phase"].text();
    if phase != "Running" {
        fail!("unable to forward port because pod is not running. Current status={phase}");
    }
    let addresses = ports::parse_addresses(&args.list("address"))?;
    let pairs =
        resolved.iter().map(|(local, remote)| ports::parse_pair(local, remote)).collect::<Result<_>>()?;
    let request =
        Request::object(Method::POST, &pods::resource(), pod.namespace(), pod.name(), "portforward")?;
    let api = context.api()?;
    context.block_on(async {
        let mut interrupts = signal(SignalKind::interrupt())?;
        let forwarding = async {
            let server = connect(api, &request).await?;
            forward(server, listen_on_all(pairs, &addresses)?, api, &request).await
        };
        tokio::select! {
            _ = interrupts.recv() => Ok(()),
            result = forwarding => result,
        }
    })
}

/// A SPDY connection, which may run inside a WebSocket.
async fn connect(api: &Api, request: &Request) -> Result<Box<dyn Wire>> {
    let protocols = Protocols {
        websocket_switch: "KUBECTL_PORT_FORWARD_WEBSOCKETS",
        websocket: &tunnel::outer(PROTOCOL),
        spdy: &[PROTOCOL],
    };
    match upgrade::connect(api, request, protocols)
        .await
        .map_err(|why| error!("error upgrading connection: {why}"))?
    {
        Connection::WebSocket(server) => {
            let (near, far) = tokio::io::duplex(TUNNEL_BUFFER_BYTES);
            tokio::spawn(tunnel::connect(server, far).boxed());
            Ok(Box::new(near))
        }
        Connection::Spdy(server) => match server.protocol.as_deref().unwrap_or_default() {
            PROTOCOL => Ok(Box::new(server.io)),
            other => fail!(
                "unable to negotiate protocol: client supports \"{PROTOCOL}\", server returned {}",
                quote(other)
            ),
        },
    }
}

fn listen_on_all(
    mut pairs: Vec<PortPair>,
    addresses: &[ListenAddress],
) -> Result<Vec<(TcpListener, PortPair)>> {
    let (mut listeners, mut has_working_port) = (Vec::new(), false);
    for pair in &mut pairs {
        let (mut errors, mut lacks_required, mut has_optional) = (Vec::new(), false, None);
        for &ListenAddress { ip, is_optional } in addresses {
            let address = SocketAddr::new(ip, pair.local);
            let bound = listen(address).and_then(|listener| Ok((listener.local_addr()?, listener)));
            match is_optional {
                true => has_optional = has_optional.max(Some(bound.is_ok())),
                false => lacks_required |= bound.is_err(),
            }
            match bound {
                Ok((address, listener)) => {
                    // The port that the system chose for the first address is used for the others.
                    pair.local = address.port();
                    outln!("Forwarding from {address} -> {}", pair.remote);
                    listeners.push((listener, *pair));
                }
                Err(why) => {
                    let (version, why) = (if ip.is_ipv4() { 4 } else { 6 }, os_message(&why));
                    errors.push(format!(
                        "unable to create listener: Error listen tcp{version} {address}: bind: {why}"
                    ));
                }
            }
        }
        if lacks_required || has_optional == Some(false) {
            let (port, errors) = (pair.local, errors.join(" "));
            errln!(
                "Unable to listen on port {port}: Listeners failed to create with the following errors: [{errors}]"
            );
        } else {
            has_working_port = true;
        }
    }
    if !has_working_port {
        let pairs: Vec<_> = pairs.iter().map(|pair| format!("{{{} {}}}", pair.local, pair.remote)).collect();
        fail!("unable to listen on any of the requested ports: [{}]", pairs.join(" "));
    }
    output::flush();
    Ok(listeners)
}

/// An IPv6 listener leaves IPv4 alone, so that `--address 0.0.0.0,::` can have both.
fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket =
        if address.is_ipv4() { tokio::net::TcpSocket::new_v4() } else { tokio::net::TcpSocket::new_v6() }?;
    if address.is_ipv6() {
        nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::Ipv6V6Only, &true)?;
    }
    socket.set_reuseaddr(true)?;
    socket.set_keepalive(true)?;
    socket.set_nodelay(true)?;
    socket.bind(address)?;
    socket.listen(1024)
}

async fn accept(
    (listener, pair): (TcpListener, PortPair),
) -> Option<((TcpStream, PortPair), (TcpListener, PortPair))> {
    loop {
        match listener.accept().await {
            Ok((connection, _)) => return Some(((connection, pair), (listener, pair))),
            Err(why) => log::warning(&format!(
                "error accepting connection on port {}: {}",
                pair.local,
                os_message(&why)
            )),
        }
        tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
    }
}

/// As upstream, the loss of `server`, or an error from the pod's side of one connection, ends all of them.
async fn forward(
    server: Box<dyn Wire>,
    listeners: Vec<(TcpListener, PortPair)>,
    api: &Api,
    upgrade: &Request,
) -> Result<()> {
    let (forwarder, connection) = Forwarder::new(server);
    let mut connection = pin!(connection);
    let mut accepted =
        stream::select_all(listeners.into_iter().map(|listener| Box::pin(stream::unfold(listener, accept))))
            .enumerate();
    let (forwarder, mut running) = (&forwarder, FuturesUnordered::new());
    loop {
        tokio::select! {
            () = &mut connection => break,
            Some((request, (local, pair))) = accepted.next() => {
                outln!("Handling connection for {}", pair.local);
                output::flush();
                let another = async move { connect(api, upgrade).await.ok() };
                running.push(async move { (pair, forwarder.forward_alone(local, pair.remote, request, another).await) });
            }
            Some((PortPair { local, remote }, result)) = running.next() => match result {
                Ok(()) => {}
                Err(ForwardError::NotAccepted(kind)) => {
                    log::warning(&format!("error creating {kind} stream for port {local} -> {remote}"));
                }
                Err(ForwardError::Remote(why)) => {
                    log::warning(&format!("an error occurred forwarding {local} -> {remote}: {}", escape_terminal(&why)));
                    break;
                }
            },
        }
    }
    fail!("lost connection to pod")
}
