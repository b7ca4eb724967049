//! The HTTP client for scheduler extenders (upstream's `HTTPExtender`).

mod preempt;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::core::v1::{Node, Pod};
use bytes::Bytes;
use client::{Access, Client, HttpTransport, Informer, Secret, SharedInformers, Transport, TransportError};
use http_body_util::BodyExt;
use ordered::{CollectOrdered, StableSort};
use tree::{Value, json};

pub(crate) use preempt::Candidate;

use crate::config::{self, ExtenderTlsConfig};
use crate::framework::Rejection;
use crate::pod::PodInfo;

/// The name that stands in for a plugin's name in rejections by extenders.
pub(crate) const NAME: &str = "Extender";

/// The maximum score of an extender.
const MAX_PRIORITY: i64 = 10;

/// All extenders, with the ignorable ones last. Cheap to clone.
#[derive(Clone, Default)]
pub struct Extenders {
    all: Arc<[Extender]>,
}

struct Extender {
    config: config::Extender,
    client: Client,
    /// The API server client, for reading complete objects.
    api: Client,
    /// Complete Node objects, for extenders that do not cache nodes.
    nodes: Option<Informer<Node>>,
}

/// The nodes that passed the extenders' filters.
pub(crate) struct FilterResult {
    pub nodes: Vec<Arc<str>>,
    pub refused: Vec<(Arc<str>, Rejection)>,
}

/// Looks up a response field, ignoring case as Go does. Upstream's types have no JSON tags.
fn field<'a>(response: &'a Value, name: &str) -> &'a Value {
    let mut fields = response.as_object().into_iter().flatten();
    fields.find(|(known, _)| known.eq_ignore_ascii_case(name)).map_or(&Value::Null, |(_, value)| value)
}

fn texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

fn access(config: &config::Extender) -> Access {
    let tls = config.tls_config.clone().unwrap_or_default();
    let ExtenderTlsConfig {
        insecure,
        server_name,
        cert_file,
        key_file,
        ca_file,
        cert_data,
        key_data,
        ca_data,
    } = tls;
    let secret = |data: Vec<u8>, file: std::path::PathBuf| {
        let file = Some(file).filter(|file| !file.as_os_str().is_empty()).map(Secret::File);
        if data.is_empty() { file } else { Some(Secret::Inline(data)) }
    };
    let authority = secret(ca_data.0, ca_file);
    Access {
        server: config.url_prefix.trim_end_matches('/').to_owned(),
        insecure_skip_tls_verify: insecure || config.enable_https && authority.is_none(),
        certificate_authority: authority,
        client_certificate: secret(cert_data.0, cert_file),
        client_key: secret(key_data.0, key_file),
        tls_server_name: server_name,
        ..Access::default()
    }
}

impl Extender {
    fn new(config: config::Extender, transport: Arc<dyn Transport>, informers: &SharedInformers) -> Extender {
        let uses_nodes = !config.filter_verb.is_empty() || !config.prioritize_verb.is_empty();
        Extender {
            client: Client::new(transport, "kube-scheduler"),
            nodes: (uses_nodes && !config.node_cache_capable).then(|| informers.get()),
            api: informers.client().clone(),
            config,
        }
    }

    fn is_interested(&self, pod: &PodInfo) -> bool {
        let managed = &self.config.managed_resources;
        managed.is_empty() || managed.iter().any(|resource| pod.template.requests.get(&resource.name) != 0)
    }

    async fn send(&self, verb: &str, args: &Value) -> Result<Value, String> {
        let longest = Some(self.config.http_timeout).filter(|time| !time.is_zero());
        let request = http::Request::post(format!("/{verb}"))
            .header(http::header::CONTENT_TYPE, "application/json")
            .body(Bytes::from(args.to_string()))
            .map_err(|error| error.to_string())?;
        let response = async {
            let response = self.client.raw(request).await.map_err(|error| error.chain())?;
            if response.status() != http::StatusCode::OK {
                let (url, code) = (self.config.url_prefix.trim_end_matches('/'), response.status().as_u16());
                return Err(format!("failed {verb} with extender at URL {url}/{verb}, code {code}"));
            }
            let body = response.into_body().collect().await.map_err(|error| error.to_string())?;
            serde_json::from_slice(&body.to_bytes()).map_err(|error| error.to_string())
        };
        let response = tokio::time::timeout(longest.unwrap_or(Duration::from_secs(5)), response).await;
        response
            .unwrap_or_else(|_| Err(format!("the request to extender {} timed out", self.config.url_prefix)))
    }

    /// The request body for the filter and prioritize calls.
    fn args(&self, pod: &Pod, names: &[Arc<str>]) -> Value {
        match &self.nodes {
            None => {
                let names: Vec<&str> = names.iter().map(|name| &**name).collect();
                json!({"Pod": pod, "Nodes": null, "NodeNames": names})
            }
            Some(nodes) => {
                let nodes: Vec<_> = names.iter().filter_map(|name| nodes.store().get("", name)).collect();
                let nodes: Vec<&Node> = nodes.iter().map(|node| &**node).collect();
                json!({"Pod": pod, "Nodes": {"metadata": {}, "items": nodes}, "NodeNames": null})
            }
        }
    }

    async fn filter(&self, pod: &Pod, names: &[Arc<str>]) -> Result<FilterResult, String> {
        let response = self.send(&self.config.filter_verb, &self.args(pod, names)).await?;
        if let Some(error) = field(&response, "Error").as_str().filter(|error| !error.is_empty()) {
            return Err(error.to_owned());
        }
        let known = |name: &str| names.iter().find(|known| ***known == *name).cloned();
        let listed = field(&response, "NodeNames");
        let nodes: Result<Vec<Arc<str>>, String> = if self.config.node_cache_capable && !listed.is_null() {
            let strange = |name: &str| {
                format!(
                    "extender {:?} claims a filtered node {name:?} which is not found in the input node list",
                    self.config.url_prefix
                )
            };
            texts(listed).map(|name| known(name).ok_or_else(|| strange(name))).collect()
        } else {
            let items = field(field(&response, "Nodes"), "items").as_array().into_iter().flatten();
            Ok(items.filter_map(|node| known(node["metadata"]["name"].as_str()?)).collect())
        };
        let mut refused = BTreeMap::new();
        let failed = |name: &'static str| field(&response, name).as_object().into_iter().flatten();
        for (name, why) in failed("FailedNodes") {
            refused.insert(name, Rejection::unschedulable(NAME, why.as_str().unwrap_or_default().to_owned()));
        }
        // A node may be in both lists.
        for (name, why) in failed("FailedAndUnresolvableNodes") {
            refused.insert(name, Rejection::unresolvable(NAME, why.as_str().unwrap_or_default().to_owned()));
        }
        let refused = refused.into_iter().filter_map(|(name, why)| Some((known(name)?, why))).collect();
        Ok(FilterResult { nodes: nodes?, refused })
    }

    /// Weighted scores by node name.
    async fn prioritize(&self, pod: &Pod, names: &[Arc<str>]) -> Result<BTreeMap<String, i64>, String> {
        let response = self.send(&self.config.prioritize_verb, &self.args(pod, names)).await?;
        let factor = self.config.weight * (crate::framework::MAX_NODE_SCORE / MAX_PRIORITY);
        let score = |host: &Value| {
            let score = field(host, "Score").as_i64().unwrap_or(0);
            Some((field(host, "Host").as_str()?.to_owned(), score.saturating_mul(factor)))
        };
        Ok(response.as_array().into_iter().flatten().filter_map(score).collect_map())
    }
}

impl Extenders {
    /// # Errors
    /// A URL or a certificate is invalid.
    pub(crate) fn new(
        configs: &[config::Extender],
        informers: &SharedInformers,
    ) -> Result<Extenders, TransportError> {
        let connect = |config: &config::Extender| {
            let transport = Arc::new(HttpTransport::new(access(config).or_proxy_of_environment())?);
            Ok(Extender::new(config.clone(), transport, informers))
        };
        let all: Result<Vec<Extender>, TransportError> = configs.iter().map(connect).collect();
        Ok(Extenders::ordered(all?))
    }

    fn ordered(mut all: Vec<Extender>) -> Extenders {
        all.stable_sort_by_key(|extender| extender.config.ignorable);
        Extenders { all: all.into() }
    }

    fn interested<'a>(
        &'a self,
        pod: &'a PodInfo,
        verb: impl Fn(&config::Extender) -> &String + 'a,
    ) -> impl Iterator<Item = &'a Extender> {
        let has_verb = move |extender: &&Extender| !verb(&extender.config).is_empty();
        self.all.iter().filter(has_verb).filter(move |extender| extender.is_interested(pod))
    }

    /// Whether an extender takes part in choosing the pod's node.
    pub(crate) fn any_interested(&self, pod: &PodInfo) -> bool {
        !self.all.is_empty()
            && (self.interested(pod, |config| &config.filter_verb).next().is_some()
                || self.interested(pod, |config| &config.prioritize_verb).next().is_some()
                || self.interested(pod, |config| &config.preempt_verb).next().is_some())
    }

    /// Reads the complete pod from the API server.
    ///
    /// # Errors
    /// The pod cannot be read.
    pub(crate) async fn whole(&self, pod: &PodInfo) -> Result<Pod, Rejection> {
        let gone = || Rejection::error("", "there are no extenders");
        let api = &self.all.first().ok_or_else(gone)?.api;
        let pod = api.get(pod.namespace(), pod.name()).await;
        pod.map_err(|error| Rejection::error("", error.to_string()))
    }

    /// Runs each extender's filter in turn.
    ///
    /// # Errors
    /// An extender that is not ignorable fails.
    pub(crate) async fn filter(
        &self,
        pod: &PodInfo,
        whole: &Pod,
        nodes: Vec<Arc<str>>,
    ) -> Result<FilterResult, Rejection> {
        let mut left = FilterResult { nodes, refused: Vec::new() };
        for extender in self.interested(pod, |config| &config.filter_verb) {
            if left.nodes.is_empty() {
                break;
            }
            match extender.filter(whole, &left.nodes).await {
                Ok(filtered) => {
                    left.nodes = filtered.nodes;
                    left.refused.extend(filtered.refused);
                }
                Err(error) if extender.config.ignorable => {
                    tracing::info!(
                        extender = extender.config.url_prefix,
                        "skipping an ignorable extender that failed: {error}"
                    );
                }
                Err(error) => return Err(Rejection::error("", error)),
            }
        }
        Ok(left)
    }

    /// The sum of the extenders' scores for each node. An extender that fails contributes nothing.
    pub(crate) async fn prioritize(&self, pod: &PodInfo, whole: &Pod, nodes: &[Arc<str>]) -> Vec<i64> {
        let extenders = self.interested(pod, |config| &config.prioritize_verb);
        let responses =
            futures::future::join_all(extenders.map(|extender| extender.prioritize(whole, nodes))).await;
        let mut scores = vec![0; nodes.len()];
        for response in responses {
            match response {
                Ok(given) => {
                    let given = nodes.iter().map(|node| given.get(&**node).copied().unwrap_or(0));
                    scores.iter_mut().zip(given).for_each(|(score, given)| *score += given);
                }
                Err(error) => tracing::debug!("an extender failed to score nodes: {error}"),
            }
        }
        scores
    }

    /// Binds the pod through an extender. `None` if no extender binds it.
    pub(crate) async fn bind(&self, pod: &PodInfo, node: &str) -> Option<Result<(), Rejection>> {
        for extender in self.interested(pod, |config| &config.bind_verb) {
            let args = json!({"PodName": pod.name(), "PodNamespace": pod.namespace(),
                              "PodUID": pod.meta.uid, "Node": node});
            let response = extender.send(&extender.config.bind_verb, &args).await;
            let bound = response.and_then(|response| match field(&response, "Error").as_str() {
                None | Some("") => Ok(()),
                Some(error) => Err(error.to_owned()),
            });
            match bound {
                Err(error) if extender.config.ignorable => {
                    tracing::info!(
                        extender = extender.config.url_prefix,
                        "skipping an ignorable extender that failed: {error}"
                    );
                }
                bound => return Some(bound.map_err(|error| Rejection::error("", error))),
            }
        }
        None
    }
}
