//! Finds the pods that use a PersistentVolumeClaim, with one list of pods for all claims of a namespace.

use std::collections::HashMap;

use ordered::StableSort;
use tree::Value;

use crate::Result;
use crate::object::ValueExt as _;

/// The pods of the last claim's namespace. Claims come sorted by namespace.
#[derive(Default)]
pub struct ClaimUsers {
    namespace: Option<String>,
    /// A pod's name appears once for each volume that names the claim.
    by_claim: HashMap<String, Vec<String>>,
    by_uid: HashMap<String, String>,
}

impl ClaimUsers {
    /// The sorted names of the pods that own the claim or mount it.
    pub fn of(&mut self, claim: &Value, list_pods: impl FnOnce() -> Result<Vec<Value>>) -> Result<Vec<&str>> {
        if self.namespace.as_deref() != Some(claim.namespace()) {
            *self = ClaimUsers::index(claim.namespace(), &list_pods()?);
        }
        let mut names =
            Vec::from_iter(self.by_claim.get(claim.name()).into_iter().flatten().map(String::as_str));
        for owner in claim["metadata"]["ownerReferences"].items() {
            let name = self.by_uid.get(owner["uid"].text()).map(String::as_str);
            names.extend(name.filter(|name| !names.contains(name)));
        }
        names.stable_sort();
        Ok(names)
    }

    fn index(namespace: &str, pods: &[Value]) -> ClaimUsers {
        let mut users = ClaimUsers { namespace: Some(namespace.to_owned()), ..ClaimUsers::default() };
        for pod in pods {
            users.by_uid.insert(pod["metadata"]["uid"].text().to_owned(), pod.name().to_owned());
            let volumes = pod["spec"]["volumes"].items().iter();
            for claim in volumes.filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str()) {
                users.by_claim.entry(claim.to_owned()).or_default().push(pod.name().to_owned());
            }
        }
        users
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    fn pods() -> Result<Vec<Value>> {
        let pod = |(name, claim): (&str, &str)| {
            let volumes = json!([{"persistentVolumeClaim": {"claimName": claim}}]);
            json!({"metadata": {"name": name, "uid": name}, "spec": {"volumes": volumes}})
        };
        Ok([("c", "data"), ("d", "other"), ("b", "other"), ("a", "data")].map(pod).into())
    }

    #[test]
    fn a_claim_is_used_by_pods_that_mount_or_own_it() {
        let claim = json!({"metadata": {"name": "data", "ownerReferences": [{"uid": "b"}, {"uid": "c"}]}});
        assert_eq!(ClaimUsers::default().of(&claim, pods).ok(), Some(vec!["a", "b", "c"]));
    }

    #[test]
    fn pods_are_listed_once_for_each_namespace() {
        for claims in [10, 100] {
            let (mut users, mut lists) = (ClaimUsers::default(), 0);
            for number in 0..claims {
                let claim =
                    json!({"metadata": {"name": "other", "namespace": (number * 2 / claims).to_string()}});
                let list = || pods().inspect(|_| lists += 1);
                assert_eq!(users.of(&claim, list).ok(), Some(vec!["b", "d"]));
            }
            assert_eq!(lists, 2);
        }
    }
}
