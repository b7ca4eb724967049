//! Decides whether a client that sends no token may read metrics. Its address names a pod, whose ServiceAccount
//! needs the permission that its token would (docs/decisions/0044-monitoring.md).

use std::net::IpAddr;
use std::sync::{Arc, OnceLock, Weak};

use anyhow::{Context, Result, ensure};
use api::authorization::v1::{NonResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec};
use api::core::v1::Pod;
use apiserver::proxy::scraper_check::{PATH, ScraperCheck};
use apiserver::server::ApiServer;
use client::{Client, ListParams};
use http_body_util::BodyExt as _;

use crate::transport::{self, ADMIN, ADMIN_GROUPS};

/// A pod that has ended keeps its address in its status, though another may have it now.
const NOT_ENDED: &str = "status.phase!=Succeeded,status.phase!=Failed";

/// The servers' side of [`ask_servers`]. The caller fills `server` once it exists.
pub fn handler(server: Arc<OnceLock<Weak<ApiServer>>>) -> ScraperCheck {
    ScraperCheck(Arc::new(move |address| {
        let server = server.get().and_then(Weak::upgrade);
        let admin = server.map(|server| transport::client(&server, ADMIN, &ADMIN_GROUPS, "corten"));
        Box::pin(async move {
            let admin = admin.ok_or("the API server is not running")?;
            decide(&admin, address).await.map_err(|error| format!("{error:#}"))
        })
    }))
}

/// `kubelet` is the node's own client.
pub async fn ask_servers(kubelet: &Client, address: IpAddr) -> Result<bool> {
    let uri = format!("{PATH}?address={address}");
    let response = kubelet.raw(http::Request::get(uri).body(Default::default())?).await?;
    let status = response.status();
    let body = response.into_body().collect().await.map_err(anyhow::Error::from_boxed)?.to_bytes();
    ensure!(status.is_success(), "{status}: {}", String::from_utf8_lossy(&body));
    Ok(body == "true")
}

/// A node's address is never enough, since it stands for all pods that the node masquerades.
async fn decide(admin: &Client, address: IpAddr) -> Result<bool> {
    let fields = format!("status.podIP={address},spec.hostNetwork=false,{NOT_ENDED}");
    let pods = admin.list::<Pod>("", &ListParams::fields(fields)).await.context("listing pods")?.items;
    let account = |pod: Pod| {
        let name = pod.spec.and_then(|spec| spec.service_account_name);
        (pod.metadata.namespace.unwrap_or_default(), name.unwrap_or_default())
    };
    let holders = ordered::btree_set(pods.into_iter().map(account));
    // If two pods claim the address, either may have it.
    for account in &holders {
        if !may_read(admin, account).await? {
            return Ok(false);
        }
    }
    Ok(!holders.is_empty())
}

async fn may_read(admin: &Client, (namespace, name): &(String, String)) -> Result<bool> {
    // A static pod has none.
    if name.is_empty() {
        return Ok(false);
    }
    let groups =
        ["system:serviceaccounts", &format!("system:serviceaccounts:{namespace}"), "system:authenticated"];
    let metrics = NonResourceAttributes { path: Some("/metrics".to_owned()), verb: Some("get".to_owned()) };
    let spec = SubjectAccessReviewSpec {
        user: Some(format!("system:serviceaccount:{namespace}:{name}")),
        groups: Some(groups.map(str::to_owned).into()),
        non_resource_attributes: Some(metrics),
        ..SubjectAccessReviewSpec::default()
    };
    let review = admin.create(&SubjectAccessReview { spec, ..SubjectAccessReview::default() }).await;
    Ok(review.context("reviewing a ServiceAccount's access")?.status.is_some_and(|status| status.allowed))
}
