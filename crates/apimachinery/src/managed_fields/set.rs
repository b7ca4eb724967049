//! Sets of field paths and their JSON form, FieldsV1.

use std::cmp::Ordering;
use std::fmt;

use tree::{Number, Value};

use super::text::{ROOT, Tree};
use crate::codec::json;
use crate::field::quote;
use crate::schema::Name;

/// One step of a path. The order is the canonical one of FieldsV1: fields, then keys, values and indices.
#[derive(Clone, Debug)]
pub enum PathElement {
    /// `f:name`, a field of a struct or a key of a map.
    Field(Name),
    /// `k:{"name":"x"}`, an element of a list by its keys, which are sorted by name.
    Key(Vec<(Name, Value)>),
    /// `v:"x"`, an element of a set.
    Value(Value),
    /// `i:0`, an element by index. This crate never creates these, but stored objects may contain them.
    Index(i64),
}

/// Set elements and list keys are scalars. A list of anything else is atomic.
fn is_scalar(value: &Value) -> bool {
    !matches!(value, Value::Array(_) | Value::Object(_))
}

impl PathElement {
    /// A lower bound on the length of its text in bytes.
    pub(super) fn least_length(&self) -> usize {
        let of = |value: &Value| value.as_str().map_or(0, str::len);
        match self {
            PathElement::Field(name) => name.len(),
            PathElement::Key(keys) => keys.iter().map(|(_, value)| of(value)).sum(),
            PathElement::Value(value) => of(value),
            PathElement::Index(_) => 0,
        }
    }

    fn rank(&self) -> u8 {
        match self {
            PathElement::Field(_) => 0,
            PathElement::Key(_) => 1,
            PathElement::Value(_) => 2,
            PathElement::Index(_) => 3,
        }
    }

    /// Parses a FieldsV1 key; `None` if it is not a path element.
    pub fn parse(text: &str) -> Option<PathElement> {
        let (sort, rest) = text.split_once(':')?;
        // Use our own parser, because serde_json's can be off in the last digit of a double.
        let value = || json::parse(rest.as_bytes()).ok().map(|(value, _)| value);
        Some(match sort {
            "f" => PathElement::Field(rest.into()),
            "v" => PathElement::Value(value().filter(is_scalar)?),
            "i" => PathElement::Index(rest.parse().ok()?),
            "k" => {
                let Value::Object(map) = value()? else { return None };
                if !map.values().all(is_scalar) {
                    return None;
                }
                let mut keys: Vec<_> = map.into_iter().collect();
                keys.sort_by(|a, b| a.0.cmp(&b.0));
                PathElement::Key(keys)
            }
            _ => return None,
        })
    }

    /// The FieldsV1 key: `k:{"name":"x"}`. It uses Go's escapes, because entries that upstream recorded are
    /// looked up by this text.
    pub fn text(&self) -> String {
        let write = |value: &Value, out: &mut Vec<u8>| match value {
            Value::String(text) => json::write_string(text, out),
            other => out.extend_from_slice(other.to_string().as_bytes()),
        };
        let mut out = Vec::new();
        match self {
            PathElement::Field(name) => return ["f:", name].concat(),
            PathElement::Index(index) => return format!("i:{index}"),
            PathElement::Value(value) => {
                out.extend_from_slice(b"v:");
                write(value, &mut out);
            }
            PathElement::Key(keys) => {
                out.extend_from_slice(b"k:{");
                for (at, (name, value)) in keys.iter().enumerate() {
                    out.extend((at > 0).then_some(b','));
                    json::write_string(name, &mut out);
                    out.push(b':');
                    write(value, &mut out);
                }
                out.push(b'}');
            }
        }
        String::from_utf8(out).unwrap_or_default()
    }
}

/// As in the paths of upstream's messages: `.name`, `[name="x",port=80]`, `[="x"]`, `[0]`.
impl fmt::Display for PathElement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fn text(value: &Value) -> String {
            match value {
                Value::String(text) => quote(text),
                other => other.to_string(),
            }
        }
        match self {
            PathElement::Field(name) => write!(f, ".{name}"),
            PathElement::Key(keys) => {
                let keys: Vec<String> =
                    keys.iter().map(|(name, value)| format!("{name}={}", text(value))).collect();
                write!(f, "[{}]", keys.join(","))
            }
            PathElement::Value(value) => write!(f, "[={}]", text(value)),
            PathElement::Index(index) => write!(f, "[{index}]"),
        }
    }
}

impl Ord for PathElement {
    fn cmp(&self, other: &PathElement) -> Ordering {
        match (self, other) {
            (PathElement::Field(a), PathElement::Field(b)) => a.cmp(b),
            (PathElement::Key(a), PathElement::Key(b)) => {
                let pairs = a.iter().zip(b).map(|(a, b)| a.0.cmp(&b.0).then_with(|| order(&a.1, &b.1)));
                let first = pairs.into_iter().find(|order| order.is_ne());
                first.unwrap_or_else(|| a.len().cmp(&b.len()))
            }
            (PathElement::Value(a), PathElement::Value(b)) => order(a, b),
            (PathElement::Index(a), PathElement::Index(b)) => a.cmp(b),
            _ => self.rank().cmp(&other.rank()),
        }
    }
}

impl PartialOrd for PathElement {
    fn partial_cmp(&self, other: &PathElement) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for PathElement {
    fn eq(&self, other: &PathElement) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for PathElement {}

fn number(a: &Number, b: &Number) -> Ordering {
    match (a.as_i64(), b.as_i64()) {
        (Some(a), Some(b)) => a.cmp(&b),
        _ => a.as_f64().unwrap_or(0.0).total_cmp(&b.as_f64().unwrap_or(0.0)),
    }
}

/// The order of values: numbers, strings, booleans, lists, maps, null.
pub(super) fn order(a: &Value, b: &Value) -> Ordering {
    fn rank(value: &Value) -> u8 {
        match value {
            Value::Number(_) => 0,
            Value::String(_) => 1,
            Value::Bool(_) => 2,
            Value::Array(_) => 3,
            Value::Object(_) => 4,
            Value::Null => 5,
        }
    }
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => number(a, b),
        (Value::String(a), Value::String(b)) => a.cmp(b),
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::Array(_), Value::Array(_)) | (Value::Object(_), Value::Object(_)) => {
            a.to_string().cmp(&b.to_string())
        }
        _ => rank(a).cmp(&rank(b)),
    }
}

/// A set of paths: a tree whose nodes are sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSet {
    nodes: Vec<Node>,
}

/// One element below some path. In a set, a node is a member or has children.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Node {
    element: PathElement,
    member: bool,
    children: FieldSet,
}

/// A subtree of a set: whether its root is a member, and its children.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Part {
    pub member: bool,
    pub below: FieldSet,
}

impl Part {
    pub fn leaf() -> Part {
        Part { member: true, below: FieldSet::default() }
    }

    pub fn is_empty(&self) -> bool {
        !self.member && self.below.is_empty()
    }
}

/// An element of a set: whether it is a member, and what is below it.
#[derive(Clone, Copy)]
pub(super) struct Child<'s> {
    pub member: bool,
    pub children: &'s FieldSet,
}

/// How [`FieldSet::make_whole`] treats an element.
pub(super) enum ElementKind<T> {
    Whole,
    More(T),
    Unknown,
}

fn by_element(node: &Node, element: &PathElement) -> Ordering {
    node.element.cmp(element)
}

impl FieldSet {
    pub const fn new() -> FieldSet {
        FieldSet { nodes: Vec::new() }
    }

    /// A set of paths that consist of field names only: `[["status"], ["metadata", "name"]]`.
    pub fn of_fields(paths: &[&[&str]]) -> FieldSet {
        let mut set = FieldSet::new();
        for path in paths {
            set.insert(path.iter().map(|name| PathElement::Field((*name).into())));
        }
        set
    }

    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// How many paths it holds.
    pub fn len(&self) -> usize {
        self.nodes.iter().map(|node| usize::from(node.member) + node.children.len()).sum()
    }

    /// Adds a path. An empty path adds nothing.
    pub fn insert(&mut self, path: impl IntoIterator<Item = PathElement>) {
        let mut path = path.into_iter().peekable();
        let mut set = self;
        while let Some(element) = path.next() {
            let at = match set.nodes.binary_search_by(|node| by_element(node, &element)) {
                Ok(at) => at,
                Err(at) => {
                    set.nodes.insert(at, Node { element, member: false, children: FieldSet::new() });
                    at
                }
            };
            let node = &mut set.nodes[at];
            node.member |= path.peek().is_none();
            set = &mut node.children;
        }
    }

    /// Whether exactly this path is a member.
    pub fn has(&self, path: &[PathElement]) -> bool {
        let Some((first, rest)) = path.split_first() else { return false };
        let Some(node) = self.get(first) else { return false };
        if rest.is_empty() { node.member } else { node.children.has(rest) }
    }

    fn get(&self, element: &PathElement) -> Option<&Node> {
        let at = self.nodes.binary_search_by(|node| by_element(node, element)).ok()?;
        self.nodes.get(at)
    }

    /// The subtree at an element.
    pub(super) fn child(&self, element: &PathElement) -> Option<Child<'_>> {
        self.get(element).map(|node| Child { member: node.member, children: &node.children })
    }

    /// The subtree at a field.
    pub(super) fn field(&self, name: &str) -> Option<Child<'_>> {
        let by_name = |node: &Node| match &node.element {
            PathElement::Field(field) => (**field).cmp(name),
            _ => Ordering::Greater,
        };
        let node = self.nodes.get(self.nodes.binary_search_by(by_name).ok()?)?;
        Some(Child { member: node.member, children: &node.children })
    }

    /// Every element that is a member or has members below it, in order.
    pub(super) fn children(&self) -> impl Iterator<Item = (&PathElement, Child<'_>)> {
        self.nodes.iter().map(|node| (&node.element, Child { member: node.member, children: &node.children }))
    }

    /// The set with additional members. For each element, `more` returns the state for its children, and
    /// whether it becomes a member.
    pub(super) fn map_members<T: Copy>(
        &self,
        at: T,
        more: &impl Fn(T, &PathElement) -> (T, bool),
    ) -> FieldSet {
        let node = |node: &Node| {
            let (inside, member) = more(at, &node.element);
            Node {
                element: node.element.clone(),
                member: node.member || member,
                children: node.children.map_members(inside, more),
            }
        };
        FieldSet { nodes: self.nodes.iter().map(node).collect() }
    }

    /// Visits every path, a node's own members before their descendants (upstream's order).
    pub(super) fn for_each<'s>(
        &'s self,
        path: &mut Vec<&'s PathElement>,
        visit: &mut impl FnMut(&[&PathElement]),
    ) {
        for node in self.nodes.iter().filter(|node| node.member) {
            path.push(&node.element);
            visit(path);
            path.pop();
        }
        for node in &self.nodes {
            path.push(&node.element);
            node.children.for_each(path, visit);
            path.pop();
        }
    }

    /// Whether all members are members of `other`.
    pub fn is_subset(&self, other: &FieldSet) -> bool {
        self.nodes.iter().all(|node| {
            let same = other.get(&node.element);
            (!node.member || same.is_some_and(|same| same.member))
                && (node.children.is_empty()
                    || same.is_some_and(|same| node.children.is_subset(&same.children)))
        })
    }

    /// Keeps only the paths at or below one of the patterns, in which `None` matches any element.
    pub(super) fn retain_matching(&mut self, patterns: &[&[Option<&str>]]) {
        self.filter(|node| {
            let matches = |pattern: &&&[Option<&str>]| match pattern.first() {
                Some(Some(name)) => matches!(&node.element, PathElement::Field(field) if field == name),
                Some(None) => true,
                None => false,
            };
            let inside: Vec<&[Option<&str>]> =
                patterns.iter().filter(matches).filter_map(|pattern| pattern.get(1..)).collect();
            if inside.iter().any(|rest| rest.is_empty()) {
                return;
            }
            node.member = false;
            node.children.retain_matching(&inside);
        });
    }

    /// Collapses the paths under atomic fields into those fields. For each element, `whole` returns the state
    /// for its children, or says that it is atomic.
    pub(super) fn make_whole<T: Copy>(&mut self, at: T, whole: &impl Fn(T, &PathElement) -> ElementKind<T>) {
        for node in &mut self.nodes {
            match whole(at, &node.element) {
                ElementKind::Whole => (node.member, node.children) = (true, FieldSet::new()),
                ElementKind::More(inside) => node.children.make_whole(inside, whole),
                ElementKind::Unknown => {}
            }
        }
    }

    /// Appends the subtree at `element`, which must sort after all existing elements. An empty subtree is
    /// skipped.
    pub(super) fn push(&mut self, element: PathElement, part: Part) {
        if !part.is_empty() {
            debug_assert!(self.nodes.last().is_none_or(|last| last.element < element));
            self.nodes.push(Node { element, member: part.member, children: part.below });
        }
    }

    /// Paths that are in either.
    pub fn union(self, other: FieldSet) -> FieldSet {
        if self.is_empty() {
            return other;
        }
        let mut nodes = Vec::with_capacity(self.nodes.len() + other.nodes.len());
        let mut right = other.nodes.into_iter().peekable();
        for mut node in self.nodes {
            while let Some(before) = right.next_if(|r| r.element < node.element) {
                nodes.push(before);
            }
            if let Some(same) = right.next_if(|r| r.element == node.element) {
                node.member |= same.member;
                node.children = node.children.union(same.children);
            }
            nodes.push(node);
        }
        nodes.extend(right);
        FieldSet { nodes }
    }

    /// The union of many sets, merged in pairs. Merging them in sequence would walk the accumulated set once
    /// for each.
    pub(super) fn union_of(mut sets: Vec<FieldSet>) -> FieldSet {
        match sets.len() {
            0 | 1 => sets.pop().unwrap_or_default(),
            count => Self::union_of(sets.split_off(count / 2)).union(Self::union_of(sets)),
        }
    }

    fn filter(&mut self, change: impl Fn(&mut Node)) {
        self.nodes.retain_mut(|node| {
            change(node);
            node.member || !node.children.is_empty()
        });
    }

    /// Removes the members of `other`, but not the paths below them.
    pub fn subtract(&mut self, other: &FieldSet) {
        if other.is_empty() {
            return;
        }
        self.filter(|node| {
            if let Some(same) = other.get(&node.element) {
                node.member &= !same.member;
                node.children.subtract(&same.children);
            }
        });
    }

    /// Removes the members of `other` and everything below them.
    pub fn subtract_trees(&mut self, other: &FieldSet) {
        if other.is_empty() {
            return;
        }
        self.filter(|node| match other.get(&node.element) {
            Some(same) if same.member => (node.member, node.children) = (false, FieldSet::new()),
            Some(same) => node.children.subtract_trees(&same.children),
            None => {}
        });
    }

    /// Whether both have a member in common.
    pub fn intersects(&self, other: &FieldSet) -> bool {
        self.nodes.iter().any(|node| {
            other
                .get(&node.element)
                .is_some_and(|same| (node.member && same.member) || node.children.intersects(&same.children))
        })
    }

    /// Paths that are in both.
    pub fn intersection(&self, other: &FieldSet) -> FieldSet {
        let both = |node: &Node| {
            let same = other.get(&node.element)?;
            let (member, children) = (node.member && same.member, node.children.intersection(&same.children));
            (member || !children.is_empty()).then(|| Node { element: node.element.clone(), member, children })
        };
        FieldSet { nodes: self.nodes.iter().filter_map(both).collect() }
    }

    /// FieldsV1 as JSON text in the canonical order, escaped as Go does.
    pub fn to_json(&self) -> String {
        self.written(false)
    }

    /// FieldsV1 as they are recorded: sorted by text, like the JSON that clients produce from them and send
    /// back.
    pub(super) fn to_text(&self) -> String {
        self.written(true)
    }

    fn written(&self, by_text: bool) -> String {
        let mut out = Vec::with_capacity(1024);
        self.write(false, by_text, &mut out);
        String::from_utf8(out).unwrap_or_default()
    }

    fn write(&self, this: bool, by_text: bool, out: &mut Vec<u8>) {
        out.push(b'{');
        let mut comma = false;
        if this && !self.is_empty() {
            out.extend_from_slice(b"\".\":{}");
            comma = true;
        }
        let mut write = |node: &Node, name: &str| {
            if std::mem::replace(&mut comma, true) {
                out.push(b',');
            }
            json::write_string(name, out);
            out.push(b':');
            node.children.write(node.member, by_text, out);
        };
        // Fields come first in both orders, and are already sorted by text.
        let (mut text, mut others) = (String::new(), Vec::new());
        for node in &self.nodes {
            match &node.element {
                PathElement::Field(name) => {
                    text.clear();
                    text.reserve(64);
                    text.extend(["f:", name.as_str()]);
                    write(node, &text);
                }
                other => others.push((other.text(), node)),
            }
        }
        if by_text {
            others.sort_by(|a, b| a.0.cmp(&b.0));
        }
        others.iter().for_each(|(text, node)| write(node, text));
        out.push(b'}');
    }

    /// Parses FieldsV1. Keys with an unknown prefix are skipped; `None` if a known one is malformed.
    pub fn from_json(text: &str) -> Option<FieldSet> {
        read(&Tree::read(text)?, ROOT).map(|part| part.below)
    }
}

fn read(tree: &Tree<'_>, at: usize) -> Option<Part> {
    let mut part = Part::default();
    for child in tree.children(at) {
        let key = tree.plain_name(child);
        if key == "." {
            part.member = true;
            continue;
        }
        let Some(element) = PathElement::parse(&key) else {
            match key.as_bytes() {
                [b'f' | b'v' | b'k' | b'i', b':', ..] => return None,
                [_, b':', ..] => continue,
                _ => return None,
            }
        };
        let below = read(tree, child)?;
        let node = Node { element, member: below.member, children: below.below };
        part.below.nodes.push(node);
    }
    // An empty object stands for the path itself.
    part.member |= part.below.is_empty();
    let ascending = |pair: &[Node]| matches!(pair, [a, b] if a.element < b.element);
    if part.below.nodes.windows(2).all(ascending) {
        return Some(part);
    }
    part.below.nodes.sort_by(|a, b| a.element.cmp(&b.element));
    // `i:0` and `i:-0` are the same element, and so are keys in a different order.
    let mut sorted = std::mem::take(&mut part.below.nodes).into_iter().peekable();
    while let Some(mut node) = sorted.next() {
        let mut below = vec![node.children];
        while let Some(again) = sorted.next_if(|again| again.element.cmp(&node.element).is_eq()) {
            node.member |= again.member;
            below.push(again.children);
        }
        node.children = FieldSet::union_of(below);
        part.below.nodes.push(node);
    }
    Some(part)
}
