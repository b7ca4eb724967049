//! Parses the XML of responses. Elements are found by their local names: Google's namespace is not Amazon's, and
//! other servers use none.

use anyhow::{Context, Result};
use http::{HeaderMap, StatusCode};
use roxmltree::{Document, Node};

use crate::Object;

/// One page of a listing.
#[derive(Debug, PartialEq, Eq)]
pub struct Page {
    pub objects: Vec<Object>,
    /// The query parameter and its value that ask for the next page.
    pub next: Option<(&'static str, String)>,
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
    let decode = |key: &str| match is_encoded {
        true => percent_encoding::percent_decode_str(&key.replace('+', " ")).decode_utf8_lossy().into_owned(),
        false => key.to_owned(),
    };
    let (mut objects, mut last_key) = (Vec::new(), None);
    for contents in root.children().filter(|child| child.tag_name().name() == "Contents") {
        let key = decode(field(contents, "Key").context("an object has no key")?);
        let name =
            key.strip_prefix(prefix).with_context(|| format!("the key {key:?} is not in the folder"))?;
        let size = field(contents, "Size").and_then(|size| size.parse().ok());
        let size = size.with_context(|| format!("{key:?} has no size"))?;
        // Web consoles and servers on a file system show folders as objects.
        if !key.ends_with('/') {
            objects.push(Object { name: name.to_owned(), size });
        }
        last_key = Some(key);
    }
    let next = match (field(root, "IsTruncated"), field(root, "NextContinuationToken")) {
        (Some("false"), _) | (None, None) => None,
        (_, Some(token)) => Some(("continuation-token", token.to_owned())),
        // A server without ListObjectsV2 responds as to the first version, which continues after a key.
        (Some(_), None) => {
            let marker = field(root, "NextMarker").map(decode).or(last_key);
            Some(("marker", marker.context("the listing is cut off, and does not say how it continues")?))
        }
    };
    Ok(Page { objects, next })
}

/// Only the code, the message and the region are kept: other fields echo the request.
#[derive(Debug, thiserror::Error)]
pub struct ErrorResponse {
    pub status: StatusCode,
    pub code: Option<String>,
    message: String,
    /// The bucket's, if the server names it.
    region: Option<String>,
}

impl ErrorResponse {
    pub fn parse(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> ErrorResponse {
        let [code, message, region] =
            ["Code", "Message", "Region"].map(|name| top_field(body, "Error", name));
        let header = headers.get("x-amz-bucket-region").and_then(|value| value.to_str().ok());
        ErrorResponse {
            status,
            code,
            message: message.unwrap_or_default(),
            region: region.or(header.map(str::to_owned)),
        }
    }

    pub fn is_missing_key(&self) -> bool {
        self.code.as_deref() == Some("NoSuchKey")
    }

    /// Whether the same request may succeed later.
    pub fn may_pass(&self) -> bool {
        // These come with status 400 or 409, or with 200 at the end of an upload.
        const CODES: [&str; 8] = [
            "BadDigest",
            "ConditionalRequestConflict",
            "IncompleteBody",
            "InternalError",
            "OperationAborted",
            "RequestTimeout",
            "ServiceUnavailable",
            "SlowDown",
        ];
        // Not 501, 505 and 507: an operation or version that is not supported, and a full disk.
        matches!(self.status.as_u16(), 408 | 429 | 500 | 502..=504 | 508..)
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
        let other_region = self.region.as_ref().map(|region| format!("; set --etcd-s3-region={region:.40}"));
        let advice = match code.as_str() {
            "InvalidAccessKeyId" => "; check --etcd-s3-access-key",
            "SignatureDoesNotMatch" => "; check --etcd-s3-secret-key",
            // Google says so of a signature that is too old.
            "ExpiredToken" => "; check this machine's clock, and --etcd-s3-session-token",
            "InvalidToken" => "; check --etcd-s3-session-token",
            "NoSuchBucket" => "; create it, or check --etcd-s3-bucket",
            "NoSuchKey" => "; corten snapshot ls lists the snapshots",
            // A redirect is not followed: the signature covers the host and the region.
            "PermanentRedirect"
            | "TemporaryRedirect"
            | "AuthorizationQueryParametersError"
            | "IllegalLocationConstraintException" => {
                other_region.as_deref().unwrap_or("; check --etcd-s3-region")
            }
            "InvalidObjectState" => "; restore it from its archive storage class first",
            "AccessDenied" | "RequestTimeTooSkewed" => {
                "; check the key's permissions and this machine's clock"
            }
            _ => "",
        };
        write!(f, "{code:.100}: {:.300}{advice}", self.message.trim_end_matches('.'))
    }
}
