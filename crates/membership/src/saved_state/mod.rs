//! Lets a worker that boots without a server run what it ran before.
//!
//! [`SavedState`] is a transport between the node's parts and the servers. `recorder` copies what their informers
//! and requests read, `plan` chooses what may go to disk, and `writer` saves that. If no server responds after a boot,
//! `replay` serves the saved objects. So the policies, the bridge, the routes, the Service rules, the DNS and the load
//! balancer start as they always do. When a server is back, the informers list again.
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
use machine::Directory;
use machine::problems::{Problem, Problems};
use tasks::Tasks;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use self::collection::Read;
use self::file::Files;
use self::recorder::Recorder;

/// How long a boot waits for a server.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
const SUBJECT: &str = "API server";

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
pub struct SavedState(Arc<Shared>);

struct Shared {
    servers: Arc<dyn Transport>,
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
        SavedState(Arc::new(Shared { servers, node_name, files, problems, mode, recorder, ready_pods }))
    }

    /// Loads the file, and keeps it up to date. `is_shutting_down` is true while the machine stops its pods.
    pub fn start(&self, is_shutting_down: watch::Receiver<bool>, tasks: &Tasks) {
        let shared = self.0.clone();
        tasks.graceful().restarting("saved-state", move |tasks| {
            let (shared, is_shutting_down) = (shared.clone(), is_shutting_down.clone());
            async move {
                let files = shared.files.clone();
                let (saved, is_boot) = linux::run_blocking(move || (files.load(), files.is_boot())).await;
                shared.recorder.adopt(&saved);
                let connecting = shared.connect(is_boot && !saved.is_empty());
                tokio::join!(
                    tasks.shutdown().run_until_cancelled(connecting),
                    writer::run(&shared, saved, is_shutting_down, tasks.shutdown())
                );
            }
        });
    }

    /// The pods to start. Resolves only if no server responds after a boot.
    pub fn pods(&self) -> BoxFuture<'static, Vec<Pod>> {
        let shared = self.0.clone();
        Box::pin(async move {
            shared.until(|mode| mode == Mode::Saved).await;
            shared.recorder.read(|all| plan::pods_to_start(all, &shared.node_name))
        })
    }

    /// Refuses an address that the policies of other nodes take for another pod's, while no server can correct them.
    pub fn check_addresses(&self, uid: &str, addresses: &[IpAddr]) -> Result<(), String> {
        if *self.0.mode.borrow() != Mode::Saved {
            return Ok(());
        }
        match self.0.recorder.read(|all| plan::foreign_address(all, uid, addresses)) {
            Some(address) => {
                Err(format!("the pod waits for a server, because {address} was another pod's IP"))
            }
            None => Ok(()),
        }
    }
}

impl Transport for SavedState {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'static, Reply> {
        Box::pin(self.0.clone().route(request))
    }
}

impl Shared {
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
    async fn connect(&self, may_replay: bool) {
        if !may_replay {
            return self.go_live();
        }
        tokio::select! {
            biased;
            () = self.until(|mode| mode == Mode::Live) => {}
            () = self.probe() => {}
            () = self.replay_after_timeout() => {}
        }
        self.problems.clear(SUBJECT);
    }

    /// Runs until it is dropped.
    async fn probe(&self) {
        loop {
            sleep(PROBE_INTERVAL).await;
            let mut request = Request::new(Bytes::new());
            *request.uri_mut() = http::Uri::from_static("/readyz");
            if let Ok(Ok(response)) = timeout(PROBE_TIMEOUT, self.servers.send(request)).await {
                self.note_response(response.status());
            }
        }
    }

    /// Runs until it is dropped.
    async fn replay_after_timeout(&self) {
        sleep(SERVER_TIMEOUT).await;
        let count = self.recorder.read(|all| plan::pods_to_start(all, &self.node_name).len());
        self.problems.report(&Problem::error(
            SUBJECT,
            format!(
                "none has responded since the boot, so the node runs from its saved state (pods: {count})"
            ),
            "start a server, or repair the network; the node's other pods start then",
        ));
        self.mode.send_if_modified(|mode| {
            let is_undecided = *mode == Mode::Undecided;
            if is_undecided {
                *mode = Mode::Saved;
            }
            is_undecided
        });
        std::future::pending().await
    }

    async fn route(self: Arc<Self>, request: Request<Bytes>) -> Reply {
        let read = Read::of(&request);
        loop {
            let mode = *self.mode.borrow();
            match mode {
                Mode::Live => return self.forward(request, &read).await,
                Mode::Saved => match replay::respond(&self, &request, &read) {
                    Some(reply) => return reply,
                    None => self.until(|mode| mode == Mode::Live).await,
                },
                Mode::Undecided => tokio::select! {
                    biased;
                    () = self.until(|mode| mode == Mode::Saved) => {}
                    reply = self.forward(request.clone(), &read) => match reply {
                        // An informer's back-off would delay the pods.
                        Err(_) if read.is_watch => self.until(|mode| mode != Mode::Undecided).await,
                        reply => return reply,
                    },
                },
            }
        }
    }

    async fn forward(&self, request: Request<Bytes>, read: &Read) -> Reply {
        if read.resumes_replay {
            let mut gone = Response::new(client::empty_body());
            *gone.status_mut() = StatusCode::GONE;
            return Ok(gone);
        }
        let response = self.servers.send(request).await?;
        self.note_response(response.status());
        self.recorder.record(read, response).await
    }
}
