//! Indexes and edits FieldsV1 as JSON text. A [`Tree`] holds the offsets of each element. It takes one
//! allocation and one pass, where a tree of values takes thousands of allocations.

use std::borrow::Cow;
use std::ops::Range;

use crate::codec::MAX_DEPTH;
use crate::codec::json::{skim, write_string};

/// An index of FieldsV1 text in normal form: compact, with Go's escapes. Elements are therefore equal if
/// their texts are.
pub(super) struct Tree<'t> {
    text: &'t str,
    /// In text order. The first element is the root.
    elements: Vec<Element>,
}

struct Element {
    /// Where its name begins and ends, without the quotes.
    name: [u32; 2],
    /// The end offset of its subtree.
    end: u32,
    /// The index of the first element after its subtree.
    next: u32,
}

/// The set itself.
pub(super) const ROOT: usize = 0;

impl<'t> Tree<'t> {
    /// `None` if the text is anything but nested objects.
    pub fn read(text: &'t str) -> Option<Tree<'t>> {
        let bytes = text.as_bytes();
        u32::try_from(bytes.len()).ok()?;
        let mut elements = Vec::with_capacity(bytes.len() / 16 + 1);
        let mut open: Vec<usize> = Vec::with_capacity(16);
        let (mut name, mut at) = ([0, 0], 0);
        loop {
            if *bytes.get(at)? != b'{' || open.len() == MAX_DEPTH {
                return None;
            }
            at += 1;
            open.push(elements.len());
            elements.push(Element { name, end: 0, next: 0 });
            loop {
                match *bytes.get(at)? {
                    b'}' => {
                        at += 1;
                        let next = elements.len() as u32;
                        let element = elements.get_mut(open.pop()?)?;
                        (element.end, element.next) = (at as u32, next);
                        if open.is_empty() {
                            return (at == bytes.len()).then_some(Tree { text, elements });
                        }
                    }
                    b',' => at += 1,
                    b'"' => break,
                    _ => return None,
                }
            }
            let begin = at + 1;
            at = skim::string(bytes, at)? - 1;
            name = [begin as u32, at as u32];
            if *bytes.get(at + 1)? != b':' {
                return None;
            }
            at += 2;
        }
    }

    fn slice(&self, range: Range<u32>) -> &'t str {
        self.text.get(range.start as usize..range.end as usize).unwrap_or_default()
    }

    /// The name as it appears in the text, with escapes.
    pub fn name(&self, at: usize) -> &'t str {
        self.elements.get(at).map_or("", |element| self.slice(element.name[0]..element.name[1]))
    }

    /// The unescaped name.
    pub fn plain_name(&self, at: usize) -> Cow<'t, str> {
        let name = self.name(at);
        match name.contains('\\') {
            true => serde_json::from_str(&format!("\"{name}\"")).map_or(Cow::Borrowed(name), Cow::Owned),
            false => Cow::Borrowed(name),
        }
    }

    /// An element with its subtree: `"f:name":{}`.
    fn whole(&self, at: usize) -> &'t str {
        self.elements.get(at).map_or("", |element| self.slice(element.name[0] - 1..element.end))
    }

    fn next(&self, at: usize) -> usize {
        self.elements.get(at).map_or(usize::MAX, |element| element.next as usize)
    }

    /// The direct children of an element, in text order.
    pub fn children(&self, of: usize) -> impl Iterator<Item = usize> {
        let end = self.next(of);
        std::iter::successors(Some(of + 1), |at| Some(self.next(*at))).take_while(move |at| *at < end)
    }

    /// Whether the element has no children, which makes it a member.
    pub fn is_leaf(&self, at: usize) -> bool {
        self.next(at) == at + 1
    }

    /// Whether an element that has others below it is a member itself.
    pub fn has_dot(&self, at: usize) -> bool {
        self.children(at).any(|child| self.name(child) == ".")
    }
}

/// A cursor for looking up the children of one element in sequence.
struct Children<'x, 't> {
    tree: &'x Tree<'t>,
    first: usize,
    end: usize,
    /// The position after the last match. The next lookup is nearly always for the next child.
    at: usize,
    count: usize,
    /// The children sorted by name, built on the first search among many.
    sorted: Vec<usize>,
}

/// The maximum number of children that are searched linearly.
const MAX_LINEAR_SEARCH: usize = 64;

impl<'x, 't> Children<'x, 't> {
    fn of(tree: &'x Tree<'t>, at: usize) -> Children<'x, 't> {
        let (first, end) = (at + 1, tree.next(at));
        Children { tree, first, end, at: first, count: tree.children(at).count(), sorted: Vec::new() }
    }

    fn find(&mut self, name: &str) -> Option<usize> {
        let tree = self.tree;
        let found = if self.count <= MAX_LINEAR_SEARCH {
            // Search forwards, then from the start: most lists are nearly in order.
            let onwards = |at: usize, end: usize| {
                let step = |at: &usize| Some(tree.next(*at));
                std::iter::successors(Some(at), step).take_while(move |at| *at < end)
            };
            let mut all = onwards(self.at, self.end).chain(onwards(self.first, self.at));
            all.find(|child| tree.name(*child) == name)?
        } else {
            if self.sorted.is_empty() {
                self.sorted.extend(tree.children(self.first - 1));
                self.sorted.sort_unstable_by_key(|child| tree.name(*child));
            }
            let at = self.sorted.binary_search_by_key(&name, |child| tree.name(*child)).ok()?;
            self.sorted[at]
        };
        self.at = tree.next(found);
        Some(found)
    }
}

/// Whether a string is certain to need no escapes, however often it is quoted.
pub(super) fn is_word(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b'-'..=b':' | b'A'..=b'Z' | b'a'..=b'z' | b'_'))
}

/// Escapes an element's name as it appears in FieldsV1 text. `room` is a scratch buffer.
fn escaped<'n>(plain: &'n str, room: &'n mut Vec<u8>) -> &'n str {
    if is_word(plain) {
        return plain;
    }
    room.clear();
    write_string(plain, room);
    let inner = room.get(1..room.len().saturating_sub(1)).unwrap_or_default();
    std::str::from_utf8(inner).unwrap_or_default()
}

/// Rewrites the text without some of its elements.
pub(super) struct TextEditor<'x, 't> {
    pub tree: &'x Tree<'t>,
    pub out: String,
}

impl TextEditor<'_, '_> {
    /// Writes the children of `at` as an object. `member` says whether the element itself stays a member.
    /// [`TextEditor::element`] decides what is removed from the children in [`cuts`].
    ///
    /// # Returns
    /// Whether any child remains.
    pub fn object(&mut self, at: usize, member: bool, cuts: &[(usize, super::set::Child<'_>)]) -> bool {
        self.out.push('{');
        let begin = self.out.len();
        if member {
            self.out.push_str("\".\":{}");
        }
        let bare = self.out.len();
        let mut cuts = cuts.iter().peekable();
        for child in self.tree.children(at) {
            let cut = cuts.next_if(|(cut, _)| *cut == child);
            if self.tree.name(child) == "." {
                continue;
            }
            let before = self.out.len();
            if before > begin {
                self.out.push(',');
            }
            let stays = match cut {
                Some((_, set)) => self.element(child, set),
                None => {
                    self.out.push_str(self.tree.whole(child));
                    true
                }
            };
            if !stays {
                self.out.truncate(before);
            }
        }
        let any = self.out.len() > bare;
        if !any {
            self.out.truncate(begin);
        }
        self.out.push('}');
        any
    }

    fn element(&mut self, at: usize, set: &super::set::Child<'_>) -> bool {
        let member = (self.tree.is_leaf(at) || self.tree.has_dot(at)) && !set.member;
        self.out.push('"');
        self.out.push_str(self.tree.name(at));
        self.out.push_str("\":");
        let cuts = cuts(self.tree, at, set.children);
        self.object(at, member, &cuts) || member
    }
}

/// The children of an element that also appear in the set, in text order.
pub(super) fn cuts<'s>(
    tree: &Tree<'_>,
    at: usize,
    set: &'s super::set::FieldSet,
) -> Vec<(usize, super::set::Child<'s>)> {
    // Iterate over the smaller side: an object may have thousands of small entries, and a write may change
    // thousands of fields.
    let changed = set.children().size_hint().0;
    if changed > 64 && tree.children(at).nth(changed / 4).is_none() {
        let find = |inner: usize| {
            let name = tree.plain_name(inner);
            let element = super::set::PathElement::parse(&name).filter(|element| element.text() == name)?;
            Some((inner, set.child(&element)?))
        };
        return tree.children(at).filter_map(find).collect();
    }
    let mut children = Children::of(tree, at);
    let mut name = Vec::new();
    let find = |(element, child): (&super::set::PathElement, super::set::Child<'s>)| {
        Some((children.find(escaped(&element.text(), &mut name))?, child))
    };
    let fits = |(element, _): &(&super::set::PathElement, _)| element.least_length() < tree.text.len();
    let mut cuts: Vec<_> = set.children().filter(fits).filter_map(find).collect();
    cuts.sort_unstable_by_key(|(at, _)| *at);
    cuts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_elements_stand() {
        let text = r#"{"f:a":{},"f:b":{".":{},"k:{\"n\":\"x\"}":{".":{},"f:n":{}}},"v:\"1\"":{}}"#;
        let tree = Tree::read(text).unwrap();
        let names =
            |at| tree.children(at).map(|child| tree.plain_name(child).into_owned()).collect::<Vec<_>>();
        assert_eq!(names(ROOT), ["f:a", "f:b", "v:\"1\""]);
        let b = tree.children(ROOT).nth(1).unwrap();
        assert_eq!(names(b), [".", "k:{\"n\":\"x\"}"]);
        assert!(tree.has_dot(b) && !tree.is_leaf(b) && tree.is_leaf(1));
        let mut children = Children::of(&tree, ROOT);
        for name in ["f:b", r#"v:\"1\""#, "f:a", "f:b"] {
            assert_eq!(children.find(name).map(|at| tree.name(at)), Some(name));
        }
        assert_eq!(children.find("f:c"), None);
        for broken in ["", "{", "[]", "{}}", r#"{"a}"#, r#"{"a":1}"#, r#"{"a" {}}"#, r#"{"a\"#, "null"] {
            assert!(Tree::read(broken).is_none(), "{broken}");
        }
    }

    #[test]
    fn many() {
        let names: Vec<String> = (0..100).map(|n| format!("f:{n}")).collect();
        let inner: Vec<String> = names.iter().rev().map(|name| format!("\"{name}\":{{}}")).collect();
        let text = format!("{{{}}}", inner.join(","));
        let tree = Tree::read(&text).unwrap();
        let mut children = Children::of(&tree, ROOT);
        assert!(names.iter().all(|name| children.find(name).is_some_and(|at| tree.name(at) == name)));
        assert_eq!(children.find("f:100"), None);
    }
}
