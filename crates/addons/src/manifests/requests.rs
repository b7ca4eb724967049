//! Applies and deletes single objects.

use std::collections::{BTreeMap, BTreeSet};

use apimachinery::percent;
use client::{ApiResource, Client, DiscoveryResult, Gvr, ListParams};
use http::{Request, StatusCode, header};
use http_body_util::BodyExt as _;
use tree::Value;

use super::deletion::{self, Dependent};
use super::record::{ObjectId, Origin};

pub const FIELD_MANAGER: &str = "corten-manifests";

/// Why an object is not applied, or not deleted.
#[derive(Clone, Debug)]
pub struct Failure {
    pub message: String,
    /// Something that the request needs is not running yet; the manifest may be right.
    pub is_temporary: bool,
}

impl Failure {
    pub fn new(message: impl Into<String>) -> Failure {
        Failure { message: message.into(), is_temporary: false }
    }

    pub fn temporary(message: impl Into<String>) -> Failure {
        Failure { message: message.into(), is_temporary: true }
    }
}

/// The state of an object after an apply.
pub struct ApplyResult {
    pub uid: String,
    pub is_new: bool,
}

/// Server-side apply that takes over conflicting fields and refuses unknown ones.
pub async fn apply(
    client: &Client,
    resource: &ApiResource,
    id: &ObjectId,
    body: &Value,
) -> Result<ApplyResult, Failure> {
    let mut body = body.clone();
    // Generated manifests give cluster-scoped objects a namespace too, which kubectl drops.
    if let Some(metadata) = body["metadata"].as_object_mut().filter(|_| !resource.namespaced) {
        metadata.remove("namespace");
    }
    let uri = format!(
        "{}?fieldManager={FIELD_MANAGER}&force=true&fieldValidation=Strict",
        path(&resource.gvr, id)?
    );
    let request = Request::patch(uri)
        .header(header::CONTENT_TYPE, "application/apply-patch+yaml")
        .header(header::ACCEPT, "application/json")
        .body(body.to_string().into())
        .map_err(|error| Failure::new(error.to_string()))?;
    let response = client.raw(request).await.map_err(|error| Failure::temporary(error.chain()))?;
    let code = response.status();
    let bytes =
        response.into_body().collect().await.map_err(|error| Failure::temporary(error.to_string()))?;
    let response =
        apimachinery::codec::json::parse(&bytes.to_bytes()).map(|(value, _)| value).unwrap_or_default();
    if !code.is_success() {
        return Err(refusal(id, code, response["message"].as_str().unwrap_or(code.as_str())));
    }
    // The object is terminating: once its finalizers finish, it is gone despite this apply.
    if !response["metadata"]["deletionTimestamp"].is_null() {
        return Err(Failure::temporary("it is being deleted, and is created again when it has gone"));
    }
    let uid = response["metadata"]["uid"].as_str().unwrap_or_default().to_owned();
    Ok(ApplyResult { uid, is_new: code == StatusCode::CREATED })
}

fn refusal(id: &ObjectId, code: StatusCode, message: &str) -> Failure {
    let waits = ["failed calling webhook", "error looking up service account"];
    let is_temporary =
        matches!(code.as_u16(), 409 | 429 | 503 | 504) || waits.iter().any(|text| message.contains(text));
    // The server echoes a value of the wrong type, which may be secret, and problems are logged.
    let message = match message.split_once(", got ") {
        Some((start, _)) if id.group_kind() == ("", "Secret") => start,
        _ => message,
    };
    Failure { message: message.to_owned(), is_temporary }
}

fn path(gvr: &Gvr, id: &ObjectId) -> Result<String, Failure> {
    let mut path = String::from(if gvr.group.is_empty() { "/api" } else { "/apis" });
    let scope = if id.namespace.is_empty() { "" } else { "namespaces" };
    let segments: [&str; 6] = [&gvr.group, &gvr.version, scope, &id.namespace, &gvr.resource, &id.name];
    for segment in segments.into_iter().filter(|segment| !segment.is_empty()) {
        if segment.contains('/') || segment == "." || segment == ".." {
            return Err(Failure::new(format!("{segment:?} is not a valid name")));
        }
        path.push('/');
        percent::encode_into(&mut path, segment.as_bytes(), const { &percent::all_except(b"-_.~:") });
    }
    Ok(path)
}

/// The UIDs of the objects that own data, by namespace; the empty one stands for the whole cluster. Listed
/// once in a pass.
#[derive(Default)]
pub struct DataOwners(BTreeMap<String, BTreeSet<String>>);

impl DataOwners {
    async fn contains(
        &mut self,
        client: &Client,
        served: &DiscoveryResult,
        namespace: &str,
        uid: &str,
    ) -> client::Result<bool> {
        if !self.0.contains_key(namespace) {
            let dependents = list_dependents(client, served, namespace).await?;
            self.0.insert(namespace.to_owned(), deletion::data_owners(&dependents));
        }
        Ok(self.0.get(namespace).is_some_and(|owners| owners.contains(uid)))
    }
}

async fn list_dependents(
    client: &Client,
    served: &DiscoveryResult,
    namespace: &str,
) -> client::Result<Vec<Dependent>> {
    // A cluster-scoped object cannot have a namespaced owner.
    let can_be_owned = |resource: &&ApiResource| namespace.is_empty() || resource.namespaced;
    let mut dependents = Vec::new();
    for resource in served.resources.iter().filter(can_be_owned).filter(|it| deletion::may_lead_to_data(it)) {
        let objects =
            match client.dynamic(&resource.gvr).list_metadata(namespace, &ListParams::default()).await {
                // Its CRD has just been deleted.
                Err(error) if error.is_not_found() => continue,
                list => list?.items,
            };
        let holds_data = deletion::holds_data(resource);
        dependents
            .extend(objects.into_iter().filter_map(|object| Dependent::of(object.metadata, holds_data)));
    }
    Ok(dependents)
}

/// Deletes an object if it is still the one that was applied, and no data goes with it. Returns the reason if
/// it stays.
pub async fn delete(
    client: &Client,
    served: &DiscoveryResult,
    id: &ObjectId,
    origin: &Origin,
    owners: &mut DataOwners,
) -> Result<Option<&'static str>, Failure> {
    let is_of_object = |r: &&ApiResource| r.gvr.group == id.group && r.kind == id.kind && r.preferred;
    let Some(resource) = served.resources.iter().find(is_of_object) else {
        // Right after a start, a CRD may exist and not be served yet.
        let crds = client.dynamic(&Gvr::new("apiextensions.k8s.io", "v1", "customresourcedefinitions"));
        let crd = crds.get_metadata("", &format!("{}.{}", origin.resource, id.group)).await;
        let is_down = served.failed.keys().any(|version| version.split('/').next() == Some(&id.group));
        return match crd {
            Err(error) if error.is_not_found() && !is_down => Ok(None),
            _ => Err(Failure::temporary("its API is not available")),
        };
    };
    let objects = client.dynamic(&resource.gvr);
    let deleted: client::Result<_> = async {
        let object = objects.get(&id.namespace, &id.name).await?;
        if object["metadata"]["uid"] != *origin.uid {
            return Ok(Some("another client has created it again"));
        }
        if let Some(reason) = deletion::reason_to_keep(id, &object) {
            return Ok(Some(reason));
        }
        if owners.contains(client, served, &id.namespace, &origin.uid).await? {
            return Ok(Some("it owns objects that hold data"));
        }
        // If it has changed since the check, the conflict makes the next pass check again.
        let mut options = client::with_uid(client::background(), &origin.uid);
        options.preconditions.get_or_insert_default().resource_version =
            object["metadata"]["resourceVersion"].as_str().map(str::to_owned);
        objects.delete(&id.namespace, &id.name, &options).await.map(|()| None)
    }
    .await;
    deleted.or_else(|error| {
        let code = StatusCode::from_u16(error.code()).unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
        if error.is_not_found() { Ok(None) } else { Err(refusal(id, code, &error.chain())) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(kind: &str, namespace: &str, name: &str) -> ObjectId {
        ObjectId { group: String::new(), kind: kind.into(), namespace: namespace.into(), name: name.into() }
    }

    #[test]
    fn names_stay_within_their_segment_of_the_path() {
        let path = |group: &'static str, namespace, name| {
            path(&Gvr::new(group, "v1", "r"), &id("K", namespace, name)).ok()
        };
        assert_eq!(path("", "n", "a?b").unwrap(), "/api/v1/namespaces/n/r/a%3Fb");
        assert_eq!(path("g", "", "system:a").unwrap(), "/apis/g/v1/r/system:a");
        assert_eq!([path("", "..", "a"), path("", "n", "a/status")], [None, None]);
    }

    #[test]
    fn a_secrets_value_is_not_repeated() {
        let message = ".stringData.pin: expected string, got 1234";
        let shown = |kind| refusal(&id(kind, "n", "a"), StatusCode::INTERNAL_SERVER_ERROR, message).message;
        assert_eq!([shown("Secret"), shown("Pod")], [".stringData.pin: expected string", message]);
    }
}
