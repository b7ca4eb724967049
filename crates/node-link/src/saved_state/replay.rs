//! Responds to the node's requests from the saved objects, while no server does.

use std::sync::Arc;

use bytes::Bytes;
use client::{Body, BoxError, TransportError};
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use tree::{Value, json};

use super::collection::{Kind, Objects, REPLAY_VERSION, Read, items, own_node};
use super::{Mode, Reply, Shared, plan};

/// `None` for a watch that has to wait for a server.
pub fn respond(shared: &Arc<Shared>, request: &Request<Bytes>, read: &Read) -> Option<Reply> {
    let collection = read.collection.as_ref();
    if read.is_watch {
        let (key, kind) = collection.filter(|(_, kind)| *kind != Kind::OwnPods)?;
        let is_saved = shared.recorder.read(|all| all.contains_key(key));
        return is_saved.then(|| Ok(Response::new(watch(shared.clone(), key.clone(), *kind))));
    }
    let path = request.uri().path();
    let key = match collection {
        Some((key, Kind::Single)) => Some(key.clone()),
        _ if request.method() == Method::GET
            && path.strip_prefix("/api/v1/nodes/") == Some(&shared.node_name) =>
        {
            Some(own_node(&shared.node_name))
        }
        _ => None,
    };
    if let Some(object) =
        key.and_then(|key| shared.recorder.read(|all| all.get(&key)?.values().next().cloned()))
    {
        return Some(Ok(Response::new(client::full_body(object.to_string()))));
    }
    if request.method() == Method::PATCH && path.contains("/pods/") && path.ends_with("/status") {
        note_readiness(shared, request.body());
    }
    let source = "none has responded since the boot".into();
    Some(Err(TransportError::Connect { address: "the API servers".into(), source }))
}

/// A saved pod has no conditions, so each patch of its status has them all. The kubelet repeats the patch until a server
/// accepts it.
fn note_readiness(shared: &Shared, patch: &[u8]) {
    let patch: Value = serde_json::from_slice(patch).unwrap_or_default();
    let Some(uid) = patch["metadata"]["uid"].as_str() else { return };
    let is_ready =
        items(&patch["status"]["conditions"]).any(|it| it["type"] == "Ready" && it["status"] == "True");
    shared
        .ready_pods
        .send_if_modified(|all| if is_ready { all.insert(uid.to_owned()) } else { all.remove(uid) });
}

/// The saved objects as a streaming list, and then the changes of endpoints on this node. It ends when a server is back.
fn watch(shared: Arc<Shared>, key: String, kind: Kind) -> Body {
    let start = (shared.ready_pods.subscribe(), None::<Objects>);
    let frames = futures::stream::unfold(start, move |(mut ready_pods, sent)| {
        let (shared, key) = (shared.clone(), key.clone());
        async move {
            if sent.is_some() {
                tokio::select! {
                    biased;
                    () = shared.until(|mode| mode == Mode::Live) => return None,
                    _ = ready_pods.changed(), if kind == Kind::EndpointSlices => {}
                }
            }
            let ready = ready_pods.borrow_and_update().clone();
            let objects = shared.recorder.read(|all| {
                let mut objects = all.get(&key).cloned()?;
                for slice in objects.values_mut().filter(|_| kind == Kind::EndpointSlices) {
                    *slice = plan::with_own_readiness(all, slice, &shared.node_name, &ready);
                }
                Some(objects)
            })?;
            let frame = Frame::data(Bytes::from(events(sent.as_ref(), &objects)));
            Some((Ok::<_, BoxError>(frame), (ready_pods, Some(objects))))
        }
    });
    StreamBody::new(frames).boxed_unsync()
}

fn events(sent: Option<&Objects>, now: &Objects) -> String {
    let event = |kind: &str, object: &Value| format!("{{\"type\":\"{kind}\",\"object\":{object}}}\n");
    let Some(sent) = sent else {
        let end = json!({"metadata": {"resourceVersion": REPLAY_VERSION, "annotations": {"k8s.io/initial-events-end": "true"}}});
        return now.values().map(|object| event("ADDED", object)).chain([event("BOOKMARK", &end)]).collect();
    };
    let changed = now.iter().filter(|(name, object)| sent.get(*name) != Some(object));
    changed.map(|(_, object)| event("MODIFIED", object)).collect()
}
