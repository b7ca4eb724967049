//! Queries and edits recorded FieldsV1 text without parsing it into a set, because most writes change little
//! or nothing in most entries.

use super::set::FieldSet;
use super::text::{ROOT, TextEditor, Tree, cuts};

/// Whether two texts describe the same set. Upstream sometimes orders list elements differently.
pub(super) fn same_set(one: &str, other: &str) -> bool {
    let read_alike = || FieldSet::from_json(one).is_some_and(|one| FieldSet::from_json(other) == Some(one));
    std::ptr::eq(one, other) || one == other || one.len() == other.len() && read_alike()
}

/// The text without the members of `set`. `None` if the text has to be parsed to compute that.
pub(super) fn subtract(recorded: &str, set: &FieldSet) -> Option<String> {
    let tree = Tree::read(recorded)?;
    if !is_plain(&tree, ROOT, set) {
        return None;
    }
    let mut cut = TextEditor { tree: &tree, out: String::with_capacity(recorded.len()) };
    cut.object(ROOT, false, &cuts(&tree, ROOT, set));
    Some(cut.out)
}

/// If the set has a leaf where the text has children, the field may have become atomic.
fn is_plain(tree: &Tree<'_>, at: usize, set: &FieldSet) -> bool {
    cuts(tree, at, set).iter().all(|(inner, child)| {
        let more = || tree.children(*inner).any(|below| tree.name(below) != ".");
        !(child.member && child.children.is_empty() && more()) && is_plain(tree, *inner, child.children)
    })
}

/// Whether the text may contain a member of `set`, comparing elements by their text. If the set has a leaf
/// where the text has children, the field may have become atomic. True for text that cannot be parsed.
pub(super) fn intersects(recorded: &str, set: &FieldSet) -> bool {
    !set.is_empty()
        && !recorded.is_empty()
        && Tree::read(recorded).is_none_or(|tree| shares(&tree, ROOT, set))
}

fn shares(tree: &Tree<'_>, at: usize, set: &FieldSet) -> bool {
    cuts(tree, at, set).iter().any(|(inner, child)| {
        let shared = || child.children.is_empty() || tree.is_leaf(*inner) || tree.has_dot(*inner);
        (child.member && shared()) || shares(tree, *inner, child.children)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Upstream's API server records a mount at `/a&b`, and a set member `<`, like this.
    #[test]
    fn what_upstream_has_escaped_is_found() {
        for element in [r#"k:{\"mountPath\":\"/a\\u0026b\"}"#, r#"v:\"\\u003c\""#] {
            let recorded = format!(r#"{{"f:a":{{}},"f:list":{{"{element}":{{}}}}}}"#);
            let set = FieldSet::from_json(&format!(r#"{{"f:list":{{"{element}":{{}}}}}}"#)).unwrap();
            assert_eq!(FieldSet::from_json(&recorded).unwrap().to_text(), recorded);
            assert!(intersects(&recorded, &set));
            assert_eq!(subtract(&recorded, &set).as_deref(), Some(r#"{"f:a":{}}"#));
        }
    }
}
