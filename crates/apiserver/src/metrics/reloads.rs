//! Metrics of configuration files that are reloaded at run time. An invalid file leaves the old configuration
//! in place, so only these metrics and a log line show that servers differ.

use std::sync::{Mutex, MutexGuard, PoisonError};

use exposition::Samples;
use jiff::Timestamp;
use sha2::{Digest as _, Sha256};

/// The hash of the active configuration, and the results of reloads.
#[derive(Default)]
pub struct Reloads(Mutex<State>);

#[derive(Clone, Default)]
struct State {
    /// `None` if there is no such file.
    hash: Option<String>,
    /// For successful and for failed reloads: the count, and the Unix time of the last one.
    tries: [(u64, i64); 2],
}

pub(super) fn hash(text: impl AsRef<[u8]>) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(text)))
}

impl Reloads {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the configuration that is in use from now on.
    pub fn begin(&self, content: impl AsRef<[u8]>) {
        self.state().hash = Some(hash(content));
    }

    pub fn is_in_use(&self, content: impl AsRef<[u8]>) -> bool {
        self.state().hash == Some(hash(content))
    }

    /// Records a reload. `taken` is the new text, or `None` if it was rejected.
    pub fn tried(&self, taken: Option<&str>, now: Timestamp) {
        taken.inspect(|text| self.begin(text));
        self.count(taken.is_some(), now);
    }

    pub(crate) fn count(&self, has_succeeded: bool, now: Timestamp) {
        let (count, last) = &mut self.state().tries[usize::from(!has_succeeded)];
        (*count, *last) = (*count + 1, now.as_second());
    }

    /// `of` is `authentication`, `authorization` or `encryption`. `server` is the name of this server's
    /// Lease.
    pub(crate) fn write(&self, of: &str, server: &str, out: &mut String) {
        Self::write_all([(None, self)].into_iter(), of, server, out);
    }

    /// Like [`Reloads::write`], for several configurations, each with the label that tells it from the others.
    pub(crate) fn write_all<'a>(
        all: impl Iterator<Item = (Option<(&'a str, &'a str)>, &'a Self)>,
        of: &str,
        server: &str,
        out: &mut String,
    ) {
        let (name, server) = (|end| format!("apiserver_{of}_config_controller_{end}"), hash(server));
        let (mut hashes, mut tries) = (Vec::new(), Vec::new());
        for (label, reloads) in all {
            let State { hash: Some(in_use), tries: results } = reloads.state().clone() else { continue };
            let labels = |last: (&str, &str)| {
                exposition::labels(&[&[("apiserver_id_hash", &*server), last], label.as_slice()].concat())
            };
            hashes.push(labels(("hash", &in_use)));
            let results =
                ["success", "failure"].into_iter().zip(results).filter(|(_, (count, _))| *count > 0);
            tries.extend(results.map(|(status, result)| (labels(("status", status)), result)));
        }
        if hashes.is_empty() {
            return;
        }
        let [info, total, last] =
            ["last_config_info", "automatic_reloads_total", "automatic_reload_last_timestamp_seconds"]
                .map(name);
        let mut family = Samples::gauge(out, &info, "Hash of the configuration in use.");
        hashes.iter().for_each(|labels| family.series(labels, 1));
        let mut family =
            Samples::counter(out, &total, "Number of automatic configuration reloads, by status.");
        tries.iter().for_each(|(labels, (count, _))| family.series(labels, count));
        let mut family =
            Samples::gauge(out, &last, "Unix time of the last automatic configuration reload, by status.");
        tries.iter().for_each(|(labels, (_, at))| family.series(labels, at));
    }
}
