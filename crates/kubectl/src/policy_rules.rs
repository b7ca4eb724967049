//! RBAC rules, split so that each allows one thing: for comparing them, and for the tables of `auth can-i --list`
//! and `describe`.

use ordered::StableSort;
use tree::{Value, json};

use crate::object::{ValueExt as _, with_group};

/// One verb on one resource or URL.
#[derive(Clone, Debug, PartialEq)]
pub struct Permission<'a> {
    pub verb: &'a str,
    pub target: Target<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Target<'a> {
    Resource { group: &'a str, resource: &'a str, name: Option<&'a str> },
    Url(&'a str),
}

fn texts<'a>(rule: &'a Value, field: &str) -> Vec<&'a str> {
    rule[field].items().iter().map(Value::text).collect()
}

pub fn permissions(rules: &[Value]) -> Vec<Permission<'_>> {
    let mut all = Vec::new();
    for rule in rules {
        let (verbs, names) = (texts(rule, "verbs"), texts(rule, "resourceNames"));
        let names: Vec<Option<&str>> =
            if names.is_empty() { vec![None] } else { names.into_iter().map(Some).collect() };
        for group in texts(rule, "apiGroups") {
            for resource in texts(rule, "resources") {
                for verb in &verbs {
                    all.extend(names.iter().map(|name| Permission {
                        verb,
                        target: Target::Resource { group, resource, name: *name },
                    }));
                }
            }
        }
        for url in texts(rule, "nonResourceURLs") {
            all.extend(verbs.iter().map(|verb| Permission { verb, target: Target::Url(url) }));
        }
    }
    all
}

impl Permission<'_> {
    pub fn is_granted_by(&self, rule: &Value) -> bool {
        let allows =
            |field: &str, needle: &str| texts(rule, field).iter().any(|text| *text == "*" || *text == needle);
        let names = texts(rule, "resourceNames");
        allows("verbs", self.verb)
            && match self.target {
                Target::Resource { group, resource, name } => {
                    let any_resource =
                        resource.split_once('/').map(|(_, subresource)| format!("*/{subresource}"));
                    allows("apiGroups", group)
                        && (allows("resources", resource)
                            || any_resource.is_some_and(|any| allows("resources", &any)))
                        && (names.is_empty() || name.is_some_and(|name| names.contains(&name)))
                }
                Target::Url(url) => {
                    let matches = |pattern: &&str| {
                        *pattern == url
                            || (pattern.ends_with('*') && url.starts_with(pattern.trim_end_matches('*')))
                    };
                    names.is_empty() && texts(rule, "nonResourceURLs").iter().any(matches)
                }
            }
    }

    pub fn to_rule(&self) -> Value {
        match self.target {
            Target::Resource { group, resource, name } => {
                json!({"verbs": [self.verb], "apiGroups": [group], "resources": [resource], "resourceNames": name.map(|name| [name])})
            }
            Target::Url(url) => json!({"verbs": [self.verb], "nonResourceURLs": [url]}),
        }
    }
}

/// A field of a rule as Go prints a slice: `[a b]`.
pub fn go_list(rule: &Value, field: &str) -> String {
    format!("[{}]", texts(rule, field).join(" "))
}

/// Tab-separated rows of resource, URLs, names and verbs: one per resource and name, in upstream's order.
pub fn table_rows(rules: &[Value]) -> Vec<String> {
    let mut rows: Vec<(Target<'_>, Vec<&str>)> = Vec::new();
    for Permission { verb, target } in permissions(rules) {
        match rows.iter_mut().find(|(other, _)| *other == target && !matches!(target, Target::Url(_))) {
            Some((_, verbs)) if verbs.contains(&verb) => {}
            Some((_, verbs)) => verbs.push(verb),
            None => rows.push((target, vec![verb])),
        }
    }
    // Upstream sorts by a rule's generated `String()`, which lists the fields in this order.
    rows.stable_sort_by_cached_key(|(target, verbs)| {
        let list = |text: Option<&str>| format!("[{}]", text.unwrap_or_default());
        let fields = match *target {
            Target::Resource { group, resource, name } => [Some(group), Some(resource), name, None],
            Target::Url(url) => [None, None, None, Some(url)],
        };
        format!("[{}],{}", verbs.join(" "), fields.map(list).join(","))
    });
    let row = |(target, verbs): (Target<'_>, Vec<&str>)| match target {
        Target::Resource { group, resource, name } => {
            let (base, subresource) = resource.split_at(resource.find('/').unwrap_or(resource.len()));
            format!(
                "{}{subresource}\t[]\t[{}]\t[{}]",
                with_group(base, group),
                name.unwrap_or_default(),
                verbs.join(" ")
            )
        }
        Target::Url(url) => format!("\t[{url}]\t[]\t[{}]", verbs.join(" ")),
    };
    rows.into_iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_and_names_decide_what_a_rule_grants() {
        let requested = [
            json!({"verbs": ["get"], "apiGroups": ["apps"], "resources": ["deployments/scale"], "resourceNames": ["a"]}),
        ];
        for (resources, names, expected) in [
            ("*", json!([]), true),
            ("*/scale", json!(["a"]), true),
            ("deployments", json!([]), false),
            ("deployments/scale", json!(["b"]), false),
        ] {
            let rule = json!({"verbs": ["*"], "apiGroups": ["apps"], "resources": [resources], "resourceNames": names});
            assert_eq!(permissions(&requested)[0].is_granted_by(&rule), expected, "{rule}");
        }
    }
}
