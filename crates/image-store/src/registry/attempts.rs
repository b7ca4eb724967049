//! Decides which endpoint is asked next for one manifest or blob, and when.
//!
//! Every endpoint is asked once, in order, before any is asked again. So a mirror that is busy costs no wait
//! while another host can respond, and is still waited for if none can.

use std::time::Duration;

use tokio::time::Instant;

use super::session::{MAX_RETRY_AFTER, Session};
use crate::{Error, Result};

/// The attempts in a row that may bring no data, at each endpoint.
const MAX_FAILURES: u32 = 4;

struct Candidate<'a> {
    /// The session's place among those of the repository.
    index: usize,
    session: &'a Session,
    failures: u32,
    /// `None` once the endpoint is given up.
    due: Option<Instant>,
    error: Option<Error>,
}

pub struct Attempts<'a> {
    candidates: Vec<Candidate<'a>>,
    current: usize,
    /// The time of the first attempt, or of the last data.
    started: Instant,
    retry_delay: Duration,
}

impl<'a> Attempts<'a> {
    pub fn new(sessions: Vec<(usize, &'a Session)>, retry_delay: Duration) -> Self {
        let started = Instant::now();
        let candidate =
            |(index, session)| Candidate { index, session, failures: 0, due: Some(started), error: None };
        Attempts {
            candidates: sessions.into_iter().map(candidate).collect(),
            current: 0,
            started,
            retry_delay,
        }
    }

    /// Waits until an endpoint is due. Fails with the errors of all once none is left.
    pub async fn next_session(&mut self) -> Result<(usize, &'a Session)> {
        let due = |(position, candidate): (usize, &Candidate<'_>)| {
            Some((candidate.due?.max(candidate.session.retry_at().unwrap_or(self.started)), position))
        };
        let Some((due, position)) = self.candidates.iter().enumerate().filter_map(due).min() else {
            return Err(combine(self.candidates.drain(..).filter_map(|candidate| candidate.error).collect()));
        };
        if due > Instant::now() {
            tokio::time::sleep_until(due).await;
        }
        self.current = position;
        Ok((self.candidates[position].index, self.candidates[position].session))
    }

    /// The last attempt brought data, so its endpoint keeps its turn.
    pub fn record_progress(&mut self) {
        self.candidates[self.current].failures = 0;
        self.started = Instant::now();
    }

    pub fn record_failure(&mut self, error: Error, may_retry: bool) {
        let (now, candidate) = (Instant::now(), &mut self.candidates[self.current]);
        // Waiting as long as the server has asked is limited by time, and not by the number of attempts.
        let must_wait =
            candidate.session.retry_at().is_some_and(|at| at > now && at <= self.started + MAX_RETRY_AFTER);
        candidate.failures += u32::from(!must_wait);
        let delay = self.retry_delay * (1 << candidate.failures.saturating_sub(1));
        candidate.due = (may_retry && candidate.failures < MAX_FAILURES).then(|| now + delay);
        candidate.error = Some(error);
    }
}

/// The errors of all endpoints as one. That a mirror lacks the image is no news, unless all do, or the registry
/// is out of reach, as it is for a node without internet.
fn combine(mut errors: Vec<Error>) -> Error {
    let is_last_unavailable = matches!(errors.last(), Some(Error::Unavailable(_)));
    if !is_last_unavailable && !errors.iter().all(|error| matches!(error, Error::NotFound(_))) {
        errors.retain(|error| !matches!(error, Error::NotFound(_)));
    }
    let last = errors
        .pop()
        .unwrap_or_else(|| Error::Config("hosts.toml gives no host the needed capability".into()));
    errors.iter().rev().fold(last, |all, earlier| all.context(format!("{earlier}; the next host")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirror_that_lacks_the_image_is_named_if_the_registry_is_out_of_reach() {
        let after_mirror = |last| combine(vec![Error::NotFound("absent".into()), last]);
        let error = after_mirror(Error::Unavailable("down".into()));
        assert!(matches!(error, Error::Unavailable(text) if text == "absent; the next host: down"));
        assert!(matches!(after_mirror(Error::Refused("no".into())), Error::Refused(text) if text == "no"));
    }
}
