//! A configuration file that is read again while the server runs. A bad one leaves things as they were, so only these
//! figures and a line of the log tell that servers differ.

use std::sync::{Mutex, MutexGuard, PoisonError};

use exposition::Samples;
use jiff::Timestamp;
use sha2::{Digest as _, Sha256};

/// Which text is in use, and how the tries to take another have ended.
#[derive(Default)]
pub struct Reloads(Mutex<State>);

#[derive(Default)]
struct State {
    /// `None` without such a file.
    hash: Option<String>,
    /// Of texts that were taken, and that were not: how many, and when the last, in seconds since 1970.
    tries: [(u64, i64); 2],
}

pub(super) fn hash(text: impl AsRef<[u8]>) -> String {
    format!("sha256:{:x}", Sha256::digest(text))
}

impl Reloads {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The server starts with this text.
    pub fn begin(&self, text: &str) {
        self.state().hash = Some(hash(text));
    }

    pub fn is_in_use(&self, text: &str) -> bool {
        self.state().hash == Some(hash(text))
    }

    /// The file had changed. `taken`: its text, unless that was refused.
    pub fn tried(&self, taken: Option<&str>, now: Timestamp) {
        let mut state = self.state();
        let (count, last) = &mut state.tries[usize::from(taken.is_none())];
        (*count, *last) = (*count + 1, now.as_second());
        state.hash = taken.map(hash).or(state.hash.take());
    }

    /// `of`: `authentication`, `authorization` or `encryption`. `server`: the name of the server's Lease.
    pub(crate) fn write(&self, of: &str, server: &str, out: &mut String) {
        let state = self.state();
        let Some(in_use) = &state.hash else { return };
        let (name, server) = (|end| format!("apiserver_{of}_config_controller_{end}"), hash(server));
        let server = ("apiserver_id_hash", &*server);
        Samples::gauge(out, &name("last_config_info"), "The configuration in use, by its hash.")
            .sample(&[server, ("hash", in_use)], 1);
        let tries =
            || ["success", "failure"].into_iter().zip(state.tries).filter(|(_, (count, _))| *count > 0);
        let (total, last) =
            (name("automatic_reloads_total"), name("automatic_reload_last_timestamp_seconds"));
        let mut family = Samples::counter(out, &total, "Tries to take a changed configuration.");
        tries().for_each(|(status, (count, _))| family.sample(&[server, ("status", status)], count));
        let mut family = Samples::gauge(out, &last, "When the last of these was.");
        tries().for_each(|(status, (_, at))| family.sample(&[server, ("status", status)], at));
    }
}
