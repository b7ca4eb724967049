//! The endpoints behind `why`, history and undo. They use the same libraries as the commands.

use client::{ApiResource, Gvr};
use diagnosis::Scope;
use serde::Deserialize;
use serde_json::json;

use crate::forward::Api;
use crate::response::{Error, Response, Result, json};
use crate::{Audience, Dashboard};

/// A resource as `/ui/resources` lists it.
#[derive(Deserialize)]
struct Resource {
    group: String,
    version: String,
    plural: String,
    kind: String,
    namespaced: bool,
    verbs: Vec<String>,
    subresources: Vec<String>,
}

impl From<Resource> for ApiResource {
    fn from(Resource { group, version, plural, kind, namespaced, verbs, subresources }: Resource) -> Self {
        let gvr = Gvr::new(&group, &version, &plural);
        ApiResource { gvr, kind, namespaced, verbs, subresources, preferred: true }
    }
}

#[derive(Deserialize)]
struct Target {
    resource: Resource,
    namespace: String,
    name: String,
}

/// One object, or everything in some namespaces. No namespace means the whole cluster.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Selection {
    target: Option<Target>,
    namespaces: Vec<String>,
    limit: usize,
    continue_token: String,
    skip_controlled: bool,
    since_seconds: Option<u32>,
}

pub async fn why(dashboard: &Dashboard, api: &Api, selection: Selection) -> Result<Response> {
    let scope = match selection.target {
        Some(Target { resource, namespace, name }) => {
            Scope::Object { resource: resource.into(), namespace, name }
        }
        None => Scope::Namespaces(selection.namespaces),
    };
    let (clock, entropy) = (dashboard.clock.clone(), dashboard.entropy.clone());
    let report = diagnosis::diagnose(api.client.clone(), scope, clock, entropy).await;
    match report {
        Ok(report) if report.has_checked_nothing => Err(Error::forbidden(report.unknown.join("; "))),
        Ok(mut report) => {
            if let Audience::Local { kubectl_flags } = &dashboard.audience {
                report.add_kubectl_flags(kubectl_flags);
            }
            Ok(json(&report))
        }
        Err(error @ diagnosis::Error::NotFound(_)) => Err(Error::new(404, "NotFound", error)),
        Err(error @ diagnosis::Error::Unreadable(_)) => Err(Error::forbidden(error)),
        Err(error @ diagnosis::Error::Cluster(_)) => Err(Error::new(500, "InternalError", error)),
    }
}

pub fn history_error(error: history::Error) -> Error {
    match error {
        history::Error::NotSupported => Error::new(404, "NotSupported", error),
        history::Error::Forbidden(_) => Error::forbidden(error),
        history::Error::CannotUndo(_) => Error::bad_request(error),
        history::Error::Conflict => Error::new(409, "Conflict", error),
        history::Error::Request(error) => error.into(),
    }
}

pub async fn history(api: &Api, selection: Selection) -> Result<Response> {
    let Selection { target, namespaces, limit, continue_token, skip_controlled, since_seconds } = selection;
    let mut query =
        history::Query { namespaces, limit, continue_token, skip_controlled, ..history::Query::default() };
    query.since =
        since_seconds.and_then(|seconds| std::time::Duration::from_secs(seconds.into()).try_into().ok());
    if let Some(Target { resource, namespace, name }) = target {
        (query.group, query.resource, query.name) = (resource.group, resource.plural, name);
        query.namespaces = Vec::from_iter(resource.namespaced.then_some(namespace));
    }
    Ok(json(&history::list(&api.client, &query).await.map_err(history_error)?))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Undo {
    target: Target,
    /// The object's latest change that the user saw.
    revision: String,
    /// The revision to return to; absent for the state before the latest change.
    to: Option<String>,
    /// The change to revert alone.
    only: Option<String>,
    /// The diff that the user has confirmed; absent for a preview.
    confirmed_diff: Option<String>,
}

pub async fn undo(api: &Api, undo: Undo) -> Result<Response> {
    let Target { resource, namespace, name } = undo.target;
    let resource = resource.into();
    let revisions = history::Revisions {
        latest: Some(&undo.revision),
        to: undo.to.as_deref(),
        only: undo.only.as_deref(),
    };
    let client = api.client.with_user_agent(history::MANAGER);
    let mut retries = 0..5;
    loop {
        let plan = history::plan_undo(&client, &resource, &namespace, &name, revisions);
        let plan = plan.await.map_err(history_error)?;
        match &undo.confirmed_diff {
            Some(diff) if *diff == plan.diff => match plan.apply(&client).await {
                // A new status conflicts too, but leaves the diff as it was.
                Err(history::Error::Conflict) if retries.next().is_some() => continue,
                applied => applied.map_err(history_error)?,
            },
            Some(_) => return Err(history_error(history::Error::Conflict)),
            None => {}
        }
        return Ok(json(&json!({ "diff": plan.diff, "warnings": plan.warnings })));
    }
}
