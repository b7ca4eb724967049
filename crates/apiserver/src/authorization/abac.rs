//! The ABAC authorizer (`--authorization-mode=ABAC`), which reads one policy per line from a file (upstream's
//! `auth/authorizer/abac`).

use apimachinery::field::quote;
use serde::Deserialize;
use tree::Value;

use super::{Attributes, Decision, Reason, rbac::Rule};
use crate::request::UserInfo;

const AUTHENTICATED: &str = "system:authenticated";
const GROUP: &str = "abac.authorization.kubernetes.io";
const READING: [&str; 3] = ["get", "list", "watch"];

/// One line. Empty fields match only what is empty; `*` matches everything.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
struct Policy {
    user: String,
    group: String,
    readonly: bool,
    api_group: String,
    resource: String,
    namespace: String,
    non_resource_path: String,
}

/// The policies of a file, in order.
#[derive(Clone, Debug, Default)]
pub struct Policies(Vec<Policy>);

fn fits(pattern: &str, value: &str) -> bool {
    pattern == "*" || pattern == value
}

impl Policies {
    /// Parses a policy file. Blank lines and lines that begin with `#` are ignored.
    ///
    /// # Errors
    /// The first invalid line.
    pub fn read(text: &str) -> Result<Self, String> {
        let lines = text.lines().enumerate().filter(|(_, line)| {
            let line = line.trim();
            !line.is_empty() && !line.starts_with('#')
        });
        let policies = lines.map(|(number, line)| {
            Policy::read(line).map_err(|why| format!("line {}: {line}: {why}", number + 1))
        });
        policies.collect::<Result<_, _>>().map(Self)
    }

    /// Allows a request if any policy does.
    pub fn authorize(&self, user: &UserInfo, a: &Attributes<'_>) -> Decision {
        match self.0.iter().any(|policy| policy.is_for(user) && policy.allows(a)) {
            true => Decision::Allow(Reason::None),
            false => Decision::NoOpinion(Reason::Text("No policy matched.".into())),
        }
    }

    /// The user's rules in a namespace.
    pub fn rules_for(&self, user: &UserInfo, namespace: &str) -> Vec<Rule> {
        let mut rules = Vec::new();
        for policy in self.0.iter().filter(|it| it.is_for(user) && fits(&it.namespace, namespace)) {
            let verbs = if policy.readonly { &READING[..] } else { &["*"] };
            if !policy.resource.is_empty() {
                rules.push(Rule::resources(verbs, &[&policy.api_group], &[&policy.resource], &[]));
            }
            if !policy.non_resource_path.is_empty() {
                rules.push(Rule::urls(verbs, &[&policy.non_resource_path]));
            }
        }
        rules
    }
}

impl Policy {
    fn read(line: &str) -> Result<Self, String> {
        let value: Value = serde_json::from_str(line).map_err(|e| e.to_string())?;
        let (version, kind) = (value["apiVersion"].as_str(), value["kind"].as_str());
        let mut policy = match (version.unwrap_or_default(), kind.unwrap_or_default()) {
            ("", _) | (_, "") => {
                return Self::deserialize(value).map(Self::unversioned).map_err(|e| e.to_string());
            }
            (version, "Policy") if version.strip_prefix(GROUP) == Some("/v1beta1") => {
                Self::deserialize(&value["spec"]).map_err(|e| e.to_string())?
            }
            (version, kind) => {
                return Err(format!("no kind {} is registered for version {}", quote(kind), quote(version)));
            }
        };
        if policy.user == "*" || policy.group == "*" {
            (policy.user, policy.group) = (String::new(), AUTHENTICATED.to_owned());
        }
        Ok(policy)
    }

    /// Converts the unversioned format, in which an absent field matches everything.
    fn unversioned(self) -> Self {
        let or_all = |text: &str| if text.is_empty() { "*".to_owned() } else { text.to_owned() };
        let all_users =
            self.user == "*" || self.group == "*" || self.user.is_empty() && self.group.is_empty();
        let everywhere = self.namespace.is_empty() && self.resource.is_empty();
        Self {
            user: if all_users { String::new() } else { self.user },
            group: if all_users { AUTHENTICATED.to_owned() } else { self.group },
            readonly: self.readonly,
            api_group: "*".to_owned(),
            resource: or_all(&self.resource),
            namespace: or_all(&self.namespace),
            non_resource_path: if everywhere { "*".to_owned() } else { String::new() },
        }
    }

    /// User and group must both match if set, and at least one must be set.
    fn is_for(&self, user: &UserInfo) -> bool {
        let by_name = self.user.is_empty() || fits(&self.user, &user.name);
        let by_group = self.group.is_empty() || user.groups.iter().any(|group| fits(&self.group, group));
        by_name && by_group && !(self.user.is_empty() && self.group.is_empty())
    }

    fn allows(&self, a: &Attributes<'_>) -> bool {
        if self.readonly && !READING.contains(&a.verb) {
            return false;
        }
        if a.is_resource {
            return fits(&self.namespace, a.namespace)
                && fits(&self.resource, a.resource)
                && fits(&self.api_group, a.group);
        }
        let path = &*self.non_resource_path;
        fits(path, a.path) || path.ends_with('*') && a.path.starts_with(path.trim_end_matches('*'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// User, verb, group/resource or path, namespace; upstream's `abac_test.go`.
    fn check(policies: &Policies, table: &[(&str, &str, &str, &str, bool)]) {
        for &(name, verb, what, namespace, expect) in table {
            let user = UserInfo::new(name, &[AUTHENTICATED]);
            let is_resource = !what.starts_with('/');
            let (group, resource) = what.rsplit_once('/').filter(|_| is_resource).unwrap_or(("", what));
            let a = match is_resource {
                true => Attributes { is_resource, verb, group, resource, namespace, ..Attributes::default() },
                false => Attributes { verb, path: what, ..Attributes::default() },
            };
            let got = policies.authorize(&user, &a).is_allowed();
            assert_eq!(got, expect, "{name} {verb} {what} {namespace}");
        }
    }

    #[test]
    fn the_oldest_form() {
        let policies = Policies::read(
            r#"{                    "readonly": true, "resource": "events"   }
# a comment

{"user":"scheduler", "readonly": true, "resource": "pods"     }
{"user":"scheduler",                   "resource": "bindings" }
{"user":"alice",                                              "namespace": "projectCaribou"}"#,
        )
        .unwrap();
        check(
            &policies,
            &[
                ("scheduler", "list", "pods", "ns1", true),
                ("scheduler", "list", "pods", "", true),
                ("scheduler", "create", "pods", "ns1", false),
                ("scheduler", "get", "bindings", "ns1", true),
                ("alice", "update", "widgets", "projectCaribou", true),
                ("alice", "update", "bar/foo", "projectCaribou", true),
                ("alice", "get", "pods", "ns1", false),
                ("chuck", "get", "events", "ns1", true),
                ("chuck", "update", "events", "ns1", false),
                ("chuck", "get", "pods", "ns1", false),
                ("chuck", "get", "/", "", false),
            ],
        );
        let rules = policies.rules_for(&UserInfo::new("scheduler", &[AUTHENTICATED]), "ns1");
        let expect = [
            Rule::resources(&READING, &["*"], &["events"], &[]),
            Rule::resources(&READING, &["*"], &["pods"], &[]),
            Rule::resources(&["*"], &["*"], &["bindings"], &[]),
        ];
        assert_eq!(rules, expect);
    }

    #[test]
    fn versioned() {
        let line =
            |spec: &str| format!(r#"{{"apiVersion":"{GROUP}/v1beta1","kind":"Policy","spec":{spec}}}"#);
        let specs = [
            r#"{"group":"system:authenticated","nonResourcePath":"/healthz/*","readonly":true}"#,
            r#"{"user":"admin","namespace":"*","resource":"*","apiGroup":"*"}"#,
            r#"{"user":"bob","namespace":"n","resource":"pods"}"#,
            r#"{"user":"*","namespace":"n","resource":"events","readonly":true}"#,
        ];
        let policies = Policies::read(&specs.map(line).join("\n")).unwrap();
        check(
            &policies,
            &[
                ("x", "get", "/healthz/ping", "", true),
                ("x", "post", "/healthz/ping", "", false),
                ("x", "get", "/metrics", "", false),
                ("admin", "delete", "apps/deployments", "n", true),
                ("admin", "delete", "nodes", "", true),
                ("admin", "get", "/metrics", "", false),
                ("bob", "create", "pods", "n", true),
                ("bob", "create", "apps/pods", "n", false),
                ("bob", "create", "pods", "m", false),
                ("x", "list", "events", "n", true),
            ],
        );
        for (text, expect) in [
            ("{\"user\": 3}", "line 1: {\"user\": 3}: invalid type"),
            ("\n{", "line 2: {: EOF"),
            (
                r#"{"apiVersion":"v1","kind":"Policy"}"#,
                r#"line 1: {"apiVersion":"v1","kind":"Policy"}: no kind "Policy" is registered for version "v1""#,
            ),
        ] {
            let why = Policies::read(text).unwrap_err();
            assert!(why.starts_with(expect), "{why}");
        }
    }
}
