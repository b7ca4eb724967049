//! Publishes probe results concurrently with the worker's steps, so that readiness never waits for the
//! worker. A step can take minutes, because of a grace period, a pull or a hanging runtime, and Services
//! route to a pod for as long as it is ready.

use std::sync::PoisonError;

use super::Worker;
use crate::pod::{spec, status};

impl Worker {
    /// Never returns. It must run in the worker's own task, so that it never interleaves with the worker's
    /// read and write of a status.
    pub(super) fn publish_probe_results(&self) -> impl Future<Output = ()> + use<> {
        let (context, desired, writer) = (self.context.clone(), self.desired.clone(), self.writer.clone());
        let (probed, wake, shown) = (self.probed.clone(), self.wake.clone(), self.shown.clone());
        let pods = self.pods.clone();
        async move {
            loop {
                probed.notified().await;
                let pod = desired.borrow().pod.clone();
                let results = context.probes.probed(spec::uid(&pod));
                let mut shown = shown.lock().unwrap_or_else(PoisonError::into_inner);
                if status::apply_probe_results(&pod, &mut shown, &results, context.clock.now()) {
                    writer.write(shown.clone());
                    pods.announce(spec::uid(&pod));
                }
                wake.notify_one();
            }
        }
    }
}
