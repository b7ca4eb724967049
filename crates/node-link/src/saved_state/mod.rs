//! Lets a node that boots without a server run what it ran before.
//!
//! [`SavedState`] is a transport between the node's parts and the servers. `recorder` copies what their informers
//! and requests read, `plan` chooses what may go to disk, and `writer` saves that. If no server responds after a boot,
//! `replay` serves the saved objects. So the policies, the bridge, the routes, the Service rules, the DNS and the load
//! balancer start as they always do. When a server is back, the informers list again.
//!
//! A server's node uses only its own API server, which starts once the store can serve.
//!
//! **Invariants.**
//! - The list of the node's pods is never replayed, because the kubelet would clean up after those that it lacks.
//! - Pods and policies are saved in one file, so no pod starts under policies that are older than it.
//! - A Secret is saved only for an annotated pod, and a token never.
//! - Once a server has listed the pods, nothing is replayed until the next boot: containers and rules outlive a
//!   restart, and are newer than the file.

mod collection;
mod file;
mod plan;
mod recorder;
mod replay;
#[cfg(test)]
mod tests;
mod writer;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api::core::v1::Pod;
use bytes::Bytes;
use client::{Body, Transport, TransportError};
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use settings::Directory;
use settings::problems::{Problem, Problems};
use tasks::Tasks;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use self::collection::{Collections, Read};
use self::file::Files;
use self::recorder::Recorder;

/// How long a boot waits for a server.
pub const SERVER_TIMEOUT: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// That of the problem which is reported while the node runs from its saved state.
pub const SUBJECT: &str = "API server";

type Reply = Result<Response<Body>, TransportError>;

/// Where requests go. `Live` is final.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// To the servers, none of which has responded yet.
    Undecided,
    Saved,
    Live,
}

/// Cheap to clone.
#[derive(Clone)]
pub struct SavedState {
    shared: Arc<Shared>,
    servers: Arc<dyn Transport>,
}

struct Shared {
    node_name: String,
    files: Files,
    problems: Problems,
    mode: watch::Sender<Mode>,
    recorder: Arc<Recorder>,
    /// The UIDs of the pods that the kubelet has reported as ready while no server responds.
    ready_pods: watch::Sender<std::collections::BTreeSet<String>>,
}

/// Deletes what the node has saved.
pub fn remove(directory: &Directory) -> std::io::Result<()> {
    Files::of(directory).remove_all()
}

impl SavedState {
    pub fn new(servers: Arc<dyn Transport>, directory: &Directory, node_name: &str) -> SavedState {
        SavedState::with_files(servers, Files::of(directory), Problems::of(directory), node_name)
    }

    fn with_files(
        servers: Arc<dyn Transport>,
        files: Files,
        problems: Problems,
        node_name: &str,
    ) -> SavedState {
        let (mode, node_name) = (watch::Sender::new(Mode::Undecided), node_name.to_owned());
        let (recorder, ready_pods) = Default::default();
        SavedState {
            shared: Arc::new(Shared { node_name, files, problems, mode, recorder, ready_pods }),
            servers,
        }
    }

    /// The same state, for a client that reaches the servers as another user.
    pub fn with_servers(&self, servers: Arc<dyn Transport>) -> SavedState {
        SavedState { shared: self.shared.clone(), servers }
    }

    /// For a caller that has waited for a server itself, and knows why there is none. Returns false if this is no
    /// boot, or if nothing is saved.
    pub async fn replay_now(&self, cause: &str, remedy: &str) -> bool {
        let (_, may_replay) = self.shared.load().await;
        if may_replay {
            self.shared.begin_replay(cause, remedy);
        }
        may_replay
    }

    /// For a caller that knows that a server is there.
    pub fn go_live(&self) {
        self.shared.go_live();
    }

    /// Loads the file, and keeps it up to date. `is_shutting_down` is true while the machine stops its pods.
    pub fn start(&self, is_shutting_down: watch::Receiver<bool>, tasks: &Tasks) {
        let own = self.clone();
        tasks.graceful().restarting("saved-state", move |tasks| {
            let (SavedState { shared, servers }, is_shutting_down) = (own.clone(), is_shutting_down.clone());
            async move {
                let (saved, may_replay) = shared.load().await;
                let connecting = shared.connect(&*servers, may_replay);
                tokio::join!(
                    tasks.shutdown().run_until_cancelled(connecting),
                    writer::run(&shared, saved, is_shutting_down, tasks.shutdown())
                );
            }
        });
    }

    /// The pods to start. Resolves only if no server responds after a boot.
    pub fn pods(&self) -> BoxFuture<'static, Vec<Pod>> {
        let shared = self.shared.clone();
        Box::pin(async move {
            shared.until(|mode| mode == Mode::Saved).await;
            shared.recorder.read(|all| plan::pods_to_start(all, &shared.node_name))
        })
    }

    /// Refuses an address that the policies of other nodes take for another pod's, while no server can correct them.
    pub fn check_addresses(&self, uid: &str, addresses: &[IpAddr]) -> Result<(), String> {
        if *self.shared.mode.borrow() != Mode::Saved {
            return Ok(());
        }
        match self.shared.recorder.read(|all| plan::foreign_address(all, uid, addresses)) {
            Some(address) => {
                Err(format!("the pod waits for a server, because {address} was another pod's IP"))
            }
            None => Ok(()),
        }
    }
}

impl Transport for SavedState {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'static, Reply> {
        Box::pin(self.shared.clone().route(self.servers.clone(), request))
    }
}

impl Shared {
    /// Returns the file's content, and whether it may be replayed.
    async fn load(&self) -> (Collections, bool) {
        let files = self.files.clone();
        let (saved, is_boot) = linux::run_blocking(move || (files.load(), files.is_boot())).await;
        self.recorder.adopt(&saved);
        let may_replay = is_boot && !saved.is_empty();
        (saved, may_replay)
    }

    async fn until(&self, is_awaited: fn(Mode) -> bool) {
        // The sender is in `self`, so this cannot fail.
        let _ = self.mode.subscribe().wait_for(|mode| is_awaited(*mode)).await;
    }

    fn go_live(&self) {
        self.mode.send_if_modified(|mode| std::mem::replace(mode, Mode::Live) != Mode::Live);
    }

    /// A refusal counts too: a node that the cluster rejects starts no saved pod.
    fn note_response(&self, status: StatusCode) {
        if !status.is_server_error() {
            self.go_live();
        }
    }

    /// Returns when requests go to the servers for good.
    async fn connect(&self, servers: &dyn Transport, may_replay: bool) {
        if !may_replay {
            return self.go_live();
        }
        tokio::select! {
            biased;
            () = self.until(|mode| mode == Mode::Live) => {}
            () = self.probe(servers) => {}
            () = self.replay_after_timeout() => {}
        }
        self.problems.clear(SUBJECT);
    }

    /// Runs until it is dropped.
    async fn probe(&self, servers: &dyn Transport) {
        loop {
            sleep(PROBE_INTERVAL).await;
            let mut request = Request::new(Bytes::new());
            *request.uri_mut() = http::Uri::from_static("/readyz");
            if let Ok(Ok(response)) = timeout(PROBE_TIMEOUT, servers.send(request)).await {
                self.note_response(response.status());
            }
        }
    }

    /// Runs until it is dropped.
    async fn replay_after_timeout(&self) {
        sleep(SERVER_TIMEOUT).await;
        self.begin_replay(
            "none has responded since the boot",
            "start a server, or repair the network; the node's other pods start then",
        );
        std::future::pending().await
    }

    fn begin_replay(&self, cause: &str, remedy: &str) {
        if *self.mode.borrow() != Mode::Undecided {
            return;
        }
        let count = self.recorder.read(|all| plan::pods_to_start(all, &self.node_name).len());
        let message = format!("{cause}, so the node runs from its saved state (pods: {count})");
        self.problems.report(&Problem::error(SUBJECT, message, remedy));
        self.mode.send_if_modified(|mode| {
            let is_undecided = *mode == Mode::Undecided;
            if is_undecided {
                *mode = Mode::Saved;
            }
            is_undecided
        });
    }

    async fn route(self: Arc<Self>, servers: Arc<dyn Transport>, request: Request<Bytes>) -> Reply {
        let read = Read::of(&request);
        loop {
            let mode = *self.mode.borrow();
            match mode {
                Mode::Live => return self.forward(&*servers, request, &read).await,
                Mode::Saved => match replay::respond(&self, &request, &read) {
                    Some(reply) => return reply,
                    None => self.until(|mode| mode == Mode::Live).await,
                },
                Mode::Undecided => tokio::select! {
                    biased;
                    () = self.until(|mode| mode == Mode::Saved) => {}
                    reply = self.forward(&*servers, request.clone(), &read) => match reply {
                        // An informer's back-off would delay the pods.
                        Err(_) if read.is_watch => self.until(|mode| mode != Mode::Undecided).await,
                        reply => return reply,
                    },
                },
            }
        }
    }

    async fn forward(&self, servers: &dyn Transport, request: Request<Bytes>, read: &Read) -> Reply {
        if read.resumes_replay {
            let mut gone = Response::new(client::empty_body());
            *gone.status_mut() = StatusCode::GONE;
            return Ok(gone);
        }
        let response = servers.send(request).await?;
        self.note_response(response.status());
        self.recorder.record(read, response).await
    }
}
