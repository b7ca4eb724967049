//! Uploads. An object appears only when it is complete.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context, Result};
use bytes::Bytes;
use http::StatusCode;
use http::header::ETAG;
use rusty_s3::S3Action as _;

use crate::request::MAX_XML_BYTES;
use crate::response::{ErrorResponse, top_field};
use crate::{S3Client, status_of};

/// Larger objects are uploaded in parts of this size, which bounds the memory and each request's time. S3's minimum
/// is 5 MiB.
pub const PART_BYTES: usize = 8 << 20;
/// The limit of AWS and of Google.
const MAX_PARTS: u64 = 10_000;

/// The size of each part but the last, for an object of this size.
pub fn part_bytes(size: u64) -> u64 {
    size.div_ceil(MAX_PARTS).max(PART_BYTES as u64)
}

enum Content {
    File(File),
    Memory(Bytes),
}

impl Content {
    fn size(&self) -> Result<u64> {
        Ok(match self {
            Content::File(file) => file.metadata()?.len(),
            Content::Memory(bytes) => bytes.len() as u64,
        })
    }

    /// Empty at the end.
    async fn next_part(&mut self, limit: u64) -> Result<Bytes> {
        let file = match self {
            Content::Memory(rest) => return Ok(rest.split_to(rest.len().min(limit.try_into()?))),
            Content::File(file) => file.try_clone()?,
        };
        let read = tokio::task::spawn_blocking(move || {
            let mut part = Vec::new();
            file.take(limit).read_to_end(&mut part).map(|_| Bytes::from(part))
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
        match status_of(&error) {
            Some(StatusCode::PRECONDITION_FAILED) => Ok(()),
            Some(StatusCode::BAD_REQUEST | StatusCode::NOT_IMPLEMENTED) => self.put(name, content).await,
            _ => Err(error).with_context(|| format!("uploading {}", self.url(name))),
        }
    }

    async fn upload_content(&self, mut content: Content, name: &str) -> Result<()> {
        let (bucket, credentials, key) =
            (&self.target.bucket, Some(&self.target.credentials), self.key(name));
        let size = content.size()?;
        if size <= PART_BYTES as u64 {
            let all = content.next_part(size).await?;
            return self.fetch(bucket.put_object(credentials, &key), all, MAX_XML_BYTES).await.map(drop);
        }
        let create = bucket.create_multipart_upload(credentials, &key);
        let created = self.fetch(create, Bytes::new(), MAX_XML_BYTES).await?;
        let id = top_field(created.body(), "InitiateMultipartUploadResult", "UploadId");
        let id = id.context("the response has no upload ID")?;
        let uploaded = self.upload_parts(content, size, name, &id).await;
        if uploaded.is_err() {
            // Frees the parts. The first error is the one to report.
            let abort = bucket.abort_multipart_upload(credentials, &key, &id);
            let _ = self.fetch(abort, Bytes::new(), MAX_XML_BYTES).await;
        }
        uploaded
    }

    async fn upload_parts(&self, mut content: Content, size: u64, name: &str, id: &str) -> Result<()> {
        let (bucket, credentials, key) =
            (&self.target.bucket, Some(&self.target.credentials), self.key(name));
        let mut tags = Vec::new();
        for number in 1..=size.div_ceil(part_bytes(size)) {
            let action = bucket.upload_part(credentials, &key, u16::try_from(number)?, id);
            let part = content.next_part(part_bytes(size)).await?;
            let response = self.fetch(action, part, MAX_XML_BYTES).await?;
            tags.push(response.headers().get(ETAG).context("the response has no ETag")?.to_str()?.to_owned());
        }
        let tags: Vec<&str> = tags.iter().map(String::as_str).collect();
        let complete = bucket.complete_multipart_upload(credentials, &key, id, tags.iter().copied());
        let body = complete.clone().body()?.into();
        let is_gone = |response: &ErrorResponse| response.code.as_deref() == Some("NoSuchUpload");
        let response = match self.fetch(complete, body, MAX_XML_BYTES).await {
            // An attempt whose response was lost may have completed it.
            Err(error) if error.downcast_ref().is_some_and(is_gone) => {
                let found = self.list_pages(name, None).await?;
                let exists = found.iter().any(|object| object.name.is_empty() && object.size == size);
                return if exists { Ok(()) } else { Err(error) };
            }
            response => response?,
        };
        let tag = top_field(response.body(), "CompleteMultipartUploadResult", "ETag");
        tag.map(drop).context("the response does not confirm the upload")
    }
}
