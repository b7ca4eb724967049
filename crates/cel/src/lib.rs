//! The Common Expression Language (CEL) as Kubernetes uses it: for CRD validation rules, admission policies,
//! match conditions and device selectors. The counterpart of cel-go and `k8s.io/apiserver/pkg/cel`.
//!
//! An expression is compiled against an [`Environment`], which declares the names that it can use.
//! [`compile`] parses it, checks types and literals, and reports errors in upstream's format.
//! [`CompiledExpression::estimate`] bounds its cost. Its [`Program`] is evaluated against JSON, which is viewed through
//! its declaration ([`DeclType`]) without being copied. Every evaluation has a budget.
//!
//! ```
//! use std::sync::Arc;
//! use cel::{DeclType, Environment, Value};
//!
//! let schema = tree::json!({"type": "object", "properties": {"replicas": {"type": "integer"}}});
//! let declared = Arc::new(DeclType::from_schema(&schema, false).unwrap().named("self"));
//! let environment = Environment::new().with_variable("self", declared.clone());
//! let program = cel::compile("self.replicas > 2", &environment).unwrap().program(&environment).unwrap();
//! let object = tree::json!({"replicas": 3});
//! let variables = [Some(Value::declared(&object, &declared).unwrap())];
//! let outcome = program.evaluate(&variables, cel::cost::PER_CALL_LIMIT);
//! assert_eq!(outcome.value.unwrap().as_bool(), Some(true));
//! ```
//!
//! **Invariant:** an expression's result, errors and cost are upstream's (`tests/tables/`). Work that
//! upstream does not charge for is limited separately: types (`unify`), depth (`nesting`), patterns (`re2`)
//! and steps (`work`).
//!
//! Read `parser`, `checker`, `plan` and `eval`, which an expression passes through in that order. The
//! functions are in `library/`, and their signatures in `functions.tsv`. Nothing here uses a clock, the
//! network or an authorizer; the caller supplies decisions (see [`authz`]).

mod ast;
mod checker;
pub mod cost;
mod decl_type;
mod decls;
mod environment;
mod error;
pub mod escaping;
mod estimate;
mod estimate_calls;
mod eval;
mod issues;
mod lexer;
mod library;
mod macros;
mod nesting;
mod numbers;
mod ops;
mod parser;
mod plan;
pub mod re2;
mod time;
mod types;
mod unify;
mod validators;
mod value;
mod view;
mod work;

pub use decl_type::{DeclType, Field, Kind, ListType, Object, Schema};
pub use environment::Environment;
pub use error::Error;
pub use estimate::Range;
pub use eval::Outcome;
pub use issues::{Issue, Issues, Location};
pub use library::authz;
pub use plan::Program;
pub use time::Time;
pub use types::Type;
pub use value::{ConstructedObject, List, Lookup, Map, Result, Text, Value};
pub use work::Allowance;

/// A parsed and type-checked expression.
pub struct CompiledExpression {
    checked: checker::CheckedAst,
}

/// Parses and type-checks an expression.
///
/// # Errors
/// All compilation errors, with their positions.
pub fn compile(source: &str, environment: &Environment) -> std::result::Result<CompiledExpression, Issues> {
    let ast = parser::parse(source, environment.binds())?;
    let checked = checker::check(ast, source, environment)?;
    validators::validate(&checked, source)?;
    Ok(CompiledExpression { checked })
}

impl CompiledExpression {
    /// The type of its result.
    pub fn result(&self) -> &Type {
        self.checked.result()
    }

    /// Whether it refers to this variable.
    pub fn uses(&self, variable: &str) -> bool {
        self.checked.ast.nodes.iter().any(|it| matches!(it, ast::Expr::Ident(name) if **name == *variable))
    }

    /// Whether it selects this field, plainly or optionally, from `variable`, or from anything if that is
    /// `None`.
    pub fn selects(&self, variable: Option<&str>, name: &str) -> bool {
        let ast = &self.checked.ast;
        let of = |operand: ast::Id| match variable {
            None => true,
            Some(variable) => matches!(ast.expr(operand), ast::Expr::Ident(it) if **it == *variable),
        };
        let is = |field: ast::Id| matches!(ast.expr(field), ast::Expr::Literal(ast::Literal::String(it)) if **it == *name);
        ast.nodes.iter().any(|node| match node {
            ast::Expr::Select { operand, field, .. } => **field == *name && of(*operand),
            ast::Expr::Call { function, args, .. } if &**function == "_?._" => {
                matches!(args[..], [operand, field] if is(field) && of(operand))
            }
            _ => false,
        })
    }

    /// Its minimum and maximum cost.
    pub fn estimate(&self, environment: &Environment) -> Range {
        estimate::estimate(&self.checked, environment)
    }

    /// Plans the expression for evaluation.
    ///
    /// # Errors
    /// The conversion of a constant fails, or a constant pattern is invalid.
    pub fn program(&self, environment: &Environment) -> std::result::Result<Program, String> {
        plan::plan(&self.checked, environment)
    }
}
