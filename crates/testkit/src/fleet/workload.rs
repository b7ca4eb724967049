//! The objects that the fleet's user creates. Pure.

use tree::{Value, json};

pub const FLEET_LABEL: &str = "example.com/fleet";
pub const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
const PODS_PER_APP: usize = 30;
const APPS_PER_NAMESPACE: usize = 100;

/// A Deployment and its Service.
#[derive(Clone)]
pub struct App {
    number: usize,
    pub replicas: usize,
}

/// The apps that have this many pods in total.
pub fn apps(pods: usize) -> Vec<App> {
    let app = |number| App { number, replicas: PODS_PER_APP.min(pods - number * PODS_PER_APP) };
    (0..pods.div_ceil(PODS_PER_APP)).map(app).collect()
}

pub fn namespaces(apps: &[App]) -> Vec<String> {
    apps.iter().step_by(APPS_PER_NAMESPACE).map(App::namespace).collect()
}

impl App {
    pub fn name(&self) -> String {
        format!("app-{}", self.number)
    }

    pub fn namespace(&self) -> String {
        format!("fleet-{}", self.number / APPS_PER_NAMESPACE)
    }

    /// It is headless, so that a Service proxy beside the control plane has no rules to write.
    pub fn service(&self) -> Value {
        let spec = json!({"clusterIP": "None", "selector": {"app": self.name()}, "ports": [{"port": 80}]});
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": self.name()}, "spec": spec})
    }

    pub fn deployment(&self, spread: bool) -> Value {
        // Different sizes, so that a scheduler cannot treat all pods as one.
        let mut pod = pod_spec(10 + self.number % 200);
        if spread {
            let selector = json!({"matchLabels": {"app": self.name()}});
            pod["topologySpreadConstraints"] = json!([
                {"maxSkew": 1, "topologyKey": ZONE_LABEL, "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector},
            ]);
            let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": selector});
            let preferred = json!([{"weight": 100, "podAffinityTerm": term}]);
            pod["affinity"] =
                json!({"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}});
        }
        deployment(&self.name(), self.replicas, pod)
    }
}

pub fn deployment(name: &str, replicas: usize, pod_spec: Value) -> Value {
    let template = json!({"metadata": {"labels": {"app": name}}, "spec": pod_spec});
    let spec =
        json!({"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec})
}

pub fn pod_spec(millicores: usize) -> Value {
    let requests = json!({"cpu": format!("{millicores}m"), "memory": "100Mi"});
    let container = json!({"name": "app", "image": "example.com/app:1", "resources": {"requests": requests}});
    json!({"nodeSelector": {FLEET_LABEL: "true"}, "containers": [container]})
}

pub fn pod(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": pod_spec(10)})
}

pub fn namespace(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
}

/// Lets the group do everything.
pub fn role_binding(group: &str) -> Value {
    const RBAC: &str = "rbac.authorization.k8s.io";
    json!({
        "apiVersion": format!("{RBAC}/v1"),
        "kind": "ClusterRoleBinding",
        "metadata": {"name": group},
        "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"apiGroup": RBAC, "kind": "Group", "name": group}],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_apps_have_exactly_the_pods() {
        for (pods, expected_namespaces) in [(0, 0), (1, 1), (3000, 1), (3001, 2), (50_000, 17)] {
            let apps = apps(pods);
            assert_eq!(apps.iter().map(|app| app.replicas).sum::<usize>(), pods);
            assert_eq!(namespaces(&apps).len(), expected_namespaces);
        }
    }
}
