//! Drains that go on without their page.
//!
//! **Invariants.**
//! - A node has one drain at a time, which uses the credentials of the session that started it, and ends with it.
//! - A pod is evicted only while the node is cordoned.
//! - A pod that would be lost, or lose data, is evicted only if the user has confirmed that very pod.
//! - A drain is shown to those who may list all pods. Those who may also uncordon the node can stop it.
//! - Drains are kept in memory only. When the process stops, their nodes stay cordoned.

mod plan;
mod run;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use client::{Dynamic, Gvr, Patch};
use http::Method;
use ordered::CollectOrdered;
use serde::{Deserialize, Serialize};
use tasks::Tasks;
use tokio_util::sync::CancellationToken;
use tree::{Value, json};

use crate::Dashboard;
use crate::forward::Api;
use crate::request::{MAX_BODY, Request, parameter, read_json};
use crate::response::{Error, Response, Result, json};
use crate::sessions::Session;

/// The latest drain of each node, by the node's name.
#[derive(Default)]
pub struct Drains {
    by_node: Mutex<HashMap<String, Arc<Drain>>>,
    tasks: Tasks,
}

struct Drain {
    node: String,
    uid: String,
    progress: Mutex<Progress>,
    ended: CancellationToken,
}

#[derive(Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Progress {
    uid: String,
    user: String,
    started: String,
    evicted: usize,
    /// What each pod that is left waits for, by `NAMESPACE/NAME`.
    waiting: BTreeMap<String, String>,
    /// Why it has ended, as the end of a sentence. Absent while it runs.
    ending: Option<String>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Drain {
    /// The first reason stays.
    fn end(&self, ending: impl Into<String>) {
        lock(&self.progress).ending.get_or_insert(ending.into());
        self.ended.cancel();
    }
}

impl Drains {
    /// For the end of the process.
    pub fn warn_of_unfinished(&self) {
        for drain in lock(&self.by_node).values().filter(|drain| !drain.ended.is_cancelled()) {
            eprintln!("The drain of {} stops unfinished. The node stays cordoned.", drain.node);
        }
    }

    /// Returns false if that node is being drained already.
    fn insert(&self, drain: &Arc<Drain>) -> bool {
        let mut all = lock(&self.by_node);
        if all.get(&drain.node).is_some_and(|other| other.uid == drain.uid && !other.ended.is_cancelled()) {
            return false;
        }
        all.insert(drain.node.clone(), drain.clone());
        true
    }

    /// For other users, there is none.
    async fn visible(&self, api: &Api, node: &str) -> Result<Option<Arc<Drain>>> {
        let Some(drain) = lock(&self.by_node).get(node).cloned() else { return Ok(None) };
        Ok(is_allowed(api, json!({"verb": "list", "resource": "pods"})).await?.then_some(drain))
    }
}

pub async fn route(
    dashboard: &Dashboard,
    session: Arc<Session>,
    api: Api,
    request: Request,
) -> Result<Response> {
    let node = parameter(&request, "node");
    if node.is_empty() {
        return Err(Error::bad_request("the parameter node is missing"));
    }
    match (request.method().as_str(), request.uri().path()) {
        ("GET", "/ui/drain/plan") => {
            let pods = plan::pods_to_evict(&api, &node).await?;
            Ok(json(&plan::describe(&pods, &plan::local_claims(&api, &pods).await?)))
        }
        ("GET", "/ui/drain") => {
            let drain = dashboard.drains.visible(&api, &node).await?;
            Ok(json(&drain.map(|drain| lock(&drain.progress).clone())))
        }
        ("POST", "/ui/drain") => {
            start(dashboard, session, api, node, read_json(request, MAX_BODY).await?).await
        }
        ("DELETE", "/ui/drain") => stop(&dashboard.drains, &api, &node).await,
        _ => Err(Error::new(405, "MethodNotAllowed", "a drain does not support this method")),
    }
}

#[derive(Deserialize)]
struct Confirmation {
    /// The node's.
    uid: String,
    /// The uids of the pods in the plan that the user saw.
    pods: HashSet<String>,
}

async fn start(
    dashboard: &Dashboard,
    session: Arc<Session>,
    api: Api,
    node: String,
    Confirmation { uid, pods: confirmed }: Confirmation,
) -> Result<Response> {
    if !is_allowed(&api, json!({"verb": "create", "resource": "pods", "subresource": "eviction"})).await? {
        return Err(Error::forbidden(
            "a drain needs the permission to create pods/eviction in all namespaces",
        ));
    }
    let cordon = json!({"metadata": {"uid": uid}, "spec": {"unschedulable": true}});
    nodes(&api).patch_metadata("", &node, &Patch::Merge(cordon)).await?;
    let mut pods = plan::pods_to_evict(&api, &node).await?;
    pods.retain(|pod| plan::may_evict(pod, &confirmed));
    let progress = Progress {
        uid: uid.clone(),
        user: user_name(&api).await,
        started: dashboard.clock.now().to_string(),
        waiting: pods.iter().map(|pod| (plan::name_of(pod), "Evicting".to_owned())).collect_map(),
        ..Progress::default()
    };
    let drain =
        Arc::new(Drain { node, uid, progress: Mutex::new(progress), ended: CancellationToken::new() });
    let is_new = dashboard.drains.insert(&drain);
    if is_new {
        let tasks = dashboard.drains.tasks.clone();
        dashboard.drains.tasks.job("drain", async move {
            let work = Box::pin(session.while_valid(run::until_ended(&api, &drain, &pods)));
            drain.end(match tasks.catch_panic("drain", work).await {
                Some(()) => "stopped, because that user's session ended",
                None => "failed with an internal error",
            });
        });
    }
    Ok(json(&json!({"isNew": is_new})))
}

async fn stop(drains: &Drains, api: &Api, node: &str) -> Result<Response> {
    if !is_allowed(api, json!({"verb": "patch", "resource": "nodes", "name": node})).await? {
        return Err(Error::forbidden("stopping a drain needs the permission to patch the node"));
    }
    let drain = drains.visible(api, node).await?;
    let drain = drain.ok_or_else(|| Error::new(404, "NotFound", format!("{node} has no drain")))?;
    drain.end(format!("was stopped by {}", user_name(api).await));
    Ok(json(&json!({})))
}

fn nodes(api: &Api) -> Dynamic {
    api.client.dynamic(&Gvr::new("", "v1", "nodes"))
}

/// Clusters before v1.28 do not tell it.
async fn user_name(api: &Api) -> String {
    api.user_name().await.ok().filter(|name| !name.is_empty()).unwrap_or_else(|| "an unknown user".into())
}

async fn is_allowed(api: &Api, attributes: Value) -> Result<bool> {
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": attributes},
    });
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    Ok(api.call(Method::POST, path, &review).await?.0["status"]["allowed"] == true)
}
