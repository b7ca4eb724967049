//! Collects the results of the network's parts, and reports their failures as problems.

use std::sync::OnceLock;
use std::time::Duration;

use machine::configs::network::problem;
use network::status::{Failure, Part, Results, Status};
use settings::Directory;
use settings::problems::Problems;

/// How long [`settled`] waits.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);

/// The network's status reporter. Each failure is one of the cluster's [`Problems`] until it recovers.
pub fn status(directory: &Directory) -> Status {
    // A process runs one node.
    static STATUS: OnceLock<Status> = OnceLock::new();
    let problems = Problems::of(directory);
    let record = move |part: Part, failure: Option<&Failure>| match failure {
        Some(failure) => problems.report(&problem(part, failure)),
        None => problems.clear(part.name()),
    };
    STATUS.get_or_init(|| Status::new(record)).clone()
}

/// Waits until every part of the network has succeeded or failed once, so that [`Problems`] is complete. Call
/// it when the Node is Ready. A part that takes too long becomes a problem until it has a result.
pub async fn settled(directory: &Directory) {
    let status = status(directory);
    let mut results = status.results();
    let _ =
        tokio::time::timeout(SETTLE_TIMEOUT, results.wait_for(|results| pending(results).is_empty())).await;
    let late = pending(&results.borrow());
    for part in late {
        let message = format!("not set up after {} s", SETTLE_TIMEOUT.as_secs());
        status.report_if_first(part, Failure::warning(message, "wait, and run `corten check`"));
    }
}

/// The parts that a start still waits for.
fn pending(results: &Results) -> Vec<Part> {
    // The DNS works when its Service has rules.
    let has_no_rules = matches!(results.get(&Part::ServiceRules), Some(Some(_)));
    let parts = [Part::Bridge, Part::ServiceRules, Part::NodeRoutes, Part::Dns].into_iter();
    parts.filter(|part| !(results.contains_key(part) || (*part == Part::Dns && has_no_rules))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_waits_for_the_dns_only_if_rules_can_lead_to_it() {
        let mut results = Results::new();
        assert_eq!(pending(&results), [Part::Bridge, Part::ServiceRules, Part::NodeRoutes, Part::Dns]);
        results.extend([(Part::Bridge, None), (Part::NodeRoutes, None), (Part::ServiceRules, None)]);
        assert_eq!(pending(&results), [Part::Dns]);
        results.insert(Part::ServiceRules, Some(Failure::error("refused", "")));
        assert_eq!(pending(&results), []);
    }
}
