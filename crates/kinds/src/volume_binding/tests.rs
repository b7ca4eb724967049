use super::*;
use api::core::v1::Pod;
use std::sync::Arc;
use tree::{Value, json};

/// `name size modes [class] [key=value …]`; the keys are `for` (namespace/name/uid), `phase`, `mode`, `label`, `node`,
/// `attributes` and `gone`.
fn volume(line: &str) -> Arc<PersistentVolume> {
    let mut volume = json!({"metadata": {}, "spec": {}, "status": {"phase": "Available"}});
    for (index, word) in line.split(' ').enumerate() {
        let spec = &mut volume["spec"];
        match (index, word.split_once('=')) {
            (0, _) => volume["metadata"]["name"] = json!(word),
            (1, _) => spec["capacity"] = json!({"storage": word}),
            (2, _) => spec["accessModes"] = json!(word.split(',').collect::<Vec<_>>()),
            (_, None) => spec["storageClassName"] = json!(word),
            (_, Some(("for", claim))) => {
                let parts: Vec<&str> = claim.split('/').collect();
                spec["claimRef"] = json!({"namespace": parts[0], "name": parts[1], "uid": parts.get(2)});
            }
            (_, Some(("phase", phase))) => volume["status"]["phase"] = json!(phase),
            (_, Some(("mode", mode))) => spec["volumeMode"] = json!(mode),
            (_, Some(("attributes", class))) => spec["volumeAttributesClassName"] = json!(class),
            (_, Some(("label", value))) => volume["metadata"]["labels"] = json!({"l": value}),
            (_, Some(("gone", time))) => volume["metadata"]["deletionTimestamp"] = json!(time),
            (_, Some(("node", name))) => {
                let term = json!({"matchExpressions": [{"key": "host", "operator": "In", "values": [name]}]});
                spec["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [term]}});
            }
            other => panic!("{other:?}"),
        }
    }
    Arc::new(tree::from_value(volume).unwrap())
}

fn claim(size: &str, modes: &[&str], more: Value) -> PersistentVolumeClaim {
    let mut spec = json!({"accessModes": modes, "resources": {"requests": {"storage": size}}});
    spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    tree::from_value(json!({"metadata": {"namespace": "n", "name": "c", "uid": "1"}, "spec": spec})).unwrap()
}

#[test]
fn the_best_volume() {
    const DELAYED: Search = Search::Controller { delayed: true };
    const NOW: Search = Search::Controller { delayed: false };
    let labels: Labels = [("host".to_owned(), "a".to_owned())].into();
    let (none, some) = (BTreeSet::new(), BTreeSet::from(["small".to_owned()]));
    let on_node = Search::Node { labels: Some(&labels), taken: &none };
    let check = |search: Search, claim: &PersistentVolumeClaim, volumes: &[&str], expect: &str| {
        let all: Vec<_> = volumes.iter().map(|line| volume(line)).collect();
        let got = find(claim, &all, search).and_then(|v| v.metadata.name.clone()).unwrap_or_default();
        assert_eq!(got, expect, "{search:?} {volumes:?}");
    };
    let plain = claim("5Gi", &["RWO"], json!({}));
    // Size.
    check(NOW, &plain, &["tiny 4Gi RWO", "big 9Gi RWO", "small 5Gi RWO"], "small");
    check(NOW, &plain, &["tiny 4Gi RWO"], "");
    // Access modes: the closest match wins over size.
    check(NOW, &plain, &["many 5Gi RWO,ROX,RWX", "two 8Gi RWO,ROX"], "two");
    check(NOW, &claim("1Gi", &["RWO", "RWX"], json!({})), &["one 1Gi RWO", "many 5Gi RWO,ROX,RWX"], "many");
    // Class, selector, mode, attributes, phase.
    let classy = claim("1Gi", &["RWO"], json!({"storageClassName": "gold"}));
    check(NOW, &classy, &["a 1Gi RWO", "b 2Gi RWO gold"], "b");
    check(NOW, &plain, &["b 9Gi RWO gold"], "");
    let picky = claim("1Gi", &["RWO"], json!({"selector": {"matchLabels": {"l": "x"}}}));
    check(NOW, &picky, &["a 1Gi RWO", "b 1Gi RWO label=y", "c 2Gi RWO label=x"], "c");
    let block = claim("1Gi", &["RWO"], json!({"volumeMode": "Block"}));
    check(NOW, &block, &["a 1Gi RWO", "b 1Gi RWO mode=Filesystem", "c 2Gi RWO mode=Block"], "c");
    check(NOW, &plain, &["c 9Gi RWO mode=Block"], "");
    let fast = claim("1Gi", &["RWO"], json!({"volumeAttributesClassName": "fast"}));
    check(NOW, &fast, &["a 1Gi RWO", "b 2Gi RWO attributes=fast"], "b");
    check(NOW, &plain, &["a 9Gi RWO phase=Released", "b 9Gi RWO gone=2024-01-01T00:00:00Z"], "");
    // A reserved volume wins, whatever its phase and class, if it is large enough.
    check(NOW, &plain, &["small 5Gi RWO", "mine 9Gi RWO gold for=n/c phase=Bound"], "mine");
    check(NOW, &plain, &["small 5Gi RWO", "mine 1Gi RWO for=n/c"], "small");
    check(NOW, &plain, &["other 5Gi RWO for=n/d", "old 5Gi RWO for=n/c/0", "mine 6Gi RWO for=n/c/1"], "mine");
    check(DELAYED, &plain, &["small 5Gi RWO"], "");
    check(DELAYED, &plain, &["small 5Gi RWO", "mine 9Gi RWO for=n/c"], "mine");
    // On a node.
    check(on_node, &plain, &["far 5Gi RWO node=b", "near 9Gi RWO node=a"], "near");
    check(on_node, &plain, &["small 5Gi RWO", "mine 9Gi RWO node=b for=n/c"], "");
    check(on_node, &plain, &["other 5Gi ROX", "any 9Gi RWO"], "any");
    let taken = Search::Node { labels: Some(&labels), taken: &some };
    check(taken, &plain, &["small 5Gi RWO", "next 6Gi RWO"], "next");
}

#[test]
fn a_volumes_half_of_the_binding() {
    let check = |line: &str, expect: Option<(&str, bool)>| {
        let got = bind_volume(&volume(line), &claim("1Gi", &["RWO"], json!({})));
        let got = got.map(|volume| {
            let of = volume.spec.and_then(|spec| spec.claim_ref).unwrap();
            let by_controller = annotation(&volume.metadata, BOUND_BY_CONTROLLER).is_some();
            (format!("{}/{}/{}", of.namespace.unwrap(), of.name.unwrap(), of.uid.unwrap()), by_controller)
        });
        assert_eq!(got.as_ref().map(|(of, by)| (of.as_str(), *by)), expect, "{line}");
    };
    check("free 1Gi RWO", Some(("n/c/1", true)));
    check("reserved 1Gi RWO for=n/c", Some(("n/c/1", false)));
    check("bound 1Gi RWO for=n/c/1", None);
}

#[test]
fn claims_of_pods() {
    let pod: Pod = tree::from_value(json!({
        "metadata": {"name": "p", "namespace": "n", "uid": "7"},
        "spec": {"containers": [], "volumes": [
            {"name": "a", "persistentVolumeClaim": {"claimName": "data"}},
            {"name": "b", "ephemeral": {"volumeClaimTemplate": {"spec": {}}}},
            {"name": "c", "emptyDir": {}}]}}))
    .unwrap();
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let names: Vec<_> = volumes.map(|volume| claim_name(&pod, volume)).collect();
    assert_eq!(names, [Some("data".to_owned()), Some("p-b".to_owned()), None]);
    let owned = |uid: &str, namespace: &str| -> PersistentVolumeClaim {
        tree::from_value(json!({"metadata": {"name": "p-b", "namespace": namespace, "ownerReferences": [
            {"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": uid, "controller": true}]}}))
        .unwrap()
    };
    assert_eq!(is_made_for(&pod, &owned("7", "n")), Ok(()));
    let not_owned = "PVC n/p-b was not created for pod n/p (pod is not owner)";
    assert_eq!(is_made_for(&pod, &owned("8", "n")).unwrap_err(), not_owned);
    assert!(is_made_for(&pod, &owned("7", "m")).is_err());
}
