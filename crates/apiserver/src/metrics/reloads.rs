//! Metrics of configuration files that are reloaded at run time. An invalid file leaves the old configuration
//! in place, so only these metrics and a log line show that servers differ.

use std::sync::{Mutex, MutexGuard, PoisonError};

use exposition::Samples;
use jiff::Timestamp;
use sha2::{Digest as _, Sha256};

/// The hash of the active configuration, and the results of reloads.
#[derive(Default)]
pub struct Reloads(Mutex<State>);

#[derive(Default)]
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

    /// Records the configuration that the server starts with.
    pub fn begin(&self, text: &str) {
        self.state().hash = Some(hash(text));
    }

    pub fn is_in_use(&self, text: &str) -> bool {
        self.state().hash == Some(hash(text))
    }

    /// Records a reload. `taken` is the new text, or `None` if it was rejected.
    pub fn tried(&self, taken: Option<&str>, now: Timestamp) {
        let mut state = self.state();
        let (count, last) = &mut state.tries[usize::from(taken.is_none())];
        (*count, *last) = (*count + 1, now.as_second());
        state.hash = taken.map(hash).or(state.hash.take());
    }

    /// `of` is `authentication`, `authorization` or `encryption`. `server` is the name of this server's
    /// Lease.
    pub(crate) fn write(&self, of: &str, server: &str, out: &mut String) {
        let state = self.state();
        let Some(in_use) = &state.hash else { return };
        let (name, server) = (|end| format!("apiserver_{of}_config_controller_{end}"), hash(server));
        let server = ("apiserver_id_hash", &*server);
        Samples::gauge(out, &name("last_config_info"), "Hash of the configuration in use.")
            .sample(&[server, ("hash", in_use)], 1);
        let tries =
            || ["success", "failure"].into_iter().zip(state.tries).filter(|(_, (count, _))| *count > 0);
        let (total, last) =
            (name("automatic_reloads_total"), name("automatic_reload_last_timestamp_seconds"));
        let mut family =
            Samples::counter(out, &total, "Number of automatic configuration reloads, by status.");
        tries().for_each(|(status, (count, _))| family.sample(&[server, ("status", status)], count));
        let mut family =
            Samples::gauge(out, &last, "Unix time of the last automatic configuration reload, by status.");
        tries().for_each(|(status, (_, at))| family.sample(&[server, ("status", status)], at));
    }
}
