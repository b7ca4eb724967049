//! Matches a request to a FlowSchema, and so to a priority level (upstream's `util/flowcontrol/rule.go`).
//! Pure.

use std::sync::Arc;

use http::HeaderValue;
use ordered::StableSort;
use tree::Value;

use crate::authorization::Attributes;
use crate::request::UserInfo;

const EXEMPT: &str = "exempt";
const CATCH_ALL: &str = "catch-all";

/// The compiled flow schemas in order of precedence, and the levels that they name.
pub struct Rules {
    schemas: Vec<Schema>,
    levels: Vec<Arc<Level>>,
}

pub struct Schema {
    pub name: Arc<str>,
    pub uid: Option<HeaderValue>,
    precedence: i64,
    level: Arc<Level>,
    by: Distinguisher,
    rules: Vec<Rule>,
}

/// A schema's flow distinguisher.
#[derive(Clone, Copy)]
enum Distinguisher {
    Nothing,
    User,
    Namespace,
}

#[derive(Debug, PartialEq)]
pub struct Level {
    pub name: Arc<str>,
    pub uid: Option<HeaderValue>,
    /// `None`: exempt, no limits.
    pub limited: Option<LevelLimits>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LevelLimits {
    pub shares: u32,
    pub lendable_percent: u32,
    /// `None`: may borrow whatever others lend.
    pub borrowing_percent: Option<u32>,
    /// `None`: excess requests are rejected instead of queued.
    pub queue: Option<Queuing>,
}

/// The queuing configuration of a level.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Queuing {
    pub queues: usize,
    /// The hand size: how many queues a flow may use.
    pub hand: usize,
    /// The length limit of each queue.
    pub length: usize,
}

struct Rule {
    subjects: Vec<Subject>,
    resources: Vec<Resources>,
    urls: Vec<Urls>,
}

enum Subject {
    User(String),
    Group(String),
    /// Namespace and name.
    ServiceAccount(String, String),
}

struct Resources {
    verbs: Vec<String>,
    groups: Vec<String>,
    resources: Vec<String>,
    cluster: bool,
    namespaces: Vec<String>,
}

struct Urls {
    verbs: Vec<String>,
    urls: Vec<String>,
}

/// The schema and level of a request.
pub struct Class<'a> {
    pub schema: &'a Schema,
    pub level: &'a Level,
}

impl Class<'_> {
    /// The flow distinguisher: the user or the namespace, depending on the schema.
    pub fn flow(&self, user: &UserInfo, namespace: &str) -> String {
        match self.schema.by {
            Distinguisher::Nothing => String::new(),
            Distinguisher::User => user.name.clone(),
            Distinguisher::Namespace => namespace.to_owned(),
        }
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn texts(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().map(text).collect()
}

/// The UID as the value of a response header.
fn uid(object: &Value) -> Option<HeaderValue> {
    object["metadata"]["uid"].as_str()?.parse().ok()
}

fn contains(list: &[String], what: &str) -> bool {
    list.iter().any(|one| one == "*" || one == what)
}

impl Level {
    fn new(object: &Value) -> Self {
        let number = |value: &Value| value.as_u64().and_then(|n| u32::try_from(n).ok());
        let spec = &object["spec"];
        let limited = (spec["type"] != "Exempt").then(|| {
            let limited = &spec["limited"];
            let response = &limited["limitResponse"];
            let queuing = &response["queuing"];
            let queue = (response["type"] == "Queue").then(|| {
                let get = |key: &str, absent: u32| number(&queuing[key]).unwrap_or(absent) as usize;
                Queuing {
                    queues: get("queues", 64),
                    hand: get("handSize", 8),
                    length: get("queueLengthLimit", 50),
                }
            });
            LevelLimits {
                shares: number(&limited["nominalConcurrencyShares"]).unwrap_or(30),
                lendable_percent: number(&limited["lendablePercent"]).unwrap_or(0).min(100),
                borrowing_percent: number(&limited["borrowingLimitPercent"]),
                queue,
            }
        });
        Self { name: text(&object["metadata"]["name"]).into(), uid: uid(object), limited }
    }
}

impl Subject {
    fn new(subject: &Value) -> Option<Self> {
        Some(match subject["kind"].as_str()? {
            "User" => Self::User(text(&subject["user"]["name"])),
            "Group" => Self::Group(text(&subject["group"]["name"])),
            "ServiceAccount" => {
                let account = &subject["serviceAccount"];
                Self::ServiceAccount(text(&account["namespace"]), text(&account["name"]))
            }
            _ => return None,
        })
    }

    fn matches(&self, user: &UserInfo) -> bool {
        match self {
            Self::User(name) => name == "*" || *name == user.name,
            Self::Group(name) => name == "*" || user.groups.contains(name),
            Self::ServiceAccount(namespace, name) => {
                let account =
                    user.name.strip_prefix("system:serviceaccount:").and_then(|r| r.split_once(':'));
                account.is_some_and(|(ns, n)| ns == namespace && (name == "*" || n == name))
            }
        }
    }
}

impl Rule {
    fn new(rule: &Value) -> Self {
        let list = |key: &str| rule[key].as_array().into_iter().flatten();
        Self {
            subjects: list("subjects").filter_map(Subject::new).collect(),
            resources: list("resourceRules")
                .map(|r| Resources {
                    verbs: texts(&r["verbs"]),
                    groups: texts(&r["apiGroups"]),
                    resources: texts(&r["resources"]),
                    cluster: r["clusterScope"] == true,
                    namespaces: texts(&r["namespaces"]),
                })
                .collect(),
            urls: list("nonResourceRules")
                .map(|r| Urls { verbs: texts(&r["verbs"]), urls: texts(&r["nonResourceURLs"]) })
                .collect(),
        }
    }

    fn matches(&self, user: &UserInfo, a: &Attributes<'_>) -> bool {
        if !self.subjects.iter().any(|subject| subject.matches(user)) {
            return false;
        }
        if !a.is_resource {
            // A path matches everything below it, with or without a trailing `*` (upstream's
            // `matchPolicyRuleNonResourceURL`).
            let path = |url: &String| {
                let below = a.path.strip_prefix(url.trim_end_matches(['*', '/']));
                url == "*" || url == a.path || below.is_some_and(|rest| rest.starts_with('/'))
            };
            return self.urls.iter().any(|r| contains(&r.verbs, a.verb) && r.urls.iter().any(path));
        }
        self.resources.iter().any(|r| {
            contains(&r.verbs, a.verb)
                && contains(&r.groups, a.group)
                && (r.resources.iter().any(|one| one == "*") || {
                    let combined = a.combined_resource();
                    r.resources.contains(&combined)
                })
                && if a.namespace.is_empty() { r.cluster } else { contains(&r.namespaces, a.namespace) }
        })
    }
}

impl Rules {
    /// Compiles stored objects. The mandatory `exempt` and `catch-all` exist even before they are stored.
    pub fn new<'a>(
        schemas: impl Iterator<Item = &'a Value>,
        levels: impl Iterator<Item = &'a Value>,
    ) -> Self {
        let mut levels: Vec<Arc<Level>> = levels.map(|object| Arc::new(Level::new(object))).collect();
        let find = |levels: &[Arc<Level>], name: &str| levels.iter().find(|l| &*l.name == name).cloned();
        let mut mandatory = |name: &str, limited| {
            find(&levels, name).unwrap_or_else(|| {
                let level = Arc::new(Level { name: name.into(), uid: None, limited });
                levels.push(level.clone());
                level
            })
        };
        let exempt = mandatory(EXEMPT, None);
        let shares = LevelLimits { shares: 5, lendable_percent: 0, borrowing_percent: None, queue: None };
        let catch_all = mandatory(CATCH_ALL, Some(shares));
        let mut out: Vec<Schema> = Vec::new();
        for object in schemas {
            let spec = &object["spec"];
            // A schema whose level does not exist is ignored.
            let named = spec["priorityLevelConfiguration"]["name"].as_str().unwrap_or_default();
            let Some(level) = find(&levels, named) else { continue };
            out.push(Schema {
                name: text(&object["metadata"]["name"]).into(),
                uid: uid(object),
                precedence: spec["matchingPrecedence"].as_i64().unwrap_or(1000),
                level,
                by: match spec["distinguisherMethod"]["type"].as_str() {
                    Some("ByUser") => Distinguisher::User,
                    Some("ByNamespace") => Distinguisher::Namespace,
                    _ => Distinguisher::Nothing,
                },
                rules: spec["rules"].as_array().into_iter().flatten().map(Rule::new).collect(),
            });
        }
        let all = |group: &str| {
            let star = || vec!["*".to_owned()];
            let resources = Resources {
                verbs: star(),
                groups: star(),
                resources: star(),
                cluster: true,
                namespaces: star(),
            };
            Rule {
                subjects: vec![Subject::Group(group.to_owned())],
                resources: vec![resources],
                urls: vec![Urls { verbs: star(), urls: star() }],
            }
        };
        let built_in = |name: &str, precedence, level, by, group| Schema {
            name: name.into(),
            uid: None,
            precedence,
            level,
            by,
            rules: vec![all(group)],
        };
        if !out.iter().any(|schema| &*schema.name == EXEMPT) {
            out.push(built_in(
                EXEMPT,
                1,
                exempt,
                Distinguisher::Nothing,
                crate::authorization::PRIVILEGED_GROUP,
            ));
        }
        if !out.iter().any(|schema| &*schema.name == CATCH_ALL) {
            out.push(built_in(CATCH_ALL, 10_000, catch_all.clone(), Distinguisher::User, "*"));
        }
        out.stable_sort_by(|a, b| (a.precedence, &a.name).cmp(&(b.precedence, &b.name)));
        // The fallback, for any user.
        out.push(built_in(CATCH_ALL, i64::MAX, catch_all, Distinguisher::User, "*"));
        Self { schemas: out, levels }
    }

    pub fn levels(&self) -> impl Iterator<Item = &Arc<Level>> {
        self.levels.iter()
    }

    /// Never fails: what matches nothing else is `catch-all`.
    pub fn classify(&self, user: &UserInfo, a: &Attributes<'_>) -> Class<'_> {
        let (last, others) = self.schemas.split_last().expect("the catch-all schema always exists");
        let found = others.iter().find(|schema| schema.rules.iter().any(|rule| rule.matches(user, a)));
        let schema = found.unwrap_or(last);
        Class { schema, level: &schema.level }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_schemas() {
        let objects = crate::bootstrap::flow_control::objects();
        let of = |kind: &'static str| objects.iter().filter(move |o| o["kind"] == kind);
        let rules = Rules::new(of("FlowSchema"), of("PriorityLevelConfiguration"));
        let all_users = ["system:authenticated"];
        let user = |name: &str, groups: &[&str]| UserInfo::new(name, &[groups, &all_users].concat());
        let pods = Attributes {
            is_resource: true,
            verb: "list",
            resource: "pods",
            namespace: "n",
            ..Attributes::default()
        };
        let lease = Attributes { verb: "update", group: "coordination.k8s.io", resource: "leases", ..pods };
        let node =
            Attributes { namespace: "", resource: "nodes", subresource: "status", verb: "patch", ..pods };
        let path = |path| Attributes { verb: "get", path, ..Attributes::default() };
        let nodes = ["system:nodes"];
        let account = "system:serviceaccount:kube-system:replicaset-controller";
        let table = [
            (user("root", &["system:masters"]), pods, "exempt exempt "),
            (user("jane", &[]), path("/healthz"), "probes exempt "),
            (user("jane", &[]), path("/livez/ping"), "probes exempt "),
            (user("jane", &[]), path("/livezzz"), "global-default global-default jane"),
            (user("jane", &[]), path("/metrics"), "global-default global-default jane"),
            (user("jane", &[]), pods, "global-default global-default jane"),
            (
                user("system:kube-scheduler", &[]),
                lease,
                "system-leader-election leader-election system:kube-scheduler",
            ),
            (user("system:kube-scheduler", &[]), pods, "kube-scheduler workload-high n"),
            (user("system:node:a", &nodes), node, "system-node-high node-high system:node:a"),
            (user("system:node:a", &nodes), pods, "system-nodes system system:node:a"),
            (
                user(account, &["system:serviceaccounts"]),
                pods,
                "kube-system-service-accounts workload-high n",
            ),
            (
                user("system:serviceaccount:n:x", &["system:serviceaccounts"]),
                pods,
                "service-accounts workload-low system:serviceaccount:n:x",
            ),
            (UserInfo::new("nobody", &[]), pods, "catch-all catch-all nobody"),
        ];
        for (user, attributes, expect) in table {
            let class = rules.classify(&user, &attributes);
            let flow = class.flow(&user, attributes.namespace);
            assert_eq!(format!("{} {} {flow}", class.schema.name, class.level.name), expect);
        }
        let empty = Rules::new([].into_iter(), [].into_iter());
        assert_eq!(&*empty.classify(&user("root", &["system:masters"]), &pods).level.name, "exempt");
        assert_eq!(&*empty.classify(&user("jane", &[]), &pods).level.name, "catch-all");
    }
}
