//! Keeps one process serving the configuration, and lets those before it drain.
//!
//! Each start of the root process starts a new one. So an upgrade and a change of settings need no case of their own.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use clock::Backoff;
use tasks::Tasks;
use tokio::time::{Instant, sleep};

use super::peer::Peer;
use super::{Config, Subscription, Traffic, sockets};
use crate::lock;
use crate::protocol::{Command, DRAIN_SIGNAL, INGRESS_SETTINGS, Section, SocketName};

/// A process that is silent for this long is replaced. It may only be slow, so it is killed much later.
const REPLACE_AFTER: Duration = Duration::from_secs(6);
const KILL_AFTER: Duration = Duration::from_secs(60);
/// How long a process of an earlier start goes on after the API server was reached, if a section is late.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// A process that lasts this long is replaced without delay.
const STABLE_AFTER: Duration = Duration::from_secs(10);
const RESTART_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(3));
/// Of the first configuration, so that a large one does not look like a hang.
const ENTRIES_PER_MESSAGE: usize = 200;
/// The Ingress needs its source addresses first.
const SECTIONS: [Section; 3] = [Section::Node, Section::Dns, Section::Ingress];

type Sockets = BTreeMap<SocketName, Arc<OwnedFd>>;

/// Those of the `found` processes that still serve, and their sockets.
pub async fn inherit(found: Vec<Peer>, config: &Config, tasks: &Tasks) -> (Vec<Arc<Peer>>, Sockets) {
    let (mut serving, mut sockets) = (Vec::new(), Sockets::new());
    for peer in found.into_iter().map(Arc::new) {
        match peer.take_sockets(&config.access_log).await {
            Ok(own) => {
                attend(&peer, config, tasks);
                serving.extend((!own.is_empty()).then_some(peer));
                sockets.extend(own.into_iter().filter_map(|it| Some((sockets::name_of(&it)?, Arc::new(it)))));
            }
            Err(error) => {
                tracing::warn!(%error, "killing a traffic process that does not hand over its sockets");
                peer.kill().await;
            }
        }
    }
    (serving, sockets)
}

fn attend(peer: &Arc<Peer>, config: &Config, tasks: &Tasks) {
    let (peer, access_log) = (peer.clone(), config.access_log.clone());
    tasks.job("reports", async move {
        tokio::select! {
            () = peer.attend(&access_log) => {}
            () = peer.silent_for(KILL_AFTER) => peer.kill().await,
        }
    });
}

/// Returns the reason when the process no longer serves.
async fn failure(peer: &Peer) -> String {
    tokio::select! {
        () = peer.exited() => "it has exited".to_owned(),
        () = peer.silent_for(REPLACE_AFTER) => "it does not respond".to_owned(),
    }
}

/// Runs until it is dropped. `predecessors` serve until a successor does.
pub async fn keep(traffic: Traffic, mut predecessors: Vec<Arc<Peer>>, tasks: Tasks) {
    // Its configuration is as good as the journal, and the saved file may be older.
    if let Some(peer) = predecessors.last() {
        tokio::select! {
            _ = failure(peer) => {}
            () = traffic.until(|state| state.live.len() == SECTIONS.len()) => {}
            () = async { traffic.0.connected.cancelled().await; sleep(SYNC_TIMEOUT).await } => {}
        }
    }
    let mut backoff = RESTART_BACKOFF;
    loop {
        if traffic.listeners().0.is_empty() {
            retire(&traffic, &mut predecessors);
            traffic.until(|state| !state.configuration.listeners.is_empty()).await;
        }
        let begin = Instant::now();
        let result = run_one(&traffic, &mut predecessors, &tasks).await;
        if result.is_ok() || begin.elapsed() > STABLE_AFTER {
            backoff.reset();
        }
        if let Err(reason) = result {
            tracing::warn!("replacing the traffic process: {reason}");
            if !backoff.is_reset() {
                (traffic.0.config.report)(Some(reason));
            }
            sleep(backoff.next_without_jitter()).await;
        }
    }
}

fn retire(traffic: &Traffic, predecessors: &mut Vec<Arc<Peer>>) {
    predecessors.drain(..).for_each(|peer| peer.signal(DRAIN_SIGNAL));
    traffic.close_unused_sockets();
    (traffic.0.config.report)(None);
}

/// Starts a process, and returns when it must be replaced. If it has begun to serve, it is a predecessor then.
async fn run_one(traffic: &Traffic, predecessors: &mut Vec<Arc<Peer>>, tasks: &Tasks) -> Result<(), String> {
    let config = &traffic.0.config;
    traffic.replace_dead_sockets();
    let peer = Peer::start(config, tasks)
        .map_err(|error| format!("starting {}: {error}", config.program.display()))?;
    let peer = Arc::new(peer);
    attend(&peer, config, tasks);
    let take_over = async {
        let _ = peer.is_listening.subscribe().wait_for(|is_listening| *is_listening).await;
        retire(traffic, predecessors);
        *lock(&traffic.0.current) = Some(peer.clone());
        std::future::pending().await
    };
    let result = tokio::select! {
        biased;
        never = take_over => never,
        reason = failure(&peer) => Err(reason),
        result = feed(traffic, &peer) => result.map_err(|error| format!("configuring it: {error}")),
    };
    *lock(&traffic.0.current) = None;
    if *peer.is_listening.borrow() {
        predecessors.push(peer);
    } else {
        peer.signal(nix::sys::signal::Signal::SIGKILL);
    }
    result
}

/// Sends the configuration and its changes. Returns when no process or a new one is needed.
async fn feed(traffic: &Traffic, peer: &Peer) -> io::Result<()> {
    let mut revision = traffic.0.revision.subscribe();
    let subscriptions = SECTIONS.map(|section| (section, Subscription::new(traffic, section)));
    let (mut sent, mut has_settings) = (Vec::new(), false);
    loop {
        // Read first, so that a port is never sent before its routes.
        let (listeners, sockets) = traffic.listeners();
        if listeners.is_empty() {
            return Ok(());
        }
        for (section, subscription) in &subscriptions {
            let changes = subscription.take();
            let are_settings =
                *section == Section::Ingress && changes.iter().any(|(key, _)| key == INGRESS_SETTINGS);
            if are_settings && std::mem::replace(&mut has_settings, true) {
                return Ok(());
            }
            for part in changes.chunks(if sent.is_empty() { ENTRIES_PER_MESSAGE } else { usize::MAX }) {
                peer.channel.send(&Command::Apply(*section, part.to_vec()), &[]).await?;
            }
        }
        if listeners != sent {
            peer.channel.send(&Command::Listen(listeners.clone()), &sockets).await?;
            sent = listeners;
        }
        drop(sockets);
        revision.changed().await.map_err(io::Error::other)?;
    }
}
