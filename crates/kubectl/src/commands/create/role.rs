//! `kubectl create role` and `kubectl create clusterrole`.

use std::collections::BTreeMap;

use go_compat::quote;
use indexmap::IndexSet;
use tree::{Map, Value, json};

use super::generator::{self, create, object};
use crate::cli::{Args, Command, Flag};
use crate::{Context, Error, Result, errln, error, fail, flags};

const API_VERSION: &str = "rbac.authorization.k8s.io/v1";
const RESOURCE_VERBS: &[&str] = &[
    "*",
    "get",
    "delete",
    "list",
    "create",
    "update",
    "patch",
    "watch",
    "proxy",
    "deletecollection",
    "use",
    "bind",
    "escalate",
    "impersonate",
];
const URL_VERBS: &[&str] = &["*", "get", "post", "put", "delete", "patch", "head", "options"];

const RULE_FLAGS: &[Flag] = &[
    Flag::list("verb", "The verbs to allow"),
    Flag::list("resource", "The resources, as NAME[.GROUP][/SUBRESOURCE]"),
    Flag::array("resource-name", "Allow only the object with this name"),
];

pub static ROLE: Command = Command {
    usage: "NAME --verb=VERB,… --resource=RESOURCE,… [--resource-name=NAME]",
    description: "The Role gets one rule per API group.",
    examples: &[
        (
            "Allow reading pods and their logs",
            "kubectl create role reader --verb=get,list,watch --resource=pods,pods/log",
        ),
        (
            "Allow changing one Deployment",
            "kubectl create role web --verb=patch --resource=deployments --resource-name=web",
        ),
    ],
    flags: &[RULE_FLAGS, generator::FLAGS, flags::OUTPUT],
    run: Some(|context, args| {
        create(context, args, "", |args, name| role(args, name, &server_lookup(context)))
    }),
    ..Command::new("role", "Create a Role")
};

pub static CLUSTER_ROLE: Command = Command {
    usage: "NAME --verb=VERB,… (--resource=RESOURCE,… | --non-resource-url=PATH,…)",
    description: "The ClusterRole gets one rule per API group, or the rules of the ClusterRoles that \
        --aggregation-rule selects.",
    examples: &[
        (
            "Allow reading nodes",
            "kubectl create clusterrole node-reader --verb=get,list,watch --resource=nodes",
        ),
        (
            "Allow reading metrics",
            "kubectl create clusterrole scraper --verb=get --non-resource-url=/metrics",
        ),
        (
            "Combine the ClusterRoles with a label",
            "kubectl create clusterrole team --aggregation-rule=team=web",
        ),
    ],
    flags: &[
        RULE_FLAGS,
        &[
            Flag::list("non-resource-url", "The paths to allow; one may end with *"),
            Flag::array("aggregation-rule", "Combine the ClusterRoles with these labels, as KEY=VALUE,…"),
        ],
        generator::FLAGS,
        flags::OUTPUT,
    ],
    run: Some(|context, args| {
        create(context, args, "", |args, name| cluster_role(args, name, &server_lookup(context)))
    }),
    ..Command::new("clusterrole", "Create a ClusterRole")
};

/// From a group and a name as typed to the group and the plural.
type Lookup<'a> = dyn Fn(&str, &str) -> Result<(String, String)> + 'a;

fn server_lookup(context: &Context) -> impl Fn(&str, &str) -> Result<(String, String)> {
    move |group, name| {
        let found = context.find_resource(|discovery| discovery.by_name(group, "", name))?;
        found.map(|resource| (resource.group.clone(), resource.plural.clone())).ok_or_else(|| {
            let place = if group.is_empty() { String::new() } else { format!(" in group {}", quote(group)) };
            // Upstream prints this one without `error: `.
            Error::Exit {
                code: 1,
                message: format!("the server doesn't have a resource type {}{place}", quote(name)),
            }
        })
    }
}

/// The values without repetitions; only `*` if that is among them and `star_covers_all`.
fn distinct(args: &Args, flag: &str, star_covers_all: bool) -> Vec<String> {
    let values: IndexSet<String> = args.list(flag).into_iter().collect();
    if star_covers_all && values.contains("*") { vec!["*".to_owned()] } else { values.into_iter().collect() }
}

fn verbs(args: &Args) -> Result<Vec<String>> {
    Some(distinct(args, "verb", true))
        .filter(|verbs| !verbs.is_empty())
        .ok_or_else(|| error!("at least one verb must be specified"))
}

fn warn_of_unusual(verbs: &[String]) {
    for verb in verbs.iter().filter(|verb| !RESOURCE_VERBS.contains(&verb.as_str())) {
        errln!("Warning: '{verb}' is not a standard resource verb");
    }
}

fn role(args: &Args, name: &str, lookup: &Lookup) -> Result<Value> {
    let verbs = verbs(args)?;
    warn_of_unusual(&verbs);
    if args.list("resource").is_empty() {
        fail!("at least one resource must be specified");
    }
    Ok(object(API_VERSION, "Role", name, json!({"rules": resource_rules(args, &verbs, lookup)?})))
}

fn cluster_role(args: &Args, name: &str, lookup: &Lookup) -> Result<Value> {
    let labels = aggregation_labels(args)?;
    if !labels.is_empty() {
        if ["non-resource-url", "verb", "resource", "resource-name"]
            .iter()
            .any(|it| !args.list(it).is_empty())
        {
            fail!(
                "aggregation rule must be specified without nonResourceURLs, verbs, resources or resourceNames"
            );
        }
        let rule = json!({"clusterRoleSelectors": [{"matchLabels": labels}]});
        return Ok(object(API_VERSION, "ClusterRole", name, json!({"aggregationRule": rule})));
    }
    let (verbs, paths) = (verbs(args)?, distinct(args, "non-resource-url", false));
    if !args.list("resource").is_empty() {
        warn_of_unusual(&verbs);
    } else if paths.is_empty() {
        fail!("one of resource or nonResourceURL must be specified");
    }
    let mut rules = resource_rules(args, &verbs, lookup)?;
    if !paths.is_empty() {
        rules.push(path_rule(&verbs, &paths)?);
    }
    Ok(object(API_VERSION, "ClusterRole", name, json!({"rules": rules})))
}

fn aggregation_labels(args: &Args) -> Result<Map> {
    let mut labels = Map::new();
    for value in args.list("aggregation-rule") {
        for pair in value.split(',').filter(|pair| !pair.is_empty()) {
            let Some((key, label)) = pair.split_once('=') else {
                fail!(
                    "invalid argument {} for \"--aggregation-rule\" flag: malformed pair, expect string=string\n\
                     See '{} --help' for usage.",
                    quote(&value),
                    args.path
                );
            };
            labels.insert(key.trim().into(), label.trim().into());
        }
    }
    Ok(labels)
}

fn path_rule(verbs: &[String], paths: &[String]) -> Result<Value> {
    if let Some(verb) = verbs.iter().find(|verb| !URL_VERBS.contains(&verb.as_str())) {
        fail!("invalid verb: '{verb}' for nonResourceURL");
    }
    for path in paths.iter().filter(|path| *path != "*") {
        if !path.starts_with('/') {
            fail!("nonResourceURL should start with /");
        }
        if path.strip_suffix('*').unwrap_or(path).contains('*') {
            fail!("nonResourceURL only supports wildcard matches when '*' is at the end");
        }
    }
    Ok(json!({"verbs": verbs, "nonResourceURLs": paths}))
}

/// For a verb that applies only to some resources, whether this is one. Discovery need not list those.
fn special_verb_applies(verb: &str, group: &str, plural: &str) -> Option<bool> {
    Some(match verb {
        "use" => matches!((group, plural), ("policy" | "extensions", "podsecuritypolicies")),
        "bind" | "escalate" => {
            matches!((group, plural), ("rbac.authorization.k8s.io", "roles" | "clusterroles"))
        }
        "impersonate" => matches!(
            (group, plural),
            ("", "users" | "groups" | "serviceaccounts") | ("authentication.k8s.io", "userextras")
        ),
        _ => return None,
    })
}

fn resource_rules(args: &Args, verbs: &[String], lookup: &Lookup) -> Result<Vec<Value>> {
    let mut by_group: BTreeMap<String, IndexSet<String>> = BTreeMap::new();
    // Upstream checks nothing after the first wildcard.
    let mut is_checked = true;
    for argument in distinct(args, "resource", true) {
        let (qualified, subresource) = argument.split_once('/').unwrap_or((&argument, ""));
        let (name, group) = qualified.split_once('.').unwrap_or((qualified, ""));
        if name.is_empty() && is_checked {
            fail!("resource must be specified if apiGroup/subresource specified");
        }
        is_checked &= name != "*";
        let as_typed = (group.to_owned(), name.to_owned());
        let found = if name == "*" { Ok(as_typed.clone()) } else { lookup(group, name) };
        let (group, plural) = found.clone().unwrap_or(as_typed);
        if is_checked {
            let applies = |verb: &String| special_verb_applies(verb, &group, &plural);
            if let Some(verb) = verbs.iter().find(|verb| applies(verb) == Some(false)) {
                fail!("can not perform '{verb}' on '{plural}' in group '{group}'");
            }
            if verbs.iter().all(|verb| applies(verb).is_none()) {
                found?;
            }
        }
        let resource = if subresource.is_empty() { plural } else { format!("{plural}/{subresource}") };
        by_group.entry(group).or_default().insert(resource);
    }
    let names = distinct(args, "resource-name", false);
    let rule = |(group, resources): (String, IndexSet<String>)| json!({"verbs": verbs, "apiGroups": [group], "resources": Vec::from_iter(resources), "resourceNames": names});
    Ok(by_group.into_iter().map(rule).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_are_resolved_and_grouped() {
        let lookup = |_: &str, name: &str| match name {
            "po" | "pods" => Ok((String::new(), "pods".to_owned())),
            "deploy" => Ok(("apps".to_owned(), "deployments".to_owned())),
            _ => fail!("unknown {name}"),
        };
        generator::check_cases(
            "clusterrole",
            |args, name| cluster_role(args, name, &lookup),
            &[
                ("--verb=get --resource=deploy,po,pods,po/log", "/rules/0/resources", "[pods,pods/log]"),
                ("--verb=get --resource=deploy,po", "/rules/1/apiGroups", "[apps]"),
                ("--verb=get,* --resource=po,*", "/rules", "[{apiGroups:[],resources:[*],verbs:[*]}]"),
                ("--verb=impersonate --resource=users", "/rules/0/resources", "[users]"),
                ("--verb=get --resource=users", "", "unknown users"),
                ("--verb=bind --resource=po", "", "can not perform 'bind' on 'pods' in group ''"),
                ("--verb=get --non-resource-url=/a/*,*", "/rules/0/nonResourceURLs", "[/a/*,*]"),
                ("--verb=list --non-resource-url=/a", "", "invalid verb: 'list' for nonResourceURL"),
                (
                    "--aggregation-rule=a=b,c=",
                    "/aggregationRule/clusterRoleSelectors",
                    "[{matchLabels:{a:b,c:}}]",
                ),
            ],
        );
    }
}
