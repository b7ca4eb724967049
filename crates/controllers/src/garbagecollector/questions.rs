//! Owners that the server is being asked about. One behind a conversion webhook that does not answer is to hold one
//! worker, not one for each of its dependents.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{Place, lock};
use crate::{Error, Result};

/// So long after a question was put, others wait for its end,
const WAIT: Duration = Duration::from_secs(1);
/// and for the time of so many usual answers. Else on a slow server every question would be overdue, and the dependents of
/// an owner that waits for them would go one by one.
const ANSWERS: u32 = 4;

#[derive(Default)]
pub(super) struct Questions {
    /// When each was put, and what tells of its end.
    open: Mutex<BTreeMap<Place, (Instant, CancellationToken)>>,
}

/// Open until it is dropped.
pub(super) struct Question<'a> {
    all: &'a Questions,
    place: &'a Place,
}

impl Questions {
    /// Opens a question, or waits for the end of the one that is open; `None` then. Who has waited may ask without
    /// waiting again: else the dependents of an owner that is there would go one by one. `usual` is how long the server
    /// has just taken for another answer.
    ///
    /// # Errors
    /// The one that is open is overdue.
    pub(super) async fn open<'a>(
        &'a self,
        place: &'a Place,
        usual: Duration,
    ) -> Result<Option<Question<'a>>> {
        let (put, ended) = {
            let mut open = lock(&self.open);
            let Some(other) = open.get(place).cloned() else {
                open.insert(place.clone(), (Instant::now(), CancellationToken::new()));
                return Ok(Some(Question { all: self, place }));
            };
            other
        };
        match timeout_at(put + WAIT + usual * ANSWERS, ended.cancelled()).await {
            Ok(()) => Ok(None),
            Err(_) => Err(Error::Expected(format!("there is no answer about owner {} yet", place.3))),
        }
    }
}

impl Drop for Question<'_> {
    fn drop(&mut self) {
        if let Some((_, ended)) = lock(&self.all.open).remove(self.place) {
            ended.cancel();
        }
    }
}
