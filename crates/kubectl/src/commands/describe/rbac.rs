//! Describes roles, their bindings, and ServiceAccounts.

use std::collections::BTreeMap;

use tree::Value;

use super::description::{ANNOTATIONS, Description, LABELS, METADATA, NAME};
use super::values::go_list;
use crate::object::ValueExt as _;

/// The verbs that are allowed on one resource or object, or one verb on one URL.
#[derive(Default)]
struct Permission<'a> {
    group: Option<&'a str>,
    resource: Option<&'a str>,
    name: Option<&'a str>,
    url: Option<&'a str>,
    verbs: Vec<&'a str>,
}

pub fn role(out: &mut Description, role: &Value) {
    out.lines(role, &[NAME, LABELS, ANNOTATIONS, "PolicyRule:"]);
    out.push("  Resources\tNon-Resource URLs\tResource Names\tVerbs");
    out.push("  ---------\t-----------------\t--------------\t-----");
    for Permission { group, resource, name, url, verbs } in permissions(role["rules"].items()) {
        let mut resource = resource.unwrap_or_default().to_owned();
        if let Some(group) = group.filter(|group| !group.is_empty()) {
            resource.insert_str(resource.find('/').unwrap_or(resource.len()), &format!(".{group}"));
        }
        out.push(format_args!("  {resource}\t{}\t{}\t{}", go_list(url), go_list(name), go_list(verbs)));
    }
}

fn permissions(rules: &[Value]) -> Vec<Permission<'_>> {
    let mut permissions = Vec::new();
    let mut verbs_by_resource = BTreeMap::<_, Vec<&str>>::new();
    for rule in rules {
        let field = |name: &str| rule[name].items().iter().map(Value::text);
        let mut names: Vec<_> = field("resourceNames").map(Some).collect();
        if names.is_empty() {
            names.push(None);
        }
        for verb in field("verbs") {
            for (group, resource) in
                field("apiGroups").flat_map(|group| field("resources").map(move |r| (group, r)))
            {
                for name in &names {
                    let verbs = verbs_by_resource.entry((group, resource, *name)).or_default();
                    if !verbs.contains(&verb) {
                        verbs.push(verb);
                    }
                }
            }
            let urls = field("nonResourceURLs");
            permissions.extend(urls.map(|url| Permission {
                url: Some(url),
                verbs: vec![verb],
                ..Default::default()
            }));
        }
    }
    permissions.extend(verbs_by_resource.into_iter().map(|((group, resource, name), verbs)| Permission {
        group: Some(group),
        resource: Some(resource),
        name,
        url: None,
        verbs,
    }));
    // Upstream sorts by the printed Go value, so the brackets take part in the order.
    permissions.sort_by_cached_key(|p| {
        [go_list(&p.verbs), go_list(p.group), go_list(p.resource), go_list(p.name), go_list(p.url)].concat()
    });
    permissions
}

pub fn binding(out: &mut Description, binding: &Value) {
    out.lines(
        binding,
        &[NAME, LABELS, ANNOTATIONS, "Role:", "  Kind:\t{roleRef.kind}", "  Name:\t{roleRef.name}"],
    );
    out.push("Subjects:\n  Kind\tName\tNamespace\n  ----\t----\t---------");
    out.rows(&binding["subjects"], "  {kind}\t{name}\t{namespace}");
}

pub fn service_account(out: &mut Description, account: &Value) {
    out.lines(account, METADATA);
    out.column(
        "Image pull secrets",
        account["imagePullSecrets"].items().iter().map(|secret| secret["name"].text()),
    );
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::super::description::written;
    use super::*;

    #[test]
    fn rules_are_split_by_resource_and_sorted_by_verbs() {
        let rules = json!({"rules": [
            {"apiGroups": [""], "resources": ["pods", "secrets"], "verbs": ["get"]},
            {"apiGroups": [""], "resources": ["pods"], "verbs": ["list", "get"]},
            {"apiGroups": ["apps"], "resources": ["deployments/scale"], "resourceNames": ["a"], "verbs": ["update"]},
            {"nonResourceURLs": ["/healthz"], "verbs": ["get", "post"]},
        ]});
        assert_eq!(
            written(|out| role(out, &rules)).lines().skip(6).collect::<Vec<_>>(),
            [
                "  pods\t[]\t[]\t[get list]",
                "  \t[/healthz]\t[]\t[get]",
                "  secrets\t[]\t[]\t[get]",
                "  \t[/healthz]\t[]\t[post]",
                "  deployments.apps/scale\t[]\t[a]\t[update]",
            ]
        );
    }
}
