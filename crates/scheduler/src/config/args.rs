//! Plugin arguments: upstream's fields and their validation.

use std::collections::BTreeSet;

use api::core::v1::{NodeAffinity, TopologySpreadConstraint};
use api::feature_gates::Gates;
use apimachinery::field::{Error, ErrorList, Path};
use apimachinery::labels::validate_label_name;
use apimachinery::time::parse_duration;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tree::Value;

use super::VERSION;

/// The arguments without `apiVersion`, `kind` and empty fields.
pub(super) fn stripped(args: &Value) -> Value {
    match args {
        Value::Object(fields) => {
            let field_is =
                |value: &Value| !value.is_null() && value.as_array().is_none_or(|list| !list.is_empty());
            let head = |name: &str| matches!(name, "apiVersion" | "kind");
            let fields = fields.iter().filter(|(name, value)| field_is(value) && !head(name));
            fields.map(|(name, value)| (name.clone(), within(value))).collect()
        }
        other => other.clone(),
    }
}

/// Strips nested values, where `kind` is an ordinary field.
fn within(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.iter().filter(|(_, value)| !value.is_null());
            fields.map(|(name, value)| (name.clone(), within(value))).collect()
        }
        Value::Array(list) => list.iter().map(within).collect(),
        other => other.clone(),
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct DefaultPreemption {
    min_candidate_nodes_percentage: i32,
    min_candidate_nodes_absolute: i32,
}

impl Default for DefaultPreemption {
    fn default() -> Self {
        DefaultPreemption { min_candidate_nodes_percentage: 10, min_candidate_nodes_absolute: 100 }
    }
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct InterPodAffinity {
    hard_pod_affinity_weight: Option<i32>,
    #[serde(rename = "ignorePreferredTermsOfExistingPods")]
    _ignore: bool,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct NodeAffinityArgs {
    added_affinity: Option<NodeAffinity>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct PodTopologySpread {
    default_constraints: Vec<TopologySpreadConstraint>,
    defaulting_type: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct NodeResourcesFit {
    ignored_resources: Vec<String>,
    ignored_resource_groups: Vec<String>,
    scoring_strategy: Option<ScoringStrategy>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct ScoringStrategy {
    #[serde(rename = "type")]
    kind: String,
    resources: Vec<ResourceSpec>,
    requested_to_capacity_ratio: Option<Ratio>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Ratio {
    shape: Vec<ShapePoint>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct ShapePoint {
    utilization: i32,
    score: i32,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct NodeResourcesBalancedAllocation {
    resources: Vec<ResourceSpec>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ResourceSpec {
    name: String,
    #[serde(default)]
    weight: i64,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct VolumeBinding {
    bind_timeout_seconds: i64,
    shape: Option<Vec<ShapePoint>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct DynamicResources {
    filter_timeout: Option<String>,
    binding_timeout: Option<String>,
}

/// Validates the arguments of a plugin. They are ignored for plugins that take none.
pub(super) fn validate(plugin: &str, args: &Value, gates: &Gates, path: &Path<'_>, errors: &mut ErrorList) {
    let head = |field: &str, expected: &str| args.get(field).is_none_or(|given| given == expected);
    let validate: fn(&Value, &Path<'_>, &mut ErrorList) -> Result<(), serde_json::Error> = match plugin {
        "DefaultPreemption" => {
            |args, path, errors| read(args).map(|args| default_preemption(&args, path, errors))
        }
        "DynamicResources" => {
            |args, path, errors| read(args).map(|args| dynamic_resources(&args, path, errors))
        }
        "InterPodAffinity" => {
            |args, path, errors| read(args).map(|args| inter_pod_affinity(&args, path, errors))
        }
        "NodeAffinity" => |args, path, errors| read(args).map(|args| node_affinity(&args, path, errors)),
        "NodeResourcesBalancedAllocation" => {
            |args, path, errors| read(args).map(|args| balanced(&args, path, errors))
        }
        "NodeResourcesFit" => |args, path, errors| read(args).map(|args| fit(&args, path, errors)),
        "PodTopologySpread" => |args, path, errors| read(args).map(|args| spread(&args, path, errors)),
        "VolumeBinding" if gates.enabled("StorageCapacityScoring") => {
            |args, path, errors| read(args).map(|args| volume_binding(&args, shape, path, errors))
        }
        "VolumeBinding" => {
            |args, path, errors| read(args).map(|args| volume_binding(&args, gated_shape, path, errors))
        }
        _ => return,
    };
    let kind = format!("{plugin}Args");
    if !head("apiVersion", VERSION) || !head("kind", &kind) {
        errors.push(Error::invalid(path, args.clone(), "has to match plugin args"));
    } else if let Err(error) = validate(args, path, errors) {
        errors.push(Error::invalid(
            path,
            args.clone(),
            format!("decoding args for plugin {plugin}: {error}"),
        ));
    }
}

fn read<T: DeserializeOwned + Default>(args: &Value) -> Result<T, serde_json::Error> {
    if args.is_null() { Ok(T::default()) } else { tree::from_value(stripped(args)) }
}

fn default_preemption(args: &DefaultPreemption, path: &Path<'_>, errors: &mut ErrorList) {
    let (percentage, absolute) = (args.min_candidate_nodes_percentage, args.min_candidate_nodes_absolute);
    let percentage_path = path.child("minCandidateNodesPercentage");
    let absolute_path = path.child("minCandidateNodesAbsolute");
    if !(0..=100).contains(&percentage) {
        errors.push(Error::invalid(&percentage_path, percentage, "not in valid range [0, 100]"));
    }
    if absolute < 0 {
        errors.push(Error::invalid(&absolute_path, absolute, "not in valid range [0, inf)"));
    }
    if percentage == 0 && absolute == 0 {
        let why = |other: &str| format!("cannot be zero at the same time as {other}");
        errors.push(Error::invalid(&percentage_path, 0, why("minCandidateNodesAbsolute")));
        errors.push(Error::invalid(&absolute_path, 0, why("minCandidateNodesPercentage")));
    }
}

fn dynamic_resources(args: &DynamicResources, path: &Path<'_>, errors: &mut ErrorList) {
    let fields = [
        ("filterTimeout", &args.filter_timeout, 0, "must be zero or positive"),
        ("bindingTimeout", &args.binding_timeout, 1_000_000_000, "must be at least 1 second"),
    ];
    for (name, given, least, why) in fields {
        let Some(text) = given else { continue };
        match parse_duration(text) {
            Ok(nanos) if nanos >= least => {}
            Ok(_) => errors.push(Error::invalid(&path.child(name), text.as_str(), why)),
            Err(error) => errors.push(Error::invalid(&path.child(name), text.as_str(), error.to_string())),
        }
    }
}

fn inter_pod_affinity(args: &InterPodAffinity, path: &Path<'_>, errors: &mut ErrorList) {
    if let Some(weight) = args.hard_pod_affinity_weight.filter(|weight| !(0..=100).contains(weight)) {
        errors.push(Error::invalid(
            &path.child("hardPodAffinityWeight"),
            weight,
            "not in valid range [0, 100]",
        ));
    }
}

fn node_affinity(args: &NodeAffinityArgs, path: &Path<'_>, errors: &mut ErrorList) {
    const OPERATORS: [&str; 6] = ["In", "NotIn", "Exists", "DoesNotExist", "Gt", "Lt"];
    let Some(affinity) = &args.added_affinity else { return };
    let required = affinity.required_during_scheduling_ignored_during_execution.iter();
    let preferred = affinity.preferred_during_scheduling_ignored_during_execution.iter().flatten();
    let terms = required.flat_map(|required| &required.node_selector_terms);
    let terms = terms.chain(preferred.map(|preferred| &preferred.preference));
    let path = path.child("addedAffinity");
    for expression in terms.flat_map(|term| term.match_expressions.iter().flatten()) {
        if !OPERATORS.contains(&expression.operator.as_str()) {
            let operator = expression.operator.as_str();
            errors.push(Error::not_supported(&path.child("operator"), operator, OPERATORS));
        }
        errors.extend(validate_label_name(&expression.key, &path.child("key")));
    }
}

fn spread(args: &PodTopologySpread, path: &Path<'_>, errors: &mut ErrorList) {
    const ACTIONS: [&str; 2] = ["DoNotSchedule", "ScheduleAnyway"];
    let constraints = &args.default_constraints;
    let kind = args.defaulting_type.as_deref().unwrap_or("System");
    let kind_path = path.child("defaultingType");
    if !matches!(kind, "System" | "List") {
        errors.push(Error::not_supported(&kind_path, kind, ["System", "List"]));
    } else if kind == "System" && !constraints.is_empty() {
        errors.push(Error::invalid(&kind_path, kind, "when .defaultConstraints are not empty"));
    }
    let path = path.child("defaultConstraints");
    for (index, constraint) in constraints.iter().enumerate() {
        let path = path.index(index);
        if constraint.max_skew <= 0 {
            errors.push(Error::invalid(
                &path.child("maxSkew"),
                constraint.max_skew,
                "not in valid range (0, inf)",
            ));
        }
        let key = &path.child("topologyKey");
        match constraint.topology_key.as_str() {
            "" => errors.push(Error::required(key, "can not be empty")),
            name => errors.extend(validate_label_name(name, key)),
        }
        let action = &path.child("whenUnsatisfiable");
        match constraint.when_unsatisfiable.as_str() {
            "" => errors.push(Error::required(action, "can not be empty")),
            given if !ACTIONS.contains(&given) => errors.push(Error::not_supported(action, given, ACTIONS)),
            _ => {}
        }
        if constraint.label_selector.is_some() {
            let why = "constraint must not define a selector, as they deduced for each pod";
            errors.push(Error::forbidden(&path.child("labelSelector"), why));
        }
        let same = |other: &TopologySpreadConstraint| {
            other.topology_key == constraint.topology_key
                && other.when_unsatisfiable == constraint.when_unsatisfiable
        };
        if constraints[..index].iter().any(same) {
            let both = format!("{{{}, {}}}", constraint.topology_key, constraint.when_unsatisfiable);
            errors.push(Error::duplicate(&path, both));
        }
    }
}

fn balanced(args: &NodeResourcesBalancedAllocation, path: &Path<'_>, errors: &mut ErrorList) {
    let path = path.child("resources");
    let mut seen = BTreeSet::new();
    for (index, resource) in args.resources.iter().enumerate() {
        let path = path.index(index);
        if !seen.insert(&resource.name) {
            errors.push(Error::duplicate(&path.child("name"), resource.name.as_str()));
        }
        if !matches!(resource.weight, 0 | 1) {
            errors.push(Error::invalid(&path.child("weight"), resource.weight, "must be 1"));
        }
    }
}

fn fit(args: &NodeResourcesFit, path: &Path<'_>, errors: &mut ErrorList) {
    const TYPES: [&str; 3] = ["LeastAllocated", "MostAllocated", "RequestedToCapacityRatio"];
    let resources = path.child("ignoredResources");
    for (index, name) in args.ignored_resources.iter().enumerate() {
        errors.extend(validate_label_name(name, &resources.index(index)));
    }
    let groups = path.child("ignoredResourceGroups");
    for (index, group) in args.ignored_resource_groups.iter().enumerate() {
        if group.contains('/') {
            let why = "resource group name can't contain '/'";
            errors.push(Error::invalid(&groups.index(index), group.as_str(), why));
        }
        errors.extend(validate_label_name(group, &groups.index(index)));
    }
    let Some(strategy) = &args.scoring_strategy else { return };
    let path = path.child("scoringStrategy");
    let kind = strategy.kind.as_str();
    if !TYPES.contains(&kind) {
        errors.push(Error::not_supported(&path.child("type"), kind, TYPES));
    }
    let resources = path.child("resources");
    for (index, ResourceSpec { name, weight }) in strategy.resources.iter().enumerate() {
        if !(0..=100).contains(weight) {
            let why = format!("resource weight of {name} not in valid range (0, 100]");
            errors.push(Error::invalid(&resources.index(index).child("weight"), *weight, why));
        }
    }
    let path = path.child("requestedToCapacityRatio");
    match (kind, &strategy.requested_to_capacity_ratio) {
        ("RequestedToCapacityRatio", Some(ratio)) => shape(&ratio.shape, &path.child("shape"), errors),
        ("RequestedToCapacityRatio", None) => {
            errors.push(Error::required(&path, "must be specified when type is RequestedToCapacityRatio"));
        }
        (_, Some(_)) => {
            errors.push(Error::forbidden(&path, "must be nil when type is not RequestedToCapacityRatio"));
        }
        (_, None) => {}
    }
}

fn shape(points: &[ShapePoint], path: &Path<'_>, errors: &mut ErrorList) {
    if points.is_empty() {
        errors.push(Error::required(path, "at least one point must be specified"));
    }
    let falls = points.windows(2).position(|pair| pair[0].utilization >= pair[1].utilization);
    if let Some(index) = falls.map(|index| index + 1) {
        let why = "values must be sorted in increasing order";
        errors.push(Error::invalid(&path.index(index).child("utilization"), points[index].utilization, why));
    }
    for (index, point) in points.iter().enumerate() {
        let path = path.index(index);
        if !(0..=100).contains(&point.utilization) {
            let why = "not in valid range [0, 100]";
            errors.push(Error::invalid(&path.child("utilization"), point.utilization, why));
        }
        if !(0..=10).contains(&point.score) {
            errors.push(Error::invalid(&path.child("score"), point.score, "not in valid range [0, 10]"));
        }
    }
}

fn volume_binding(
    args: &VolumeBinding,
    validate_shape: fn(&[ShapePoint], &Path<'_>, &mut ErrorList),
    path: &Path<'_>,
    errors: &mut ErrorList,
) {
    if args.bind_timeout_seconds < 0 {
        let why = "invalid BindTimeoutSeconds, should not be a negative value";
        errors.push(Error::invalid(&path.child("bindTimeoutSeconds"), args.bind_timeout_seconds, why));
    }
    if let Some(points) = &args.shape {
        validate_shape(points, &path.child("shape"), errors);
    }
}

fn gated_shape(_points: &[ShapePoint], path: &Path<'_>, errors: &mut ErrorList) {
    let why = "unexpected field `shape`, remove it or turn on the feature gate StorageCapacityScoring";
    errors.push(Error::forbidden(path, why));
}
