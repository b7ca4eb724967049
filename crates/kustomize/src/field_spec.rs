//! Field specs: which fields of which kinds a transformer changes, as in `spec/containers[]/image`.

use tree::Text;

use crate::fields::Fields;
use crate::node::Node;
use crate::resource::Gvk;
use crate::{Context as _, Result};

/// Creating a field must not nest an object without bound.
const MAX_SEGMENTS: usize = 64;

#[derive(Clone, Debug, PartialEq)]
pub struct FieldSpec {
    pub gvk: Gvk,
    pub path: Text,
    segments: Vec<Text>,
    pub creates: bool,
}

/// A backslash escapes the separator.
pub fn split_path(path: &str, separator: char) -> Vec<Text> {
    let (mut segments, mut escaped) = (Vec::new(), String::new());
    let mut parts = path.strip_prefix(separator).unwrap_or(path).split(separator).peekable();
    while let Some(part) = parts.next() {
        match part.strip_suffix('\\').filter(|_| parts.peek().is_some()) {
            Some(part) => escaped.extend(part.chars().chain([separator])),
            None if escaped.is_empty() => segments.push(part.into()),
            None => segments.push((std::mem::take(&mut escaped) + part).into()),
        }
    }
    segments
}

pub type Visit<'a> = &'a mut dyn FnMut(&mut Node) -> Result<()>;

impl FieldSpec {
    pub fn new(gvk: Gvk, path: &str, creates: bool) -> FieldSpec {
        FieldSpec { gvk, path: path.into(), segments: split_path(path, '/'), creates }
    }

    pub fn read(fields: &mut Fields) -> Result<FieldSpec> {
        let spec = FieldSpec::new(Gvk::read(fields)?, &fields.text("path")?, fields.flag("create")?);
        if spec.segments.len() > MAX_SEGMENTS {
            fail!("path has more than {MAX_SEGMENTS} parts");
        }
        Ok(spec)
    }

    /// Visits the fields in an object of kind `gvk`. A missing field starts as `initial`, if there is one and this
    /// spec creates fields.
    pub fn visit(&self, gvk: &Gvk, object: &mut Node, initial: Option<&Node>, visit: Visit) -> Result<()> {
        if !self.gvk.selects(gvk) {
            return Ok(());
        }
        descend(object, &self.segments, initial.filter(|_| self.creates), visit).within(|| &self.path)
    }
}

fn descend(node: &mut Node, path: &[Text], initial: Option<&Node>, visit: Visit) -> Result<()> {
    let Some((segment, rest)) = path.split_first() else { return visit(node) };
    let map = match node {
        Node::List(items) => {
            return items.iter_mut().try_for_each(|item| descend(item, path, initial, visit));
        }
        Node::Map(map) => map,
        _ if node.is_null() => return Ok(()),
        Node::Scalar(_) => fail!("expected a list or a map before {segment}, found a scalar"),
    };
    let (name, is_list) = segment.strip_suffix("[]").map_or((segment.as_str(), false), |name| (name, true));
    if name.is_empty() {
        fail!("a field name is empty");
    }
    let field = match initial {
        Some(_) if !is_list => map.get_or_insert(name, Node::default),
        _ => match map.get_mut(name) {
            Some(field) => field,
            None => return Ok(()),
        },
    };
    if field.is_null() {
        match initial {
            _ if is_list => *field = Node::List(Vec::new()),
            Some(initial) if rest.is_empty() => *field = initial.clone(),
            Some(_) => *field = Node::empty_map(),
            None => {}
        }
    }
    descend(field, rest, initial, visit)
}

/// Adds the specs that are new. As upstream, a spec is dropped if one with its path is for a kind that it selects.
pub fn merge(specs: &mut Vec<FieldSpec>, more: &[FieldSpec]) -> Result<()> {
    for new in more {
        match specs.iter().find(|old| old.path == new.path && new.gvk.selects(&old.gvk)) {
            Some(old) if old.creates != new.creates => {
                fail!("conflicting field specs for {}: only one of them has create: true", new.path)
            }
            Some(_) => {}
            None => specs.push(new.clone()),
        }
    }
    Ok(())
}
