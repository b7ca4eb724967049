//! A deleted namespace that has come back only in part.

use history::UNDO_IN_PROGRESS;
use tree::Value;

use crate::fields::Fields;
use crate::report::{Cause, Problem};
use crate::view::View;

pub fn examine(view: &View, namespace: &Value) -> Option<Problem> {
    namespace["metadata"]["annotations"][UNDO_IN_PROGRESS].as_str()?;
    let summary = "objects are missing: the undo of its deletion was cut off, or is still running";
    let fix = format!(
        "before the history expires, run `corten undo namespace/{}` again, or bring it back from its History",
        namespace.name()
    );
    let problem = Problem::new(Cause::UndoUnfinished, namespace, "is not wholly back", summary).fix(fix);
    Some(problem.settling(view.age(namespace, "metadata.creationTimestamp")))
}
