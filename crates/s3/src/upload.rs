//! Uploads. An object appears only when it is complete.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context, Result};
use bytes::Bytes;
use http::StatusCode;
use http::header::ETAG;
use rusty_s3::S3Action as _;

use crate::S3Client;
use crate::request::MAX_XML_BYTES;
use crate::response::{ErrorResponse, top_field};

/// Larger objects are uploaded in parts of this size, which bounds the memory and each request's time. S3's minimum
/// is 5 MiB.
pub const PART_BYTES: usize = 8 << 20;

enum Content {
    File(File),
    Memory(Bytes),
}

impl Content {
    /// Empty at the end.
    async fn next_part(&mut self) -> Result<Bytes> {
        let file = match self {
            Content::Memory(rest) => return Ok(rest.split_to(rest.len().min(PART_BYTES))),
            Content::File(file) => file.try_clone()?,
        };
        let read = tokio::task::spawn_blocking(move || {
            let mut part = Vec::new();
            file.take(PART_BYTES as u64).read_to_end(&mut part).map(|_| Bytes::from(part))
        });
        Ok(read.await??)
    }
}

impl S3Client {
    pub async fn upload(&self, path: &Path, name: &str) -> Result<()> {
        let uploaded = async { self.upload_content(Content::File(File::open(path)?), name).await };
        uploaded.await.with_context(|| format!("uploading {} to {}", path.display(), self.url(name)))
    }

    pub async fn put(&self, name: &str, content: Bytes) -> Result<()> {
        let uploaded = self.upload_content(Content::Memory(content), name).await;
        uploaded.with_context(|| format!("uploading {}", self.url(name)))
    }

    /// Creates a small object, or leaves the one that exists. Without conditional writes, the server replaces it.
    pub async fn put_if_absent(&self, name: &str, content: Bytes) -> Result<()> {
        let key = self.key(name);
        let mut action = self.target.bucket.put_object(Some(&self.target.credentials), &key);
        action.headers_mut().insert("if-none-match", "*");
        let Err(error) = self.fetch(action, content.clone(), MAX_XML_BYTES).await else { return Ok(()) };
        match error.downcast_ref::<ErrorResponse>().map(|response| response.status) {
            Some(StatusCode::PRECONDITION_FAILED) => Ok(()),
            Some(StatusCode::BAD_REQUEST | StatusCode::NOT_IMPLEMENTED) => self.put(name, content).await,
            _ => Err(error).with_context(|| format!("uploading {}", self.url(name))),
        }
    }

    async fn upload_content(&self, mut content: Content, name: &str) -> Result<()> {
        let (bucket, credentials, key) =
            (&self.target.bucket, Some(&self.target.credentials), self.key(name));
        let first = content.next_part().await?;
        if first.len() < PART_BYTES {
            return self.fetch(bucket.put_object(credentials, &key), first, MAX_XML_BYTES).await.map(drop);
        }
        let create = bucket.create_multipart_upload(credentials, &key);
        let created = self.fetch(create, Bytes::new(), MAX_XML_BYTES).await?;
        let id = top_field(created.body(), "InitiateMultipartUploadResult", "UploadId");
        let id = id.context("the response has no upload ID")?;
        let uploaded = self.upload_parts(first, content, &key, &id).await;
        if uploaded.is_err() {
            // Frees the parts. The first error is the one to report.
            let abort = bucket.abort_multipart_upload(credentials, &key, &id);
            let _ = self.fetch(abort, Bytes::new(), MAX_XML_BYTES).await;
        }
        uploaded
    }

    async fn upload_parts(&self, mut part: Bytes, mut rest: Content, key: &str, id: &str) -> Result<()> {
        let (bucket, credentials) = (&self.target.bucket, Some(&self.target.credentials));
        let mut tags = Vec::new();
        while !part.is_empty() {
            let action = bucket.upload_part(credentials, key, u16::try_from(tags.len() + 1)?, id);
            let response = self.fetch(action, part, MAX_XML_BYTES).await?;
            tags.push(response.headers().get(ETAG).context("the response has no ETag")?.to_str()?.to_owned());
            part = rest.next_part().await?;
        }
        let tags: Vec<&str> = tags.iter().map(String::as_str).collect();
        let complete = bucket.complete_multipart_upload(credentials, key, id, tags.iter().copied());
        let body = complete.clone().body().into();
        let response = self.fetch(complete, body, MAX_XML_BYTES).await?;
        let tag = top_field(response.body(), "CompleteMultipartUploadResult", "ETag");
        tag.map(drop).context("the response does not confirm the upload")
    }
}
