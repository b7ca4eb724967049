//! The kinds that the cluster serves, and a cheap way to learn that they have changed.
//!
//! Every user may read discovery, but few may watch CRDs. So the page polls discovery's ETag.

use std::collections::HashMap;

use bytes::Bytes;
use http::{StatusCode, header};
use serde_json::{Value, json};

use crate::forward::{Api, collect, decode};
use crate::request;
use crate::response::{Error, Response, Result, json};

const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,\
                          application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,\
                          application/json";

/// The preferred version of each resource that can be listed.
pub async fn list(api: &Api) -> Result<Response> {
    let discover = async { Ok(api.client.discover().await?) };
    let (all, core, groups) = tokio::try_join!(discover, document(api, "/api"), document(api, "/apis"))?;
    let short_names: HashMap<_, _> = short_names(&core).chain(short_names(&groups)).collect();
    let listable = all.iter().filter(|resource| resource.preferred && resource.can("list")).map(|resource| {
        let names = short_names.get(&(&*resource.gvr.group, &*resource.gvr.resource));
        json!({
            "group": resource.gvr.group, "version": resource.gvr.version, "plural": resource.gvr.resource,
            "kind": resource.kind, "namespaced": resource.namespaced,
            "verbs": resource.verbs, "subresources": resource.subresources,
            "shortNames": names.copied().unwrap_or_default(),
        })
    });
    Ok(json(&listable.collect::<Vec<_>>()))
}

/// A text that changes when the kinds do. It is empty if the server has no aggregated discovery.
pub async fn tag(api: &Api, known: &str) -> Result<Response> {
    let response = get(api, "/apis", known).await?;
    Ok(json(&match response.status() {
        StatusCode::NOT_MODIFIED => known,
        _ => request::header(response.headers(), header::ETAG),
    }))
}

async fn get(api: &Api, root: &str, known_tag: &str) -> Result<Response> {
    let mut request = http::Request::get(root).header(header::ACCEPT, AGGREGATED);
    if !known_tag.is_empty() {
        request = request.header(header::IF_NONE_MATCH, known_tag);
    }
    let response = api.client.raw(request.body(Bytes::new()).map_err(Error::bad_request)?).await?;
    match response.status() {
        StatusCode::OK | StatusCode::NOT_MODIFIED => Ok(response),
        status => Err(Error::of_status(status.as_u16(), &collect(response.into_body()).await?)),
    }
}

async fn document(api: &Api, root: &str) -> Result<Value> {
    decode(&collect(get(api, root, "").await?.into_body()).await?)
}

/// The short names in an `APIGroupDiscoveryList`, by group and plural.
fn short_names(document: &Value) -> impl Iterator<Item = ((&str, &str), &[Value])> {
    fn items(list: &Value) -> &[Value] {
        list.as_array().map_or(&[], Vec::as_slice)
    }
    items(&document["items"]).iter().flat_map(|group| {
        let name = group["metadata"]["name"].as_str().unwrap_or_default();
        items(&group["versions"]).iter().flat_map(|version| items(&version["resources"])).map(move |entry| {
            ((name, entry["resource"].as_str().unwrap_or_default()), items(&entry["shortNames"]))
        })
    })
}
