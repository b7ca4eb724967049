//! OpenAPI documents for non-resource paths: discovery, the server's version, and the issuer's keys.

use ordered::StableSort;
use tree::{Value, json};

use super::{
    camel_group, lower,
    operations::{MEDIA_TYPES, content},
    paths::plain,
    reference,
    schemas::VERSION,
};
use crate::runtime_config::ServedResources;

/// One document: its path, operation and response type.
pub struct PathDocument {
    pub path: String,
    pub item: Value,
    pub response_schema: Option<&'static str>,
}

const VERSIONS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.APIVersions";
const GROUPS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.APIGroupList";
const GROUP: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.APIGroup";

/// Name, tag, operation, description, media type (`None`: the API's) and type (`None`: text).
type Row =
    (&'static str, &'static str, &'static str, &'static str, Option<&'static str>, Option<&'static str>);

const ROWS: [Row; 5] = [
    (
        ".well-known/openid-configuration",
        "WellKnown",
        "getServiceAccountIssuerOpenIDConfiguration",
        "get service account issuer OpenID configuration, also known as the 'OIDC discovery doc'",
        Some("application/json"),
        None,
    ),
    ("api", "core", "getCoreAPIVersions", "get available API versions", None, Some(VERSIONS)),
    ("apis", "apis", "getAPIVersions", "get available API versions", None, Some(GROUPS)),
    (
        "openid/v1/jwks",
        "openid",
        "getServiceAccountIssuerOpenIDKeyset",
        "get service account issuer OpenID JSON Web Key Set (contains public token verification keys)",
        Some("application/jwk-set+json"),
        None,
    ),
    (
        "version",
        "version",
        "getCodeVersion",
        "get the version information for this server",
        Some("application/json"),
        Some(VERSION),
    ),
];

/// Every such document by its name, sorted.
pub fn all(served: &ServedResources) -> Vec<(String, PathDocument)> {
    let rows = ROWS.iter().map(|(name, tag, id, about, media, response_schema)| {
        let schema = response_schema.map_or_else(|| json!({"type": "string"}), reference);
        let content = match media {
            Some(media) => content(&[media], &schema),
            None => content(&MEDIA_TYPES, &schema),
        };
        let item = plain(tag, id, about, content);
        (
            (*name).to_owned(),
            PathDocument { path: format!("/{name}/"), item, response_schema: *response_schema },
        )
    });
    let mut groups: Vec<&str> = served.iter().map(|r| &*r.group).filter(|group| !group.is_empty()).collect();
    groups.stable_sort();
    groups.dedup();
    let groups = groups.into_iter().map(|group| {
        let camel = camel_group(group);
        let id = format!("get{camel}APIGroup");
        let content = content(&MEDIA_TYPES, &reference(GROUP));
        let item = plain(&lower(&camel), &id, "get information of a group", content);
        (
            format!("apis/{group}"),
            PathDocument { path: format!("/apis/{group}/"), item, response_schema: Some(GROUP) },
        )
    });
    let mut out: Vec<(String, PathDocument)> = rows.chain(groups).collect();
    out.stable_sort_by(|a, b| a.0.cmp(&b.0));
    out
}
