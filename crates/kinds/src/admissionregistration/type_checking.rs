//! Type-checks a policy's expressions against the kinds that it matches (upstream's
//! `plugin/policy/validating/typechecking.go`). The results are only warnings, because evaluation is dynamic.
//!
//! Built-in kinds are known here. For the others, [`external_group_versions`] lists their groups and versions, and the
//! caller supplies their schemas.

mod external_schemas;

use std::collections::BTreeSet;
use std::sync::Arc;

use apimachinery::field::Path;
use apimachinery::gvk::{self, GroupVersionKind};
use apimachinery::schema::{Schema, Shape, TypeId};
use cel::DeclType;
use ordered::CollectOrdered;
use tree::{Map, Value, json};

use super::expression::{ObjectTypes, Variables, environment};
use super::parts::WITH_AUTHORIZER;
use crate::check::{items, present, text};
use crate::meta::texts;
pub use external_schemas::{ExternalGroupVersion, ExternalSchemas};

/// The maximum number of kinds that one policy is checked against.
const MAX_KINDS: usize = 10;

/// An expression that does not type-check against a matched kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Warning {
    /// `spec.validations[0].expression`
    pub field_ref: String,
    pub warning: String,
}

/// The groups and versions, other than built-in ones, that a policy matches or takes its parameters from.
pub fn external_group_versions(policy: &Value) -> BTreeSet<(String, String)> {
    let spec = &policy["spec"];
    let mut found = BTreeSet::new();
    named(spec, |group, version, plural| {
        if api::resource(group, version, plural).is_none() {
            found.insert((group.to_owned(), version.to_owned()));
        }
        true
    });
    if let Some(kind) = param_kind(spec)
        && api::object_type(&kind.group, &kind.version, &kind.kind).is_none()
    {
        found.insert((kind.group.to_string(), kind.version.to_string()));
    }
    found
}

fn param_kind(spec: &Value) -> Option<GroupVersionKind> {
    let kind = present(spec, "paramKind")?;
    let (group, version) = gvk::split(text(kind, "apiVersion")).ok()?;
    Some(GroupVersionKind::new(group.to_owned(), version.to_owned(), text(kind, "kind").to_owned()))
}

/// The warnings for a ValidatingAdmissionPolicy's validations and their message expressions. Kinds that are
/// neither built in nor in `others` are skipped.
pub fn warnings(policy: &Value, others: &ExternalSchemas) -> Vec<Warning> {
    let spec = &policy["spec"];
    let param_kind = param_kind(spec);
    let params = param_kind.as_ref().and_then(|kind| declared(kind, others));
    let kinds: Vec<(GroupVersionKind, cel::Environment)> = kinds(spec, others)
        .into_iter()
        .filter_map(|kind| {
            let object = declared(&kind, others)?;
            let typed = ObjectTypes { object: Some(&object), params: params.as_ref() };
            Some((kind, composed(spec, typed, param_kind.is_some())))
        })
        .collect();
    let check = |source: &str| -> String {
        let found = kinds.iter().filter_map(|(kind, within)| {
            let why = cel::compile(source, within).err()?;
            Some(format!("{}/{}, Kind={}: {why}\n", kind.group, kind.version, kind.kind))
        });
        found.collect::<Vec<String>>().join("\n")
    };
    let path = Path::new("spec");
    let list = path.child("validations");
    let mut found = Vec::new();
    for (index, validation) in items(spec, "validations").iter().enumerate() {
        for field in ["expression", "messageExpression"] {
            let source = text(validation, field);
            if field == "messageExpression" && source.is_empty() {
                continue;
            }
            let warning = check(source);
            if !warning.is_empty() {
                let field_ref = list.index(index).child(field).to_string();
                found.push(Warning { field_ref, warning });
            }
        }
    }
    found
}

/// The environment of a policy's expressions, including its variables, for objects of these types.
fn composed(spec: &Value, typed: ObjectTypes<'_>, params: bool) -> cel::Environment {
    let declared = super::expression::OptionalDeclarations { params, ..WITH_AUTHORIZER };
    let mut variables = Variables::default();
    for variable in items(spec, "variables") {
        let compiled =
            cel::compile(text(variable, "expression"), &environment(declared, Some(&variables), typed));
        variables.add(text(variable, "name"), compiled.ok().as_ref().map(cel::CompiledExpression::result));
    }
    environment(declared, Some(&variables), typed)
}

/// Calls `next` with each group, version and plural that a policy's rules name explicitly, rule by rule.
/// `next` returns whether to continue with the current rule.
fn named(spec: &Value, mut next: impl FnMut(&str, &str, &str) -> bool) {
    for rule in items(&spec["matchConstraints"], "resourceRules") {
        let sorted = |field: &str| texts(rule, field).collect_set();
        let (groups, versions) = (sorted("apiGroups"), sorted("apiVersions"));
        if groups.iter().chain(&versions).any(|name| name.contains('*')) {
            continue;
        }
        let plurals: BTreeSet<&str> =
            sorted("resources").into_iter().filter(|plural| !plural.contains(['*', '/'])).collect_set();
        let all = groups.iter().flat_map(|group| versions.iter().map(move |version| (group, version)));
        let mut all =
            all.flat_map(|(group, version)| plurals.iter().map(move |plural| (group, version, plural)));
        if !all.all(|(group, version, plural)| next(group, version, plural)) {
            return;
        }
    }
}

/// The kinds that the policy's rules name, in order.
fn kinds(spec: &Value, others: &ExternalSchemas) -> Vec<GroupVersionKind> {
    let mut found = BTreeSet::new();
    named(spec, |group, version, plural| {
        let of = (group.to_owned(), version.to_owned());
        let kind = match api::resource(group, version, plural) {
            Some(resource) => Some(&*resource.kind),
            None => others.get(&of).and_then(|described| described.kind(plural)),
        };
        found.extend(kind.map(|kind| (of.0, of.1, kind.to_owned())));
        found.len() < MAX_KINDS
    });
    found.into_iter().map(|(group, version, kind)| GroupVersionKind::new(group, version, kind)).collect()
}

/// The type of a kind's objects.
fn declared(kind: &GroupVersionKind, others: &ExternalSchemas) -> Option<Arc<DeclType>> {
    let schema = match api::object_type(&kind.group, &kind.version, &kind.kind) {
        Some(ty) => message(api::schema(), ty, &mut Vec::new()),
        None => others.get(&(kind.group.to_string(), kind.version.to_string()))?.schema(kind)?,
    };
    Some(Arc::new(DeclType::from_schema(&schema, true)?.named(&kind.kind)))
}

/// The OpenAPI schema of a type, with references inlined. Recursion is cut off.
fn message(schema: &Schema, ty: TypeId, above: &mut Vec<TypeId>) -> Value {
    if above.contains(&ty) {
        return json!({"type": "object"});
    }
    above.push(ty);
    let properties: Map = schema[ty]
        .fields
        .iter()
        .map(|field| (field.name.to_string(), shape(schema, &field.shape, above)))
        .collect();
    above.pop();
    json!({"type": "object", "properties": properties})
}

fn shape(schema: &Schema, shape_of: &Shape, above: &mut Vec<TypeId>) -> Value {
    match shape_of {
        Shape::String | Shape::Duration => json!({"type": "string"}),
        Shape::Bool => json!({"type": "boolean"}),
        Shape::Int32 | Shape::Int64 => json!({"type": "integer"}),
        Shape::Double => json!({"type": "number"}),
        Shape::Bytes => json!({"type": "string", "format": "byte"}),
        Shape::Time | Shape::MicroTime => json!({"type": "string", "format": "date-time"}),
        Shape::IntOrString => json!({"x-kubernetes-int-or-string": true}),
        Shape::FieldsV1 | Shape::RawExtension => json!({"type": "object"}),
        // A union of types, which an expression cannot use.
        Shape::Quantity
        | Shape::Json
        | Shape::SchemaOrBool(_)
        | Shape::SchemaOrArray(_)
        | Shape::SchemaOrStrings(_) => json!({}),
        Shape::Message(id) => message(schema, *id, above),
        Shape::List(list) => json!({"type": "array", "items": shape(schema, &list.element, above)}),
        Shape::Map(map) => {
            json!({"type": "object", "additionalProperties": shape(schema, &map.value, above)})
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rows of upstream's `typechecking_test.go`.
    #[test]
    fn policies() {
        let rule = |group: &str, version: &str, plural: &str| json!({"operations": ["*"], "apiGroups": [group], "apiVersions": [version], "resources": [plural]});
        let text = json!({"type": "string"});
        let properties = json!({"kind": text, "apiVersion": text, "metadata": {"allOf": [{"$ref": "#/components/schemas/Meta"}]}, "spec": {"type": "object",
            "properties": {"replicas": {"type": "integer"}, "at": {"type": "string", "format": "date-time"}}}});
        let schema = json!({"type": "object", "properties": properties,
            "x-kubernetes-group-version-kind": [{"group": "example.com", "version": "v1", "kind": "CronTab"}]});
        let meta = json!({"type": "object", "properties": {"name": {"type": "string"}, "generateName": {"type": "string"},
            "labels": {"type": "object", "additionalProperties": {"type": "string"}}}});
        let crontabs = ExternalGroupVersion::new(
            &json!({"resources": [{"name": "crontabs", "kind": "CronTab"}, {"name": "crontabs/status", "kind": "CronTab"}]}),
            json!({"components": {"schemas": {"CronTab": schema, "Meta": meta}}}),
        );
        let crontabs = ExternalSchemas::from([(("example.com".to_owned(), "v1".to_owned()), crontabs)]);
        let check = |rules: Value, mut spec: Value, expect: &[(&str, &str)]| {
            spec["matchConstraints"] = json!({"resourceRules": rules});
            let found = warnings(&json!({"spec": spec}), &crontabs);
            let found: Vec<(String, String)> = found
                .iter()
                .map(|it| (it.field_ref.clone(), it.warning.lines().next().unwrap_or_default().to_owned()))
                .collect();
            let expect: Vec<(String, String)> =
                expect.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect();
            assert_eq!(found, expect, "{spec}");
        };
        let one = |source: &str| json!({"validations": [{"expression": source}]});
        let deployments = || json!([rule("apps", "v1", "deployments")]);
        let first = "spec.validations[0].expression";
        check(deployments(), one("object.spec.replicas > 1"), &[]);
        check(
            deployments(),
            one("object.spec.replicas > '1'"),
            &[(
                first,
                "apps/v1, Kind=Deployment: ERROR: <input>:1:22: found no matching overload for '_>_' applied to '(int, \
                 string)'",
            )],
        );
        check(
            deployments(),
            one(
                "object.spec.replicsa > 1 && object.metadata.creationTimestamp < timestamp('2020-01-01T00:00:00Z')",
            ),
            &[(first, "apps/v1, Kind=Deployment: ERROR: <input>:1:12: undefined field 'replicsa'")],
        );
        check(
            deployments(),
            one(
                "object.spec.template.spec.containers.all(c, c.image.startsWith('x') && c.ports.all(p, p.hostPort == 0))",
            ),
            &[],
        );
        check(json!([rule("*", "v1", "deployments")]), one("object.foo"), &[]);
        check(json!([rule("apps", "v1", "deployments/scale")]), one("object.foo"), &[]);
        check(json!([rule("example.com", "v1", "foos")]), one("object.foo"), &[]);
        check(
            json!([rule("apps", "v1", "deployments"), rule("", "v1", "configmaps")]),
            json!({"validations": [{"expression": "has(object.data)", "messageExpression": "string(object.data)"}]}),
            &[
                (first, "apps/v1, Kind=Deployment: ERROR: <input>:1:4: undefined field 'data'"),
                (
                    "spec.validations[0].messageExpression",
                    "/v1, Kind=ConfigMap: ERROR: <input>:1:7: found no matching overload for 'string' applied to \
                     '(map(string, string))'",
                ),
            ],
        );
        check(
            deployments(),
            json!({"paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
                "variables": [{"name": "n", "expression": "object.spec.replicas"}],
                "validations": [{"expression": "variables.n == params.data.x"}]}),
            &[(
                first,
                "apps/v1, Kind=Deployment: ERROR: <input>:1:13: found no matching overload for '_==_' applied to '(int, \
                 string)'",
            )],
        );
        // Upstream's "should type check a CRD", and cases that it does not cover.
        let crontabs = || json!([rule("example.com", "v1", "crontabs")]);
        check(crontabs(), one("object.spec.replicas > 1 && object.metadata.labels['a'] == 'b'"), &[]);
        check(
            crontabs(),
            json!({"validations": [{"expression": "object.spec.replicas > '1'"}, {"expression": "object.spec.maxRetries < 10"}]}),
            &[
                (
                    first,
                    "example.com/v1, Kind=CronTab: ERROR: <input>:1:22: found no matching overload for '_>_' applied to \
                     '(int, string)'",
                ),
                (
                    "spec.validations[1].expression",
                    "example.com/v1, Kind=CronTab: ERROR: <input>:1:12: undefined field 'maxRetries'",
                ),
            ],
        );
        check(
            deployments(),
            json!({"paramKind": {"apiVersion": "example.com/v1", "kind": "CronTab"},
                "validations": [{"expression": "object.spec.replicas == params.spec.at"}]}),
            &[(
                first,
                "apps/v1, Kind=Deployment: ERROR: <input>:1:22: found no matching overload for '_==_' applied to '(int, \
                 timestamp)'",
            )],
        );
        // A recursive kind.
        check(
            json!([rule("apiextensions.k8s.io", "v1", "customresourcedefinitions")]),
            one("object.spec.versions.all(v, v.schema.openAPIV3Schema.type == 'object')"),
            &[],
        );
    }
}
