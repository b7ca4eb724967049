//! `kubectl proxy`: a local HTTP server that adds the user's credentials to requests for the API server.

mod forward;
mod response;
mod routes;
mod static_files;

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

use client::{Body, Wire};
use futures::FutureExt as _;
use http::{Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use nix::sys::stat::{Mode, umask};
use tokio::net::{TcpListener, UnixListener};

use self::forward::Backend;
use self::response::{redirect, text_error};
use self::routes::{Filter, Prefixes, Route};
use super::port_forward::ACCEPT_RETRY_DELAY;
use crate::cli::{Args, Command, Flag};
use crate::error::os_message;
use crate::rest::causes;
use crate::{Context, Error, Result, error, fail, log, outln, output};

const DEFAULT_PORT: i64 = 8001;
const ACCEPT_HOSTS: &str = r"^localhost$,^127\.0\.0\.1$,^\[::1\]$";
const REJECT_PATHS: &str = "^/api/.*/pods/.*/exec,^/api/.*/pods/.*/attach";

pub static COMMAND: Command = Command {
    usage: "[--port=PORT] [--www=DIRECTORY] [--www-prefix=PREFIX] [--api-prefix=PREFIX]",
    description: "Serves the API over plain HTTP, with your credentials: any program that can reach the port acts \
        as you. Each filter is a comma-separated list of regular expressions.",
    examples: &[
        ("Serve the API at localhost:8001", "kubectl proxy"),
        (
            "Allow only reading, on a socket that only you can use",
            "kubectl proxy -u api.sock --reject-methods=POST,PUT,PATCH,DELETE",
        ),
        (
            "Serve a web page at /, and the API below /k8s/",
            "kubectl proxy --www=./ui --www-prefix=/ --api-prefix=/k8s/",
        ),
    ],
    flags: &[&[
        Flag::string("address", "The IP address to listen on").default("127.0.0.1"),
        Flag::int("port", "The port to listen on; 0 for any free one").short('p').default("8001"),
        Flag::string("unix-socket", "Listen on this Unix socket instead").short('u'),
        Flag::string("api-prefix", "The path below which the API is served").default("/"),
        Flag::string("www", "Also serve the files of this directory").short('w'),
        Flag::string("www-prefix", "The path below which the files are served")
            .short('P')
            .default("/static/"),
        Flag::string("accept-hosts", "Accept only these Host headers").default(ACCEPT_HOSTS),
        Flag::string("accept-paths", "Accept only these paths").default("^.*"),
        Flag::string("reject-paths", "Reject these paths").default(REJECT_PATHS),
        Flag::string("reject-methods", "Reject these HTTP methods").default("^$"),
        Flag::bool(
            "disable-filter",
            "Accept every request, even one that a web page makes your browser send",
        ),
        Flag::bool("append-server-path", "Put the path of the server's URL before each request's path"),
        Flag::duration(
            "keepalive",
            "The TCP keepalive period toward the server; 0 for the default, negative for none",
        ),
    ]],
    run: Some(run),
    ..Command::new("proxy", "Run a local proxy to the API server")
};

struct Proxy {
    prefixes: Prefixes,
    filter: Option<Filter>,
    files: PathBuf,
    backend: Backend,
}

fn run(context: &Context, args: &Args) -> Result<()> {
    let api = context.api()?;
    context.block_on(async {
        let (backend, filter) = (Backend::new(api, args)?, filter(args)?);
        if args.int("port") != DEFAULT_PORT && !args.string("unix-socket").is_empty() {
            fail!("cannot set --unix-socket and --port at the same time");
        }
        let proxy =
            Arc::new(Proxy { prefixes: prefixes(args)?, filter, files: args.string("www").into(), backend });
        let (listener, address) = Listener::bind(args).await?;
        outln!("Starting to serve on {address}");
        output::flush();
        loop {
            match listener.accept().await {
                Ok((connection, peer)) => {
                    drop(tokio::spawn(Arc::clone(&proxy).serve(connection, peer).boxed()))
                }
                Err(why) => {
                    log::warning(&format!("error accepting a connection: {}", os_message(&why)));
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    })
}

fn filter(args: &Args) -> Result<Option<Filter>> {
    if args.bool("disable-filter") {
        if args.string("unix-socket").is_empty() {
            log::warning(
                "Request filter disabled, your proxy is vulnerable to XSRF attacks, please be cautious",
            );
        }
        return Ok(None);
    }
    if args.string("reject-paths").is_empty() || args.string("reject-methods").is_empty() {
        log::warning(
            "Request filter has been relaxed, your proxy may be vulnerable to attacks, please be cautious",
        );
    }
    // 255 is the exit code of a fatal log message upstream.
    let compile = |flag| {
        routes::compile(args.string(flag)).map_err(|why| Error::Exit { code: 255, message: why.report() })
    };
    Ok(Some(Filter {
        accept_paths: compile("accept-paths")?,
        reject_paths: compile("reject-paths")?,
        accept_hosts: compile("accept-hosts")?,
        reject_methods: compile("reject-methods")?,
    }))
}

fn prefixes(args: &Args) -> Result<Prefixes> {
    let prefix = |flag| format!("{}/", args.string(flag).strip_suffix('/').unwrap_or(args.string(flag)));
    let (api, directory) = (prefix("api-prefix"), args.string("www"));
    if directory.is_empty() {
        return Ok(Prefixes { api, files: None });
    }
    match fs::metadata(directory) {
        Ok(metadata) if metadata.is_dir() => {}
        Ok(_) => log::warning(&format!("Static file directory {directory} is not a directory")),
        Err(why) => {
            let why = error::path_error("stat", directory, &why);
            log::warning(&format!("Failed to stat static file directory {directory}: {why}"));
        }
    }
    if api == prefix("www-prefix") {
        fail!("--api-prefix and --www-prefix are both {api}; change one of them");
    }
    Ok(Prefixes { api, files: Some(prefix("www-prefix")) })
}

enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Listener {
    /// The listener and its address.
    async fn bind(args: &Args) -> Result<(Listener, String)> {
        let path = args.string("unix-socket");
        if path.is_empty() {
            let listener = bind_tcp(args.string("address"), args.int("port")).await?;
            let address = listener.local_addr()?.to_string();
            return Ok((Listener::Tcp(listener), address));
        }
        if fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket()) {
            // If this fails, so does the bind.
            let _ = fs::remove_file(path);
        }
        // The mask keeps other users out from the socket's first moment.
        let mask = umask(Mode::from_bits_truncate(0o077));
        let listener = UnixListener::bind(path);
        umask(mask);
        let listener = listener.map_err(|why| error!("listen unix {path}: bind: {}", os_message(&why)))?;
        Ok((Listener::Unix(listener), path.to_owned()))
    }

    async fn accept(&self) -> io::Result<(Box<dyn Wire>, Option<IpAddr>)> {
        match self {
            Listener::Tcp(listener) => {
                let (connection, peer) = listener.accept().await?;
                connection.set_nodelay(true)?;
                Ok((Box::new(connection), Some(peer.ip())))
            }
            Listener::Unix(listener) => Ok((Box::new(listener.accept().await?.0), None)),
        }
    }
}

/// As in Go, a name means its first IPv4 address if it has one, and an unspecified address means both families.
async fn bind_tcp(host: &str, port: i64) -> Result<TcpListener> {
    let port = u16::try_from(port).map_err(|_| error!("listen tcp: address {port}: invalid port"))?;
    let name = if host.is_empty() { "0.0.0.0" } else { host.trim_matches(['[', ']']) };
    let found =
        tokio::net::lookup_host((name, port)).await.ok().and_then(|all| all.min_by_key(SocketAddr::is_ipv6));
    let address = found.ok_or_else(|| error!("listen tcp: lookup {host}: no such host"))?;
    if address.ip() == Ipv4Addr::UNSPECIFIED
        && let Ok(listener) = linux::tcp::bind((Ipv6Addr::UNSPECIFIED, port).into()).await
    {
        return Ok(listener);
    }
    linux::tcp::bind(address).await.map_err(|why| error!("listen tcp {address}: bind: {}", os_message(&why)))
}

impl Proxy {
    async fn serve(self: Arc<Self>, connection: Box<dyn Wire>, peer: Option<IpAddr>) {
        let service = service_fn(|request| async { Ok::<_, Infallible>(self.handle(request, peer).await) });
        let serving = http1::Builder::new()
            .title_case_headers(true)
            .serve_connection(TokioIo::new(connection), service);
        // A client that disconnects is not an error of the proxy.
        let _ = serving.with_upgrades().await;
    }

    async fn handle(&self, request: Request<Incoming>, peer: Option<IpAddr>) -> Response<Body> {
        let uri = request.uri().clone();
        let path = match self.prefixes.route(uri.path()) {
            Route::Api(path) => path,
            Route::Static(path) => return static_files::serve(&self.files, path, &request.into_parts().0),
            Route::Redirect(path) => return redirect(StatusCode::TEMPORARY_REDIRECT, &path, uri.query()),
            Route::NotFound => return text_error(StatusCode::NOT_FOUND, "404 page not found"),
        };
        if let Some(filter) = &self.filter {
            let host_header = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
            let host =
                uri.authority().map(|authority| authority.as_str()).or(host_header).unwrap_or_default();
            let accepted = filter.accepts(request.method().as_str(), path, host);
            let verdict = if accepted { "accepting" } else { "rejecting" };
            log::info(3, || format!("Filter {verdict} {} {path} {host}", request.method()));
            if !accepted {
                return text_error(StatusCode::FORBIDDEN, "Forbidden");
            }
        }
        self.backend.forward(request, path, peer).await.unwrap_or_else(|why| {
            let why = causes(&*why);
            log::warning(&format!("Error while proxying request: {why}"));
            text_error(StatusCode::INTERNAL_SERVER_ERROR, &why)
        })
    }
}
