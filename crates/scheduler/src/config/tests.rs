use tree::{Value, json};

use super::*;
use crate::framework::{self, Point};
use crate::trial::handle;

fn profile(plugins: &Value) -> Profile {
    tree::from_value(json!({"schedulerName": "s", "plugins": plugins})).unwrap()
}

/// The plugins at an extension point, with their score weights, or else the profile's error.
fn arranged(plugins: &Value, point: Point) -> String {
    let profile: framework::Profile = match arrange(&profile(plugins), &handle()) {
        Ok(profile) => profile,
        Err(error) => return error.to_string(),
    };
    let name = |(_, enabled): (usize, &framework::EnabledPlugin)| match point {
        Point::Score => format!("{}:{}", enabled.plugin.name(), enabled.weight),
        _ => enabled.plugin.name().to_owned(),
    };
    profile.slots(point).map(name).collect::<Vec<_>>().join(" ")
}

#[test]
fn plugins_of_a_profile() {
    let check = |plugins: Value, point: Point, expect: &str| {
        assert_eq!(arranged(&plugins, point), expect, "{plugins} at {point:?}");
    };
    let named = |names: &[&str]| -> Value { names.iter().map(|name| json!({ "name": name })).collect() };
    let off = |names: &[&str]| json!({"disabled": named(names)});
    let on = |names: &[&str]| json!({"enabled": named(names)});
    let scores = "TaintToleration:3 NodeAffinity:2 NodeResourcesFit:1 VolumeBinding:1 PodTopologySpread:2 \
                  InterPodAffinity:2 DynamicResources:2 NodeResourcesBalancedAllocation:1 ImageLocality:1";
    check(json!({}), Point::Score, scores);
    check(json!({"score": off(&["*"])}), Point::Score, "");
    check(json!({"score": off(&["*"])}), Point::Bind, "DefaultBinder");
    // Changing a weight keeps the order. Plugins named for the extension point come first.
    let weight = |weight: i32| json!({"enabled": [{"name": "ImageLocality", "weight": weight}]});
    check(json!({"multiPoint": weight(7)}), Point::Score, &scores.replace("Locality:1", "Locality:7"));
    let first = format!("ImageLocality:7 {}", scores.trim_end_matches(" ImageLocality:1"));
    check(json!({"score": weight(7)}), Point::Score, &first);
    let both = json!({"score": weight(7), "multiPoint": weight(5)});
    check(both, Point::Score, &first);
    // Disable everything, then enable some plugins again.
    let few = |more: Value| {
        let mut plugins = json!({"multiPoint": {"disabled": named(&["*"]),
            "enabled": named(&["PrioritySort", "NodeName", "NodePorts", "DefaultBinder"])}});
        plugins.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        plugins
    };
    check(few(json!({})), Point::Filter, "NodeName NodePorts");
    check(few(json!({"filter": off(&["NodeName"])})), Point::Filter, "NodePorts");
    check(
        few(json!({"filter": on(&["NodeUnschedulable", "NodePorts"])})),
        Point::Filter,
        "NodePorts NodeName NodeUnschedulable",
    );
    let alone = json!({"enabled": named(&["NodeUnschedulable"]), "disabled": named(&["*"])});
    check(few(json!({"filter": alone})), Point::Filter, "NodeUnschedulable");
    let checks = ["NodeName", "NodeUnschedulable", "TaintToleration"];
    let only_checks = json!({"preFilter": {"enabled": named(&checks), "disabled": named(&["*"])}});
    check(only_checks, Point::PreFilter, &checks.join(" "));
    check(json!({"multiPoint": on(&["DeferredPodScheduling"])}), Point::Permit, "DeferredPodScheduling");
    check(json!({}), Point::Permit, "");
    let of_groups = |name: &str| json!({"podGroupPostFilter": on(&[name])});
    check(of_groups("DefaultPreemption"), Point::PostFilter, "DynamicResources DefaultPreemption");
    // Invalid configurations.
    check(of_groups("Foo"), Point::Filter, "PodGroupPostFilterPlugin \"Foo\" does not exist");
    let foreign = "plugin \"NodeName\" does not extend PodGroupPostFilterPlugin plugin";
    check(of_groups("NodeName"), Point::Filter, foreign);
    check(json!({"filter": on(&["Foo"])}), Point::Filter, "FilterPlugin \"Foo\" does not exist");
    check(json!({"multiPoint": on(&["Foo"])}), Point::Filter, "PreFilterPlugin \"Foo\" does not exist");
    check(
        json!({"bind": on(&["NodeName"])}),
        Point::Bind,
        "plugin \"NodeName\" does not extend BindPlugin plugin",
    );
    let twice = "plugin \"NodeName\" already registered as \"FilterPlugin\"";
    check(json!({"filter": on(&["NodeName", "NodeName"])}), Point::Filter, twice);
    check(
        json!({"multiPoint": on(&["NodeName", "NodeName"])}),
        Point::Filter,
        &twice.replace("Filter", "PreFilter"),
    );
    let unsorted = "only one queue sort plugin required for profile with scheduler name \"s\", but got 0";
    check(json!({"queueSort": off(&["*"])}), Point::Filter, unsorted);
    let unbound = "at least one bind plugin is needed for profile with scheduler name \"s\"";
    check(json!({"bind": off(&["DefaultBinder"])}), Point::Filter, unbound);
}

#[test]
fn validation() {
    let check = |profiles: Value, extenders: Value, expect: &[&str]| {
        let config = Config {
            profiles: tree::from_value(profiles.clone()).unwrap(),
            extenders: tree::from_value(extenders.clone()).unwrap(),
            ..Config::default()
        };
        let got: Vec<String> = config.validate().iter().map(ToString::to_string).collect();
        assert_eq!(got, expect, "{profiles} {extenders}");
    };
    let none = || json!([]);
    check(none(), none(), &[]);
    check(json!([{}]), none(), &[]);
    check(json!([{"schedulerName": "a"}, {"schedulerName": "b"}]), none(), &[]);
    check(json!([{"schedulerName": "a"}, {}]), none(), &["profiles[1].schedulerName: Required value"]);
    let same = "profiles[1].schedulerName: Duplicate value: \"profiles[0].schedulerName\"";
    check(json!([{"schedulerName": "a"}, {"schedulerName": "a"}]), none(), &[same]);
    let percentage = "profiles[0].percentageOfNodesToScore: Invalid value: 101: not in valid range [0-100]";
    check(json!([{"percentageOfNodesToScore": 101}]), none(), &[percentage]);
    let sorting = json!({"queueSort": {"enabled": [{"name": "PrioritySort"}]}});
    let queue = "profiles[1].plugins.queueSort: Invalid value: \"b\": must be the same for all profiles";
    check(json!([{"schedulerName": "a"}, {"schedulerName": "b", "plugins": sorting}]), none(), &[queue]);
    let removed = "profiles[0].plugins.filter.enabled[0]: Invalid value: \"EBSLimits\": was invalid in version \
                   \"kubescheduler.config.k8s.io/v1\" (KubeSchedulerConfiguration is version \
                   \"kubescheduler.config.k8s.io/v1\")";
    check(json!([{"plugins": {"filter": {"enabled": [{"name": "EBSLimits"}]}}}]), none(), &[removed]);
    let config = json!({"name": "NodeName"});
    let again = "profiles[0].pluginConfig[1]: Duplicate value: \"NodeName\"";
    check(json!([{"pluginConfig": [config, config]}]), none(), &[again]);

    let unweighted = "extenders[0].weight: Invalid value: 0: must have a positive weight applied to it";
    check(none(), json!([{"prioritizeVerb": "p"}]), &[unweighted]);
    let binders = "extenders: Invalid value: \"found 2 extenders implementing bind\": only one extender can implement bind";
    check(none(), json!([{"bindVerb": "b"}, {"bindVerb": "c"}]), &[binders]);
    let native =
        "extenders[0].managedResources[0].name: Invalid value: \"cpu\": is an invalid extended resource name";
    check(none(), json!([{"managedResources": [{"name": "cpu"}]}]), &[native]);
    let gpu = json!({"managedResources": [{"name": "example.com/gpu"}]});
    let shared = "extenders[1].managedResources[0].name: Invalid value: \"example.com/gpu\": duplicate extender \
                  managed resource name";
    check(none(), json!([gpu, gpu]), &[shared]);
}

#[test]
fn arguments() {
    let check = |plugin: &str, args: Value, expect: &[&str]| {
        let mut errors = apimachinery::field::ErrorList::new();
        args::validate(plugin, &args, &Gates::default(), &Path::new("args"), &mut errors);
        let got: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(got.len(), expect.len(), "{plugin} {args}: {got:?}");
        for (got, expect) in got.iter().zip(expect) {
            assert!(got.contains(expect), "{plugin} {args}: {got}");
        }
    };
    let head = json!({"apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "InterPodAffinityArgs"});
    check("InterPodAffinity", head.clone(), &[]);
    check("NodeAffinity", head, &["args: Invalid value: "]);
    check("InterPodAffinity", json!({"hardPodAffinity": 1}), &["unknown field `hardPodAffinity`"]);
    let weight = "args.hardPodAffinityWeight: Invalid value: 101: not in valid range [0, 100]";
    check("InterPodAffinity", json!({"hardPodAffinityWeight": 101}), &[weight]);
    check("InterPodAffinity", json!({"hardPodAffinityWeight": 0}), &[]);

    let least =
        ["filterTimeout: Invalid value: \"-1s\": must be zero or positive", "must be at least 1 second"];
    check("DynamicResources", json!({"filterTimeout": "-1s", "bindingTimeout": "999ms"}), &least);
    check("DynamicResources", json!({"filterTimeout": "0s", "bindingTimeout": "1s"}), &[]);

    check("DefaultPreemption", json!(null), &[]);
    check("DefaultPreemption", json!({"minCandidateNodesPercentage": -1}), &["not in valid range [0, 100]"]);
    let zero = json!({"minCandidateNodesPercentage": 0, "minCandidateNodesAbsolute": 0});
    check(
        "DefaultPreemption",
        zero,
        &["same time as minCandidateNodesAbsolute", "same time as minCandidateNodesPerc"],
    );

    let spread = |key: &str, skew: i32, action: &str| json!({"topologyKey": key, "maxSkew": skew, "whenUnsatisfiable": action});
    let list = |each: Value| json!({"defaultingType": "List", "defaultConstraints": each});
    let soft = "ScheduleAnyway";
    check("PodTopologySpread", list(json!([spread("zone", 1, soft)])), &[]);
    check("PodTopologySpread", list(json!([spread("zone", 0, soft)])), &["[0].maxSkew: Invalid value: 0"]);
    check("PodTopologySpread", list(json!([spread("", 1, soft)])), &["[0].topologyKey: Required value"]);
    check(
        "PodTopologySpread",
        list(json!([spread("zone", 1, "x")])),
        &["[0].whenUnsatisfiable: Unsupported value: \"x\""],
    );
    let same = json!([spread("zone", 1, soft), spread("zone", 2, soft)]);
    check("PodTopologySpread", list(same), &["[1]: Duplicate value: \"{zone, ScheduleAnyway}\""]);
    let system = json!({"defaultConstraints": [spread("zone", 1, soft)]});
    check("PodTopologySpread", system, &["\"System\": when .defaultConstraints are not empty"]);

    let strategy = |strategy: Value| json!({ "scoringStrategy": strategy });
    check("NodeResourcesFit", json!({"ignoredResourceGroups": ["a/b"]}), &["can't contain '/'"]);
    check("NodeResourcesFit", strategy(json!({"type": "MostAllocated"})), &[]);
    check(
        "NodeResourcesFit",
        strategy(json!({"type": "Most"})),
        &["scoringStrategy.type: Unsupported value"],
    );
    let ratio = |shape: Value| {
        strategy(json!({"type": "RequestedToCapacityRatio", "requestedToCapacityRatio": {"shape": shape}}))
    };
    let point = |utilization: i32, score: i32| json!({"utilization": utilization, "score": score});
    check("NodeResourcesFit", ratio(json!([point(0, 0), point(100, 10)])), &[]);
    check("NodeResourcesFit", ratio(json!([{"score": 10}, {"utilization": 100}])), &[]);
    check("NodeResourcesFit", ratio(json!([])), &["shape: Required value: at least one point"]);
    check(
        "NodeResourcesFit",
        ratio(json!([point(50, 0), point(50, 11)])),
        &["sorted in increasing order", "[0, 10]"],
    );
    let heavy = json!({"type": "LeastAllocated", "resources": [{"name": "cpu", "weight": 101}]});
    check("NodeResourcesFit", strategy(heavy), &["resource weight of cpu not in valid range (0, 100]"]);

    let cpu = |weight: i64| json!({"name": "cpu", "weight": weight});
    check(
        "NodeResourcesBalancedAllocation",
        json!({"resources": [cpu(1), cpu(1)]}),
        &["Duplicate value: \"cpu\""],
    );
    check("NodeResourcesBalancedAllocation", json!({"resources": [cpu(2)]}), &["must be 1"]);
    check("VolumeBinding", json!({"bindTimeoutSeconds": 0}), &[]);
    check("VolumeBinding", json!({"bindTimeoutSeconds": -1}), &["should not be a negative value"]);
    check("VolumeBinding", json!({"shape": [point(0, 0), point(100, 10)]}), &[]);
    check("VolumeBinding", json!({"shape": [point(0, 11)]}), &["shape[0].score: Invalid value: 11"]);
    let (gates, mut errors) = (Gates::parse("StorageCapacityScoring=false").unwrap(), ErrorList::new());
    args::validate(
        "VolumeBinding",
        &json!({"shape": [point(0, 0)]}),
        &gates,
        &Path::new("args"),
        &mut errors,
    );
    assert!(errors[0].to_string().contains("unexpected field `shape`"));
    let added = |operator: &str| {
        let term = json!({"matchExpressions": [{"key": "zone", "operator": operator, "values": ["a"]}]});
        json!({"addedAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}})
    };
    check("NodeAffinity", added("In"), &[]);
    check("NodeAffinity", added("Is"), &["Unsupported value: \"Is\""]);
}

/// Arguments reach their plugin, which ignores extender-managed resources.
#[test]
fn completion() {
    let gpu = json!({"name": "example.com/gpu", "ignoredByScheduler": true});
    let args = json!({"kind": "NodeResourcesFitArgs", "scoringStrategy": {"type": "MostAllocated", "resources": null},
                      "ignoredResources": ["example.com/old"]});
    let config = Config {
        profiles: tree::from_value(json!([{"pluginConfig": [{"name": FIT, "args": args}]}])).unwrap(),
        extenders: tree::from_value(json!([{"managedResources": [gpu]}])).unwrap(),
        percentage_of_nodes_to_score: 30,
        ..Config::default()
    };
    let profile = &config.completed()[0];
    assert_eq!((profile.name(), profile.percentage_of_nodes_to_score), ("default-scheduler", Some(30)));
    let expect =
        json!({"scoringStrategy": {"type": "MostAllocated"}, "ignoredResources": ["example.com/gpu"]});
    assert_eq!(profile.args(FIT), expect);
    assert!(arrange(profile, &handle()).is_ok());
}
