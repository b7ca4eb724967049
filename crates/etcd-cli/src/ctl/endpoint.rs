//! `etcdctl endpoint`: queries each member individually.

use std::time::Duration;

use etcd::client::Client;
use etcd::proto::etcdserverpb::alarm_request::AlarmAction;
use etcd::proto::etcdserverpb::{
    AlarmRequest, AlarmType, HashKvRequest, HashKvResponse, MemberListRequest, RangeRequest, StatusRequest,
    StatusResponse,
};
use tonic::{Code, Status};

use super::json::{self, Json, Object};
use super::output::{self, Format};
use super::{Call, Exit, fields};
use crate::go;

/// The endpoints from `--endpoints`, or with `--cluster` those of all members.
pub(super) async fn all(call: &Call) -> Result<Vec<String>, Exit> {
    let endpoints = call.flags.list("endpoints");
    if !call.flags.bool("cluster") {
        return Ok(endpoints);
    }
    // This call needs no authentication.
    let client = call.connect(call.config(endpoints)?).await?;
    let request = MemberListRequest { linearizable: true };
    let members = call.within(&client, client.cluster().member_list(request)).await.map_err(|status| {
        let what = etcd::client::error_text(&status);
        Exit::new(Exit::ERROR, format!("failed to fetch endpoints from etcd cluster member list: {what}"))
    })?;
    Ok(members.members.into_iter().flat_map(|member| member.client_ur_ls).collect())
}

struct Health {
    endpoint: String,
    took: Duration,
    /// Empty if the member is healthy.
    error: String,
}

impl Json for Health {
    fn is_empty(&self) -> bool {
        false
    }

    fn write(&self, out: &mut String) {
        Object::new(out)
            .always("endpoint", &self.endpoint)
            .always("health", &self.error.is_empty())
            .always("took", &go::duration(self.took))
            .field("error", &self.error)
            .end();
    }
}

pub(super) async fn health(call: &Call) -> Result<(), Exit> {
    let endpoints = all(call).await?;
    let pending = endpoints.into_iter().map(|endpoint| async {
        match call.client_at(vec![endpoint.clone()]).await {
            Ok(client) => {
                let began = tokio::time::Instant::now();
                let error = ill(call, &client).await;
                Health { endpoint, took: began.elapsed(), error }
            }
            Err(exit) => Health { endpoint, took: Duration::ZERO, error: exit.message },
        }
    });
    let all: Vec<Health> = futures::future::join_all(pending).await;
    match call.format()? {
        Format::Simple => {
            for Health { endpoint, took, error } in &all {
                match error.as_str() {
                    "" => output::print(format!(
                        "{endpoint} is healthy: successfully committed proposal: took = {}\n",
                        go::duration(*took)
                    )),
                    error => {
                        output::warn(&format!("{endpoint} is unhealthy: failed to commit proposal: {error}"));
                    }
                }
            }
        }
        Format::Json => output::print(format!("{}\n", json::to_string(&all))),
        Format::Fields => {
            for Health { endpoint, took, error } in &all {
                output::print(format!(
                    "\"Endpoint\" : {}\n\"Health\" : {}\n\"Took\" : {}\n\"Error\" : {error}\n\n",
                    go::quote(endpoint.as_bytes()),
                    error.is_empty(),
                    go::duration(*took)
                ));
            }
        }
        Format::Table => {
            let row = |h: &Health| {
                vec![
                    h.endpoint.clone(),
                    h.error.is_empty().to_string(),
                    go::duration(h.took),
                    h.error.clone(),
                ]
            };
            let rows: Vec<_> = all.iter().map(row).collect();
            output::print(output::table(&["endpoint", "health", "took", "error"], &rows));
        }
        format @ Format::Protobuf => return Err(format.unsupported()),
    }
    match all.iter().all(|health| health.error.is_empty()) {
        true => Ok(()),
        false => Err(Exit::new(Exit::ERROR, "unhealthy cluster")),
    }
}

/// Returns why a member is unhealthy, or an empty string. A healthy member serves a linearizable read and has
/// no alarm.
async fn ill(call: &Call, client: &Client) -> String {
    let read = RangeRequest { key: "health".into(), ..RangeRequest::default() };
    match call.within(client, client.kv().range(read)).await {
        Ok(_) => {}
        // The read went through consensus, so the member is healthy.
        Err(status) if status.code() == Code::PermissionDenied => {}
        Err(status) => return etcd::client::error_text(&status),
    }
    let list = AlarmRequest { action: AlarmAction::Get.into(), ..AlarmRequest::default() };
    match call.within(client, client.maintenance().alarm(list)).await {
        // Listing alarms needs the root role.
        Err(status) if status.code() == Code::PermissionDenied => String::new(),
        Err(_) => "Unable to fetch the alarm list".into(),
        Ok(response) if response.alarms.is_empty() => String::new(),
        Ok(response) => {
            let name = |alarm: AlarmType| match alarm {
                AlarmType::Nospace => "NOSPACE ",
                AlarmType::Corrupt => "CORRUPT ",
                AlarmType::None => "UNKNOWN ",
            };
            let names: String = response.alarms.iter().map(|alarm| name(alarm.alarm())).collect();
            format!("Active Alarm(s): {names}")
        }
    }
}

/// An endpoint and its response, printed as two named fields.
struct EndpointResponse<T> {
    endpoint: String,
    name: &'static str,
    response: T,
}

impl<T: Json> Json for EndpointResponse<T> {
    fn is_empty(&self) -> bool {
        false
    }

    fn write(&self, out: &mut String) {
        Object::new(out).always("Endpoint", &self.endpoint).always(self.name, &self.response).end();
    }
}

/// Queries every endpoint. Prints each failure, and returns the last one.
async fn ask<T>(
    call: &Call,
    what: &str,
    name: &'static str,
    ask: impl AsyncFn(&Client) -> Result<T, Status>,
) -> Result<(Vec<EndpointResponse<T>>, Option<Status>), Exit> {
    let mut responses = Vec::new();
    let mut failure = None;
    for endpoint in all(call).await? {
        let client = call.client_at(vec![endpoint.clone()]).await?;
        match ask(&client).await {
            Ok(response) => responses.push(EndpointResponse { endpoint, name, response }),
            Err(status) => {
                let error = etcd::client::error_text(&status);
                output::warn(&format!("Failed to get the {what} of endpoint {endpoint} ({error})"));
                failure = Some(status);
            }
        }
    }
    Ok((responses, failure))
}

fn show<T: Json>(
    call: &Call,
    responses: &Vec<EndpointResponse<T>>,
    heads: &[&str],
    row: impl Fn(&T) -> Vec<String>,
    fields: impl Fn(&mut Vec<u8>, &EndpointResponse<T>),
) -> Result<(), Exit> {
    let rows = responses.iter().map(|a| [vec![a.endpoint.clone()], row(&a.response)].concat());
    let rows: Vec<Vec<String>> = rows.collect();
    match call.format()? {
        Format::Simple => rows.iter().for_each(|row| output::print(format!("{}\n", row.join(", ")))),
        Format::Table => output::print(output::table(heads, &rows)),
        Format::Json => output::print(format!("{}\n", json::to_string(responses))),
        Format::Fields => {
            let mut out = Vec::new();
            responses.iter().for_each(|response| fields(&mut out, response));
            output::print(out);
        }
        format @ Format::Protobuf => return Err(format.unsupported()),
    }
    Ok(())
}

pub(super) async fn status(call: &Call) -> Result<(), Exit> {
    let request =
        async |client: &Client| call.within(client, client.maintenance().status(StatusRequest {})).await;
    let (responses, failure) = ask(call, "status", "Status", request).await?;
    let heads = [
        "endpoint",
        "ID",
        "version",
        "db size",
        "is leader",
        "is learner",
        "raft term",
        "raft index",
        "raft applied index",
        "errors",
    ];
    let row = |status: &StatusResponse| {
        let member = status.header.unwrap_or_default().member_id;
        vec![
            format!("{member:x}"),
            status.version.clone(),
            go::size(status.db_size),
            (status.leader == member).to_string(),
            status.is_learner.to_string(),
            status.raft_term.to_string(),
            status.raft_index.to_string(),
            status.raft_applied_index.to_string(),
            status.errors.join(", "),
        ]
    };
    show(call, &responses, &heads, row, |out, EndpointResponse { endpoint, response: status, .. }| {
        fields::header(out, &status.header);
        let text = format!(
            "\"Version\" : {}\n\"DBSize\" : {}\n\"Leader\" : {}\n\"IsLearner\" : {}\n\"RaftIndex\" : {}\n\
             \"RaftTerm\" : {}\n\"RaftAppliedIndex\" : {}\n\"Errors\" : [{}]\n\"Endpoint\" : {}\n\n",
            go::quote(status.version.as_bytes()),
            status.db_size,
            status.leader,
            status.is_learner,
            status.raft_index,
            status.raft_term,
            status.raft_applied_index,
            status.errors.join(" "),
            go::quote(endpoint.as_bytes()),
        );
        out.extend(text.bytes());
    })?;
    // The error has already been printed.
    failure.map_or(Ok(()), |_| Err(Exit::new(Exit::ERROR, "")))
}

pub(super) async fn hashkv(call: &Call) -> Result<(), Exit> {
    let revision = call.flags.int("rev");
    let request = async |client: &Client| {
        call.within(client, client.maintenance().hash_kv(HashKvRequest { revision })).await
    };
    let (responses, failure) = ask(call, "hash", "HashKV", request).await?;
    let row = |hash: &HashKvResponse| vec![hash.hash.to_string()];
    show(
        call,
        &responses,
        &["endpoint", "hash"],
        row,
        |out, EndpointResponse { endpoint, response: hash, .. }| {
            fields::header(out, &hash.header);
            let endpoint = go::quote(endpoint.as_bytes());
            out.extend(format!("\"Endpoint\" : {endpoint}\n\"Hash\" : {}\n\n", hash.hash).bytes());
        },
    )?;
    failure.map_or(Ok(()), |status| Err(status.into()))
}
