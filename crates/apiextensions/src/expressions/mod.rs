//! Validates custom resources against the CEL rules of their schema (`x-kubernetes-validations`). The rules
//! themselves are validated by [`crate::definition::check`] when the CRD is written.
//!
//! [`Rules::compile`] records which nodes have rules; each rule is compiled on first use. [`Rules::validate`]
//! walks an object along with its rules. Source: upstream's
//! `apiextensions-apiserver/pkg/apiserver/schema/cel`, KEP-2876 (rules), KEP-4008 (ratcheting).
//!
//! ```
//! use apiextensions::{expressions::Rules, structural};
//! use apimachinery::field::Path;
//! use tree::json;
//!
//! let schema = structural::compile(&json!({"type": "object", "properties": {"spec": {
//!     "type": "object",
//!     "properties": {"replicas": {"type": "integer"}},
//!     "x-kubernetes-validations": [{"rule": "self.replicas < 10", "message": "too many"}]}}})).unwrap();
//! let rules = Rules::compile(&schema);
//! let object = json!({"spec": {"replicas": 12}});
//! let mut budget = Rules::BUDGET;
//! let found = rules.validate(&schema, &object, None, &Path::NIL, &mut budget);
//! assert_eq!(found.errors[0].to_string(), "spec: Invalid value: too many");
//! ```

use std::sync::{Arc, OnceLock};

use apimachinery::field::{ErrorList, Path};
use cel::{DeclType, Program};
use tree::Value;

use crate::structural::Structural;

pub(crate) mod compile;
mod correlate;
mod declare;
mod validate;

/// The positions of a schema's rules, and the programs compiled so far.
pub struct Rules {
    root: Option<Box<Node>>,
}

/// The rule violations of an object.
#[derive(Debug, Default, PartialEq)]
pub struct Findings {
    pub errors: ErrorList,
    /// Ratcheted errors: violations in unchanged values, which the client receives as warnings.
    pub warnings: Vec<String>,
}

/// A schema node that has rules, or has descendants with rules.
#[derive(Default)]
struct Node {
    own: Option<Box<NodeRules>>,
    /// Sorted by name.
    properties: Box<[(Arc<str>, Node)]>,
    items: Option<Box<Node>>,
    additional: Option<Box<Node>>,
}

/// The rules of one node.
struct NodeRules {
    /// The node is the root of a resource.
    root: bool,
    ready: OnceLock<CompiledRules>,
}

struct CompiledRules {
    /// The node's CEL type, if it has one.
    declared: Option<Arc<DeclType>>,
    /// One entry per rule in the schema.
    rules: Box<[RuleProgram]>,
    /// At least one rule uses `oldSelf`.
    use_old: bool,
}

/// A rule that can be evaluated.
struct RuleProgram {
    /// `None` if the rule is empty. The error says why it did not compile.
    program: Result<Option<Program>, Box<str>>,
    message: Option<Program>,
    uses_old: bool,
    field_path: Box<str>,
}

impl Rules {
    /// The cost budget of all rules for one object.
    pub const BUDGET: i64 = cel::cost::RUNTIME_BUDGET as i64;

    /// The rules of a resource's schema.
    pub fn compile(schema: &Structural) -> Rules {
        Rules::at(schema, true)
    }

    /// The rules of any subschema. `root` means that it is the root of a resource.
    pub(crate) fn at(schema: &Structural, root: bool) -> Rules {
        Rules { root: node(schema, root).map(Box::new) }
    }

    /// Whether there are no rules to evaluate.
    pub fn is_empty(&self) -> bool {
        self.root.is_none()
    }

    /// Validates an object. `schema` is the one that the rules came from, `old` the old object in the same
    /// version, and `path` its position ([`Path::NIL`] for a whole object). The cost of the rules is
    /// subtracted from `budget`, which starts at [`Rules::BUDGET`]. It is negative afterwards if rules were
    /// skipped because it ran out or one rule cost too much; the last error then says so.
    ///
    /// Do not call this for an object that violates its schema: upstream skips rules after the errors that
    /// [`is_blocking`] lists.
    pub fn validate(
        &self,
        schema: &Structural,
        object: &Value,
        old: Option<&Value>,
        path: &Path<'_>,
        budget: &mut i64,
    ) -> Findings {
        let mut findings = Findings::default();
        if let Some(root) = &self.root {
            validate::run(root, schema, object, old, true, path, (budget, &mut findings));
        }
        findings
    }

    /// Like [`Rules::validate`], but without ratcheting.
    pub(crate) fn validate_strictly(
        &self,
        schema: &Structural,
        object: &Value,
        old: Option<&Value>,
        path: &Path<'_>,
        budget: &mut i64,
    ) -> ErrorList {
        let mut findings = Findings::default();
        if let Some(root) = &self.root {
            validate::run(root, schema, object, old, false, path, (budget, &mut findings));
        }
        findings.errors
    }
}

/// Whether these errors prevent rules from being evaluated usefully. If so, report [`unchecked`] instead.
///
/// Source: `hasBlockingErr` in `registry/customresource/strategy.go`.
pub fn is_blocking(errors: &ErrorList) -> bool {
    use apimachinery::field::ErrorType::{NotSupported, Required, TooLong, TooMany, TypeInvalid};
    errors.iter().any(|error| matches!(error.kind, NotSupported | Required | TooLong | TooMany | TypeInvalid))
}

/// The error that reports rules skipped because of [`is_blocking`] errors.
pub fn unchecked() -> apimachinery::field::Error {
    let why = "some validation rules were not checked because the object was invalid; correct the existing errors to \
               complete validation";
    apimachinery::field::Error::invalid(&Path::NIL, Value::Null, why)
}

fn node(schema: &Structural, root: bool) -> Option<Node> {
    let below = |schema: &Structural| node(schema, schema.embedded).map(Box::new);
    let properties = schema.properties.iter().filter(|(_, property)| declare::is_declared(property));
    let node = Node {
        own: (!schema.rules.is_empty()).then(|| Box::new(NodeRules { root, ready: OnceLock::new() })),
        properties: properties
            .filter_map(|(name, property)| Some((name.clone(), node(property, property.embedded)?)))
            .collect(),
        items: schema.items.as_deref().and_then(below),
        additional: schema.additional.schema().and_then(below),
    };
    let has_some = node.own.is_some()
        || !node.properties.is_empty()
        || node.items.is_some()
        || node.additional.is_some();
    has_some.then_some(node)
}

impl NodeRules {
    /// The rules of `schema`, compiled on first use. `known` is the node's CEL type, if an ancestor has
    /// already built it.
    fn ready(&self, schema: &Structural, known: Option<&Arc<DeclType>>) -> &CompiledRules {
        self.ready.get_or_init(|| {
            let declared = known.cloned().or_else(|| compile::declare(schema, self.root));
            let rules = declared.as_ref().map_or_else(Box::default, |declared| {
                let mut environments =
                    compile::Environments::new(cel::Environment::new().for_stored_expressions(), declared);
                schema.rules.iter().map(|rule| prepare(rule, schema, &mut environments)).collect()
            });
            let use_old = rules.iter().any(|rule| rule.uses_old);
            CompiledRules { declared, rules, use_old }
        })
    }
}

fn prepare(
    rule: &crate::structural::Rule,
    schema: &Structural,
    environments: &mut compile::Environments,
) -> RuleProgram {
    let compiled = compile::compile(rule, schema, environments, false);
    RuleProgram {
        program: match compiled.error {
            Some(why) => Err(why.into()),
            None => Ok(compiled.program),
        },
        message: compiled.message,
        uses_old: compiled.uses_old,
        field_path: compiled.field_path,
    }
}

#[cfg(test)]
mod tests;
