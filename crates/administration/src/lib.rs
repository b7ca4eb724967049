//! Serves `/corten/v1/cluster/`: what the commands do as root on a server, for clients of the API such as the
//! dashboard (docs/dev/endpoints.md). The API server has authorized each request for its own resource.
//!
//! **Invariants.**
//! - No request gains its user more than RBAC would let it take: a user is added in the caller's name, and what is as
//!   strong as an administrator needs one.
//! - No request names a path or a URL, and no response has a secret but the one that it has created.
//! - Nothing runs, and nothing is stored, until a request arrives.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod access;
mod backups;
mod machines;
mod operation;
mod operations;

use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow};
use api::core::v1::Node;
use apimachinery::status::Status;
use apiserver::request::UserInfo;
use apiserver::server::{ClusterHandler, ClusterRequest};
use client::{Client, ListParams};
use cluster_backup::{local_volumes, move_problems};
use etcd::Store;
use jiff::Timestamp;
use membership::certificate_list;
use process::world::World;
use rollout::machine_comparison::node_status;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use settings::{Directory, Settings};
use tasks::Tasks;

use operation::Work;

const RESOURCES: [&str; 9] = [
    "backups",
    "certificates",
    "jointokens",
    "machines",
    "restores",
    "rollouts",
    "users",
    "volumemoves",
    "volumes",
];
const USER_AGENT: &str = "corten-administration";

/// What outlasts a request.
struct Administration {
    directory: Directory,
    store: Store,
    world: World,
    tasks: Tasks,
    /// Tells this process from an earlier one of the same server.
    started: Timestamp,
    repository: backups::RepositoryReader,
}

/// One request, with what a command has.
struct Call {
    shared: Arc<Administration>,
    request: ClusterRequest,
    /// The saved ones, as a command reads them.
    settings: Settings,
    admin: Client,
}

pub fn handler(directory: &Directory, store: &Store, world: &World, tasks: &Tasks) -> ClusterHandler {
    let shared = Arc::new(Administration {
        directory: directory.clone(),
        store: store.clone(),
        world: world.clone(),
        tasks: tasks.clone(),
        started: world.clock.now(),
        repository: backups::RepositoryReader::default(),
    });
    ClusterHandler {
        resources: &RESOURCES,
        handle: Arc::new(move |request| {
            let shared = shared.clone();
            Box::pin(async move {
                respond(shared, request).await.map(|value| value.to_string().into()).map_err(to_status)
            })
        }),
    }
}

async fn respond(shared: Arc<Administration>, request: ClusterRequest) -> Result<Value> {
    let directory = shared.directory.clone();
    let settings =
        linux::run_blocking(move || directory.settings()).await?.context("the settings are gone")?;
    let admin = UserInfo::new("system:admin", &["system:masters", "system:authenticated"]);
    let call = &Call { admin: request.server.client(admin, USER_AGENT), shared, request, settings };
    let ClusterRequest { verb, resource, name, .. } = &call.request;
    match (verb.as_str(), resource.as_str()) {
        // A role's `resourceNames` would be checked against a name that the request does not use.
        ("create", _) if !name.is_empty() => Err(refusal(405, format!("post to {resource} without a name"))),
        // The page asks so whether the cluster has these endpoints.
        ("list", _) if call.request.query.flag("probe") => Ok(json!({"items": []})),
        ("list", "machines") => machines::list(call).await,
        ("list", "rollouts") => machines::rollouts(call).await,
        ("create", "jointokens") => access::create_join_token(call).await,
        ("list", "users") => access::list_users(call).await,
        ("create", "users") => access::add_user(call).await,
        ("delete", "users") => access::remove_user(call).await,
        ("list", "certificates") => certificates(call).await,
        ("list", "volumes") => volumes(call).await,
        ("list", "backups") => backups::list(call).await,
        ("create", "backups") => backups::start(call, Work::Backup(call.body()?)).await,
        ("create", "restores") => backups::start(call, Work::Restore(call.body()?)).await,
        ("create", "volumemoves") => backups::start(call, Work::Move(call.body()?)).await,
        ("list", "restores" | "volumemoves") => Ok(json!({"items": operations::list(call)?})),
        ("get", "backups" | "restores" | "volumemoves") => {
            let found = operations::list(call)?.into_iter().find(|operation| operation.id == *name);
            Ok(json!(found.ok_or_else(|| refusal(404, format!("there is no operation {name:?}")))?))
        }
        _ => Err(refusal(405, format!("{resource} do not support {verb}"))),
    }
}

impl Call {
    fn now(&self) -> Timestamp {
        self.shared.world.clock.now()
    }

    fn body<T: DeserializeOwned>(&self) -> Result<T> {
        let body: &[u8] = if self.request.body.is_empty() { b"{}" } else { &self.request.body };
        serde_json::from_slice(body).map_err(|error| refusal(400, format!("reading the request: {error}")))
    }

    async fn require_administrator(&self, why: &str) -> Result<()> {
        if self.request.is_from_administrator().await {
            return Ok(());
        }
        Err(refusal(403, format!("{why}, so only a cluster administrator may ask for it")))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{1}")]
struct Refusal(u16, String);

fn refusal(code: u16, message: impl Into<String>) -> anyhow::Error {
    anyhow!(Refusal(code, message.into()))
}

fn to_status(error: anyhow::Error) -> Status {
    let (code, reason) = match error.downcast_ref::<Refusal>().map(|refusal| refusal.0) {
        Some(403) => (403, "Forbidden"),
        Some(404) => (404, "NotFound"),
        Some(405) => (405, "MethodNotAllowed"),
        Some(409) => (409, "Conflict"),
        Some(_) => (400, "BadRequest"),
        None => (503, "ServiceUnavailable"),
    };
    Status::failure(code, reason, format!("{error:#}"))
}

async fn certificates(call: &Call) -> Result<Value> {
    let (directory, name, now) = (call.shared.directory.clone(), call.settings.node_name.clone(), call.now());
    let others = certificate_list::of_other_nodes(&call.admin, &name, now).await?;
    let mut list = linux::run_blocking(move || certificate_list::of_machine(&directory, &name, now)).await?;
    list.certificates.extend(others.certificates);
    list.errors.extend(others.errors);
    Ok(json!({"items": list.certificates, "errors": list.errors}))
}

async fn volumes(call: &Call) -> Result<Value> {
    let mut volumes = local_volumes::list(&call.admin).await?;
    // A node may have to walk a whole volume for it.
    if call.request.query.get("usage") != Some("false") {
        local_volumes::measure(&call.admin, &mut volumes).await;
    }
    let nodes = call.admin.list::<Node>("", &ListParams::default()).await.context("listing nodes")?.items;
    let ready = Vec::from_iter(nodes.iter().map(node_status).filter(|node| node.ready).map(|node| node.name));
    let problems = move_problems(&call.admin, &call.shared.directory).await;
    Ok(json!({"items": volumes, "readyNodes": ready, "problems": problems}))
}
