//! The protocol on the monitor's socket.
//!
//! A frame is one byte for its [`Kind`], four for the length (big-endian), and the payload. Each connection
//! starts with one [`Request`], which decides what follows.
//!
//! A monitor is still running after an upgrade, so the runtime must be able to use that of the previous release.
//! Both sides ignore fields that they do not know. `obsolete.rs` refuses a monitor with an older [`VERSION`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::records::{Exit, Start};

pub const VERSION: u32 = 2;
const HEADER_BYTES: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Stdin = 0,
    Stdout = 1,
    Stderr = 2,
    /// A [`Request`] or a [`Reply`], in JSON.
    Message = 3,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
pub enum Request {
    /// Replies: `Hello`, then `Started` and `Exited` for every container.
    Watch,
    /// On a connection that watches. Replies: `Done`.
    Ping,
    /// The monitor exits once no process is starting, and leaves its containers to a successor.
    Retire,
    /// Replies: `Started`, or `Exited` if it does not start. An exec process then has its streams on this
    /// connection, until `Exited`.
    Launch(Box<Launch>),
    /// Replies: `Done`, then the container's streams, until `Exited`.
    Attach {
        id: String,
    },
    Signal {
        id: String,
        signal: i32,
    },
    ReopenLog {
        id: String,
    },
    /// On a connection with streams.
    CloseStdin,
    /// On a connection with streams.
    Resize {
        width: u16,
        height: u16,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Launch {
    /// The container's ID, also for an exec process.
    pub id: String,
    pub program: PathBuf,
    /// The OCI runtime's global options. The monitor adds those for the log.
    pub options: Vec<String>,
    /// `run` or `exec`, with its options. The monitor adds those for the PID file and the console, and the ID.
    pub command: Vec<String>,
    /// `create` takes the place of `run`, and `start` follows it.
    pub starts_separately: bool,
    /// With various extensions, the path of temporary files. The monitor removes them, `.json` included.
    pub scratch: PathBuf,
    pub tty: bool,
    pub stdin: bool,
    /// `None` for an exec process.
    pub container: Option<ContainerOptions>,
    /// For an exec process.
    pub kill_on_disconnect: bool,
    /// For an exec process. With crun it would keep the monitor's score, and never be killed.
    pub oom_score_adj: Option<i32>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ContainerOptions {
    /// Where the files `start` and `exit` go.
    pub record_dir: PathBuf,
    pub log: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_limits: Option<LogLimits>,
    pub cgroup: String,
    pub stdin_once: bool,
    pub shares_pids: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct LogLimits {
    /// Of each file.
    pub bytes: u64,
    /// With the one that is being written.
    pub files: usize,
}

impl LogLimits {
    /// Parses the value of [`cri::log_files::LIMITS_ANNOTATION`].
    pub fn parse(text: &str) -> Option<LogLimits> {
        let (bytes, files) = text.split_once(',')?;
        Some(LogLimits { bytes: bytes.parse().ok()?, files: files.parse().ok()? })
    }
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Hello {
    pub version: u32,
    pub pid: u32,
    /// The containers that are starting or running.
    pub containers: BTreeSet<String>,
    /// Exits that could not be written to disk.
    pub exits: BTreeMap<String, Exit>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
pub enum Reply {
    Hello(Hello),
    Started { id: String, start: Start },
    Exited { id: String, exit: Exit },
    Done,
    Failed { message: String },
}

pub fn encode(kind: Kind, payload: &[u8], out: &mut Vec<u8>) {
    out.push(kind as u8);
    out.extend((payload.len() as u32).to_be_bytes());
    out.extend_from_slice(payload);
}

pub fn encode_message(message: &impl Serialize, out: &mut Vec<u8>) {
    encode(Kind::Message, &serde_json::to_vec(message).unwrap_or_default(), out);
}

/// Removes the first frame from `buffer`, if it is complete. Frames of an unknown kind are skipped.
pub fn decode(buffer: &mut Vec<u8>) -> Option<(Kind, Vec<u8>)> {
    loop {
        let [kind, length @ ..] = *buffer.first_chunk::<HEADER_BYTES>()?;
        let end = HEADER_BYTES + u32::from_be_bytes(length) as usize;
        let payload = buffer.get(HEADER_BYTES..end)?.to_vec();
        buffer.drain(..end);
        if let Some(kind) = [Kind::Stdin, Kind::Stdout, Kind::Stderr, Kind::Message].get(usize::from(kind)) {
            return Some((*kind, payload));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_arrive_in_pieces() {
        let mut buffer = b"\x09\0\0\0\x01?\x01\0\0\0\x02h".to_vec();
        assert_eq!(decode(&mut buffer), None);
        buffer.push(b'i');
        encode(Kind::Stderr, b"", &mut buffer);
        assert_eq!(decode(&mut buffer), Some((Kind::Stdout, b"hi".to_vec())));
        assert_eq!(decode(&mut buffer), Some((Kind::Stderr, Vec::new())));
        assert!(buffer.is_empty());
    }

    #[test]
    fn version_2_is_unchanged() {
        let requests = concat!(
            r#"[{"type":"Watch"},{"type":"Ping"},{"type":"Retire"},"#,
            r#"{"type":"Launch","id":"c","program":"/runc","options":["--root","/r"],"#,
            r#""command":["run"],"starts_separately":false,"#,
            r#""scratch":"/b/init","tty":false,"stdin":true,"container":{"record_dir":"/c","#,
            r#""log":"/0.log","cgroup":"/pod/c","stdin_once":true,"shares_pids":false},"#,
            r#""kill_on_disconnect":false,"oom_score_adj":null},"#,
            r#"{"type":"Attach","id":"c"},{"type":"Signal","id":"c","signal":15},"#,
            r#"{"type":"ReopenLog","id":"c"},{"type":"CloseStdin"},{"type":"Resize","width":80,"height":24}]"#,
        );
        let parsed: Vec<Request> = serde_json::from_str(requests).unwrap();
        assert_eq!(serde_json::to_string(&parsed).unwrap(), requests);
        let replies = concat!(
            r#"[{"type":"Hello","version":2,"pid":5,"containers":["c"],"exits":{}},"#,
            r#"{"type":"Started","id":"c","start":{"pid":6,"started_at":1}},"#,
            r#"{"type":"Exited","id":"c","exit":{"code":0,"finished_at":2,"oom_killed":false,"error":null}},"#,
            r#"{"type":"Done"},{"type":"Failed","message":"no"}]"#,
        );
        let parsed: Vec<Reply> = serde_json::from_str(replies).unwrap();
        assert_eq!(serde_json::to_string(&parsed).unwrap(), replies);
    }
}
