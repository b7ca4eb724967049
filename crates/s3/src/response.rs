//! Parses the XML of responses. Elements are found by their local names: Google's namespace is not Amazon's, and
//! other servers use none.

use anyhow::{Context, Result, ensure};
use http::StatusCode;
use roxmltree::{Document, Node};

use crate::Object;

/// One page of a listing.
#[derive(Debug, PartialEq, Eq)]
pub struct Page {
    pub objects: Vec<Object>,
    pub next_token: Option<String>,
}

fn parse<'a>(body: &'a [u8], root: &str) -> Option<Document<'a>> {
    // AWS sends spaces while it completes an upload.
    let document = Document::parse(str::from_utf8(body).ok()?.trim_start()).ok()?;
    (document.root_element().tag_name().name() == root).then_some(document)
}

fn field<'a>(parent: Node<'a, '_>, name: &str) -> Option<&'a str> {
    parent.children().find(|child| child.tag_name().name() == name)?.text()
}

/// The text of a child of the root element, if that has this name.
pub fn top_field(body: &[u8], root: &str, name: &str) -> Option<String> {
    field(parse(body, root)?.root_element(), name).map(str::to_owned)
}

/// Fails on anything that could make a listing look shorter than it is.
pub fn parse_listing(body: &[u8], prefix: &str) -> Result<Page> {
    let document = parse(body, "ListBucketResult").context("the response is not an S3 listing")?;
    let root = document.root_element();
    let is_encoded = field(root, "EncodingType") == Some("url");
    let object = |contents: Node| {
        let mut key = field(contents, "Key").context("an object has no key")?.to_owned();
        if is_encoded {
            key = percent_encoding::percent_decode_str(&key.replace('+', " ")).decode_utf8_lossy().into();
        }
        let name =
            key.strip_prefix(prefix).with_context(|| format!("the key {key:?} is not in the folder"))?;
        let size = field(contents, "Size").and_then(|size| size.parse().ok());
        Ok(Object { name: name.to_owned(), size: size.with_context(|| format!("{key:?} has no size"))? })
    };
    let contents = root.children().filter(|child| child.tag_name().name() == "Contents");
    let (is_truncated, token) = (field(root, "IsTruncated"), field(root, "NextContinuationToken"));
    ensure!(
        is_truncated != Some("true") || token.is_some(),
        "the listing is cut off without a continuation token: the server must support ListObjectsV2"
    );
    Ok(Page {
        objects: contents.map(object).collect::<Result<_>>()?,
        next_token: token.filter(|_| is_truncated != Some("false")).map(str::to_owned),
    })
}

/// Only `Code` and `Message` are kept: other fields echo the request.
#[derive(Debug, thiserror::Error)]
pub struct ErrorResponse {
    pub status: StatusCode,
    pub code: Option<String>,
    message: String,
}

impl ErrorResponse {
    pub fn parse(status: StatusCode, body: &[u8]) -> ErrorResponse {
        let [code, message] = ["Code", "Message"].map(|name| top_field(body, "Error", name));
        ErrorResponse { status, code, message: message.unwrap_or_default() }
    }

    pub fn is_missing_key(&self) -> bool {
        self.code.as_deref() == Some("NoSuchKey")
    }

    /// Whether the same request may succeed later.
    pub fn may_pass(&self) -> bool {
        const CODES: [&str; 6] = [
            "BadDigest",
            "ConditionalRequestConflict",
            "InternalError",
            "OperationAborted",
            "RequestTimeout",
            "SlowDown",
        ];
        matches!(self.status.as_u16(), 408 | 429 | 500 | 502..=504)
            || self.code.as_deref().is_some_and(|code| CODES.contains(&code))
    }
}

impl std::fmt::Display for ErrorResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Some(code) = &self.code else {
            let status = self.status;
            return write!(
                f,
                "the server responded with {status}, and no S3 error; check --etcd-s3-endpoint"
            );
        };
        let advice = match code.as_str() {
            "InvalidAccessKeyId" => "; check --etcd-s3-access-key",
            "SignatureDoesNotMatch" => "; check --etcd-s3-secret-key",
            "ExpiredToken" | "InvalidToken" => "; check --etcd-s3-session-token",
            "NoSuchBucket" => "; create it, or check --etcd-s3-bucket",
            "NoSuchKey" => "; corten snapshot ls lists the snapshots",
            "PermanentRedirect" | "AuthorizationQueryParametersError" => "; check --etcd-s3-region",
            "AccessDenied" | "RequestTimeTooSkewed" => {
                "; check the key's permissions and this machine's clock"
            }
            _ => "",
        };
        write!(f, "{code:.100}: {:.300}{advice}", self.message.trim_end_matches('.'))
    }
}
