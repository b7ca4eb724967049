//! How deep the values of an expression can get. The parser limits the expression's own depth; but what one macro has wrapped
//! the next can wrap again, and comparing or dropping a value takes stack for each level.

use crate::ast::{Ast, Expr, Id};

/// Levels that an expression may add to the data that it is given.
const DEEPEST: usize = 1000;

pub(crate) fn is_too_deep(ast: &Ast) -> bool {
    let mut walk = Walk { ast, scopes: Vec::new(), found: vec![None; ast.nodes.len()] };
    walk.depth(ast.root);
    walk.found.into_iter().flatten().any(|depth| depth > DEEPEST)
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
            // Any call may wrap: two lists that are added become the parts of a third.
            _ => ast.children(id).into_iter().map(|child| self.depth(child) + 1).max().unwrap_or(0),
        };
        self.found[id as usize] = Some(depth);
        depth
    }
}
