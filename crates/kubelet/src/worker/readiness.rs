//! What probes say is shown beside the worker's steps. One of those may take minutes, for a grace, an image or a runtime that
//! hangs, and Services use a pod for as long as it is ready.

use std::sync::PoisonError;

use super::Worker;
use crate::pod::{spec, status};

impl Worker {
    /// Goes on for ever. For the worker's own task, so that it never comes between the reading and the writing of a status.
    pub(super) fn follow_probes(&self) -> impl Future<Output = ()> + use<> {
        let (context, desired, writer) = (self.context.clone(), self.desired.clone(), self.writer.clone());
        let (probed, wake, shown) = (self.probed.clone(), self.wake.clone(), self.shown.clone());
        async move {
            loop {
                probed.notified().await;
                let pod = desired.borrow().pod.clone();
                let results = context.probes.probed(spec::uid(&pod));
                let mut shown = shown.lock().unwrap_or_else(PoisonError::into_inner);
                if status::heed_probes(&pod, &mut shown, &results, context.clock.now()) {
                    writer.write(shown.clone());
                }
                wake.notify_one();
            }
        }
    }
}
