//! A small S3 client. `rusty-s3` signs each request's URL, and the API client's transport sends it.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use client::{Access, HttpTransport, Transport as _};
use http::header::{CONTENT_LENGTH, ETAG};
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use rusty_s3::S3Action;
use rusty_s3::actions::{CompleteMultipartUploadResponse, CreateMultipartUpload, ListObjectsV2};
use tokio::time::timeout;

use crate::settings::s3_options::S3Target;

/// Larger files are uploaded in parts of this size, which bounds the memory. S3's minimum is 5 MiB.
const PART_BYTES: u64 = 8 << 20;
/// The limit for a response that is not an object. A listing has at most 1,000 keys.
const MAX_XML_BYTES: usize = 8 << 20;
const SIGNATURE_VALIDITY: Duration = Duration::from_secs(900);
/// The pauses before a request is repeated after a network or server error.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(1)];

pub struct S3Client {
    target: S3Target,
    transport: HttpTransport,
}

/// An object in the configured folder.
pub struct Object {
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
        let transport =
            HttpTransport::new(access.or_proxy_of_environment()).context("setting up the S3 client")?;
        Ok(S3Client { target, transport })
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
        let S3Target { bucket, credentials, prefix, .. } = &self.target;
        let context = || format!("listing {}", self.url(""));
        let mut action = bucket.list_objects_v2(Some(credentials));
        action.with_prefix(prefix.as_str());
        action.with_delimiter("/");
        let mut objects = Vec::new();
        loop {
            let text = self.fetch_text(&action, Bytes::new()).await.with_context(context)?;
            let page = ListObjectsV2::parse_response(&text).context("the response is not an S3 listing");
            let page = page.with_context(context)?;
            objects.extend(page.contents.iter().filter_map(|object| {
                Some(Object {
                    name: object.key.strip_prefix(prefix)?.to_owned(),
                    size: object.size.unwrap_or(0),
                })
            }));
            match page.next_continuation_token.filter(|token| !token.is_empty()) {
                Some(token) => action.with_continuation_token(token),
                None => break,
            }
        }
        objects.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(objects)
    }

    pub async fn delete(&self, name: &str) -> Result<()> {
        let key = self.key(name);
        let action = self.target.bucket.delete_object(Some(&self.target.credentials), &key);
        let deleted = self.fetch_text(&action, Bytes::new()).await;
        deleted.map(drop).with_context(|| format!("deleting {}", self.url(name)))
    }

    /// The object appears only when it is complete.
    pub async fn upload(&self, path: &Path, name: &str) -> Result<()> {
        let uploaded = self.upload_file(path, &self.key(name)).await;
        uploaded.with_context(|| format!("uploading {} to {}", path.display(), self.url(name)))
    }

    async fn upload_file(&self, path: &Path, key: &str) -> Result<()> {
        let (bucket, credentials) = (&self.target.bucket, Some(&self.target.credentials));
        let file = File::open(path)?;
        if file.metadata()?.len() <= PART_BYTES {
            let content = read_part(&file).await?;
            return self.fetch_text(&bucket.put_object(credentials, key), content).await.map(drop);
        }
        let text = self.fetch_text(&bucket.create_multipart_upload(credentials, key), Bytes::new()).await?;
        let created =
            CreateMultipartUpload::parse_response(&text).context("the response has no upload ID")?;
        let uploaded = self.upload_parts(&file, key, created.upload_id()).await;
        if uploaded.is_err() {
            // Frees the parts. The first error is the one to report.
            let abort = bucket.abort_multipart_upload(credentials, key, created.upload_id());
            let _ = self.fetch_text(&abort, Bytes::new()).await;
        }
        uploaded
    }

    async fn upload_parts(&self, file: &File, key: &str, id: &str) -> Result<()> {
        let (bucket, credentials) = (&self.target.bucket, Some(&self.target.credentials));
        let mut tags = Vec::new();
        loop {
            let part = read_part(file).await?;
            if part.is_empty() {
                break;
            }
            let action = bucket.upload_part(credentials, key, u16::try_from(tags.len() + 1)?, id);
            let response = self.send(&action, part).await?;
            tags.push(response.headers().get(ETAG).context("the response has no ETag")?.to_str()?.to_owned());
            self.text(response).await?;
        }
        let tags: Vec<&str> = tags.iter().map(String::as_str).collect();
        let complete = || bucket.complete_multipart_upload(credentials, key, id, tags.iter().copied());
        let request = self.sign(&complete());
        let response = self.send_signed(request, complete().body().into()).await?;
        // This call can fail with status 200.
        let text = self.text(response).await?;
        CompleteMultipartUploadResponse::parse(&text)
            .map(drop)
            .map_err(|_| anyhow!(describe(StatusCode::OK, &text)))
    }

    /// Writes the object to a file that only its owner can read. Blocks on the disk.
    pub async fn download(&self, name: &str, path: &Path) -> Result<()> {
        let key = self.key(name);
        let download = async {
            let action = self.target.bucket.get_object(Some(&self.target.credentials), &key);
            let mut body = self.send(&action, Bytes::new()).await?.into_body();
            let mut file = linux::file::create_anew(path, 0o600)
                .with_context(|| format!("creating {}", path.display()))?;
            while let Some(data) = self.next_chunk(&mut body).await? {
                file.write_all(&data).with_context(|| format!("writing {}", path.display()))?;
            }
            anyhow::Ok(())
        };
        download.await.with_context(|| format!("downloading {}", self.url(name)))
    }

    async fn fetch_text<'a>(&self, action: &impl S3Action<'a>, body: Bytes) -> Result<String> {
        self.text(self.send(action, body).await?).await
    }

    async fn send<'a>(&self, action: &impl S3Action<'a>, body: Bytes) -> Result<Response<client::Body>> {
        self.send_signed(self.sign(action), body).await
    }

    /// The method, and the path with the signed query. That grants access, so no error may quote it.
    fn sign<'a, A: S3Action<'a>>(&self, action: &A) -> (&'static str, String) {
        let url = action.sign(SIGNATURE_VALIDITY);
        (A::METHOD.to_str(), format!("{}?{}", url.path(), url.query().unwrap_or_default()))
    }

    /// Returns a successful response.
    async fn send_signed(
        &self,
        (method, uri): (&'static str, String),
        body: Bytes,
    ) -> Result<Response<client::Body>> {
        let mut request = Request::builder().method(method).uri(uri);
        if matches!(method, "PUT" | "POST") {
            request = request.header(CONTENT_LENGTH, body.len());
        }
        let request = request.body(body)?;
        let mut pauses = RETRY_PAUSES.into_iter();
        loop {
            let error = match self.within(self.transport.send(request.clone())).await? {
                Ok(response) if response.status().is_success() => return Ok(response),
                Ok(response) => {
                    let status = response.status();
                    let error = describe(status, &self.text(response).await.unwrap_or_default());
                    if !status.is_server_error() {
                        bail!(error);
                    }
                    anyhow!(error)
                }
                Err(error) => error.into(),
            };
            tokio::time::sleep(pauses.next().ok_or(error)?).await;
        }
    }

    async fn text(&self, response: Response<client::Body>) -> Result<String> {
        let (mut body, mut text) = (response.into_body(), Vec::new());
        while let Some(data) = self.next_chunk(&mut body).await? {
            text.extend_from_slice(&data);
            ensure!(text.len() <= MAX_XML_BYTES, "the response is too large; check --etcd-s3-endpoint");
        }
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    async fn next_chunk(&self, body: &mut client::Body) -> Result<Option<Bytes>> {
        let frame = self.within(body.frame()).await?.transpose();
        let frame = frame.map_err(|error| anyhow!(error)).context("reading the response")?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }

    async fn within<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let limit = self.target.timeout;
        timeout(limit, work).await.map_err(|_| anyhow!("no response within {limit:?} (--etcd-s3-timeout)"))
    }
}

/// The next part of the file; empty at its end.
async fn read_part(file: &File) -> Result<Bytes> {
    let file = file.try_clone()?;
    let read = tokio::task::spawn_blocking(move || {
        let mut part = Vec::new();
        file.take(PART_BYTES).read_to_end(&mut part).map(|_| Bytes::from(part))
    });
    Ok(read.await??)
}

/// The message for an error response. Only `Code` and `Message` are quoted: other fields echo the request.
fn describe(status: StatusCode, xml: &str) -> String {
    let field = |name: &str| {
        let (_, rest) = xml.split_once(&format!("<{name}>"))?;
        rest.split_once('<').map(|(value, _)| value)
    };
    let Some(code) = field("Code") else {
        return format!("the server responded with {status}, and no S3 error; check --etcd-s3-endpoint");
    };
    let advice = match code {
        "InvalidAccessKeyId" => "; check --etcd-s3-access-key",
        "SignatureDoesNotMatch" => "; check --etcd-s3-secret-key",
        "ExpiredToken" | "InvalidToken" => "; check --etcd-s3-session-token",
        "NoSuchBucket" => "; create it, or check --etcd-s3-bucket",
        "NoSuchKey" => "; corten snapshot ls lists the snapshots",
        "PermanentRedirect" | "AuthorizationQueryParametersError" => "; check --etcd-s3-region",
        "AccessDenied" | "RequestTimeTooSkewed" => "; check the key's permissions and this machine's clock",
        _ => "",
    };
    format!("{code}: {:.300}{advice}", field("Message").unwrap_or_default().trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_response_is_quoted_without_the_request() {
        let xml =
            "<Error><Code>ExpiredToken</Code><Message>Too old.</Message><Token-0>hidden</Token-0></Error>";
        for (body, expected) in [
            (xml, "ExpiredToken: Too old; check --etcd-s3-session-token"),
            (
                "<html>hidden</html>",
                "the server responded with 403 Forbidden, and no S3 error; check --etcd-s3-endpoint",
            ),
        ] {
            assert_eq!(describe(StatusCode::FORBIDDEN, body), expected);
        }
    }
}
