//! `kubectl create rolebinding` and `kubectl create clusterrolebinding`.

use tree::{Value, json};

use super::generator::{self, create, object};
use crate::cli::{Args, Command, Flag};
use crate::{Result, fail, flags};

const RBAC_GROUP: &str = "rbac.authorization.k8s.io";
const CLUSTER_ROLE: Flag = Flag::string("clusterrole", "The ClusterRole to grant");

pub const SUBJECT_FLAGS: &[Flag] = &[
    Flag::array("user", "Grant the role to this user"),
    Flag::array("group", "Grant the role to this group"),
    Flag::array("serviceaccount", "Grant the role to this NAMESPACE:NAME"),
];

pub static ROLE_BINDING: Command = Command {
    usage: "NAME (--role=NAME | --clusterrole=NAME) [--user=USER] [--group=GROUP] [--serviceaccount=NAMESPACE:NAME]",
    description: "Grants a Role or a ClusterRole within one namespace.",
    examples: &[
        (
            "Let a user edit a namespace",
            "kubectl create rolebinding ada -n dev --clusterrole=edit --user=ada",
        ),
        (
            "Grant a Role to a service account",
            "kubectl create rolebinding ci --role=deployer --serviceaccount=ci:builder",
        ),
    ],
    flags: &[
        &[Flag::string("role", "The Role to grant"), CLUSTER_ROLE],
        SUBJECT_FLAGS,
        generator::FLAGS,
        flags::OUTPUT,
    ],
    run: Some(|context, args| create(context, args, "failed to create rolebinding:", role_binding)),
    ..Command::new("rolebinding", "Create a RoleBinding")
};

pub static CLUSTER_ROLE_BINDING: Command = Command {
    usage: "NAME --clusterrole=NAME [--user=USER] [--group=GROUP] [--serviceaccount=NAMESPACE:NAME]",
    description: "Grants a ClusterRole in all namespaces.",
    examples: &[
        (
            "Let a group read the cluster",
            "kubectl create clusterrolebinding staff --clusterrole=view --group=staff",
        ),
        (
            "Add an administrator",
            "kubectl create clusterrolebinding ada --clusterrole=cluster-admin --user=ada",
        ),
    ],
    flags: &[&[CLUSTER_ROLE], SUBJECT_FLAGS, generator::FLAGS, flags::OUTPUT],
    run: Some(|context, args| {
        args.require(&["clusterrole"])?;
        create(context, args, "failed to create clusterrolebinding:", |args, name| {
            binding(args, "ClusterRoleBinding", name, ("ClusterRole", args.string("clusterrole")))
        })
    }),
    ..Command::new("clusterrolebinding", "Create a ClusterRoleBinding")
};

fn role_binding(args: &Args, name: &str) -> Result<Value> {
    match (args.string("role"), args.string("clusterrole")) {
        (role, "") if !role.is_empty() => binding(args, "RoleBinding", name, ("Role", role)),
        ("", role) if !role.is_empty() => binding(args, "RoleBinding", name, ("ClusterRole", role)),
        _ => fail!("exactly one of clusterrole or role must be specified"),
    }
}

fn binding(args: &Args, kind: &str, name: &str, (role_kind, role): (&str, &str)) -> Result<Value> {
    let role = json!({"apiGroup": RBAC_GROUP, "kind": role_kind, "name": role});
    let fields = json!({"roleRef": role, "subjects": subjects(|flag| args.list(flag), "")?});
    Ok(object("rbac.authorization.k8s.io/v1", kind, name, fields))
}

/// The subjects for the values of [`SUBJECT_FLAGS`]. A service account may omit its namespace if there is a
/// default.
pub fn subjects(values_of: impl Fn(&str) -> Vec<String>, default_namespace: &str) -> Result<Vec<Value>> {
    let mut subjects = Vec::new();
    for (flag, kind) in [("user", "User"), ("group", "Group")] {
        let subject = |name: &String| json!({"apiGroup": RBAC_GROUP, "kind": kind, "name": name});
        subjects.extend(values_of(flag).iter().map(subject));
    }
    for account in values_of("serviceaccount") {
        let (namespace, name) = account.split_once(':').unwrap_or_default();
        let namespace = if namespace.is_empty() { default_namespace } else { namespace };
        if namespace.is_empty() || name.is_empty() || name.contains(':') {
            fail!("serviceaccount must be <namespace>:<name>");
        }
        subjects.push(json!({"kind": "ServiceAccount", "namespace": namespace, "name": name}));
    }
    Ok(subjects)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_binding_has_one_role_and_complete_subjects() {
        super::generator::check_cases(
            "rolebinding",
            super::role_binding,
            &[
                ("--role=r --serviceaccount=a:b --user=x,y", "/subjects/0/name", "x,y"),
                (
                    "--clusterrole=r --serviceaccount=a:b",
                    "/subjects",
                    "[{kind:ServiceAccount,name:b,namespace:a}]",
                ),
                ("--role=r --serviceaccount=:b", "", "serviceaccount must be <namespace>:<name>"),
                ("--role=r --serviceaccount=a:b:c", "", "serviceaccount must be <namespace>:<name>"),
                ("--role=r --clusterrole=r", "", "exactly one of clusterrole or role must be specified"),
            ],
        );
    }
}
