//! Measurements on whole collections: lists in each format, and deletecollection.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use bytes::Bytes;
use http::Method;
use tree::{Value, json};

use crate::connection::{ApiRequest, Form, Target};
use crate::requests::{FILLED_COLLECTION, fill};
use crate::usage::{cpu_time, micros, quantile};

/// Lists the filled collection once right after the server's start (cold), and then `repeat` more times in
/// sequence (warm).
pub async fn list(target: &Target, pid: u32, count: usize, repeat: usize, form: Form) -> Result<Value> {
    let mut connection = target.connect().await?;
    if !connection.is_ready().await {
        bail!("the server is not ready");
    }
    let mut once = async || -> Result<(usize, Duration, Duration)> {
        let (before, begin) = (cpu_time(pid)?, Instant::now());
        let bytes = connection
            .exchange(ApiRequest { accept: form.accept(), ..ApiRequest::get(FILLED_COLLECTION) })
            .await?;
        Ok((bytes, begin.elapsed(), cpu_time(pid)?.saturating_sub(before)))
    };
    let (bytes, cold, cold_used) = once().await?;
    if bytes < count * 100 {
        bail!("a LIST of {count} objects had {bytes} bytes only");
    }
    let (mut taken, mut used) = (Vec::new(), Duration::ZERO);
    for _ in 0..repeat {
        let (_, elapsed, of_one) = once().await?;
        taken.push(micros(elapsed));
        used += of_one;
    }
    taken.sort_unstable();
    Ok(json!({
        "bytes": bytes,
        "coldMillis": cold.as_secs_f64() * 1e3,
        "coldServerMillis": cold_used.as_secs_f64() * 1e3,
        "warmMillis": f64::from(quantile(&taken, 0.5)) / 1e3,
        "warmServerMillis": used.as_secs_f64() * 1e3 / repeat.max(1) as f64,
    }))
}

/// Lists the pods of [`crate::pod_objects::store`] in pages of 500, as kubectl does: all of them, and all by a
/// label. A write follows the first page, as in any cluster. Table rows without objects keep the generator's
/// cost low.
pub async fn pages(target: &Target, pid: u32) -> Result<Value> {
    let mut connection = target.connect().await?;
    let mut list = async |selector: &str| -> Result<Value> {
        let (before, mut token, mut rows) = (cpu_time(pid)?, String::new(), 0);
        loop {
            let path = format!(
                "/api/v1/pods?limit=500&includeObject=None&labelSelector={selector}&continue={token}"
            );
            let text =
                connection.text(ApiRequest { accept: Form::Table.accept(), ..ApiRequest::get(path) }).await?;
            let page: Value = serde_json::from_str(&text)?;
            rows += page["rows"].as_array().map_or(0, |rows| rows.len());
            if token.is_empty() {
                let written = json!({"metadata": {"generateName": "between-"}});
                connection.drain(Method::POST, FILLED_COLLECTION, written.to_string().into()).await?;
            }
            let Some(next) = page["metadata"]["continue"].as_str() else { break };
            token = next.to_owned();
        }
        Ok(json!({"rows": rows, "serverSeconds": cpu_time(pid)?.saturating_sub(before).as_secs_f64()}))
    };
    let (cold, all, selected) = (list("").await?, list("").await?, list("app").await?);
    Ok(json!({"cold": cold, "all": all, "selected": selected}))
}

/// Creates `count` ConfigMaps in their own namespace, and deletes them in one request.
pub async fn delete(target: &Target, pid: u32, count: usize) -> Result<Value> {
    const COLLECTION: &str = "/api/v1/namespaces/emptied/configmaps";
    let mut connection = target.connect().await?;
    connection.namespace("emptied").await?;
    fill(target, COLLECTION, count).await?;
    let (before, begin) = (cpu_time(pid)?, Instant::now());
    connection.drain(Method::DELETE, COLLECTION, Bytes::new()).await?;
    let elapsed = begin.elapsed();
    let used = cpu_time(pid)?.saturating_sub(before);
    let left = connection.json(Method::GET, &format!("{COLLECTION}?limit=1"), Bytes::new()).await?;
    if left["items"].as_array().is_none_or(|items| !items.is_empty()) {
        bail!("objects remain after deleting the collection");
    }
    Ok(json!({"count": count, "seconds": elapsed.as_secs_f64(), "serverSeconds": used.as_secs_f64()}))
}
