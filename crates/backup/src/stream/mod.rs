//! The volume stream: a server's requests to read and write the volumes of one node.
//!
//! The node only ever responds. Each request has one response, which may be an error, and no request is sent for a
//! single file. A server takes from a node nothing but entries with valid relative paths, and contents of the size
//! that it has asked for.

pub mod client;
pub mod connection;
pub mod content;
mod pod_list;
mod receive;
pub mod server;

use std::path::PathBuf;
use std::time::Duration;

use api::core::v1::Pod;
use serde::{Deserialize, Serialize};

use crate::manifest::Volume;

/// An open volume: the number of those that were opened before it.
type Handle = usize;

#[derive(Serialize, Deserialize)]
enum Request {
    /// The response is its handle and path.
    Open(Volume),
    /// The same for the directory in which a volume is assembled.
    OpenDraft(Volume),
    /// Makes the draft the volume. The response is a [`Placement`].
    Commit(Volume),
    DiscardDraft(Volume),
    /// The response is whether it was removed.
    Remove(Volume),
    /// The response is `Changes` frames and a [`ScanReport`]. `has_changed` counts from the scan before.
    Scan {
        volume: Handle,
        settles: bool,
    },
    /// Freezes the pods, scans the volumes, and keeps the files that have changed and those with these indexes. The
    /// response is an empty message, a scan's response for each volume, and whether the pods must stay frozen until
    /// those files are read.
    Capture {
        volumes: Vec<(Handle, Vec<usize>)>,
        #[serde(with = "pod_list")]
        pods: Vec<Pod>,
        timeout: Duration,
    },
    /// The response is a [`PauseReport`].
    Thaw,
    /// With `compares`, a `Checksums` frame follows for each file. The response is the content of each.
    Read {
        volume: Handle,
        files: Vec<usize>,
        compares: bool,
    },
    /// A `Paths` frame follows. The response is a `Checksums` frame for each.
    Checksums(Handle),
    /// The frames of `receive` follow, and then a message.
    Write(Handle),
}

#[derive(Serialize, Deserialize)]
struct ScanReport {
    problems: Vec<String>,
    has_changed: bool,
}

#[derive(Default, Serialize, Deserialize)]
struct PauseReport {
    problems: Vec<String>,
    frozen_for: Option<Duration>,
}

/// Where a draft has become a volume.
#[derive(Debug, Serialize, Deserialize)]
pub struct Placement {
    pub path: PathBuf,
    /// Where the data is now that was at that path.
    pub kept: Option<PathBuf>,
}

type Opened = (Handle, PathBuf);
