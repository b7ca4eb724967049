//! The `dump_requests` endpoint: queued requests, in upstream's columns. Executing requests are not listed,
//! since tracking them would slow down every request.

use jiff::Timestamp;

use super::Levels;
use crate::flowcontrol::dump::heads;
use crate::request::{RequestInfo, UserInfo};

/// The fifth column keeps upstream's spelling.
const COLUMNS: [&str; 10] = [
    "PriorityLevelName",
    "FlowSchemaName",
    "QueueIndex",
    "RequestIndexInQueue",
    "FlowDistingsher",
    "ArriveTime",
    "InitialSeats",
    "FinalSeats",
    "AdditionalLatency",
    "StartTime",
];
const DETAILS: [&str; 8] =
    ["UserName", "Verb", "APIPath", "Namespace", "Name", "APIVersion", "Resource", "SubResource"];
const NOT_STARTED: &str = "0001-01-01T00:00:00Z";
/// Character limit per cell, since every row is padded to the widest.
const WIDEST: usize = 512;

/// Escapes client-supplied text, which must not inject lines or terminal control sequences.
fn cell(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(WIDEST).collect()
}

/// The cells for the [`DETAILS`] columns.
pub(super) fn details(user: &UserInfo, info: &RequestInfo) -> Vec<String> {
    let version = match info.api_group.as_str() {
        "" => info.api_version.clone(),
        group => format!("{group}/{}", info.api_version),
    };
    let all = [
        &user.name,
        &info.verb,
        &info.path,
        &info.namespace,
        &info.name,
        &version,
        &info.resource,
        &info.subresource,
    ];
    all.into_iter().map(|text| cell(text)).collect()
}

impl Levels {
    /// The table, with its header row.
    pub fn waiting(&self, with_details: bool, now: Timestamp) -> Vec<Vec<String>> {
        let mut head = heads(&COLUMNS);
        if with_details {
            head.extend(heads(&DETAILS));
        }
        let mut rows = vec![head];
        let state = self.lock();
        for (level, room) in &state.levels {
            for (at, queue) in room.all_queues().enumerate() {
                for (place, waiter) in queue.waiters.iter().enumerate() {
                    let mut row = vec![
                        level.to_string(),
                        waiter.schema.to_string(),
                        at.to_string(),
                        place.to_string(),
                        cell(&waiter.flow),
                        now.checked_sub(waiter.since.elapsed()).unwrap_or(now).to_string(),
                        waiter.width.to_string(),
                        "0".to_owned(),
                        "0s".to_owned(),
                        NOT_STARTED.to_owned(),
                    ];
                    if with_details {
                        row.extend_from_slice(&waiter.details);
                    }
                    rows.push(row);
                }
            }
        }
        rows
    }
}
