//! Limits the nesting depth of values. The parser limits the depth of the expression itself, but one macro
//! can wrap the result of another, and comparing or dropping a value uses stack for each level.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::ast::{Ast, Expr, Id};
use crate::error::Error;
use crate::value::{List, Map, Result, Value};
use crate::work;

/// The maximum number of levels that an expression may add to its input.
const MAX_ADDED_DEPTH: usize = 1000;
/// The maximum number of levels that a result may add to its input. The result can become a variable, which
/// the next expression wraps again.
const MAX_RESULT_DEPTH: usize = 256;

pub(crate) fn is_too_deep(ast: &Ast) -> bool {
    added(ast) > MAX_ADDED_DEPTH
}

/// The maximum number of levels that any part of an expression adds.
pub(crate) fn added(ast: &Ast) -> usize {
    let mut walk = Walk { ast, scopes: Vec::new(), found: vec![None; ast.nodes.len()] };
    walk.depth(ast.root);
    walk.found.into_iter().flatten().max().unwrap_or(0)
}

/// # Errors
/// The value is nested too deeply to be passed on.
pub(crate) fn check_result(value: &Value<'_>) -> Result<()> {
    levels(value, 0, &mut BTreeMap::new()).map(|_| ())
}

/// `known` caches depths by address, because a value can contain the same part many times.
fn levels(value: &Value<'_>, above: usize, known: &mut BTreeMap<usize, usize>) -> Result<usize> {
    let address = match value {
        Value::List(List::Owned { items, .. }) => Arc::as_ptr(items).addr(),
        Value::List(List::Joined { parts, .. }) => Arc::as_ptr(parts).addr(),
        Value::Map(Map::Owned(entries)) => Arc::as_ptr(entries).addr(),
        Value::Optional(Some(inner)) => Arc::as_ptr(inner).addr(),
        Value::Constructed(it) => Arc::as_ptr(it).addr(),
        // A variable that contained all variables would contain itself, and be infinitely deep.
        Value::Map(Map::Lazy(lookup)) if lookup.evaluates() => {
            return Err(Error::new("the variables as a whole cannot be part of a result"));
        }
        _ => return Ok(0),
    };
    let found = known.get(&address).copied();
    if above + found.unwrap_or(1) > MAX_RESULT_DEPTH {
        return Err(Error::new("the result is nested too deeply"));
    }
    if let Some(found) = found {
        return Ok(found);
    }
    let mut below: usize = 0;
    let mut visit = |part: &Value<'_>| -> Result<()> {
        work::spend(1)?;
        below = below.max(levels(part, above + 1, known)?);
        Ok(())
    };
    match value {
        Value::List(List::Owned { items, .. }) => items.iter().try_for_each(visit)?,
        Value::List(List::Joined { parts, .. }) => {
            visit(&Value::List(parts.0.clone()))?;
            visit(&Value::List(parts.1.clone()))?;
        }
        Value::Map(Map::Owned(entries)) => {
            entries.values().flat_map(|(key, value)| [key, value]).try_for_each(visit)?;
        }
        Value::Optional(Some(inner)) => visit(inner.as_ref())?,
        Value::Constructed(it) => it.fields.values().try_for_each(visit)?,
        _ => {}
    }
    if above > 0 {
        known.insert(address, below + 1);
    }
    Ok(below + 1)
}

struct Walk<'a> {
    ast: &'a Ast,
    scopes: Vec<(&'a str, usize)>,
    found: Vec<Option<usize>>,
}

impl Walk<'_> {
    fn depth(&mut self, id: Id) -> usize {
        if let Some(known) = self.found[id as usize] {
            return known;
        }
        let ast = self.ast;
        let depth = match ast.expr(id) {
            Expr::Ident(name) => {
                self.scopes.iter().rfind(|(it, _)| *it == &**name).map_or(0, |(_, depth)| *depth)
            }
            Expr::Comprehension(it) => {
                let (range, init, outside) = (self.depth(it.range), self.depth(it.init), self.scopes.len());
                self.scopes.extend([(&*it.accumulator, init), (&*it.variable, range)]);
                self.scopes.extend(it.second.as_deref().map(|name| (name, range)));
                self.depth(it.condition);
                let gathered = self.depth(it.step);
                self.scopes.truncate(outside);
                self.scopes.push((&it.accumulator, gathered.max(init)));
                let result = self.depth(it.result);
                self.scopes.truncate(outside);
                result
            }
            // Any call may add a level: adding two lists makes them the parts of a third.
            _ => ast.children(id).into_iter().map(|child| self.depth(child) + 1).max().unwrap_or(0),
        };
        self.found[id as usize] = Some(depth);
        depth
    }
}
