//! `etcdctl alarm`, `compaction`, `defrag`, `downgrade`, `snapshot` and `version`.

use std::path::Path;

use clap::Parser as _;
use etcd::client::Client;
use etcd::proto::etcdserverpb::alarm_request::AlarmAction;
use etcd::proto::etcdserverpb::downgrade_request::DowngradeAction;
use etcd::proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, CompactionRequest, DefragmentRequest, DowngradeRequest,
};

use super::output::line;
use super::{API_VERSION, Call, Exit, VERSION, endpoint, output};
use crate::go;
use crate::utl;

async fn alarms(
    call: &Call,
    client: &Client,
    action: AlarmAction,
    of: AlarmMember,
) -> Result<AlarmResponse, Exit> {
    let request = AlarmRequest { action: action.into(), member_id: of.member_id, alarm: of.alarm };
    Ok(call.within(client, client.maintenance().alarm(request)).await?)
}

fn show_alarms(call: &Call, response: &AlarmResponse) -> Result<(), Exit> {
    call.show(response, |out| {
        for alarm in &response.alarms {
            let kind = alarm.alarm().as_str_name();
            line(out, &format!("memberID:{} alarm:{kind} ", alarm.member_id));
        }
    })
}

pub(super) async fn alarm_list(call: &Call) -> Result<(), Exit> {
    call.exactly::<0>("alarm list command accepts no arguments")?;
    let client = call.client().await?;
    show_alarms(call, &alarms(call, &client, AlarmAction::Get, AlarmMember::default()).await?)
}

pub(super) async fn alarm_disarm(call: &Call) -> Result<(), Exit> {
    call.exactly::<0>("alarm disarm command accepts no arguments")?;
    let client = call.client().await?;
    let mut active = alarms(call, &client, AlarmAction::Get, AlarmMember::default()).await?;
    let mut disarmed = Vec::new();
    for alarm in std::mem::take(&mut active.alarms) {
        let response = alarms(call, &client, AlarmAction::Deactivate, alarm).await?;
        active.header = response.header;
        disarmed.extend(response.alarms);
    }
    show_alarms(call, &AlarmResponse { alarms: disarmed, ..active })
}

pub(super) async fn compaction(call: &Call) -> Result<(), Exit> {
    call.exactly::<1>("compaction command needs 1 argument")?;
    let revision = go::parse_int(&call.word(0), 10).map_err(|what| Exit::new(Exit::ERROR, what))?;
    let client = call.client().await?;
    let request = CompactionRequest { revision, physical: call.flags.bool("physical") };
    call.within(&client, client.kv().compact(request)).await?;
    output::print(format!("compacted revision {revision}\n"));
    Ok(())
}

pub(super) async fn defrag(call: &Call) -> Result<(), Exit> {
    let mut failures = 0;
    for endpoint in endpoint::all(call).await? {
        let client = call.client_at(vec![endpoint.clone()]).await?;
        match call.within(&client, client.maintenance().defragment(DefragmentRequest {})).await {
            Ok(_) => output::print(format!("Finished defragmenting etcd member[{endpoint}]\n")),
            Err(status) => {
                let error = etcd::client::error_text(&status);
                output::warn(&format!("Failed to defragment etcd member[{endpoint}] ({error})"));
                failures += 1;
            }
        }
    }
    if failures == 0 { Ok(()) } else { Err(Exit::new(Exit::ERROR, "")) }
}

pub(super) async fn downgrade(call: &Call) -> Result<(), Exit> {
    let (action, name) = match call.path.last().map(|command| command.name) {
        Some("validate") => (DowngradeAction::Validate, "validate"),
        Some("enable") => (DowngradeAction::Enable, "enable"),
        _ => (DowngradeAction::Cancel, "cancel"),
    };
    if action != DowngradeAction::Cancel {
        match call.arguments.as_slice() {
            [] => return Err(Exit::arguments("TARGET_VERSION not provided")),
            [version] if version.is_empty() => return Err(Exit::arguments("target version not provided")),
            [_] => {}
            _ => return Err(Exit::arguments("too many arguments")),
        }
    }
    let client = call.client().await?;
    let request = DowngradeRequest { action: action.into(), version: call.word(0) };
    let response = call.within(&client, client.maintenance().downgrade(request)).await?;
    call.print_message(&response, &format!("Downgrade {name} success, cluster version {}", response.version))
}

pub(super) async fn version(_: &Call) -> Result<(), Exit> {
    output::print(format!("etcdctl version: {VERSION}\nAPI version: {API_VERSION}\n"));
    Ok(())
}

/// `snapshot status` and `snapshot restore`, which have moved to `etcdutl`.
pub(super) async fn snapshot_moved(call: &Call) -> Result<(), Exit> {
    let Some(command) = call.path.last() else { return Ok(()) };
    let name = command.name;
    output::warn(&format!("Deprecated: Use `etcdutl snapshot {name}` instead.\n"));
    let mut words = ["etcdutl", "--write-out", call.flags.text("write-out"), "snapshot", name]
        .map(str::to_owned)
        .to_vec();
    words.extend(call.flags.given(command.flags));
    words.extend((0..call.arguments.len()).map(|at| call.word(at)));
    let flags = utl::Flags::try_parse_from(words).map_err(|error| Exit::arguments(error.to_string()))?;
    match utl::code(flags) {
        0 => Ok(()),
        code => Err(Exit::new(code, "")),
    }
}

pub(super) async fn snapshot_save(call: &Call) -> Result<(), Exit> {
    use std::os::unix::ffi::OsStrExt as _;
    let [path] = call.exactly("snapshot save expects one argument")?;
    let path = Path::new(std::ffi::OsStr::from_bytes(path));
    let endpoints = call.flags.list("endpoints");
    if endpoints.len() != 1 {
        let list = endpoints.join(" ");
        return Err(Exit::new(
            Exit::INTERRUPTED,
            format!("snapshot must be requested to one selected node, not multiple [{list}]"),
        ));
    }
    let client = call.client().await?;
    let saved = etcd::client::save_snapshot(&client, path);
    // A large store takes long, so the default timeout does not apply.
    let done = match call.flags.is_set("command-timeout") {
        true => match tokio::time::timeout(call.timeout(), saved).await {
            Ok(done) => done,
            Err(_) => Err("context deadline exceeded".into()),
        },
        false => saved.await,
    };
    done.map_err(|error| Exit::new(Exit::INTERRUPTED, error))?;
    output::print(format!("Snapshot saved at {}\n", path.display()));
    Ok(())
}
