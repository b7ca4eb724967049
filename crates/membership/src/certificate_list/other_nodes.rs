//! Reads the certificates of the other nodes from their metrics, which also works through a node's tunnel.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::core::v1::Node;
use client::{Client, ListParams};
use futures::StreamExt as _;
use http_body_util::BodyExt as _;
use jiff::Timestamp;
use machine::certificates::EXPIRATION_METRIC;

const TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENT_NODES: usize = 32;

#[derive(Debug, PartialEq, Eq)]
pub struct NodeCertificate {
    pub name: String,
    pub subject: String,
    pub issuer: String,
    pub not_after: Timestamp,
}

/// By node name.
pub async fn list(client: &Client, own_name: &str) -> Result<Vec<(String, Result<Vec<NodeCertificate>>)>> {
    let nodes = tokio::time::timeout(TIMEOUT, client.list::<Node>("", &ListParams::default())).await;
    let nodes = nodes.ok().context("the API server does not respond")?.context("listing Nodes")?.items;
    let names = nodes.into_iter().filter_map(|node| node.metadata.name);
    let requests = Vec::from_iter(names.filter(|name| name != own_name).map(|name| async move {
        let listed = tokio::time::timeout(TIMEOUT, of_node(client, &name)).await;
        (name, listed.ok().context("it does not respond").flatten())
    }));
    Ok(futures::stream::iter(requests).buffered(CONCURRENT_NODES).collect().await)
}

async fn of_node(client: &Client, name: &str) -> Result<Vec<NodeCertificate>> {
    let request =
        http::Request::get(format!("/api/v1/nodes/{name}/proxy/metrics")).body(Default::default())?;
    let response = client.raw(request).await?;
    ensure!(response.status().is_success(), "its kubelet cannot be reached ({})", response.status());
    let text = response.into_body().collect().await.map_err(anyhow::Error::from_boxed)?.to_bytes();
    let all = Vec::from_iter(String::from_utf8_lossy(&text).lines().filter_map(parse));
    ensure!(!all.is_empty(), "it does not run this version of Corten");
    Ok(all)
}

/// The labels are sorted, and their values are escaped as JSON strings are.
fn parse(line: &str) -> Option<NodeCertificate> {
    let mut rest = line.strip_prefix(EXPIRATION_METRIC)?;
    let mut label = |start: &str| {
        let text = rest.strip_prefix(start)?;
        let mut values = serde_json::Deserializer::from_str(text).into_iter::<String>();
        let value = values.next()?.ok()?;
        rest = &text[values.byte_offset()..];
        Some(value)
    };
    let (issuer, name, subject) = (label("{issuer=")?, label(",name=")?, label(",subject=")?);
    let not_after = Timestamp::from_second(rest.strip_prefix("} ")?.parse().ok()?).unwrap_or(Timestamp::MAX);
    Some(NodeCertificate { name, subject, issuer, not_after })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_is_read_whatever_its_labels_hold_and_no_part_of_it_is() {
        let line =
            format!(r#"{EXPIRATION_METRIC}{{issuer="",name="ca",subject="O=\"a\",issuer=}} 1, CN=ü\\"}} 9"#);
        let (subject, not_after) =
            (r#"O="a",issuer=} 1, CN=ü\"#.to_owned(), Timestamp::from_second(9).unwrap());
        assert_eq!(
            parse(&line),
            Some(NodeCertificate { name: "ca".into(), subject, issuer: String::new(), not_after })
        );
        assert!(line.char_indices().all(|(end, _)| parse(&line[..end]).is_none()));
    }
}
