//! Records Events about objects, like client-go's `record.EventRecorder`.

mod correlate;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use api::core::v1::{self, EventSource, ObjectReference};
use api::meta::v1::{MicroTime, ObjectMeta, Time};
use apimachinery::clock::Clock;
use tasks::{Finished, Tasks};
use tokio::sync::{Mutex, mpsc};
use tree::json;

use crate::{Client, Kind, Patch, reference};
use correlate::{Correlator, Outcome};

/// The maximum number of queued events. Further events are dropped, as in client-go.
const MAX_QUEUED_EVENTS: usize = 1000;
/// The attempts to write one event, and the interval between them (client-go: 12 times, 10 s).
const MAX_ATTEMPTS: u32 = 12;
const RETRY_INTERVAL: std::time::Duration = std::time::Duration::from_secs(10);

/// The type of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventType {
    /// Normal operation.
    Normal,
    /// Something went wrong.
    Warning,
}

impl EventType {
    fn text(self) -> &'static str {
        match self {
            EventType::Normal => "Normal",
            EventType::Warning => "Warning",
        }
    }
}

/// Records events without blocking; a background task writes them. Cheap to clone.
#[derive(Clone)]
pub struct Recorder {
    /// Boxed, because a channel allocates 32 slots even if nothing is sent.
    sender: mpsc::Sender<Box<v1::Event>>,
    clock: Arc<dyn Clock>,
    source: Arc<EventSource>,
    /// The timestamp in the last event's name, which keeps the names of simultaneous events unique.
    last: Arc<AtomicI64>,
}

impl Recorder {
    /// [`Recorder::new`], with its writer started.
    pub fn start(
        client: Client,
        component: &str,
        host: &str,
        clock: Arc<dyn Clock>,
        tasks: &Tasks,
    ) -> Recorder {
        let (recorder, writer) = Recorder::new(client, component, host, clock);
        writer.start(tasks);
        recorder
    }

    /// `component` is for example `deployment-controller`; `host` is empty unless the component belongs to a
    /// node. Events are queued until the writer starts.
    pub fn new(
        client: Client,
        component: &str,
        host: &str,
        clock: Arc<dyn Clock>,
    ) -> (Recorder, EventWriter) {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_EVENTS);
        let source =
            EventSource { component: Some(component.into()), host: (!host.is_empty()).then(|| host.into()) };
        let writer = EventWriter { client, clock: clock.clone(), receiver: Mutex::new(receiver) };
        (Recorder { sender, clock, source: Arc::new(source), last: Arc::default() }, writer)
    }

    /// A recorder that never writes its events, for use without a server.
    pub fn idle(clock: Arc<dyn Clock>) -> Recorder {
        let (sender, _) = mpsc::channel(1);
        Recorder { sender, clock, source: Arc::default(), last: Arc::default() }
    }

    /// Records an event about a typed object.
    pub fn event<K: Kind>(
        &self,
        object: &K,
        event_type: EventType,
        reason: &str,
        message: impl Into<String>,
    ) {
        self.record(reference(object), event_type, reason, message);
    }

    /// Records an event about a reference, which may have a field path (`spec.containers{web}`).
    pub fn record(
        &self,
        about: ObjectReference,
        event_type: EventType,
        reason: &str,
        message: impl Into<String>,
    ) {
        let now = self.clock.now();
        let namespace = about.namespace.clone().filter(|ns| !ns.is_empty()).unwrap_or("default".into());
        let name = about.name.clone().unwrap_or_default();
        let nanoseconds = i64::try_from(now.as_nanosecond()).unwrap_or(i64::MAX);
        let unique = |last: i64| nanoseconds.max(last.saturating_add(1));
        let before = self.last.try_update(Ordering::Relaxed, Ordering::Relaxed, |last| Some(unique(last)));
        let stamp = unique(before.unwrap_or_default());
        let event = v1::Event {
            metadata: ObjectMeta {
                name: Some(format!("{name}.{stamp:x}")),
                namespace: Some(namespace),
                ..ObjectMeta::default()
            },
            involved_object: about,
            reason: Some(reason.into()),
            message: Some(message.into()),
            first_timestamp: Some(Time(now)),
            last_timestamp: Some(Time(now)),
            event_time: None::<MicroTime>,
            count: Some(1),
            type_: Some(event_type.text().into()),
            source: Some(self.source.as_ref().clone()),
            reporting_component: self.source.component.clone(),
            reporting_instance: Some(self.source.host.clone().unwrap_or_default()),
            ..v1::Event::default()
        };
        if self.sender.try_send(Box::new(event)).is_err() {
            tracing::debug!(reason, "the event queue is full; dropping an event");
        }
    }
}

/// Writes the events of a [`Recorder`].
pub struct EventWriter {
    client: Client,
    clock: Arc<dyn Clock>,
    /// In a mutex, so that the queue outlives a restart.
    receiver: Mutex<mpsc::Receiver<Box<v1::Event>>>,
}

impl EventWriter {
    /// Writes until shutdown, or until the recorder and its clones are dropped.
    pub fn start(self, tasks: &Tasks) {
        let writer = Arc::new(self);
        tasks.restarting("events", move |_| writer.clone().run());
    }

    async fn run(self: Arc<Self>) -> Finished {
        let (mut receiver, mut correlator) = (self.receiver.lock().await, Correlator::default());
        loop {
            let mut queued = Vec::new();
            if receiver.recv_many(&mut queued, MAX_QUEUED_EVENTS).await == 0 {
                return Finished;
            }
            for outcome in correlator.see_all(queued.into_iter().map(|event| *event), self.clock.now()) {
                deliver(&self.client, outcome).await;
            }
        }
    }
}

async fn deliver(client: &Client, outcome: Outcome) {
    let Outcome { mut event, mut again } = outcome;
    let namespace = event.metadata.namespace.clone().unwrap_or_default();
    for _ in 0..MAX_ATTEMPTS {
        let name = event.metadata.name.clone().unwrap_or_default();
        let result = if again {
            let change = Patch::Strategic(json!({
                "count": event.count,
                "lastTimestamp": event.last_timestamp,
                "message": event.message,
            }));
            client.patch_without_response::<v1::Event>(&namespace, &name, &change, "").await
        } else {
            client.create_without_response(&event).await
        };
        match result {
            Ok(()) => return,
            // The earlier event has expired, so create a new one.
            Err(error) if again && error.is_not_found() => {
                again = false;
                event.metadata.resource_version = None;
            }
            Err(error) if error.status().is_some() => {
                if !error.is_already_exists() && !error.is_namespace_terminating() {
                    tracing::debug!(error = %error.chain(), reason = ?event.reason, "the server rejected an event");
                }
                return;
            }
            Err(error) => {
                tracing::debug!(error = %error.chain(), "event could not be written; trying again");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}
