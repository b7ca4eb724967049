//! Copies objects from responses as they pass. It sends no request of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use client::{Body, TransportError};
use http::Response;
use http_body_util::BodyExt as _;
use ordered::CollectOrdered;
use tokio::sync::Notify;
use tree::Value;

use super::Reply;
use super::collection::{Collections, Kind, Objects, Read, items};

#[derive(Default)]
pub struct Recorder {
    state: Mutex<State>,
    pub changed: Notify,
}

#[derive(Default)]
struct State {
    collections: Collections,
    /// The keys of the open watches.
    watched: Vec<Weak<str>>,
    /// Lists that come in pages, each with the token of its next page.
    unfinished: BTreeMap<String, (String, Objects)>,
    has_listed_pods: bool,
}

impl Recorder {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn read<T>(&self, read: impl FnOnce(&Collections) -> T) -> T {
        read(&self.state().collections)
    }

    /// Whether a server has listed the node's pods.
    pub fn has_listed_pods(&self) -> bool {
        self.state().has_listed_pods
    }

    /// Each saved collection counts until a server has listed it.
    pub fn adopt(&self, saved: &Collections) {
        let mut state = self.state();
        for (key, objects) in saved {
            state.collections.entry(key.clone()).or_insert_with(|| objects.clone());
        }
    }

    /// Forgets the collections that are neither watched nor `needed`.
    pub fn prune(&self, needed: impl FnOnce(&Collections) -> BTreeSet<String>) {
        let mut state = self.state();
        let mut kept = needed(&state.collections);
        kept.extend(state.watched.iter().filter_map(Weak::upgrade).map(|key| key.to_string()));
        state.collections.retain(|key, _| kept.contains(key));
    }

    /// Returns the response with the same content.
    pub async fn record(self: &Arc<Self>, read: &Read, response: Response<Body>) -> Reply {
        let Some((key, kind)) = read.collection.as_ref().filter(|_| response.status().is_success()) else {
            return Ok(response);
        };
        if read.is_watch {
            let mut tap = self.tap(key, *kind, read.has_initial_events);
            return Ok(response.map(|body| {
                let tapped = body.map_frame(move |frame| {
                    frame.data_ref().into_iter().for_each(|data| tap.push(data));
                    frame
                });
                tapped.boxed_unsync()
            }));
        }
        let (head, body) = response.into_parts();
        let body = body.collect().await.map_err(|source| TransportError::Body { source })?.to_bytes();
        match serde_json::from_slice::<Value>(&body) {
            Ok(object) if *kind == Kind::Single => {
                self.replace(key, *kind, kind.reduce(object).into_iter().collect_map())
            }
            Ok(page) => self.add_page(key, *kind, &read.continue_token, &page),
            // The caller fails on it too.
            Err(_) => {}
        }
        Ok(Response::from_parts(head, client::full_body(body)))
    }

    fn tap(self: &Arc<Self>, key: &str, kind: Kind, has_initial_events: bool) -> WatchTap {
        let (key, mut state) = (Arc::<str>::from(key), self.state());
        state.watched.retain(|key| key.strong_count() > 0);
        state.watched.push(Arc::downgrade(&key));
        let initial = has_initial_events.then(Objects::new);
        WatchTap { recorder: self.clone(), key, kind, initial, line: Vec::new() }
    }

    fn add_page(&self, key: &str, kind: Kind, token: &str, page: &Value) {
        let earlier = self.state().unfinished.remove(key);
        let mut objects = match earlier {
            _ if token.is_empty() => Objects::new(),
            Some((expected, objects)) if expected == token => objects,
            _ => return,
        };
        objects.extend(items(&page["items"]).filter_map(|item| kind.reduce(item.clone())));
        match page["metadata"]["continue"].as_str().filter(|next| !next.is_empty()) {
            Some(next) => drop(self.state().unfinished.insert(key.to_owned(), (next.to_owned(), objects))),
            None => self.replace(key, kind, objects),
        }
    }

    fn replace(&self, key: &str, kind: Kind, mut objects: Objects) {
        let mut state = self.state();
        for (name, object) in &mut objects {
            keep_running_status(kind, state.collections.get(key).and_then(|old| old.get(name)), object);
        }
        state.collections.insert(key.to_owned(), objects);
        state.has_listed_pods |= kind == Kind::OwnPods;
        self.changed.notify_one();
    }

    /// `object` is `None` after a deletion.
    fn change(&self, key: &str, kind: Kind, name: String, object: Option<Value>) {
        let mut state = self.state();
        let Some(objects) = state.collections.get_mut(key) else { return };
        match object {
            Some(mut object) => {
                keep_running_status(kind, objects.get(&name), &mut object);
                if objects.get(&name) == Some(&object) {
                    return;
                }
                objects.insert(name, object);
            }
            None => drop(objects.remove(&name)),
        }
        self.changed.notify_one();
    }
}

/// A pod that is between two sandboxes, as just after a boot, has still run before.
fn keep_running_status(kind: Kind, old: Option<&Value>, new: &mut Value) {
    let Some(old) = old.filter(|_| kind == Kind::OwnPods) else { return };
    let phase = &new["status"]["phase"];
    let is_restarting = *phase == "Pending" || (*phase == "Running" && new["status"]["podIP"].is_null());
    if is_restarting
        && old["status"]["phase"] == "Running"
        && old["metadata"]["uid"] == new["metadata"]["uid"]
    {
        new["status"] = old["status"].clone();
    }
}

/// Follows the events of one watch.
struct WatchTap {
    recorder: Arc<Recorder>,
    key: Arc<str>,
    kind: Kind,
    /// The initial events so far. They count when they are complete.
    initial: Option<Objects>,
    /// The beginning of an event.
    line: Vec<u8>,
}

impl WatchTap {
    fn push(&mut self, data: &[u8]) {
        for piece in data.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(piece);
            if piece.ends_with(b"\n")
                && let Ok(event) = serde_json::from_slice(&std::mem::take(&mut self.line))
            {
                self.apply(&event);
            }
        }
    }

    fn apply(&mut self, event: &Value) {
        let exists = match event["type"].as_str() {
            Some("ADDED" | "MODIFIED") => true,
            Some("DELETED") => false,
            _ => {
                let is_end =
                    event["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"] == "true";
                if let Some(objects) = self.initial.take_if(|_| is_end) {
                    self.recorder.replace(&self.key, self.kind, objects);
                }
                return;
            }
        };
        let Some((name, object)) = self.kind.reduce(event["object"].clone()) else { return };
        match &mut self.initial {
            Some(objects) if exists => drop(objects.insert(name, object)),
            Some(objects) => drop(objects.remove(&name)),
            None => self.recorder.change(&self.key, self.kind, name, exists.then_some(object)),
        }
    }
}
