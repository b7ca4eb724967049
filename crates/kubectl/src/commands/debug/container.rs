//! Builds the debug container, and the pod that it runs in.

use std::collections::BTreeMap;

use tree::{Value, json};

use super::profile::{Placement, Profile};
use crate::object::ValueExt as _;
use crate::{Result, error, fail, pods, typed};

/// What the flags say about the debug container.
pub(super) struct DebugContainer {
    pub image: String,
    pub pull_policy: String,
    /// The words after `--`.
    pub command: Vec<String>,
    /// Whether `command` holds only the arguments of the image's entry point.
    pub arguments_only: bool,
    pub env: BTreeMap<String, String>,
    pub stdin: bool,
    pub tty: bool,
    pub profile: Profile,
    /// The partial container of `--custom`, which is merged in last.
    pub custom: Option<Value>,
}

/// What the flags say about the copy of a pod.
#[derive(Default)]
pub(super) struct PodCopy {
    pub name: String,
    /// By container name, or `*` for all others.
    pub images: BTreeMap<String, String>,
    pub same_node: bool,
    pub share_processes: Option<bool>,
    pub keep_labels: bool,
    pub keep_annotations: bool,
    pub keep_init_containers: bool,
    /// Field names, such as `livenessProbe`.
    pub removed_probes: Vec<&'static str>,
}

/// A pod with only this container, so that the schema of pods can be used on a container.
pub(super) fn pod_around(container: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "spec": {"containers": [container]}})
}

fn push(list: &mut Value, item: Value) {
    *list = list.items().iter().cloned().chain([item]).collect();
}

fn containers_mut<'a>(pod: &'a mut Value, list: &str) -> &'a mut [Value] {
    pod.at(&["spec", list]).as_array_mut().map_or(&mut [], |list| list.as_mut_slice())
}

impl PodCopy {
    /// The pod under its new name and with its new images, before any container is debugged.
    pub fn of(&self, pod: &Value) -> Value {
        let (labels, annotations) = (&pod["metadata"]["labels"], &pod["metadata"]["annotations"]);
        let metadata = json!({"name": self.name, "namespace": pod.namespace(), "labels": labels, "annotations": annotations});
        let mut copy = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": pod["spec"]});
        *copy.at(&["spec", "ephemeralContainers"]) = Value::Null;
        if let Some(share) = self.share_processes {
            *copy.at(&["spec", "shareProcessNamespace"]) = share.into();
        }
        if !self.same_node {
            *copy.at(&["spec", "nodeName"]) = Value::Null;
        }
        for container in containers_mut(&mut copy, "containers") {
            if let Some(image) = self.images.get(container["name"].text()).or(self.images.get("*")) {
                *container.at(&["image"]) = image.as_str().into();
            }
        }
        copy
    }

    /// Removes what would send traffic to the copy or restart it. The legacy profile only removes the labels.
    fn isolate(&self, copy: &mut Value, profile: Profile) {
        if profile == Profile::Legacy || !self.keep_labels {
            *copy.at(&["metadata", "labels"]) = Value::Null;
        }
        if profile == Profile::Legacy {
            return;
        }
        if !self.keep_annotations {
            *copy.at(&["metadata", "annotations"]) = Value::Null;
        }
        if !self.keep_init_containers {
            *copy.at(&["spec", "initContainers"]) = Value::Null;
        }
        for container in containers_mut(copy, "containers") {
            self.removed_probes.iter().for_each(|probe| drop(container.remove_field(probe)));
        }
        *copy.at(&["spec", "shareProcessNamespace"]) =
            self.share_processes.or(copy["spec"]["shareProcessNamespace"].as_bool()).unwrap_or(true).into();
    }
}

impl DebugContainer {
    /// The pod with one more ephemeral container. An empty `target` shares no container's processes.
    pub fn add_ephemeral(&self, pod: &Value, name: &str, target: &str) -> Result<Value> {
        // The patch would merge the two, and the server could accept it as no change.
        if pod["spec"]["ephemeralContainers"].items().iter().any(|existing| existing["name"] == name) {
            fail!(
                "pod {} already has an ephemeral container named {name}; choose another --container",
                pod.name()
            );
        }
        let mut container = self.configured(new_container(name), Placement::Ephemeral)?;
        *container.at(&["targetContainerName"]) = target.into();
        let mut pod = pod.clone();
        push(pod.at(&["spec", "ephemeralContainers"]), container);
        typed::normalize(&pod)
    }

    /// Changes the copy's container of this name, or adds one.
    pub fn add_to_copy(&self, mut copy: Value, name: &str, options: &PodCopy) -> Result<Value> {
        if !pods::has_container(&copy, name) {
            if self.image.is_empty() {
                fail!("you must specify image when creating new container");
            }
            push(copy.at(&["spec", "containers"]), new_container(name));
        }
        options.isolate(&mut copy, self.profile);
        for list in ["initContainers", "containers"] {
            for container in containers_mut(&mut copy, list).iter_mut().filter(|it| it["name"] == name) {
                *container = self.configured(container.take(), Placement::PodCopy)?;
            }
        }
        typed::normalize(&copy)
    }

    pub fn node_pod(&self, node: &str, pod_name: &str, name: &str) -> Result<Value> {
        let (mut container, mut volumes) = (new_container(name), Value::Null);
        if self.profile.mounts_host_root() {
            container["volumeMounts"] = json!([{"name": "host-root", "mountPath": "/host"}]);
            volumes = json!([{"name": "host-root", "hostPath": {"path": "/"}}]);
        }
        let (container, on_host) =
            (self.configured(container, Placement::Node)?, self.profile.uses_host_namespaces());
        typed::normalize(&json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": pod_name, "labels": {"app.kubernetes.io/managed-by": "kubectl-debug"}},
            "spec": {
                "containers": [container],
                "volumes": volumes,
                "nodeName": node,
                "restartPolicy": "Never",
                "tolerations": [{"operator": "Exists"}],
                "hostNetwork": on_host,
                "hostPID": on_host,
                "hostIPC": on_host,
            },
        }))
    }

    /// Applies the flags, then the profile, then `--custom`.
    fn configured(&self, mut container: Value, placement: Placement) -> Result<Value> {
        let mut set = |field: &str, value: Value| *container.at(&[field]) = value;
        if !self.command.is_empty() && self.arguments_only {
            set("args", json!(self.command));
        } else if !self.command.is_empty() {
            set("command", json!(self.command));
            set("args", Value::Null);
        }
        if !self.env.is_empty() {
            set("env", self.env.iter().map(|(name, value)| json!({"name": name, "value": value})).collect());
        }
        for (field, value) in [("image", &self.image), ("imagePullPolicy", &self.pull_policy)] {
            if !value.is_empty() {
                set(field, json!(value));
            }
        }
        set("stdin", self.stdin.into());
        set("tty", self.tty.into());
        self.profile.set_security_context(&mut container, placement);

        let Some(mut custom) = self.custom.clone() else { return Ok(container) };
        *custom.at(&["name"]) = container["name"].clone();
        let pod = typed::normalize(&pod_around(&container))?;
        let Some(ty) = typed::type_of(&pod) else { fail!("the schema of pods is missing") };
        let merged = apimachinery::patch::strategic_merge::apply(api::schema(), ty, pod, pod_around(&custom))
            .map_err(|error| error!("error creating three way patch to add debug container: {error}"))?;
        Ok(merged["spec"]["containers"][0].clone())
    }
}

fn new_container(name: &str) -> Value {
    json!({"name": name, "terminationMessagePolicy": "File"})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn debugger(profile: Profile) -> DebugContainer {
        DebugContainer {
            image: "tools".into(),
            pull_policy: String::new(),
            command: vec!["sh".into()],
            arguments_only: false,
            env: BTreeMap::new(),
            stdin: true,
            tty: false,
            profile,
            custom: None,
        }
    }

    #[test]
    fn a_copy_is_isolated_according_to_the_profile() {
        let container = json!({"name": "app", "args": ["serve"], "livenessProbe": {"periodSeconds": 1}});
        let pod =
            json!({"metadata": {"labels": {"a": "b"}}, "spec": {"nodeName": "n", "containers": [container]}});
        let options =
            PodCopy { keep_labels: true, removed_probes: vec!["livenessProbe"], ..PodCopy::default() };
        for (profile, is_legacy) in [(Profile::General, false), (Profile::Legacy, true)] {
            let copy = debugger(profile).add_to_copy(options.of(&pod), "app", &options).unwrap();
            let (spec, app) = (&copy["spec"], &copy["spec"]["containers"][0]);
            assert_eq!(copy["metadata"]["labels"].is_null(), is_legacy);
            assert_eq!(app["livenessProbe"].is_object(), is_legacy);
            assert_eq!(spec["shareProcessNamespace"].is_null(), is_legacy);
            assert_eq!(json!([app["command"], app["args"], spec["nodeName"]]), json!([["sh"], null, null]));
        }
    }

    #[test]
    fn a_named_image_wins_over_the_wildcard() {
        let images = [("*", "all"), ("b", "own")].map(|(name, image)| (name.into(), image.into())).into();
        let copy = PodCopy { images, ..PodCopy::default() }
            .of(&json!({"spec": {"containers": [{"name": "a"}, {"name": "b"}]}}));
        assert_eq!(
            copy["spec"]["containers"],
            json!([{"name": "a", "image": "all"}, {"name": "b", "image": "own"}])
        );
    }

    #[test]
    fn a_custom_profile_is_merged_with_the_built_in_one() {
        let custom = Some(json!({"securityContext": {"runAsUser": 0}}));
        let pod = DebugContainer { custom, ..debugger(Profile::SysAdmin) }.node_pod("n", "p", "c").unwrap();
        let container = &pod["spec"]["containers"][0];
        assert_eq!(container["securityContext"], json!({"privileged": true, "runAsUser": 0}));
        assert_eq!(container["volumeMounts"][0]["mountPath"], "/host");
    }
}
