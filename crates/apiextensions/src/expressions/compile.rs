//! Compiles validation rules into CEL programs.

use std::sync::Arc;

use cel::{DeclType, Environment, Program, Type};

use crate::definition;
use crate::structural::{Rule, Structural};

/// The variable for the value at the rule's node.
pub(crate) const SELF: &str = "self";
/// The variable for the old value.
pub(crate) const OLD_SELF: &str = "oldSelf";

/// The CEL type that rules at this schema see, or `None` if it has none. `root` means that the schema is the
/// root of a resource.
pub(crate) fn declare(schema: &Structural, root: bool) -> Option<Arc<DeclType>> {
    DeclType::from_schema(schema, root).map(|declared| Arc::new(declared.named("selfType")))
}

/// The CEL type of a property, taken from its object's type.
pub(crate) fn declared_property<'d>(object: &'d DeclType, name: &str) -> Option<&'d Arc<DeclType>> {
    match &object.kind {
        cel::Kind::Object(object) => object.properties.get(name),
        _ => None,
    }
}

/// The CEL type of the elements of a list or map.
pub(crate) fn declared_element(container: &DeclType) -> Option<&Arc<DeclType>> {
    match &container.kind {
        cel::Kind::List { element, .. } => Some(element),
        cel::Kind::Map { value } => Some(value),
        _ => None,
    }
}

/// The environments in which a node's rules are compiled: one with a plain `oldSelf`, one with an optional
/// one.
pub(crate) struct Environments {
    declared: Arc<DeclType>,
    plain: Environment,
    optional: Option<Environment>,
}

impl Environments {
    /// `base` decides which functions there are.
    pub fn new(base: Environment, declared: &Arc<DeclType>) -> Environments {
        let plain = base.with_variable(SELF, declared.clone());
        let plain = plain.with_variable(OLD_SELF, declared.clone());
        Environments { declared: declared.clone(), plain, optional: None }
    }

    fn of(&mut self, rule: &Rule) -> &Environment {
        if rule.optional_old_self != Some(true) {
            return &self.plain;
        }
        self.optional.get_or_insert_with(|| {
            self.plain.clone().with(OLD_SELF, Type::optional(self.declared.cel_type()))
        })
    }
}

/// The result of compiling a rule.
#[derive(Default)]
pub(crate) struct CompiledRule {
    /// Upstream's message for why there is no program. An empty rule has neither an error nor a program.
    pub error: Option<String>,
    pub program: Option<Program>,
    pub uses_old: bool,
    /// The maximum cost of one evaluation.
    pub cost: u64,
    pub message_error: Option<String>,
    pub message: Option<Program>,
    pub message_cost: u64,
    /// `fieldPath`, in the form that is appended to the node's path.
    pub field_path: Box<str>,
}

/// Compiles a rule of `schema`. Costs are estimated only if `estimated` is set.
///
/// Source: `schema/cel/compilation.go`.
pub(crate) fn compile(
    rule: &Rule,
    schema: &Structural,
    environments: &mut Environments,
    estimated: bool,
) -> CompiledRule {
    let mut compiled = CompiledRule::default();
    if rule.rule.trim().is_empty() {
        return compiled;
    }
    let environment = environments.of(rule);
    let expression = match cel::compile(&rule.rule, environment) {
        Ok(expression) => expression,
        Err(issues) => {
            compiled.error = Some(format!("compilation failed: {issues}"));
            return compiled;
        }
    };
    if *expression.result() != Type::Bool {
        compiled.error = Some("cel expression must evaluate to a bool".to_owned());
        return compiled;
    }
    compiled.uses_old = expression.uses(OLD_SELF);
    match expression.program(environment) {
        Ok(program) => compiled.program = Some(program),
        Err(why) => {
            compiled.error = Some(format!("program instantiation failed: {why}"));
            return compiled;
        }
    }
    if estimated {
        compiled.cost = expression.estimate(environment).max;
    }
    if !rule.message_expression.is_empty()
        && let Err(why) = message(&rule.message_expression, environment, estimated, &mut compiled)
    {
        compiled.message_error = Some(why);
        return compiled;
    }
    if let Ok(path) = definition::field_path(&rule.field_path, schema, true) {
        compiled.field_path = path.text.into();
    }
    compiled
}

fn message(
    source: &str,
    environment: &Environment,
    estimated: bool,
    compiled: &mut CompiledRule,
) -> Result<(), String> {
    let expression = cel::compile(source, environment)
        .map_err(|issues| format!("messageExpression compilation failed: {issues}"))?;
    if *expression.result() != Type::String {
        return Err("messageExpression must evaluate to a string".to_owned());
    }
    let program = expression
        .program(environment)
        .map_err(|why| format!("messageExpression instantiation failed: {why}"))?;
    compiled.message = Some(program);
    if estimated {
        compiled.message_cost = expression.estimate(environment).max;
    }
    Ok(())
}
