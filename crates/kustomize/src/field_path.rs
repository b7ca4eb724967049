//! The paths of replacements and vars, as in `spec.containers.[name=web].args.0`.

use apimachinery::codec::MAX_DEPTH;
use regex::Regex;
use tree::Text;

use crate::Result;
use crate::field_spec::split_path;
use crate::node::{Node, Tag};

/// Dots within brackets do not separate.
pub fn split(path: &str) -> Result<Vec<Text>> {
    let (mut segments, mut parts) = (Vec::new(), split_path(path, '.').into_iter());
    while let Some(part) = parts.next() {
        if !part.starts_with('[') || part.ends_with(']') {
            segments.push(part);
            continue;
        }
        let mut joined = part.to_string();
        while !joined.ends_with(']')
            && let Some(next) = parts.next()
        {
            joined.push('.');
            joined.push_str(&next);
        }
        segments.push(if joined.contains('=') { &joined } else { joined.trim_matches(['[', ']']) }.into());
    }
    if segments.len() > MAX_DEPTH {
        fail!("a field path has more than {MAX_DEPTH} parts");
    }
    Ok(segments)
}

enum Step<'a> {
    Index(usize),
    /// `[field=value]`; the field is empty for a list of scalars.
    Match(&'a str, &'a str),
    Every,
    Field(&'a str),
}

impl Step<'_> {
    fn parse(segment: &str) -> Result<Step<'_>> {
        Ok(match segment.strip_circumfix('[', ']') {
            Some(inner) => {
                let parts = inner.split_once('=');
                let (field, value) =
                    parts.ok_or_else(|| error!("{segment} must have the form [field=value]"))?;
                Step::Match(field, value)
            }
            None if segment == "*" => Step::Every,
            None => segment.parse().map_or(Step::Field(segment), Step::Index),
        })
    }
}

/// The field that a source names. Its `[field=value]` must match exactly, and `-` is the last item.
pub fn lookup<'a>(mut node: &'a Node, path: &[Text]) -> Result<Option<&'a Node>> {
    for segment in path.iter().map(|segment| segment.trim()).filter(|segment| !segment.is_empty()) {
        let found = match (Step::parse(segment)?, node) {
            (Step::Every, _) => fail!("a source cannot have a wildcard"),
            (Step::Index(index), _) => node.items().get(index),
            (Step::Field("-"), Node::List(items)) => items.last(),
            (Step::Field(name), _) => node.get(name),
            (Step::Match(field, value), _) => {
                node.items().iter().find(|item| key_of(item, field) == Some(value))
            }
        };
        let Some(found) = found else { return Ok(None) };
        node = found;
    }
    Ok(Some(node))
}

fn key_of<'a>(item: &'a Node, field: &str) -> Option<&'a str> {
    if field.is_empty() { Some(item) } else { item.get(field) }.map(Node::raw_text)
}

/// Is called with a field and an empty path, or with a scalar and the rest of the path, which leads into its text.
pub type VisitTarget<'a> = &'a mut dyn FnMut(&mut Node, &[Text]) -> Result<()>;

/// Visits the fields that a target names. A missing one starts as `initial`, if there is one.
pub fn visit_targets(
    node: &mut Node,
    path: &[Text],
    initial: Option<&Node>,
    visit: VisitTarget,
) -> Result<()> {
    let Some((segment, rest)) = path.split_first() else { return visit(node, path) };
    let step = Step::parse(segment)?;
    let new_child = |initial: &Node| match rest.first().map(|next| Step::parse(next)) {
        None => initial.clone(),
        Some(Ok(Step::Index(_) | Step::Match(..))) => Node::List(Vec::new()),
        Some(_) => Node::empty_map(),
    };
    if node.is_null() {
        *node = match step {
            _ if initial.is_none() => return Ok(()),
            Step::Field(_) => Node::empty_map(),
            _ => Node::List(Vec::new()),
        };
    }
    let mut descend = |child: &mut Node| visit_targets(child, rest, initial, visit);
    match (step, node) {
        (Step::Field(name), Node::Map(map)) => match initial {
            Some(initial) => descend(map.get_or_insert(name, || new_child(initial))),
            None => map.get_mut(name).map_or(Ok(()), descend),
        },
        (Step::Every, Node::List(items)) => items.iter_mut().try_for_each(descend),
        (Step::Index(index), Node::List(items)) => {
            let length = items.len();
            items.extend(initial.filter(|_| index == length).map(new_child));
            descend(items.get_mut(index).ok_or_else(|| error!("no index {index} in a list of {length}"))?)
        }
        (Step::Match(field, value), Node::List(items)) => {
            let (matches, mut is_found) = (partial_match(value)?, false);
            for item in items.iter_mut().filter(|item| key_of(item, field).is_some_and(&matches)) {
                is_found = true;
                descend(item)?;
            }
            if is_found || initial.is_none() {
                return Ok(());
            }
            let value = Node::scalar(value, Tag::None);
            descend(items.push_mut(if field.is_empty() { value } else { Node::from_iter([(field, value)]) }))
        }
        (_, node @ Node::Scalar(_)) => visit(node, path),
        (_, node) => fail!("{segment} does not apply to {}", node.kind_name()),
    }
}

/// In a target, the value of `[field=value]` is a regular expression without anchors.
fn partial_match(pattern: &str) -> Result<impl Fn(&str) -> bool> {
    let is_literal = pattern.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_/:= ".contains(&byte));
    let regex = (!is_literal).then(|| Regex::new(pattern)).transpose();
    let regex = regex.map_err(|_| error!("{pattern:?} is not a valid regular expression"))?;
    Ok(move |text: &str| regex.as_ref().map_or_else(|| text.contains(pattern), |regex| regex.is_match(text)))
}
