//! DELETE of one object or of a collection.

use apimachinery::status::Status;
use etcd::KeyValue;
use futures::{StreamExt as _, stream::FuturesUnordered};
use http::Response;
use tree::Value;

use super::{
    Call,
    body::{self, ExpectedKind},
    corrupt_objects, list,
};
use crate::body::Body;
use crate::options::{DeleteOptions, FieldValidation, ListOptions, Match};
use crate::registry::{deletion::MAX_CONCURRENT_DELETIONS, hooks};
use crate::state::scope::Scope;
use crate::storage::corruption;
use crate::{boxed_future, negotiation, storage, strategy};

pub(super) async fn delete(call: &Call<'_>, body: Body) -> Result<Response<Body>, Status> {
    let output = call.output()?;
    let options = options(call, body).await?;
    if is_unsafe(call, &options) {
        options.validate_unsafe(false)?;
        let outcome = boxed_future(|| corrupt_objects::delete(call, &options)).await?;
        return call.respond(200, outcome, output);
    }
    warn_of_orphans(call, &options);
    if let Some(why) = (strategy::of(call.resource).permanent)(&call.info.name) {
        return Err(Status::forbidden(&call.resource.group, &call.resource.plural, &call.info.name, why));
    }
    let (outcome, gone) = call.scope().delete(&options).await?;
    let accepted = !gone && options.orphan_dependents == Some(false);
    call.respond(if accepted { 202 } else { 200 }, outcome, output)
}

pub(super) async fn delete_collection(call: &Call<'_>, body: Body) -> Result<Response<Body>, Status> {
    let output = call.output()?;
    let mut list_options = ListOptions::parse(call.query, false)?;
    list_options.fields = strategy::resolve_fields(call.resource, list_options.fields)?;
    // Upstream paginates, and a first page is read at exactly the given version. So newer objects are not
    // deleted.
    if list_options.resource_version.is_some_and(|version| version > 0) {
        list_options.resource_version_match = list_options.resource_version_match.or(Some(Match::Exact));
    }
    let shape = list::Shape::new(call, output)?;
    let options = options(call, body).await?;
    if is_unsafe(call, &options) {
        options.validate_unsafe(true)?;
    }
    warn_of_orphans(call, &options);
    let found = list::find(call, &list_options).await?;
    let (mut waiting, mut running, mut refusal) = (found.items.iter(), FuturesUnordered::new(), None);
    let mut width = MAX_CONCURRENT_DELETIONS;
    loop {
        // After an error, start no more deletions, but finish those in progress: a half-done one would leak
        // its allocations.
        let room = if refusal.is_none() { width.saturating_sub(running.len()) } else { 0 };
        running.extend(waiting.by_ref().take(room).map(|kv| delete_found(call, &options, kv)));
        let Some(done) = running.next().await else { break };
        match done {
            // Pods begin their grace periods one at a time, as upstream. Each causes two requests by its kubelet,
            // and those overflow their priority level's queues if this runs ahead of them.
            Ok(false) if hooks(call.resource).grace.is_some() => width = 1,
            Ok(_) => width = MAX_CONCURRENT_DELETIONS,
            Err(status) => refusal = refusal.or(Some(status)),
        }
    }
    drop(running);
    if let Some(status) = refusal {
        return Err(status);
    }
    // Like upstream, return the objects as they were listed.
    list::respond(call, shape, output, found)
}

/// While the gate is off, the option is ignored.
fn is_unsafe(call: &Call<'_>, options: &DeleteOptions) -> bool {
    options.ignores_read_errors && call.server.gates.enabled(corruption::GATE)
}

/// Deletes a listed object, ignoring NotFound. Returns false if it stays for a grace period or a finalizer.
async fn delete_found(call: &Call<'_>, options: &DeleteOptions, kv: &KeyValue) -> Result<bool, Status> {
    let (namespace, name) = storage::name_in(call.resource, &kv.key);
    let scope = Scope { namespace, ..call.scope_of(name) };
    match scope.delete(options).await {
        Err(status) if status.is_not_found() => Ok(true),
        deleted => deleted.map(|(_, is_gone)| is_gone),
    }
}

/// Reads the options from the body if there is one, otherwise from the query.
pub(super) async fn options(call: &Call<'_>, body: Body) -> Result<DeleteOptions, Status> {
    let bytes = body::read(call, body).await?;
    if bytes.is_empty() {
        return DeleteOptions::from_query(call.query);
    }
    let format = negotiation::input(&call.headers)?;
    DeleteOptions::from_value(&decode_options(&bytes, format, call)?)
}

/// Accepts `DeleteOptions` of `v1`, of `meta.k8s.io/v1`, or of any group, as old clients send it.
fn decode_options(bytes: &[u8], format: negotiation::Format, call: &Call<'_>) -> Result<Value, Status> {
    let object = api::object_type("", "v1", "DeleteOptions")
        .ok_or_else(|| Status::internal("the type of DeleteOptions is missing"))?;
    let decoded = match format {
        negotiation::Format::Json => apimachinery::codec::json::decode(api::schema(), object, bytes),
        negotiation::Format::Yaml => apimachinery::codec::yaml::decode(api::schema(), object, bytes),
        negotiation::Format::Protobuf => body::from_protobuf(object, bytes),
    };
    let decoded = decoded.map_err(|e| Status::bad_request(e.to_string()))?;
    let kind = decoded.value["kind"].as_str().unwrap_or_default();
    if !matches!(kind, "" | "DeleteOptions") {
        let expected = ExpectedKind { group: "", version: "v1", kind: "DeleteOptions", object };
        return body::decode(bytes, format, expected, FieldValidation::Ignore, &call.warnings);
    }
    Ok(decoded.value)
}

/// Some kinds orphan their dependents by default, which surprises users.
fn warn_of_orphans(call: &Call<'_>, options: &DeleteOptions) {
    let silent = options.orphan_dependents.is_some() || options.propagation_policy.is_some();
    if !silent && let Some(warning) = strategy::of(call.resource).deletion_warning {
        call.warnings.add(warning);
    }
}
