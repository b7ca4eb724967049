//! Long work that a server does for a client, as the store holds it: what it is, what it conflicts with, and when it
//! counts as cut off. Pure.

use std::collections::VecDeque;

use anyhow::{Result, ensure};
use apimachinery::names::{is_dns1123_label, is_dns1123_subdomain, is_path_segment_name};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

const MAX_LINES: usize = 200;
/// How many operations are kept, and how many of them may run.
const MAX_KEPT: usize = 10;
const MAX_RUNNING: usize = 6;
/// An operation is cut off once its server has not written it for this long.
const SILENCE_LIMIT: SignedDuration = SignedDuration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "request", rename_all = "camelCase")]
pub enum Work {
    Backup(BackupRequest),
    Restore(RestoreRequest),
    Move(MoveRequest),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupRequest {}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreRequest {
    /// The backup's ID, or its beginning.
    pub backup: String,
    pub namespace: String,
    /// Built-in kinds. With neither these nor `objects`, everything is restored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kinds: Vec<String>,
    /// Single objects of built-in kinds, as `KIND/NAME`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub objects: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct MoveRequest {
    pub namespace: String,
    pub claim: String,
    /// A node.
    pub to: String,
    #[serde(default)]
    pub from_backup: bool,
}

pub fn check_namespace(namespace: &str) -> Result<()> {
    ensure!(is_dns1123_label(namespace).is_empty(), "{namespace:?} is not a namespace's name");
    Ok(())
}

fn check_kind(kind: &str) -> Result<()> {
    let is_known = api::resources().iter().any(|resource| resource.kind == kind);
    ensure!(is_known, "{kind:?} is not a built-in kind, such as Secret");
    Ok(())
}

impl Work {
    /// The resource that creates and shows it.
    pub fn resource(&self) -> &'static str {
        match self {
            Work::Backup(_) => "backups",
            Work::Restore(_) => "restores",
            Work::Move(_) => "volumemoves",
        }
    }

    fn namespace(&self) -> Option<&str> {
        match self {
            Work::Backup(_) => None,
            Work::Restore(RestoreRequest { namespace, .. }) | Work::Move(MoveRequest { namespace, .. }) => {
                Some(namespace)
            }
        }
    }

    /// The command's arguments. Each value is checked, so none can be a flag or a path.
    pub fn arguments(&self) -> Result<Vec<String>> {
        self.namespace().map(check_namespace).transpose()?;
        let words = |words: &[&str]| Vec::from_iter(words.iter().map(|word| (*word).to_owned()));
        match self {
            Work::Backup(_) => Ok(words(&["backup", "create"])),
            Work::Restore(RestoreRequest { backup, namespace, kinds, objects }) => {
                let is_id =
                    (8..=64).contains(&backup.len()) && backup.bytes().all(|it| it.is_ascii_hexdigit());
                ensure!(is_id, "{backup:?} is not a backup's ID");
                let mut arguments = words(&["backup", "restore", backup, "--namespace", namespace]);
                for kind in kinds {
                    check_kind(kind)?;
                }
                for object in objects {
                    let (kind, name) = object.split_once('/').unwrap_or((object, ""));
                    let is_name = !name.is_empty() && is_path_segment_name(name).is_empty();
                    ensure!(is_name, "{object:?} is not KIND/NAME");
                    check_kind(kind)?;
                }
                arguments.extend(kinds.iter().chain(objects).map(|it| format!("--only={it}")));
                Ok(arguments)
            }
            Work::Move(MoveRequest { namespace, claim, to, from_backup }) => {
                ensure!(is_dns1123_subdomain(claim).is_empty(), "{claim:?} is not a claim's name");
                ensure!(is_dns1123_subdomain(to).is_empty(), "{to:?} is not a node's name");
                let mut arguments = words(&["volume", "move", &format!("{namespace}/{claim}"), "--to", to]);
                arguments.extend(from_backup.then(|| "--from-backup".to_owned()));
                Ok(arguments)
            }
        }
    }

    /// As the commands on one server do. A backup copes with a move.
    fn conflicts_with(&self, other: &Work) -> bool {
        let is_move = |work: &Work| matches!(work, Work::Move(_));
        !(is_move(self) || is_move(other)) || self.namespace() == other.namespace()
    }
}

impl std::fmt::Display for Work {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Work::Backup(_) => f.write_str("a backup"),
            Work::Restore(request) => write!(f, "the restore of {}", request.namespace),
            Work::Move(request) => write!(f, "the move of {}/{}", request.namespace, request.claim),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum State {
    Running,
    Succeeded,
    Partial,
    Failed,
    CutOff,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Operation {
    pub id: String,
    #[serde(flatten)]
    pub work: Work,
    pub user: String,
    #[serde(flatten)]
    pub runner: Runner,
    pub started: Timestamp,
    /// When its server last wrote it.
    pub updated: Timestamp,
    pub ended: Option<Timestamp>,
    pub state: State,
    /// The end of the command's output.
    pub lines: VecDeque<String>,
    pub dropped_lines: usize,
    /// Why it has failed, or was cut off.
    pub message: String,
}

/// One process of a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Runner {
    /// The cluster's ID, which a restore changes.
    pub cluster: Option<String>,
    pub server: String,
    pub server_started: Timestamp,
}

impl Operation {
    pub fn new(id: String, work: Work, user: String, runner: Runner, now: Timestamp) -> Operation {
        Operation {
            id,
            work,
            user,
            runner,
            started: now,
            updated: now,
            ended: None,
            state: State::Running,
            lines: VecDeque::new(),
            dropped_lines: 0,
            message: String::new(),
        }
    }

    pub fn add_line(&mut self, line: String) {
        self.lines.push_back(line);
        if self.lines.len() > MAX_LINES {
            self.lines.pop_front();
            self.dropped_lines += 1;
        }
    }

    pub fn end(&mut self, state: State, message: String, now: Timestamp) {
        (self.state, self.message, self.ended) = (state, message, Some(now));
    }
}

/// The stored operations as `reader` sees them. Each backup has itself as running, so a restored cluster leaves out
/// those of its origin.
pub fn observe(mut stored: Vec<Operation>, reader: &Runner, now: Timestamp) -> Vec<Operation> {
    stored.retain(|operation| operation.runner.cluster == reader.cluster);
    for operation in stored.iter_mut().filter(|operation| operation.state == State::Running) {
        let Operation { runner, updated, .. } = &*operation;
        let message = if runner.server == reader.server && runner != reader {
            format!("{} has restarted", runner.server)
        } else if now.duration_since(*updated) > SILENCE_LIMIT {
            format!("{} has stopped reporting on it", runner.server)
        } else {
            continue;
        };
        operation.end(State::CutOff, message, *updated);
    }
    stored
}

/// Puts `new` first, and drops the oldest that have ended. Fails if it cannot run beside the others.
pub fn begin(mut all: Vec<Operation>, new: &Operation) -> Result<Vec<Operation>> {
    let running = Vec::from_iter(all.iter().filter(|operation| operation.state == State::Running));
    if let Some(other) = running.iter().find(|other| other.work.conflicts_with(&new.work)) {
        anyhow::bail!("{} is running on {}: wait until it has ended", other.work, other.runner.server);
    }
    ensure!(running.len() < MAX_RUNNING, "{MAX_RUNNING} operations are running: wait until one has ended");
    all.insert(0, new.clone());
    while all.len() > MAX_KEPT
        && let Some(oldest) = all.iter().rposition(|operation| operation.state != State::Running)
    {
        all.remove(oldest);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn runner(cluster: &str, server: &str, started: i64) -> Runner {
        Runner { cluster: Some(cluster.into()), server: server.into(), server_started: at(started) }
    }

    fn running(work: Work) -> Operation {
        Operation::new("1f".into(), work, "alice".into(), runner("c", "a", 1), at(100))
    }

    fn backup() -> Work {
        Work::Backup(BackupRequest {})
    }

    fn restore(namespace: &str) -> Work {
        Work::Restore(from_value(json!({"backup": "0123abcd", "namespace": namespace})).unwrap())
    }

    fn moving(namespace: &str) -> Work {
        Work::Move(from_value(json!({"namespace": namespace, "claim": "data", "to": "b"})).unwrap())
    }

    #[test]
    fn an_operation_is_cut_off_when_its_server_restarts_or_is_silent() {
        for (reader, now, expected) in [
            (runner("c", "a", 1), 160, Some(State::Running)),
            (runner("c", "b", 2), 160, Some(State::Running)),
            (runner("c", "b", 2), 161, Some(State::CutOff)),
            (runner("c", "a", 2), 101, Some(State::CutOff)),
            (runner("restored", "a", 2), 101, None),
        ] {
            let found = observe(vec![running(backup())], &reader, at(now));
            assert_eq!(found.first().map(|it| it.state), expected, "{reader:?} {now}");
        }
    }

    #[test]
    fn conflicting_work_is_refused_and_running_work_is_kept() {
        for (first, second, is_refused) in [
            (backup(), backup(), true),
            (backup(), restore("a"), true),
            (restore("a"), restore("b"), true),
            (restore("a"), moving("a"), true),
            (moving("a"), moving("a"), true),
            (moving("a"), moving("b"), false),
            (moving("a"), restore("b"), false),
            (backup(), moving("a"), false),
        ] {
            let result = begin(vec![running(first.clone())], &running(second.clone()));
            assert_eq!(result.is_err(), is_refused, "{first} and {second}");
        }
        let mut all = vec![running(moving("a"))];
        for _ in 0..2 * MAX_KEPT {
            all = begin(all, &running(backup())).unwrap();
            all[0].end(State::Succeeded, String::new(), at(101));
        }
        assert_eq!((all.len(), &all[MAX_KEPT - 1].work), (MAX_KEPT, &moving("a")));
    }

    #[test]
    fn no_value_becomes_a_flag_or_a_path() {
        for (work, fields) in [
            (restore("a"), &["backup", "namespace", "kinds", "objects"][..]),
            (moving("a"), &["namespace", "claim", "to"]),
        ] {
            assert!(work.arguments().is_ok());
            for field in fields {
                for bad in ["", "--existing", "-y", "a/b", "../a", "a b", "a,Secret"] {
                    let mut value = json!(work);
                    value["request"][field] = if field.ends_with('s') { json!([bad]) } else { json!(bad) };
                    assert!(from_value::<Work>(value).unwrap().arguments().is_err(), "{field}: {bad}");
                }
            }
        }
    }

    /// As the first release with operations stores them.
    #[test]
    fn the_first_format_is_read() {
        for work in [
            r#""kind":"backup","request":{}"#,
            r#""kind":"restore","request":{"backup":"0123abcd","namespace":"shop","kinds":["Secret"],"objects":["Service/db"]}"#,
            r#""kind":"move","request":{"namespace":"shop","claim":"data","to":"b","fromBackup":false}"#,
        ] {
            let text = format!(
                r#"{{"id":"1f",{work},"user":"alice","cluster":"c","server":"a","serverStarted":"2027-01-01T00:00:00Z","started":"2027-01-02T00:00:00Z","updated":"2027-01-02T00:00:10Z","ended":null,"state":"cutOff","lines":["one"],"droppedLines":2,"message":"m"}}"#
            );
            assert_eq!(
                serde_json::to_string(&serde_json::from_str::<Operation>(&text).unwrap()).unwrap(),
                text
            );
        }
    }
}
