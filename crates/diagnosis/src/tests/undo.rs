//! A namespace whose undo was cut off, beside the recorded cluster.

use history::UNDO_IN_PROGRESS;
use tree::json;

use super::overview;
use super::server::Recorded;
use crate::Cause::UndoUnfinished;

#[test]
fn a_namespace_that_is_not_wholly_back_is_a_problem() {
    for (annotations, expected) in [(json!({UNDO_IN_PROGRESS: "7"}), 1), (json!({}), 0)] {
        let state = Recorded::broken().with(json!({
            "apiVersion": "v1", "kind": "Namespace",
            "metadata": {"name": "back", "creationTimestamp": "2020-01-01T00:00:00Z", "annotations": annotations},
        }));
        for namespaces in [&[][..], &["back"]] {
            let problems = overview(&state, namespaces).problems;
            let unfinished = Vec::from_iter(problems.iter().filter(|it| it.cause == UndoUnfinished));
            assert_eq!(unfinished.len(), expected, "{namespaces:?}");
            assert!(unfinished.iter().all(|it| it.fix.text.contains("corten undo namespace/back")));
        }
    }
}
