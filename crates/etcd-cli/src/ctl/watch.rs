//! `etcdctl watch`: one watch from the command line, or any number interactively. It can run a command for
//! each event.

use bytes::Bytes;
use etcd::client::{Progress, Watcher};
use etcd::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::process::Command;

use super::fields::event_type;
use super::flags::{self, Argument, Values};
use super::output::{self, line};
use super::{Call, Exit, kv, txn};
use crate::go;

/// What to watch, and what to run for each event.
#[derive(Debug, PartialEq)]
struct WatchSpec {
    request: WatchCreateRequest,
    command: Vec<Bytes>,
}

pub(super) async fn watch(call: &Call) -> Result<(), Exit> {
    let set = |name: &str| {
        let value = call.world.variables.get(name).filter(|value| !value.is_empty());
        value.map(|value| Bytes::from(value.clone()))
    };
    let variables = [set("ETCDCTL_WATCH_KEY"), set("ETCDCTL_WATCH_RANGE_END")];
    if let [None, Some(end)] = &variables {
        let end = go::quote(end);
        return Err(Exit::arguments(format!(
            "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={end}"
        )));
    }
    if call.flags.bool("interactive") {
        return interactive(call, &variables).await;
    }
    let watch_request =
        build_request(&call.flags, &call.arguments, call.separator, &variables).map_err(Exit::arguments)?;
    let client = call.client().await?;
    let mut watcher = client.watch_keys(watch_request.request);
    while follow(call, &mut watcher, &watch_request.command).await? {}
    Err(Exit::new(Exit::INTERRUPTED, "watch is canceled by the server"))
}

/// Builds the request from flags, arguments and environment variables.
fn build_request(
    flags: &Values,
    arguments: &[Bytes],
    separator: Option<usize>,
    variables: &[Option<Bytes>; 2],
) -> Result<WatchSpec, String> {
    let (keys, command) = arguments.split_at(separator.unwrap_or(arguments.len()));
    if separator.is_some() && command.is_empty() {
        return Err("bad number of arguments (found separator --, but no commands)".into());
    }
    if variables[0].is_some() && !keys.is_empty() {
        return Err("bad number of arguments (found conflicting environment key)".into());
    }
    let keys: Vec<_> = variables.iter().flatten().chain(keys).collect();
    let prefix = flags.bool("prefix");
    let (key, range_end) = match keys.as_slice() {
        [_, _] if prefix => return Err("`range_end` and `--prefix` are mutually exclusive".into()),
        [key] if prefix && key.is_empty() => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
        [key] if prefix => ((*key).clone(), kv::prefix_end(key)),
        [key] => ((*key).clone(), Bytes::new()),
        [key, end] => ((*key).clone(), (*end).clone()),
        _ => return Err("bad number of arguments".into()),
    };
    let request = WatchCreateRequest {
        key,
        range_end,
        start_revision: flags.int("rev"),
        progress_notify: flags.bool("progress-notify"),
        prev_kv: flags.bool("prev-kv"),
        ..WatchCreateRequest::default()
    };
    Ok(WatchSpec { request, command: command.to_vec() })
}

/// Prints one response. Returns false after the last.
async fn follow(call: &Call, watcher: &mut Watcher, command: &[Bytes]) -> Result<bool, Exit> {
    let response = match watcher.next().await {
        Ok(response) => response,
        Err(status) => {
            output::warn(&format!("watch was canceled ({})", etcd::client::error_text(&status)));
            return Ok(false);
        }
    };
    if response.created && !response.canceled && response.events.is_empty() {
        return Ok(true);
    }
    let revision = response.header.unwrap_or_default().revision;
    if response.canceled {
        let reason = match response.compact_revision {
            0 if response.cancel_reason.is_empty() => {
                "etcdserver: mvcc: required revision is a future revision"
            }
            0 => &response.cancel_reason,
            _ => "etcdserver: mvcc: required revision has been compacted",
        };
        output::warn(&format!("watch was canceled ({reason})"));
    } else if response.events.is_empty() {
        output::print(format!("progress notify: {revision}\n"));
    }
    show(call, &response)?;
    if !command.is_empty() {
        run(command, &response, revision).await?;
    }
    Ok(!response.canceled)
}

fn show(call: &Call, response: &WatchResponse) -> Result<(), Exit> {
    // Clear the fields that upstream's client drops.
    let response =
        WatchResponse { created: false, cancel_reason: String::new(), watch_id: 0, ..response.clone() };
    call.show(&response, |out| {
        for event in &response.events {
            line(out, event_type(event.r#type()));
            event.prev_kv.iter().chain(&event.kv).for_each(|kv| call.key_value(out, kv));
        }
    })
}

async fn run(command: &[Bytes], response: &WatchResponse, revision: i64) -> Result<(), Exit> {
    use std::os::unix::ffi::OsStrExt as _;
    let words: Vec<_> = command.iter().map(|word| std::ffi::OsStr::from_bytes(word)).collect();
    let [program, arguments @ ..] = words.as_slice() else { return Ok(()) };
    for event in &response.events {
        let kv = event.kv.clone().unwrap_or_default();
        let status = Command::new(program)
            .args(arguments)
            .env("ETCD_WATCH_REVISION", revision.to_string())
            .env("ETCD_WATCH_EVENT_TYPE", go::quote(event_type(event.r#type()).as_bytes()))
            .env("ETCD_WATCH_KEY", go::quote(&kv.key))
            .env("ETCD_WATCH_VALUE", go::quote(&kv.value))
            .stdin(std::process::Stdio::null())
            .status()
            .await;
        let failure = match status {
            Ok(status) if status.success() => continue,
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
        output::warn(&format!("command {words:?} error ({failure})"));
        return Err(Exit::new(Exit::ERROR, ""));
    }
    Ok(())
}

async fn interactive(call: &Call, variables: &[Option<Bytes>; 2]) -> Result<(), Exit> {
    let client = call.client().await?;
    let mut input = call.input();
    let mut running = FuturesUnordered::new();
    let mut progress: Vec<Progress> = Vec::new();
    loop {
        let typed = tokio::select! {
            biased;
            typed = input.recv() => typed,
            Some(ended) = running.next() => {
                let ended: Result<(), Exit> = ended;
                ended?;
                continue;
            }
        };
        let Some(typed) = typed.filter(|typed| typed.ends_with(b"\n")) else {
            return Err(Exit::new(Exit::INPUT, "error reading watch request line: EOF"));
        };
        let shown = String::from_utf8_lossy(typed.trim_ascii_end()).into_owned();
        let words = txn::words(&typed).map_err(|what| Exit::new(Exit::INPUT, what))?;
        match words.split_first() {
            None => output::warn(&format!("Invalid command: {shown} (watch and progress supported)")),
            Some((name, [])) if name == "watch" && variables[0].is_none() => {
                output::warn(&format!("Invalid command {shown} (command type or key is not provided)"));
            }
            Some((name, words)) if name == "watch" => {
                let watch_request = typed_watch(call, words, variables).map_err(Exit::arguments)?;
                let mut watcher = client.watch_keys(watch_request.request);
                progress.push(watcher.progress());
                running.push(async move {
                    while follow(call, &mut watcher, &watch_request.command).await? {}
                    Ok(())
                });
            }
            Some((name, _)) if name == "progress" => {
                progress.iter().for_each(Progress::request);
            }
            Some(_) => output::warn(&format!("Invalid command {shown} (only support watch)")),
        }
    }
}

fn typed_watch(call: &Call, words: &[Bytes], variables: &[Option<Bytes>; 2]) -> Result<WatchSpec, String> {
    let known: Vec<_> = call.path.last().into_iter().flat_map(|command| command.flags).collect();
    let mut values = Values::default();
    values.know(known.iter().copied());
    let (mut arguments, mut separator, mut at) = (Vec::new(), None, 0);
    while let Some(word) = words.get(at) {
        at += 1;
        match flags::take(word, words.get(at), &known, &mut values)? {
            Argument::Plain | Argument::Help => arguments.push(word.clone()),
            Argument::Flag(taken) => at += usize::from(taken),
            Argument::End => {
                separator = Some(arguments.len());
                arguments.extend(words.iter().skip(at).cloned());
                break;
            }
        }
    }
    build_request(&values, &arguments, separator, variables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_and_variables() {
        let check = |keys: &[&'static str],
                     command: Option<&[&'static str]>,
                     set: [Option<&'static str>; 2],
                     expected| {
            let words = keys.iter().chain(command.unwrap_or_default()).map(|word| Bytes::from(*word));
            let separator = command.map(|_| keys.len());
            let found = build_request(
                &Values::default(),
                &words.collect::<Vec<_>>(),
                separator,
                &set.map(|value| value.map(Bytes::from)),
            );
            let found =
                found.map(|w| format!("{:?} {:?} {:?}", w.request.key, w.request.range_end, w.command));
            assert_eq!(found.as_deref().map_err(String::as_str), expected);
        };
        check(&["a"], None, [None, None], Ok(r#"b"a" b"" []"#));
        check(&["a", "b"], Some(&["echo", "x"]), [None, None], Ok(r#"b"a" b"b" [b"echo", b"x"]"#));
        check(&[], Some(&["echo"]), [Some("k"), Some("l")], Ok(r#"b"k" b"l" [b"echo"]"#));
        check(&[], None, [None, None], Err("bad number of arguments"));
        check(&["a", "b", "c"], None, [None, None], Err("bad number of arguments"));
        check(
            &["a"],
            None,
            [Some("k"), None],
            Err("bad number of arguments (found conflicting environment key)"),
        );
        check(
            &["a"],
            Some(&[]),
            [None, None],
            Err("bad number of arguments (found separator --, but no commands)"),
        );
    }
}
