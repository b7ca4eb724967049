//! Describes roles, their bindings, and ServiceAccounts.

use tree::Value;

use super::description::{ANNOTATIONS, Description, LABELS, METADATA, NAME};
use crate::object::ValueExt as _;
use crate::policy_rules;

pub fn role(out: &mut Description, role: &Value) {
    out.lines(role, &[NAME, LABELS, ANNOTATIONS, "PolicyRule:"]);
    out.push("  Resources\tNon-Resource URLs\tResource Names\tVerbs");
    out.push("  ---------\t-----------------\t--------------\t-----");
    for row in policy_rules::table_rows(role["rules"].items()) {
        out.push(format_args!("  {row}"));
    }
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
