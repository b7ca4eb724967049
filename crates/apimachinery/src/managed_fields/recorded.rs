//! FieldsV1 as they are recorded, looked at and changed without being read into a set: of most entries, most
//! writes touch little or nothing.

use super::set::FieldSet;
use super::text::{Cut, ROOT, Tree, cuts};

/// Whether two texts are of one set. Upstream's order of a list's elements is not always ours.
pub(super) fn same_set(one: &str, other: &str) -> bool {
    let read_alike = || FieldSet::from_json(one).is_some_and(|one| FieldSet::from_json(other) == Some(one));
    std::ptr::eq(one, other) || one == other || one.len() == other.len() && read_alike()
}

/// The text without the members of `set`. `None`: it takes reading to say what is left.
pub(super) fn subtract(recorded: &str, set: &FieldSet) -> Option<String> {
    let tree = Tree::read(recorded)?;
    if !is_plain(&tree, ROOT, set) {
        return None;
    }
    let mut cut = Cut { tree: &tree, out: String::with_capacity(recorded.len()) };
    cut.object(ROOT, false, &cuts(&tree, ROOT, set));
    Some(cut.out)
}

/// Where the set has a leaf and more is recorded below it, the field may count as one value by now.
fn is_plain(tree: &Tree<'_>, at: usize, set: &FieldSet) -> bool {
    cuts(tree, at, set).iter().all(|(inner, child)| {
        let more = || tree.children(*inner).any(|below| tree.name(below) != ".");
        !(child.member && child.children.is_empty() && more()) && is_plain(tree, *inner, child.children)
    })
}

/// Whether a member of `set` may be recorded too, by the text of the elements. Where the set has a leaf and more is
/// recorded below it, the field may count as one value by now. A text that cannot be read says yes.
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

    /// As upstream's server records a mount at `/a&b`, and a member `<` of a set.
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
