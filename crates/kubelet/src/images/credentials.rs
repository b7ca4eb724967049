//! Selects the credentials for an image from pull secrets, like upstream's Docker keyring.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use api::core::v1::Secret;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use cri::v1;
use ordered::StableSort;
use sha2::{Digest, Sha256};

use crate::images::origins::Grant;

/// The key for `docker.io` in Docker's configuration.
const DOCKER_HUB: &str = "index.docker.io";

/// The credentials in pull secrets that match an image, the most specific registry address first.
pub fn credentials(image: &str, secrets: &[Arc<Secret>]) -> Vec<(v1::AuthConfig, Grant)> {
    let auths = |secret: &Secret| {
        let parse =
            |key: &str| serde_json::from_slice::<tree::Value>(&secret.data.as_ref()?.get(key)?.0).ok();
        parse(".dockerconfigjson")
            .map_or_else(|| parse(".dockercfg"), |config| field(&config, "auths").cloned())
    };
    let found = fitting(image, secrets.iter().filter_map(|secret| Some((auths(secret)?, secret))));
    found.into_iter().map(|(auth, secret)| (decoded(auth.clone()), grant(secret, &auth))).collect()
}

/// The matching credentials from the node's Docker configuration file. They apply to all pods.
pub fn of_node(image: &str, file: &Path) -> Vec<v1::AuthConfig> {
    let config = std::fs::read(file).and_then(|bytes| Ok(serde_json::from_slice::<tree::Value>(&bytes)?));
    if let Some(error) = config.as_ref().err().filter(|error| error.kind() != ErrorKind::NotFound) {
        tracing::warn!(path = %file.display(), "pulling without the node's credentials: {error}");
    }
    let auths = config.ok().and_then(|config| Some((field(&config, "auths")?.clone(), ())));
    fitting(image, auths).into_iter().map(|(auth, ())| decoded(auth)).collect()
}

/// Finds the matching entries in `auths` tables. Each table is paired with its source.
fn fitting<S: Copy>(
    image: &str,
    tables: impl IntoIterator<Item = (tree::Value, S)>,
) -> Vec<(v1::AuthConfig, S)> {
    let (image, mut found) = (location(image), Vec::new());
    for (auths, source) in tables {
        for (address, entry) in auths.as_object().into_iter().flatten() {
            let address = normal(address);
            if !fits(&address, &image) {
                continue;
            }
            let text = |key: &str| field(entry, key).and_then(|v| v.as_str()).unwrap_or_default().to_owned();
            // The server address stays empty. The runtime would parse it as a URL and compare it with the
            // registry's host, and drop the credentials if it is not a URL.
            let auth = v1::AuthConfig {
                username: text("username"),
                password: text("password"),
                auth: text("auth"),
                server_address: String::new(),
                identity_token: text("identitytoken"),
                registry_token: text("registrytoken"),
            };
            found.push((address, auth, source));
        }
    }
    // The sort is stable, so secrets with the same address keep their order.
    found.stable_sort_by(|a, b| b.0.cmp(&a.0));
    found.into_iter().map(|(_, auth, source)| (auth, source)).collect()
}

/// Looks up a field case-insensitively, as Go does.
fn field<'a>(object: &'a tree::Value, name: &str) -> Option<&'a tree::Value> {
    object.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

/// Decodes `auth` (`name:password` in base64) into the username and password fields. `auth` must take
/// precedence, but runtimes prefer the two fields.
fn decoded(mut auth: v1::AuthConfig) -> v1::AuthConfig {
    let bytes = STANDARD_NO_PAD.decode(auth.auth.replace(['=', '\r', '\n'], "")).unwrap_or_default();
    // With a token, Docker writes no password.
    let both = str::from_utf8(&bytes).ok().and_then(|text| text.split_once(':'));
    if let Some((name, password)) = both.filter(|(_, password)| !password.is_empty()) {
        (auth.username, auth.password, auth.auth) = (name.into(), password.into(), String::new());
    }
    auth
}

fn grant(secret: &Secret, auth: &v1::AuthConfig) -> Grant {
    let mut hasher = Sha256::new();
    for part in [&auth.username, &auth.password, &auth.auth, &auth.identity_token, &auth.registry_token] {
        hasher.update(format!("{}:{part}", part.len()));
    }
    let meta = &secret.metadata;
    Grant {
        secret: [&meta.namespace, &meta.name, &meta.uid]
            .map(|part| part.as_deref().unwrap_or_default())
            .join("/"),
        hash: hex::encode(hasher.finalize()),
    }
}

/// An image's name without tag and digest.
pub fn repository(image: &str) -> &str {
    let image = image.split('@').next().unwrap_or_default();
    let slash = image.rfind('/').map_or(0, |at| at + 1);
    match image[slash..].rfind(':') {
        Some(colon) => &image[..slash + colon],
        None => image,
    }
}

/// An image's registry and repository: `index.docker.io/library/busybox` for `busybox`.
pub fn location(image: &str) -> String {
    let name = repository(image);
    let (host, path) = match name.split_once('/') {
        Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => (host, path),
        _ => (DOCKER_HUB, name),
    };
    match hub(host) {
        DOCKER_HUB if !path.contains('/') => format!("{DOCKER_HUB}/library/{path}"),
        host => format!("{host}/{path}"),
    }
}

/// An image's registry and repository as upstream names them: `docker.io/library/busybox` for `busybox`.
pub fn canonical_name(image: &str) -> String {
    let location = location(image);
    match location.split_once('/') {
        Some((DOCKER_HUB, path)) => format!("docker.io/{path}"),
        _ => location,
    }
}

/// Whether a credential provider's pattern matches an image.
pub fn matches(pattern: &str, image: &str) -> bool {
    fits(pattern, &canonical_name(image))
        || (!pattern.contains('*') && fits(&normal(pattern), &location(image)))
}

/// Maps all aliases of Docker Hub to one name.
fn hub(host: &str) -> &str {
    if matches!(host, "docker.io" | "registry-1.docker.io") { DOCKER_HUB } else { host }
}

/// Normalizes a registry address by removing the scheme and the API version.
fn normal(address: &str) -> String {
    let bare = address.trim_start_matches("https://").trim_start_matches("http://");
    let (host, path) = bare.split_once('/').unwrap_or((bare, ""));
    let path = path.trim_end_matches('/');
    let path = ["v1", "v2"].iter().find_map(|version| {
        let rest = path.strip_prefix(version)?;
        rest.is_empty().then_some(rest).or_else(|| rest.strip_prefix('/'))
    });
    let path =
        path.unwrap_or_else(|| bare.split_once('/').map_or("", |(_, path)| path.trim_end_matches('/')));
    if path.is_empty() { hub(host).to_owned() } else { format!("{}/{path}", hub(host)) }
}

/// Whether a registry address, which may have `*` in parts of its host, matches an image.
fn fits(address: &str, image: &str) -> bool {
    let split = |text: &str| {
        let (host, path) = text.split_once('/').unwrap_or((text, ""));
        let (host, port) = host.rsplit_once(':').unwrap_or((host, ""));
        (host.to_owned(), port.to_owned(), path.to_owned())
    };
    let ((pattern, port, path), (host, image_port, image_path)) = (split(address), split(image));
    let (patterns, parts): (Vec<&str>, Vec<&str>) = (pattern.split('.').collect(), host.split('.').collect());
    port == image_port
        && image_path.starts_with(&path)
        && patterns.len() == parts.len()
        && patterns.iter().zip(&parts).all(|(pattern, part)| glob(pattern, part))
}

fn glob(pattern: &str, text: &str) -> bool {
    let mut pieces = pattern.split('*');
    let first = pieces.next().unwrap_or_default();
    let Some(mut rest) = text.strip_prefix(first) else { return false };
    let mut last = None;
    for piece in pieces {
        if let Some(before) = last.replace(piece) {
            let Some(at) = rest.find(before) else { return false };
            rest = &rest[at + before.len()..];
        }
    }
    match last {
        None => rest.is_empty(),
        Some(last) => rest.ends_with(last),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(key: &str, config: &tree::Value) -> Arc<Secret> {
        let data = [(key.to_owned(), api::ByteString(config.to_string().into_bytes()))].into();
        Arc::new(Secret { data: Some(data), ..Secret::default() })
    }

    #[test]
    fn addresses_and_images() {
        let entry = |name: &str| tree::json!({"username": name, "password": "p"});
        let auths = tree::json!({
            "https://r.example/v1/": entry("r"),
            "r.example/team": entry("team"),
            "r.example:5000": entry("port"),
            "*.cloud.example": entry("cloud"),
            "https://index.docker.io/v1/": entry("hub"),
        });
        let config = tree::json!({"auths": auths});
        for secrets in [[secret(".dockerconfigjson", &config)], [secret(".dockercfg", &auths)]] {
            for (image, expect) in [
                ("r.example/a:1", "r"),
                ("r.example/team/a@sha256:00", "team r"),
                ("r.example:5000/a", "port"),
                ("r.example:5001/a", ""),
                ("eu.cloud.example/a", "cloud"),
                ("cloud.example/a", ""),
                ("a.b.cloud.example/a", ""),
                ("busybox", "hub"),
                ("docker.io/library/busybox:1", "hub"),
                ("localhost/a", ""),
            ] {
                let got = credentials(image, &secrets);
                let names: Vec<&str> = got.iter().map(|(a, _)| a.username.as_str()).collect();
                assert_eq!(names.join(" "), expect, "{image}");
                assert!(got.iter().all(|(a, _)| a.server_address.is_empty()));
            }
        }
    }

    #[test]
    fn a_grant_tells_credentials_apart() {
        let hash = |username: &str, password: &str| {
            let auth = v1::AuthConfig {
                username: username.into(),
                password: password.into(),
                ..v1::AuthConfig::default()
            };
            grant(&Secret::default(), &auth).hash
        };
        assert_eq!(hash("a", "bc"), hash("a", "bc"));
        assert_ne!(hash("a", "bc"), hash("a", "bd"));
        assert_ne!(hash("a", "bc"), hash("ab", "c"));
    }

    #[test]
    fn globs() {
        for (pattern, text, expect) in [
            ("a", "a", true),
            ("a", "ab", false),
            ("*", "", true),
            ("a*c", "abc", true),
            ("a*c", "abd", false),
            ("*b*d", "abcd", true),
            ("*b*d", "adcb", false),
        ] {
            assert_eq!(glob(pattern, text), expect, "{pattern} {text}");
        }
    }

    #[test]
    fn ways_to_write_a_password() {
        for entry in [
            tree::json!({"Username": "u", "Password": "p:"}),
            tree::json!({"auth": "dTpwOg"}),
            tree::json!({"username": "u", "password": "stale", "auth": "dTpw\nOg=="}),
        ] {
            let secrets = [secret(".dockerconfigjson", &tree::json!({"Auths": {"r.example": entry}}))];
            let (auth, _) = credentials("r.example/a", &secrets).remove(0);
            assert_eq!([auth.username, auth.password], ["u", "p:"]);
        }
    }

    #[test]
    fn the_node_may_have_its_own() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        assert!(of_node("r.example/a", file.path()).is_empty());
        std::fs::write(&file, r#"{"auths": {"r.example": {"auth": "dTpw"}}}"#).expect("write");
        assert_eq!(of_node("r.example/a", file.path())[0].password, "p");
        assert!(of_node("other.example/a", file.path()).is_empty());
    }
}
