//! A small S3 client, which snapshots and backups share. `rusty-s3` signs each request's URL, and the API client's
//! transport sends it.

mod request;
mod response;
#[cfg(test)]
mod tests;
mod upload;

use std::collections::HashSet;
use std::io::Write as _;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use client::{Access, HttpTransport};
use http::StatusCode;
use ordered::StableSort;
use request::MAX_XML_BYTES;
use response::ErrorResponse;
use rusty_s3::{Bucket, Credentials, S3Action as _};

/// A folder in a bucket, and how to reach it.
#[derive(Clone)]
pub struct S3Target {
    pub bucket: Bucket,
    pub credentials: Credentials,
    /// Empty, or the folder and a slash.
    pub prefix: String,
    pub ca_file: Option<PathBuf>,
    pub skip_verify: bool,
    pub timeout: Duration,
}

pub struct S3Client {
    target: S3Target,
    transport: HttpTransport,
    has_had_response: AtomicBool,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Object {
    /// Relative to the folder that was listed.
    pub name: String,
    pub size: u64,
}

impl S3Client {
    /// Needs a tokio runtime. Connects at the first request.
    pub fn new(target: S3Target) -> Result<S3Client> {
        let access = Access {
            server: target.bucket.base_url().origin().ascii_serialization(),
            certificate_authority: target.ca_file.clone().map(client::Secret::File),
            insecure_skip_tls_verify: target.skip_verify,
            ..Access::default()
        };
        let transport = HttpTransport::for_downloads(access.or_proxy_of_environment())
            .context("setting up the S3 client")?;
        Ok(S3Client { target, transport, has_had_response: AtomicBool::new(false) })
    }

    /// `s3://BUCKET/FOLDER/NAME`.
    pub fn url(&self, name: &str) -> String {
        format!("s3://{}/{}", self.target.bucket.name(), self.key(name))
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.target.prefix)
    }

    /// The objects directly in the folder, sorted by name.
    pub async fn list(&self) -> Result<Vec<Object>> {
        self.list_pages("", Some("/")).await.with_context(|| format!("listing {}", self.url("")))
    }

    /// The objects at any depth in a subfolder, whose name ends with a slash.
    pub async fn list_below(&self, folder: &str) -> Result<Vec<Object>> {
        self.list_pages(folder, None).await.with_context(|| format!("listing {}", self.url(folder)))
    }

    async fn list_pages(&self, folder: &str, delimiter: Option<&'static str>) -> Result<Vec<Object>> {
        let prefix = self.key(folder);
        let mut action = self.target.bucket.list_objects_v2(Some(&self.target.credentials));
        action.with_prefix(prefix.as_str());
        if let Some(delimiter) = delimiter {
            action.with_delimiter(delimiter);
        }
        let (mut objects, mut positions) = (Vec::new(), HashSet::new());
        // A page may be short or empty, and still not be the last.
        loop {
            let response = self.fetch(action.clone(), Bytes::new(), MAX_XML_BYTES).await?;
            let page = response::parse_listing(response.body(), &prefix)?;
            objects.extend(page.objects);
            let Some((parameter, position)) = page.next else { break };
            ensure!(positions.insert(position.clone()), "the server repeats a page of the listing");
            action.query_mut().insert(parameter, position);
        }
        objects.stable_sort_by(|a, b| a.name.cmp(&b.name));
        Ok(objects)
    }

    /// Succeeds if there is no such object.
    pub async fn delete(&self, name: &str) -> Result<()> {
        let key = self.key(name);
        let action = self.target.bucket.delete_object(Some(&self.target.credentials), &key);
        // Unlike AWS, Google reports a missing object, also to the repetition of a request that has succeeded.
        let deleted = unless_missing(self.fetch(action, Bytes::new(), MAX_XML_BYTES).await);
        deleted.map(drop).with_context(|| format!("deleting {}", self.url(name)))
    }

    /// An object, or those of its bytes that are in a range; `None` if there is no such object.
    pub async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let key = self.key(name);
        let mut action = self.target.bucket.get_object(Some(&self.target.credentials), &key);
        if let Some(Range { start, end }) = range {
            action.headers_mut().insert("range", format!("bytes={start}-{}", end.saturating_sub(1)));
        }
        let fetched = unless_missing(self.fetch(action, Bytes::new(), u32::MAX as usize).await);
        let response = match fetched {
            // The range starts after the object's end.
            Err(error) if status_of(&error) == Some(StatusCode::RANGE_NOT_SATISFIABLE) => {
                return Ok(Some(Bytes::new()));
            }
            fetched => fetched.with_context(|| format!("downloading {}", self.url(name)))?,
        };
        Ok(response.map(|response| match (response.status(), response.into_body(), range) {
            // HTTP lets a server ignore the range.
            (StatusCode::OK, all, Some(Range { start, end })) => {
                let clamp = |offset: u64| offset.min(all.len() as u64) as usize;
                all.slice(clamp(start)..clamp(end))
            }
            (_, body, _) => body,
        }))
    }

    /// Writes the object to a file that only its owner can read. Blocks on the disk.
    pub async fn download(&self, name: &str, path: &Path) -> Result<()> {
        let key = self.key(name);
        let action = self.target.bucket.get_object(Some(&self.target.credentials), &key);
        let attempt = || async {
            let mut body = self.send(self.sign(action.clone(), Bytes::new())?).await?.into_body();
            let mut file = linux::file::create_anew(path, 0o600)
                .with_context(|| format!("creating {}", path.display()))?;
            while let Some(data) = self.next_chunk(&mut body).await? {
                file.write_all(&data).with_context(|| format!("writing {}", path.display()))?;
            }
            Ok(())
        };
        self.retry(attempt).await.with_context(|| format!("downloading {}", self.url(name)))
    }
}

fn status_of(error: &anyhow::Error) -> Option<StatusCode> {
    error.downcast_ref::<ErrorResponse>().map(|response| response.status)
}

fn unless_missing<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.downcast_ref().is_some_and(ErrorResponse::is_missing_key) => Ok(None),
        result => result.map(Some),
    }
}
