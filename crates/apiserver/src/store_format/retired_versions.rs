//! Decodes objects that are stored in versions that are no longer served. An object keeps the version of its
//! last write, so a cluster that has been upgraded for years has some.

use apimachinery::{codec::protobuf::put_bytes, schema::TypeId};
use tree::Value;

use super::{codec, rewrite};
use crate::conversion::retired_versions::{self, FieldMoves};

/// Decodes a message of an old version, with the type from [`retired_versions::type_of`].
pub fn decode(ty: TypeId, (api_version, kind): (&str, &str), raw: &[u8]) -> Result<Value, String> {
    if api_version == retired_versions::POD_GROUPS {
        return super::pod_groups::decode(ty, kind, raw);
    }
    let message = match retired_versions::moved(api_version, kind) {
        Some(moved) => renumbered(raw, &moved),
        // The default backend, and those of the rules' paths.
        None if kind == "Ingress" => rewrite::at(raw, &[2, 1], ingress_backend)
            .and_then(|message| rewrite::at(&message, &[2, 3, 2, 1, 1, 2], ingress_backend)),
        None => return codec::decode(ty, raw),
    };
    codec::decode(ty, &message.ok_or(rewrite::CORRUPT)?)
}

fn renumbered(object: &[u8], moved: &FieldMoves) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(object.len());
    for outer in rewrite::fields(object)? {
        if outer.number != 2 {
            out.extend_from_slice(outer.bytes);
            continue;
        }
        let mut inner = Vec::with_capacity(outer.payload.len());
        for field in rewrite::fields(outer.payload)? {
            match moved.numbers.iter().find(|(from, _)| u64::from(*from) == field.number) {
                Some((_, to)) => field.put_as(*to, &mut inner),
                None => inner.extend_from_slice(field.bytes),
            }
        }
        if moved.is_lifted {
            out.extend(inner);
        } else {
            put_bytes(2, &inner, &mut out);
        }
    }
    Some(out)
}

/// A beta backend has `serviceName` (1) and `servicePort` (2), where `v1` has `service` (4). The port is an
/// IntOrString, whose number (2) and name (3) are zero when they are not used.
fn ingress_backend(backend: &[u8]) -> Option<Vec<u8>> {
    let (mut out, mut service, mut port) = (Vec::new(), Vec::new(), Vec::new());
    for field in rewrite::fields(backend)? {
        match field.number {
            1 if field.payload.is_empty() => {}
            1 => service.extend_from_slice(field.bytes),
            2 => {
                for part in rewrite::fields(field.payload)? {
                    match part.number {
                        2 => part.put_as(2, &mut port),
                        3 => part.put_as(1, &mut port),
                        _ => {}
                    }
                }
            }
            _ => out.extend_from_slice(field.bytes),
        }
    }
    if !service.is_empty() {
        put_bytes(2, &port, &mut service);
        put_bytes(4, &service, &mut out);
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use apimachinery::codec::protobuf::{envelope, put_bytes};
    use base64::{Engine, engine::general_purpose::STANDARD};
    use tree::{Value, json};

    use crate::conversion::retired_versions::{CLASSES, ROLES, SLICES};
    use crate::storage::decode;
    use crate::store_format::codec;

    /// Stores an object with this spec in that version, and reads it as `v1`.
    fn read(api_version: &str, plural: &str, spec: Value) -> Option<Value> {
        read_as(api_version.split_once('/').unwrap().0, api_version, plural, spec)
    }

    /// The same for a kind that has moved to `group`.
    fn read_as(group: &str, api_version: &str, plural: &str, spec: Value) -> Option<Value> {
        let version = api_version.split_once('/').unwrap().1;
        let resource = api::resource(group, "v1", plural).unwrap();
        let ty = api::object_type(group, version, &resource.kind).unwrap_or(resource.object);
        let object = json!({"metadata": {"name": "a"}, "spec": spec});
        let stored = codec::encode(ty, api_version, &resource.kind, &object).unwrap();
        decode(resource, &stored).ok()
    }

    fn field(tag: u16, parts: &[&[u8]]) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(tag, &parts.concat(), &mut out);
        out
    }

    fn text(tag: u16, text: &str) -> Vec<u8> {
        field(tag, &[text.as_bytes()])
    }

    /// Reads an object as `v1` from both protobuf fields and JSON, and checks that the results agree.
    fn read_both(api_version: &str, plural: &str, fields: &[&[u8]], mut object: Value) -> Value {
        let resource = api::resource(api_version.split_once('/').unwrap().0, "v1", plural).unwrap();
        let raw = [field(1, &[&text(1, "a")]), fields.concat()].concat();
        let shown = decode(resource, &envelope::wrap(api_version, &resource.kind, &raw)).unwrap();
        object["apiVersion"] = api_version.into();
        object["metadata"] = json!({"name": "a"});
        assert_eq!(decode(resource, object.to_string().as_bytes()).unwrap(), shown);
        shown
    }

    #[test]
    fn a_role_of_v1alpha1_allows_what_it_did() {
        let rules = json!([
            {"verbs": ["get"], "apiGroups": ["", "apps"], "resources": ["pods"], "resourceNames": ["p"]},
            {"verbs": ["put"], "nonResourceURLs": ["/a"]},
        ]);
        let restrictions = field(2, &[&text(1, "{}")]);
        let first = field(
            2,
            &[
                &text(1, "get"),
                &restrictions,
                &text(3, ""),
                &text(3, "apps"),
                &text(4, "pods"),
                &text(5, "p"),
            ],
        );
        let second = field(2, &[&text(1, "put"), &text(6, "/a")]);
        for plural in ["roles", "clusterroles"] {
            assert_eq!(read_both(ROLES, plural, &[&first, &second], json!({"rules": rules}))["rules"], rules);
        }
    }

    #[test]
    fn subjects_of_v1alpha1_get_their_groups() {
        let rbac = "rbac.authorization.k8s.io";
        for (kind, version, name, expect) in [
            ("User", "v1", "u", json!({"kind": "User", "apiGroup": rbac, "name": "u"})),
            ("User", "", "*", json!({"kind": "Group", "apiGroup": rbac, "name": "system:authenticated"})),
            ("Group", "a/v1", "*", json!({"kind": "Group", "apiGroup": rbac, "name": "*"})),
            ("ServiceAccount", "a/v1", "s", json!({"kind": "ServiceAccount", "name": "s"})),
            ("Robot", "a/v1", "r", json!({"kind": "Robot", "apiGroup": "a", "name": "r"})),
            ("Robot", "v1", "r", json!({"kind": "Robot", "name": "r"})),
        ] {
            let subject = field(2, &[&text(1, kind), &text(2, version), &text(3, name)]);
            let role = field(3, &[&text(2, "ClusterRole"), &text(3, "r")]);
            let object = json!({"subjects": [{"kind": kind, "apiVersion": version, "name": name}],
                "roleRef": {"kind": "ClusterRole", "name": "r"}});
            for plural in ["rolebindings", "clusterrolebindings"] {
                let shown = read_both(ROLES, plural, &[&subject, &role], object.clone());
                assert_eq!(shown["subjects"][0], expect);
                assert_eq!(shown["roleRef"]["apiGroup"], rbac);
            }
        }
    }

    #[test]
    fn a_runtime_class_of_v1alpha1_has_what_its_spec_had() {
        let overhead = field(2, &[&field(1, &[&text(1, "cpu"), &field(2, &[&text(1, "1")])])]);
        let scheduling = field(3, &[&field(1, &[&text(1, "a"), &text(2, "b")])]);
        let message = field(2, &[&text(1, "h"), &overhead, &scheduling]);
        let spec = json!({"runtimeHandler": "h", "overhead": {"podFixed": {"cpu": "1"}},
            "scheduling": {"nodeSelector": {"a": "b"}}});
        let shown = read_both(CLASSES, "runtimeclasses", &[&message], json!({"spec": spec}));
        assert_eq!(shown["handler"], "h");
        assert_eq!((&shown["overhead"], &shown["scheduling"]), (&spec["overhead"], &spec["scheduling"]));
    }

    #[test]
    fn api_services_and_events_of_v1beta1() {
        let spec = field(2, &[&field(1, &[&text(2, "s")])]);
        let object = json!({"spec": {"service": {"name": "s"}}});
        let shown = read_both("apiregistration.k8s.io/v1beta1", "apiservices", &[&spec], object);
        assert_eq!(shown["spec"]["service"]["port"], json!(443));
        let event = envelope::wrap("events.k8s.io/v1beta1", "Event", &text(10, "n"));
        assert_eq!(decode(api::resource("", "v1", "events").unwrap(), &event).unwrap()["message"], "n");
    }

    /// `v1` has no default for this field.
    #[test]
    fn the_defaults_are_those_of_the_written_version() {
        let spec = field(2, &[&field(2, &[&text(1, "p")])]);
        let object = json!({"spec": {"paramRef": {"name": "p"}}});
        let shown = read_both(
            "admissionregistration.k8s.io/v1alpha1",
            "validatingadmissionpolicybindings",
            &[&spec],
            object,
        );
        assert_eq!(shown["spec"]["paramRef"]["parameterNotFoundAction"], "Deny");
    }

    #[test]
    fn versions_that_are_like_v1_are_read() {
        let job = read("batch/v1beta1", "cronjobs", json!({"schedule": "@daily"})).unwrap();
        assert_eq!(job["apiVersion"], "batch/v1");
        assert_eq!(job["spec"]["schedule"], "@daily");
        assert_eq!(job["spec"]["failedJobsHistoryLimit"], json!(1));
        let spec = json!({"matchingPrecedence": 7});
        let schema = read("flowcontrol.apiserver.k8s.io/v1beta3", "flowschemas", spec).unwrap();
        assert_eq!(schema["spec"]["matchingPrecedence"], json!(7));
        assert!(read("batch/v2alpha1", "cronjobs", json!({})).is_none());
        assert!(read_as("batch", "extensions/v1beta1", "jobs", json!({})).is_none());
    }

    #[test]
    fn an_ingress_keeps_its_backends() {
        let paths = json!([{"path": "/", "backend": {"serviceName": "b", "servicePort": "web"}}]);
        let spec = json!({"backend": {"serviceName": "a", "servicePort": 80}, "rules": [{"http": {"paths": paths}}]});
        let number = field(1, &[&text(1, "a"), &field(2, &[&[1 << 3, 0, 2 << 3, 80], &text(3, "")])]);
        let named = field(2, &[&text(1, "b"), &field(2, &[&[1 << 3, 1, 2 << 3, 0], &text(3, "web")])]);
        let rule = field(3, &[&field(2, &[&field(1, &[&field(1, &[&text(1, "/"), &named])])])]);
        let message = field(2, &[&number, &rule]);
        let ingress = read_both("networking.k8s.io/v1beta1", "ingresses", &[&message], json!({"spec": spec}));
        let oldest = envelope::wrap("extensions/v1beta1", "Ingress", &message);
        assert_eq!(
            decode(api::resource("networking.k8s.io", "v1", "ingresses").unwrap(), &oldest).unwrap()["spec"],
            ingress["spec"]
        );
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

    #[test]
    fn workloads_and_policies_have_the_defaults_of_their_version() {
        let old = "extensions/v1beta1";
        for (group, api_version, plural, pointer, expect) in [
            ("apps", old, "deployments", "/spec/revisionHistoryLimit", json!(i32::MAX)),
            ("apps", old, "deployments", "/spec/progressDeadlineSeconds", json!(i32::MAX)),
            ("apps", old, "deployments", "/spec/strategy/rollingUpdate/maxSurge", json!(1)),
            ("apps", "apps/v1beta1", "deployments", "/spec/revisionHistoryLimit", json!(2)),
            ("apps", old, "daemonsets", "/spec/updateStrategy", json!({"type": "OnDelete"})),
            ("apps", old, "replicasets", "/apiVersion", json!("apps/v1")),
            ("apps", "apps/v1beta1", "statefulsets", "/spec/updateStrategy", json!({"type": "OnDelete"})),
            ("networking.k8s.io", old, "networkpolicies", "/spec/policyTypes", json!(["Ingress"])),
        ] {
            let shown = read_as(group, api_version, plural, json!({})).unwrap();
            assert_eq!(shown.pointer(pointer), Some(&expect), "{plural}");
        }
    }

    #[test]
    fn a_workload_of_the_first_betas_is_labelled_as_its_pods() {
        let spec = json!({"template": {"metadata": {"labels": {"a": "b"}}}});
        let stored =
            json!({"apiVersion": "extensions/v1beta1", "metadata": {"labels": {}}, "spec": spec}).to_string();
        let set = decode(api::resource("apps", "v1", "daemonsets").unwrap(), stored.as_bytes()).unwrap();
        assert_eq!(set["metadata"]["labels"], json!({"a": "b"}));
        assert_eq!(set["spec"]["selector"], json!({"matchLabels": {"a": "b"}}));
        assert_eq!(set["metadata"]["annotations"][kinds::apps::TEMPLATE_GENERATION], "0");
        assert_eq!(set["spec"]["template"]["spec"]["dnsPolicy"], "ClusterFirst");
    }

    #[test]
    fn endpoints_keep_their_zones_and_hints() {
        let topology = |key: &str, value: &str| field(5, &[&text(1, key), &text(2, value)]);
        let endpoint = |host: &str| {
            let zone = topology("topology.kubernetes.io/zone", "z");
            let hints = field(7, &[&field(1, &[&text(1, "y")])]);
            field(2, &[&topology("kubernetes.io/hostname", host), &zone, &text(6, "n"), &hints])
        };
        let raw = [field(1, &[&text(1, "a")]), endpoint("n"), endpoint("m")].concat();
        let resource = api::resource("discovery.k8s.io", "v1", "endpointslices").unwrap();
        let slice = decode(resource, &envelope::wrap(SLICES, "EndpointSlice", &raw)).unwrap();
        for (at, left) in [Value::Null, json!({"kubernetes.io/hostname": "m"})].into_iter().enumerate() {
            let endpoint = &slice["endpoints"][at];
            assert_eq!(endpoint["zone"], "z");
            assert_eq!(endpoint["hints"], json!({"forZones": [{"name": "y"}]}));
            assert_eq!(endpoint["deprecatedTopology"], left);
        }
    }

    #[test]
    fn a_level_without_shares_loses_its_annotation() {
        let group = "flowcontrol.apiserver.k8s.io";
        let resource = api::resource(group, "v1", "prioritylevelconfigurations").unwrap();
        let mut level = json!({"spec": {"type": "Limited", "limited": {"nominalConcurrencyShares": 0}}});
        level["metadata"]["annotations"][kinds::ZERO_SHARES] = "".into();
        let stored =
            codec::encode(resource.object, &format!("{group}/v1beta3"), &resource.kind, &level).unwrap();
        let shown = decode(resource, &stored).unwrap();
        assert!(shown["metadata"]["annotations"].is_null());
        assert_eq!(shown["spec"]["limited"]["nominalConcurrencyShares"], json!(0));
    }

    #[test]
    fn zero_and_empty_mean_what_they_did() {
        let levels = "prioritylevelconfigurations";
        for (version, name) in
            [("v1beta2", "assuredConcurrencyShares"), ("v1beta3", "nominalConcurrencyShares")]
        {
            let spec = field(2, &[&text(1, "Limited"), &field(2, &[&[1 << 3, 0]])]);
            let mut level = json!({"spec": {"type": "Limited"}});
            level["spec"]["limited"][name] = 0.into();
            let shown =
                read_both(&format!("flowcontrol.apiserver.k8s.io/{version}"), levels, &[&spec], level);
            assert_eq!(shown["spec"]["limited"]["nominalConcurrencyShares"], json!(30));
        }
        let (spec, budget) =
            (field(2, &[&field(2, &[])]), json!({"spec": {"selector": {"matchLabels": {}}}}));
        let shown = read_both("policy/v1beta1", "poddisruptionbudgets", &[&spec], budget);
        assert_eq!(shown["spec"]["selector"]["matchExpressions"][0]["operator"], "Exists");
    }

    #[test]
    fn old_versions_in_json() {
        let shown = |(group, version, plural): (&str, &str, &str), api_version: &str, spec: Value| {
            let stored = json!({"apiVersion": api_version, "metadata": {"name": "a"}, "spec": spec});
            decode(api::resource(group, version, plural).unwrap(), stored.to_string().as_bytes())
        };
        let ingresses = ("networking.k8s.io", "v1", "ingresses");
        let spec = json!({"backend": {"serviceName": "a", "servicePort": 80}});
        let ingress = shown(ingresses, "extensions/v1beta1", spec).unwrap();
        assert_eq!(ingress["spec"]["defaultBackend"]["service"]["name"], "a");
        let damaged = json!({"rules": [{"http": {"paths": ["/"]}}]});
        assert!(shown(ingresses, "extensions/v1beta1", damaged).is_err());

        let levels = ("flowcontrol.apiserver.k8s.io", "v1", "prioritylevelconfigurations");
        let spec = json!({"type": "Limited", "limited": {"assuredConcurrencyShares": 7}});
        let level = shown(levels, "flowcontrol.apiserver.k8s.io/v1beta2", spec).unwrap();
        assert_eq!(level["spec"]["limited"]["nominalConcurrencyShares"], json!(7));

        let autoscalers = ("autoscaling", "v2", "horizontalpodautoscalers");
        let spec = json!({"maxReplicas": 3, "targetCPUUtilizationPercentage": 40});
        let autoscaler = shown(autoscalers, "autoscaling/v1", spec).unwrap();
        assert_eq!(autoscaler["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"], json!(40));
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
