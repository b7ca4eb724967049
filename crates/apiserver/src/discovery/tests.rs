//! Compares discovery with the digests of upstream's documents.

use std::collections::BTreeMap;

use super::*;
use apimachinery::schema::ResourceRef;
use upstream::facts::Facts;

use crate::runtime_config::ServedResources;
use api::feature_gates::Gates;

fn digest(value: &Value) -> String {
    upstream::facts::json_digest(serde_json::to_value(value).unwrap())
}

/// Groups, versions and resources by name, so that differences are readable.
fn flatten(document: &Value) -> BTreeMap<String, Value> {
    let mut out = BTreeMap::new();
    for group in document["items"].as_array().unwrap() {
        for version in group["versions"].as_array().unwrap() {
            for resource in version["resources"].as_array().unwrap() {
                let name = |v: &Value, key: &str| v[key].as_str().unwrap_or_default().to_owned();
                let key = format!(
                    "{}/{}/{}",
                    name(&group["metadata"], "name"),
                    name(version, "version"),
                    name(resource, "resource")
                );
                out.insert(key, resource.clone());
            }
        }
    }
    out
}

fn all(served: &ServedResources) -> Vec<ResourceRef> {
    served.iter().map(ResourceRef::from).collect()
}

#[test]
fn aggregated_as_upstream() {
    let facts = Facts::read(upstream::SERVED).unwrap();
    let mut all = facts.digests("discovery");
    all.remove("v1");
    // Upstream's file also lists alpha and beta versions, which are off by default.
    let stable = |key: &str| {
        let version = key.split('/').nth(1).unwrap();
        !version.contains("alpha") && !version.contains("beta")
    };
    let theirs: BTreeMap<_, _> = all.clone().into_iter().filter(|(k, _)| stable(k)).collect();
    let everything = ServedResources::parse("api/all=true", &Gates::all_on()).unwrap();
    for (served, theirs) in [(ServedResources::default(), theirs), (everything, all)] {
        let ours = flatten(&aggregated::document(false, &self::all(&served)));
        for (key, expect) in &theirs {
            assert_eq!(ours.get(*key).map(digest).as_deref(), Some(*expect), "{key}: {:?}", ours.get(*key));
        }
        assert_eq!(ours.len(), theirs.len());
    }
}

#[test]
fn emulation_serves_the_resources_of_the_older_release() {
    let facts = Facts::read(upstream::SERVED.previous().unwrap()).unwrap();
    let mut theirs = facts.digests("discovery");
    theirs.retain(|key, _| {
        key.split('/').nth(1).is_some_and(|it| !it.contains("alpha") && !it.contains("beta"))
    });
    let served = ServedResources::parse("", &Gates::emulating(version::Release::OLDEST)).unwrap();
    let ours = flatten(&aggregated::document(false, &all(&served)));
    assert_eq!(Vec::from_iter(ours.keys()), Vec::from_iter(theirs.keys()));
    // Upstream's emulation also keeps the new subresource `csinodes/status`.
    let differing = theirs.iter().filter(|(key, expect)| digest(&ours[**key]) != **expect);
    assert_eq!(Vec::from_iter(differing.map(|(key, _)| *key)), ["storage.k8s.io/v1/csinodes"]);
}

#[test]
fn core_as_upstream() {
    let ours = legacy::resources(&all(&ServedResources::default()), "", "v1").unwrap();
    assert_eq!(digest(&ours), Facts::read(upstream::SERVED).unwrap().digests("discovery")["v1"], "{ours}");
}

#[test]
fn groups_and_versions() {
    let served = &all(&ServedResources::default())[..];
    let list = legacy::groups(served);
    let names: Vec<&str> =
        list["groups"].as_array().unwrap().iter().map(|g| g["name"].as_str().unwrap()).collect();
    assert_eq!(names[..3], ["apiregistration.k8s.io", "apps", "events.k8s.io"]);
    let autoscaling = legacy::group(served, "autoscaling").unwrap();
    assert_eq!(
        autoscaling,
        json!({"kind": "APIGroup", "apiVersion": "v1", "name": "autoscaling",
            "versions": [{"groupVersion": "autoscaling/v2", "version": "v2"}, {"groupVersion": "autoscaling/v1", "version": "v1"}],
            "preferredVersion": {"groupVersion": "autoscaling/v2", "version": "v2"}})
    );
    assert_eq!(
        (legacy::group(served, "none"), legacy::group(served, ""), legacy::resources(served, "apps", "v9")),
        (None, None, None)
    );
}

#[test]
fn negotiated_form() {
    let table = [
        ("", Form::Legacy),
        ("*/*", Form::Legacy),
        (
            "*/*,application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList",
            Form::Aggregated(Format::Json),
        ),
        ("application/json", Form::Legacy),
        (
            "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json",
            Form::Aggregated(Format::Json),
        ),
        (
            "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json",
            Form::Legacy,
        ),
        (
            "application/vnd.kubernetes.protobuf;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList",
            Form::Aggregated(Format::Protobuf),
        ),
        (
            "application/json;as=APIGroupDiscoveryList;v=v2;g=apidiscovery.k8s.io;profile=nopeer",
            Form::Own(Format::Json),
        ),
        (
            "application/json;g=apidiscovery.k8s.io;v=v3;as=APIGroupDiscoveryList,application/json",
            Form::Legacy,
        ),
        ("application/vnd.kubernetes.protobuf,application/json", Form::Legacy),
    ];
    for (accept, expect) in table {
        let mut headers = HeaderMap::new();
        headers.insert(header::ACCEPT, accept.parse().unwrap());
        assert_eq!(requested_form(&headers), expect, "{accept}");
    }
}

#[test]
fn unchanged_documents_are_not_sent() {
    let served = &all(&ServedResources::default())[..];
    let first = aggregated::respond(&aggregated::document(false, served), Format::Json, &HeaderMap::new());
    let tag = first.headers()[header::ETAG].clone();
    assert_eq!(tag.len(), 130);
    let whole = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
    assert_eq!(first.headers()[header::CONTENT_TYPE], whole);
    let protobuf =
        aggregated::respond(&aggregated::document(false, served), Format::Protobuf, &HeaderMap::new());
    let media_type = protobuf.headers()[header::CONTENT_TYPE].to_str().unwrap();
    assert!(
        media_type.starts_with("application/vnd.kubernetes.protobuf;g=apidiscovery.k8s.io"),
        "{media_type}"
    );
    let mut headers = HeaderMap::new();
    headers.insert(header::IF_NONE_MATCH, tag);
    assert_eq!(
        aggregated::respond(&aggregated::document(false, served), Format::Json, &headers).status(),
        304
    );
    assert_eq!(
        aggregated::respond(&aggregated::document(true, served), Format::Json, &headers).status(),
        200
    );
}
