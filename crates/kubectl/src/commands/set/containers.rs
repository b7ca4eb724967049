//! Finds the pod spec of an object, and the containers that `--containers` selects.

use tree::Value;

use crate::cli::Flag;
use crate::object::ValueExt as _;
use crate::{Result, fail};

pub const CONTAINERS: Flag =
    Flag::string("containers", "The name of the containers to change; * matches any text")
        .short('c')
        .default("*");

pub fn pod_spec(object: &mut Value) -> Result<&mut Value> {
    let (group, version) = object.group_version();
    let path: &[&str] = match (group, object.kind()) {
        ("", "Pod") => &["spec"],
        ("", "ReplicationController")
        | ("apps", "Deployment" | "DaemonSet" | "ReplicaSet" | "StatefulSet")
        | ("batch", "Job") => &["spec", "template", "spec"],
        ("batch", "CronJob") => &["spec", "jobTemplate", "spec", "template", "spec"],
        (_, kind) => fail!("the object is not a pod or does not have a pod template: *{version}.{kind}"),
    };
    Ok(object.at(path))
}

/// The containers, then the init containers, whose name passes the test.
pub fn select(object: &mut Value, is_selected: impl Fn(&str) -> bool) -> Result<Vec<&mut Value>> {
    let fields = pod_spec(object)?.as_object_mut().into_iter().flatten();
    let lists = fields.filter(|(name, _)| ["containers", "initContainers"].contains(&name.as_str()));
    let containers = lists.filter_map(|(_, list)| list.as_array_mut()).flatten();
    Ok(containers.filter(|container| is_selected(container["name"].text())).collect())
}

/// As upstream, a pattern with `*` is anchored only at its end: `web*` also matches `my-web`.
pub fn matches(pattern: &str, name: &str) -> bool {
    let Some((leading, last)) = pattern.rsplit_once('*') else { return pattern == name };
    let skip_part = |rest: &'_ str, part: &str| rest.find(part).map(|start| start + part.len());
    let end = leading.split('*').try_fold(0, |at, part| Some(at + skip_part(&name[at..], part)?));
    end.is_some_and(|end| name[end..].ends_with(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_names() {
        for (pattern, name, expected) in [
            ("*", "web", true),
            ("web", "web", true),
            ("web", "web2", false),
            ("web*", "web2", true),
            ("web*", "my-web", true),
            ("*-log", "web-log", true),
            ("*-log", "web-logs", false),
            ("w*b*g", "web-log", true),
            ("g*w*", "web-log", false),
        ] {
            assert_eq!(matches(pattern, name), expected, "{pattern} {name}");
        }
    }

    #[test]
    fn init_containers_come_last_and_other_kinds_are_refused() {
        let spec =
            tree::json!({"initContainers": [{"name": "a"}], "containers": [{"name": "b"}, {"name": "c"}]});
        let mut job =
            tree::json!({"apiVersion": "batch/v1", "kind": "Job", "spec": {"template": {"spec": spec}}});
        let selected = select(&mut job, |name| name != "b").unwrap();
        assert_eq!(selected.iter().map(|container| container["name"].text()).collect::<Vec<_>>(), ["c", "a"]);
        let error = pod_spec(&mut tree::json!({"apiVersion": "v1", "kind": "Service"})).unwrap_err();
        assert_eq!(error.to_string(), "the object is not a pod or does not have a pod template: *v1.Service");
    }
}
