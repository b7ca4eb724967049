//! Objects in versions that are served no more. An object stays in the version in which it was last written, so the etcd of
//! a cluster that has been upgraded for years has some.

use apimachinery::schema::{Resource, Storage as Location, TypeId};

/// Those whose messages are, number for number, what `v1` has.
const LIKE_V1: [&str; 12] = [
    "admissionregistration.k8s.io/v1beta1",
    "batch/v1beta1",
    "certificates.k8s.io/v1beta1",
    "coordination.k8s.io/v1beta1",
    "flowcontrol.apiserver.k8s.io/v1beta1",
    "flowcontrol.apiserver.k8s.io/v1beta2",
    "flowcontrol.apiserver.k8s.io/v1beta3",
    "node.k8s.io/v1beta1",
    "policy/v1beta1",
    "rbac.authorization.k8s.io/v1beta1",
    "scheduling.k8s.io/v1beta1",
    "storage.k8s.io/v1beta1",
];

/// The type that reads what is stored for this resource in such a version.
pub fn type_of((resource, at): (&Resource, &Location), api_version: &str, kind: &str) -> Option<TypeId> {
    let (group, _) = api_version.split_once('/')?;
    let fits = (group, "v1", kind) == (&*at.group, &*at.version, &*resource.kind);
    (fits && LIKE_V1.contains(&api_version)).then_some(at.object)
}

#[cfg(test)]
mod tests {
    use base64::{Engine, engine::general_purpose::STANDARD};
    use tree::{Value, json};

    use crate::storage::{codec, decode};

    /// The object as it is read in `v1`, if it is stored with this spec in that version.
    fn read(api_version: &str, plural: &str, spec: Value) -> Option<Value> {
        let (group, version) = api_version.split_once('/').unwrap();
        let resource = api::resource(group, "v1", plural).unwrap();
        let ty = api::object_type(group, version, &resource.kind).unwrap_or(resource.object);
        let object = json!({"metadata": {"name": "a"}, "spec": spec});
        let stored = codec::encode(ty, api_version, &resource.kind, &object).unwrap();
        decode(resource, &stored).ok()
    }

    #[test]
    fn versions_that_are_like_v1_are_read() {
        let job = read("batch/v1beta1", "cronjobs", json!({"schedule": "@daily"})).unwrap();
        assert_eq!(job["apiVersion"], "batch/v1");
        assert_eq!(job["spec"]["schedule"], "@daily");
        let spec = json!({"matchingPrecedence": 7});
        let schema = read("flowcontrol.apiserver.k8s.io/v1beta3", "flowschemas", spec).unwrap();
        assert_eq!(schema["spec"]["matchingPrecedence"], json!(7));
        assert!(read("apps/v1beta1", "deployments", json!({})).is_none());
    }

    #[test]
    fn an_ingress_keeps_its_backends() {
        let paths = json!([{"path": "/", "backend": {"serviceName": "b", "servicePort": "web"}}]);
        let spec = json!({"backend": {"serviceName": "a", "servicePort": 80}, "rules": [{"http": {"paths": paths}}]});
        let ingress = read("networking.k8s.io/v1beta1", "ingresses", spec).unwrap();
        let backend = |name: &str, port: Value| json!({"service": {"name": name, "port": port}});
        assert_eq!(ingress["spec"]["defaultBackend"], backend("a", json!({"number": 80})));
        let path = &ingress["spec"]["rules"][0]["http"]["paths"][0];
        assert_eq!(path["backend"], backend("b", json!({"name": "web"})));
        assert_eq!(path["pathType"], "ImplementationSpecific");
    }

    #[test]
    fn a_webhook_has_the_defaults_of_its_version() {
        let group = "admissionregistration.k8s.io";
        for plural in ["mutatingwebhookconfigurations", "validatingwebhookconfigurations"] {
            let resource = api::resource(group, "v1", plural).unwrap();
            let ty = api::object_type(group, "v1beta1", &resource.kind).unwrap();
            let hooks = json!([{"name": "a.example.com", "failurePolicy": "Fail"}]);
            let object = json!({"metadata": {"name": "a"}, "webhooks": hooks});
            let stored = codec::encode(ty, &format!("{group}/v1beta1"), &resource.kind, &object).unwrap();
            let shown = decode(resource, &stored).unwrap();
            let hook = &shown["webhooks"][0];
            assert_eq!(hook["admissionReviewVersions"], json!(["v1beta1"]));
            assert_eq!(hook["matchPolicy"], "Exact");
            assert_eq!(hook["timeoutSeconds"], json!(30));
            assert_eq!(hook["failurePolicy"], "Fail");
        }
    }

    #[test]
    fn a_certificate_request_has_the_defaults_of_its_version() {
        let requests = api::resource("certificates.k8s.io", "v1", "certificatesigningrequests").unwrap();
        let node = STANDARD.encode(include_str!("../../../controllers/src/certificates/testdata/node.csr"));
        let serving =
            STANDARD.encode(include_str!("../../../controllers/src/certificates/testdata/serving.csr"));
        let check = |spec: Value, signer: &str| {
            let status = json!({"conditions": [{"type": "Approved"}]});
            let object = json!({"metadata": {"name": "a"}, "spec": spec, "status": status});
            let stored =
                codec::encode(requests.object, "certificates.k8s.io/v1beta1", &requests.kind, &object);
            let shown = decode(requests, &stored.unwrap()).unwrap();
            assert_eq!(shown["spec"]["signerName"], signer);
            assert_eq!(shown["status"]["conditions"][0]["status"], "True");
            shown["spec"]["usages"].clone()
        };
        let usages = check(json!({"request": node}), "kubernetes.io/legacy-unknown");
        assert_eq!(usages, json!(["digital signature", "key encipherment"]));
        let (client, server) =
            (json!(["digital signature", "client auth"]), json!(["digital signature", "server auth"]));
        check(json!({"request": node, "usages": client}), "kubernetes.io/kube-apiserver-client-kubelet");
        check(json!({"request": serving, "usages": server}), "kubernetes.io/kubelet-serving");
        check(json!({"request": serving, "usages": client}), "kubernetes.io/legacy-unknown");
        assert_eq!(check(json!({"request": node, "usages": client, "signerName": "a.b/c"}), "a.b/c"), client);
    }

    /// Upstream's `TestEmptySelector`.
    #[test]
    fn a_budget_selects_the_pods_that_it_did() {
        let key = "pdb.kubernetes.io/deprecated-v1beta1-empty-selector-match";
        let marked = |operator: &str| json!({"matchExpressions": [{"key": key, "operator": operator}]});
        let some = json!({"matchLabels": {"a": "b"}});
        for (stored, shown) in
            [(json!({}), marked("Exists")), (marked("DoesNotExist"), json!({})), (some.clone(), some)]
        {
            let budget = read("policy/v1beta1", "poddisruptionbudgets", json!({"selector": stored})).unwrap();
            assert_eq!(budget["spec"]["selector"], shown);
        }
    }
}
