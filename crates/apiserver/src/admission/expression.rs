//! CEL expressions of policies and match conditions (upstream's `plugin/cel` and
//! `plugin/webhook/matchconditions`). They are compiled once per stored revision and evaluated for every
//! matching request. Their environment and compile errors are defined in
//! [`kinds::admissionregistration::expression`].
//!
//! Evaluation copies nothing: objects are borrowed, and `request` is built only if an expression reads it.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use apimachinery::gvk::{GroupVersionKind, GroupVersionResource};
use cel::authz::{self, Attributes, Check, CheckPrincipal};
use cel::{Allowance, Lookup, Map, Program, Text, Value as Cel};
use kinds::admissionregistration::expression as language;
pub use kinds::admissionregistration::expression::{
    MATCH_CONDITIONS_BUDGET, OptionalDeclarations, POLICY_BUDGET,
};
use kinds::admissionregistration::expression::{ObjectTypes, ResultType, Variables};
use tree::{Map as JsonMap, Value, json};

use super::{AdmissionAttributes, Operation};
use crate::authorization::{self, Decision};
use crate::request::UserInfo;

/// A compiled expression, or its compile error, which every evaluation then returns.
pub struct Expression {
    pub source: String,
    program: Result<Program, String>,
}

impl Expression {
    /// Compiles an expression without variables of its own.
    pub fn compile(source: &str, declared: OptionalDeclarations, expected: ResultType) -> Self {
        let environment = language::environment(declared, None, ObjectTypes::default());
        Self::within(source, &environment.for_stored_expressions(), expected).0
    }

    fn within(
        source: &str,
        environment: &cel::Environment,
        expected: ResultType,
    ) -> (Self, Option<cel::Type>) {
        let (program, kind) = match language::compile(source, environment, expected) {
            Ok((program, kind)) => (Ok(program), Some(kind)),
            Err(why) => (Err(why), None),
        };
        (Self { source: source.to_owned(), program }, kind)
    }

    /// The compile error, if any.
    pub fn fault(&self) -> Option<&str> {
        self.program.as_ref().err().map(String::as_str)
    }
}

/// The variables of a policy, and the environment in which its expressions are compiled.
#[derive(Default)]
pub struct Composition {
    variables: Vec<(String, Expression)>,
    /// Index by name. As upstream, the later of two variables with the same name wins.
    places: BTreeMap<String, usize>,
    types: Variables,
    params: bool,
}

impl Composition {
    /// Compiles `spec.variables`. Each variable may refer to earlier ones.
    pub fn compile(variables: &[Value], params: bool) -> Self {
        let mut this = Self { params, ..Self::default() };
        for variable in variables {
            let text = |field: &str| variable[field].as_str().unwrap_or_default();
            let (expression, kind) = Expression::within(
                text("expression"),
                &this.environment(OptionalDeclarations { params, authorizer: true, mutation: false }),
                ResultType::Anything,
            );
            this.types.add(text("name"), kind.as_ref());
            this.places.insert(text("name").to_owned(), this.variables.len());
            this.variables.push((text("name").to_owned(), expression));
        }
        this
    }

    fn environment(&self, declared: OptionalDeclarations) -> cel::Environment {
        language::environment(declared, Some(&self.types), ObjectTypes::default()).for_stored_expressions()
    }

    /// Compiles an expression that may refer to the variables. `declared` controls `mutation` and
    /// `authorizer`.
    pub fn expression(
        &self,
        source: &str,
        declared: OptionalDeclarations,
        expected: ResultType,
    ) -> Expression {
        let declared = OptionalDeclarations { params: self.params, ..declared };
        Expression::within(source, &self.environment(declared), expected).0
    }
}

/// A request as expressions see it, in the version in which it matched.
#[derive(Clone, Copy)]
pub struct Input<'a> {
    /// `Null` on delete.
    pub object: &'a Value,
    /// `Null` on create and connect.
    pub old: &'a Value,
    /// The stored Namespace; `Null` for cluster-scoped objects and in match conditions.
    pub namespace: &'a Value,
    pub request: &'a Request<'a>,
    /// `Null` if the binding has no parameters.
    pub params: &'a Value,
    /// The `authorizer` variable; `None` where expressions may not use it.
    pub authorizer: Option<&'a ExpressionAuthorizer<'a>>,
}

/// The `request` variable, built lazily when an expression reads it.
pub struct Request<'a> {
    pub attributes: &'a AdmissionAttributes<'a>,
    /// The kind in the request, and the kind that matched.
    pub requested_kind: GroupVersionKind,
    pub kind: GroupVersionKind,
    pub resource: GroupVersionResource,
    described: OnceLock<Value>,
}

impl<'a> Request<'a> {
    pub fn new(
        attributes: &'a AdmissionAttributes<'a>,
        requested_kind: GroupVersionKind,
        kind: GroupVersionKind,
        resource: GroupVersionResource,
    ) -> Self {
        Self { attributes, requested_kind, kind, resource, described: OnceLock::new() }
    }

    /// An `AdmissionRequest` without `uid` and objects.
    pub fn describe(&self) -> Value {
        let a = self.attributes;
        let kind =
            |it: &GroupVersionKind| json!({"group": *it.group, "version": *it.version, "kind": *it.kind});
        let mut user = JsonMap::new();
        for (key, value) in [("username", &a.user.name), ("uid", &a.user.uid)] {
            if !value.is_empty() {
                user.insert(key.into(), value.as_str().into());
            }
        }
        if !a.user.groups.is_empty() {
            user.insert("groups".into(), a.user.groups.clone().into());
        }
        if !a.user.extra.is_empty() {
            user.insert("extra".into(), json!(a.user.extra));
        }
        let mut all = json!({
            "kind": kind(&self.kind),
            "resource": {"group": *self.resource.group, "version": *self.resource.version,
                "resource": *self.resource.resource},
            "requestKind": kind(&self.requested_kind),
            "requestResource": {"group": a.group, "version": a.version, "resource": a.resource},
            "operation": match a.operation {
                Operation::Create => "CREATE",
                Operation::Update => "UPDATE",
                Operation::Delete => "DELETE",
                Operation::Connect => "CONNECT",
            },
            "userInfo": user,
            "dryRun": a.dry_run,
            "options": a.options.describe(a.operation),
        });
        for (key, value) in [
            ("subResource", a.subresource),
            ("requestSubResource", a.subresource),
            ("name", a.name),
            ("namespace", super::matching::Request::of(a).namespace),
        ] {
            if !value.is_empty() {
                all[key] = value.into();
            }
        }
        all
    }

    fn described(&self) -> &Value {
        self.described.get_or_init(|| self.describe())
    }
}

impl Lookup for Request<'_> {
    fn get(&self, name: &str) -> Option<cel::Result<Cel<'_>>> {
        self.described().get(name).map(|value| Ok(Cel::json(value)))
    }

    fn names(&self) -> Vec<&str> {
        self.described()
            .as_object()
            .map(|all| all.keys().map(|key| key.as_str()).collect())
            .unwrap_or_default()
    }
}

/// Performs the authorization checks of expressions.
pub struct ExpressionAuthorizer<'a> {
    pub user: &'a UserInfo,
    pub decide: &'a (dyn Fn(&UserInfo, &authorization::Attributes<'_>) -> Decision + Send + Sync),
}

impl authz::Authorizer for ExpressionAuthorizer<'_> {
    fn decide(&self, check: &Check) -> Option<authz::Decision> {
        let account;
        let user = match &check.asker {
            CheckPrincipal::Requester => self.user,
            CheckPrincipal::ServiceAccount { namespace, name } => {
                let group = format!("system:serviceaccounts:{namespace}");
                account = UserInfo::new(
                    format!("system:serviceaccount:{namespace}:{name}"),
                    &["system:serviceaccounts", &group, "system:authenticated"],
                );
                &account
            }
        };
        let attributes = match &check.attributes {
            Attributes::Path(path) => {
                authorization::Attributes { verb: &check.verb, path, ..authorization::Attributes::default() }
            }
            Attributes::Resource(it) => authorization::Attributes {
                is_resource: true,
                verb: &check.verb,
                group: &it.group,
                version: "*",
                resource: &it.resource,
                subresource: &it.subresource,
                namespace: &it.namespace,
                name: &it.name,
                path: "",
                field_selector: &it.field_selector,
                label_selector: &it.label_selector,
            },
        };
        let decision = (self.decide)(user, &attributes);
        Some(authz::Decision {
            allowed: decision.is_allowed(),
            reason: decision.reason().to_string(),
            error: decision.reason().failure().map(str::to_owned),
        })
    }
}

/// The error that stops all evaluation of a policy when its cost budget is exhausted.
pub const OUT_OF_BUDGET: &str =
    "validation failed due to running out of cost budget, no further validation rules will be run";

/// The evaluation of one request by expressions that share a cost budget and variable values.
pub struct Session<'a, 'e: 'a> {
    values: &'a [Option<Cel<'a>>],
    lazy: &'a LazyVariables<'a>,
    expressions: std::marker::PhantomData<&'e Expression>,
}

impl<'a, 'e: 'a> Session<'a, 'e> {
    /// Evaluates an expression. The inner error is the expression's own, in upstream's wording.
    ///
    /// # Errors
    /// [`OUT_OF_BUDGET`].
    pub fn evaluate(
        &self,
        expression: &'e Expression,
        budget: &mut u64,
    ) -> Result<Result<Cel<'a>, String>, &'static str> {
        let program = match &expression.program {
            Ok(program) => program,
            Err(why) => return Ok(Err(format!("compilation error: {why}"))),
        };
        let outcome = program.evaluate_with(self.values, cel::cost::PER_CALL_LIMIT, &self.lazy.allowance);
        for cost in [self.lazy.spent.swap(0, Ordering::Relaxed), outcome.cost] {
            *budget = budget.checked_sub(cost).ok_or(OUT_OF_BUDGET)?;
        }
        Ok(outcome
            .value
            .map_err(|why| format!("expression '{}' resulted in error: {why}", expression.source)))
    }
}

/// Runs an evaluation session for a request. A policy passes its `composition`.
pub fn look<'e, T>(
    input: &Input<'_>,
    composition: Option<&Composition>,
    look: impl for<'s> FnOnce(&Session<'s, 'e>) -> T,
) -> T {
    let variables = composition.map_or(&[][..], |all| &all.variables);
    let lazy = LazyVariables {
        variables,
        places: composition.map(|all| &all.places),
        allowance: Allowance::default(),
        found: variables.iter().map(|_| OnceLock::new()).collect(),
        values: OnceLock::new(),
        spent: AtomicU64::new(0),
        begun: Mutex::default(),
    };
    let handle = VariablesHandle(&lazy);
    let mut values = Vec::with_capacity(8);
    values.push(Some(Cel::json(input.object)));
    values.push(Some(Cel::json(input.old)));
    values.push(Some(Cel::json(input.namespace)));
    values.push(Some(Cel::Map(Map::Lazy(input.request))));
    if composition.is_some() {
        values.push(Some(Cel::Map(Map::Lazy(&handle))));
    }
    if composition.is_some_and(|all| all.params) {
        values.push(Some(Cel::json(input.params)));
    }
    if let Some(authorizer) = input.authorizer {
        let a = input.request.attributes;
        let resource = authz::Resource {
            group: a.group.to_owned(),
            resource: a.resource.to_owned(),
            subresource: a.subresource.to_owned(),
            namespace: a.namespace.to_owned(),
            name: a.name.to_owned(),
            ..authz::Resource::default()
        };
        values.push(Some(authz::authorizer(authorizer)));
        values.push(Some(authz::request_resource(authorizer, resource)));
    }
    let _ = lazy.values.set(&values);
    look(&Session { values: &values, lazy: &lazy, expressions: std::marker::PhantomData })
}

/// Policy variables, each evaluated once, on first use.
struct LazyVariables<'a> {
    variables: &'a [(String, Expression)],
    places: Option<&'a BTreeMap<String, usize>>,
    allowance: Allowance,
    found: Vec<OnceLock<cel::Result<Cel<'a>>>>,
    values: OnceLock<&'a [Option<Cel<'a>>]>,
    /// The cost of variables that is not yet charged to the budget.
    spent: AtomicU64,
    /// The stack of variables that are being evaluated.
    begun: Mutex<Vec<usize>>,
}

/// Maximum number of nested variable evaluations.
const MAX_CHAIN_LENGTH: usize = 64;
/// Maximum combined expression depth of nested variables.
const MAX_CHAIN_DEPTH: usize = 1024;

struct VariablesHandle<'a>(&'a LazyVariables<'a>);

impl<'a> LazyVariables<'a> {
    /// Whether evaluating one more variable stays within the nesting limits.
    fn has_room(&self, begun: &[usize], next: usize) -> bool {
        let height = |at: usize| self.variables[at].1.program.as_ref().map_or(0, Program::height);
        let below: usize = begun.iter().map(|at| height(*at)).sum();
        begun.is_empty() || begun.len() < MAX_CHAIN_LENGTH && below + height(next) <= MAX_CHAIN_DEPTH
    }

    fn get(&'a self, name: &str) -> Option<cel::Result<Cel<'a>>> {
        let at = *self.places?.get(name)?;
        let (_, expression) = self.variables.get(at)?;
        let begun = || self.begun.lock().unwrap_or_else(PoisonError::into_inner);
        let found = self.found.get(at)?;
        // Variables are charged only when the expression finishes, and it can refer to thousands.
        if self.spent.load(Ordering::Relaxed) > POLICY_BUDGET {
            return Some(Err(cel::Error::CostExceeded));
        }
        // A variable can refer to itself through `dyn(variables)`.
        if found.get().is_none()
            && Some(begun()).is_some_and(|all| !self.has_room(&all, at) || all.contains(&at))
        {
            return Some(Err(cel::Error::new(format!(
                "composited variable {name:?} refers to itself, or to a chain of variables that is too long"
            ))));
        }
        let found = found.get_or_init(|| {
            let program = match &expression.program {
                Ok(program) => program,
                Err(why) => {
                    return Err(cel::Error::new(format!(
                        "composited variable {name:?} fails to compile: {why}"
                    )));
                }
            };
            let values = self.values.get().copied().unwrap_or_default();
            begun().push(at);
            let outcome = program.evaluate_with(values, cel::cost::PER_CALL_LIMIT, &self.allowance);
            begun().pop();
            self.spent.fetch_add(outcome.cost, Ordering::Relaxed);
            outcome.value.map_err(|why| {
                cel::Error::new(format!("composited variable {name:?} fails to evaluate: {why}"))
            })
        });
        Some(found.clone())
    }
}

impl Lookup for VariablesHandle<'_> {
    fn get(&self, name: &str) -> Option<cel::Result<Cel<'_>>> {
        self.0.get(name)
    }

    fn names(&self) -> Vec<&str> {
        self.0.variables.iter().map(|(name, _)| name.as_str()).collect()
    }

    fn evaluates(&self) -> bool {
        true
    }
}

/// `matchConditions`: expressions that must all be true for a webhook or a policy to be invoked.
#[derive(Default)]
pub struct MatchConditions {
    conditions: Vec<Expression>,
}

impl MatchConditions {
    /// Compiles a webhook's conditions.
    pub fn of_webhook(conditions: &[Value]) -> Self {
        let declared = OptionalDeclarations { authorizer: true, ..OptionalDeclarations::default() };
        Self::read(conditions, |source| Expression::compile(source, declared, ResultType::Bool))
    }

    /// Compiles a policy's conditions, with its variables.
    pub fn of_policy(conditions: &[Value], composition: &Composition) -> Self {
        let declared = OptionalDeclarations { authorizer: true, ..OptionalDeclarations::default() };
        Self::read(conditions, |source| composition.expression(source, declared, ResultType::Bool))
    }

    fn read(conditions: &[Value], compile: impl Fn(&str) -> Expression) -> Self {
        let sources = conditions.iter().map(|one| one["expression"].as_str().unwrap_or_default());
        Self { conditions: sources.map(compile).collect() }
    }

    pub fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    /// Whether all conditions are true. A false condition wins over a failed one. A failed condition is an
    /// error if `fail` (the failure policy) is set, and counts as false otherwise. Conditions do not see the
    /// namespace.
    ///
    /// # Errors
    /// The errors of the failed conditions.
    pub fn hold(
        &self,
        input: &Input<'_>,
        composition: Option<&Composition>,
        fail: bool,
    ) -> Result<bool, String> {
        if self.conditions.is_empty() {
            return Ok(true);
        }
        let input = Input { namespace: &Value::Null, ..*input };
        let mut budget = MATCH_CONDITIONS_BUDGET;
        let outcome = look(&input, composition, |session| {
            let (mut errors, mut refused) = (Vec::new(), false);
            for condition in &self.conditions {
                match session.evaluate(condition, &mut budget) {
                    Ok(Ok(value)) => refused |= value.as_bool() == Some(false),
                    Ok(Err(why)) => errors.push(why),
                    Err(spent) => return Err(vec![spent.to_owned()]),
                }
            }
            if refused || errors.is_empty() { Ok(!refused) } else { Err(errors) }
        });
        match outcome {
            Ok(hold) => Ok(hold),
            Err(_) if !fail => Ok(false),
            Err(mut errors) => {
                let mut seen = std::collections::BTreeSet::new();
                errors.retain(|why| seen.insert(why.clone()));
                Err(if errors.len() == 1 { errors.concat() } else { format!("[{}]", errors.join(", ")) })
            }
        }
    }
}

/// The value as a string, if it is one.
pub fn text<'v>(value: &'v Cel<'_>) -> Option<&'v str> {
    match value {
        Cel::String(Text::Borrowed(text)) => Some(text),
        Cel::String(Text::Shared(text)) => Some(text),
        _ => None,
    }
}
