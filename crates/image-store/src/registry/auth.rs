//! Chooses the credentials for a host, and reads a registry's challenges.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cri::v1::AuthConfig;
use http::HeaderValue;

use super::hosts::DOCKER_HUB_HOST;
use crate::{Credentials, Error, Result};

#[derive(Clone, PartialEq, Eq)]
pub enum Login {
    Anonymous,
    Credentials(Credentials),
    /// A bearer token for the registry itself.
    RegistryToken(String),
}

/// The `host[:port]` of an address, with one spelling for Docker Hub.
fn host_of(address: &str) -> &str {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    match rest.split('/').next().unwrap_or_default().trim_end_matches(":443") {
        "docker.io" | "index.docker.io" => DOCKER_HUB_HOST,
        host => host,
    }
}

/// As with containerd, a pull's credentials go to the mirrors too, unless they name their server.
pub fn login_for(
    host: &str,
    auth: Option<&AuthConfig>,
    configured: &BTreeMap<String, Credentials>,
) -> Result<Login> {
    let is_for_host = |address: &str| host_of(address).eq_ignore_ascii_case(host_of(host));
    let password = |username: &str, password: &str| {
        Ok(Login::Credentials(Credentials::Password { username: username.into(), password: password.into() }))
    };
    match auth.filter(|auth| auth.server_address.is_empty() || is_for_host(&auth.server_address)) {
        // As with containerd, a password comes first. Docker stores a token with a user name, but no password.
        Some(auth)
            if !auth.identity_token.is_empty() && (auth.username.is_empty() || auth.password.is_empty()) =>
        {
            Ok(Login::Credentials(Credentials::IdentityToken(auth.identity_token.clone())))
        }
        Some(auth) if !auth.username.is_empty() => password(&auth.username, &auth.password),
        Some(auth) if !auth.auth.is_empty() => {
            let pair = STANDARD.decode(auth.auth.trim()).ok().and_then(|pair| String::from_utf8(pair).ok());
            match pair.as_ref().and_then(|pair| pair.split_once(':')) {
                Some((username, secret)) => password(username, secret.trim_matches('\0')),
                None => {
                    Err(Error::InvalidArgument("the credentials' auth is not USER:PASSWORD in base64".into()))
                }
            }
        }
        Some(auth) if !auth.registry_token.is_empty() => {
            Ok(Login::RegistryToken(auth.registry_token.clone()))
        }
        _ => {
            let found = configured.iter().find(|(address, _)| is_for_host(address));
            Ok(found.map_or(Login::Anonymous, |(_, credentials)| Login::Credentials(credentials.clone())))
        }
    }
}

pub fn basic(username: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{username}:{password}")))
}

pub fn secret_header(text: &str) -> Result<HeaderValue> {
    let mut value = HeaderValue::from_str(text)
        .map_err(|_| Error::Refused("authorization failed: the token has invalid characters".into()))?;
    value.set_sensitive(true);
    Ok(value)
}

/// The scheme and the parameters' names are in lower case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Challenge {
    pub scheme: String,
    pub parameters: BTreeMap<String, String>,
}

/// Parses a `WWW-Authenticate` header, which may have several challenges.
pub fn challenges(mut header: &str) -> Vec<Challenge> {
    let mut all: Vec<Challenge> = Vec::new();
    loop {
        header = header.trim_start_matches([' ', '\t', ',']);
        if header.is_empty() {
            return all;
        }
        let (word, rest) = header.split_at(header.find([' ', '\t', ',', '=']).unwrap_or(header.len()));
        let Some(rest) = rest.trim_start().strip_prefix('=') else {
            all.push(Challenge { scheme: word.to_lowercase(), parameters: BTreeMap::new() });
            header = rest;
            continue;
        };
        let (mut value, mut characters) = (String::new(), rest.trim_start().chars());
        let is_quoted = characters.as_str().starts_with('"') && characters.next().is_some();
        while let Some(character) = characters.next() {
            match (character, is_quoted) {
                ('"', true) | (',' | ' ', false) => break,
                ('\\', true) => value.extend(characters.next()),
                _ => value.push(character),
            }
        }
        header = characters.as_str();
        if let Some(challenge) = all.last_mut() {
            challenge.parameters.insert(word.to_lowercase(), value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenges_are_parsed() {
        let all = challenges(
            r#"Basic realm=x, BEARER Realm="https://a/t?x=\"1\"",scope="repository:a:pull,push" ,=,a=""#,
        );
        assert_eq!(
            Vec::from_iter(all.iter().map(|challenge| challenge.scheme.as_str())),
            ["basic", "bearer"]
        );
        assert_eq!(all[1].parameters["realm"], r#"https://a/t?x="1""#);
        assert_eq!(all[1].parameters["scope"], "repository:a:pull,push");
    }

    #[test]
    fn a_password_comes_before_an_identity_token() {
        for (password, expect) in [
            ("p", Credentials::Password { username: "u".into(), password: "p".into() }),
            ("", Credentials::IdentityToken("t".into())),
        ] {
            let (username, password, identity_token) = ("u".into(), password.into(), "t".into());
            let auth = AuthConfig { username, password, identity_token, ..AuthConfig::default() };
            assert!(
                login_for("a.test", Some(&auth), &BTreeMap::new()).unwrap() == Login::Credentials(expect)
            );
        }
    }

    #[test]
    fn credentials_go_only_to_their_host() {
        let password = |name: &str| Credentials::Password { username: name.into(), password: "p".into() };
        let configured = [("node.test:5000".to_owned(), password("node"))].into();
        for (host, address, expect) in [
            ("a.test", "", Some("pod")),
            ("a.test", "https://a.test/v1/", Some("pod")),
            ("registry-1.docker.io", "https://index.docker.io/v1/", Some("pod")),
            ("a.test:5000", "a.test", None),
            ("node.test:5000", "a.test", Some("node")),
            ("node.test:5000", "", Some("pod")),
        ] {
            let auth = AuthConfig {
                auth: STANDARD.encode("pod:p"),
                server_address: address.into(),
                ..AuthConfig::default()
            };
            let expect = expect.map_or(Login::Anonymous, |name| Login::Credentials(password(name)));
            assert!(login_for(host, Some(&auth), &configured).unwrap() == expect, "{host} {address}");
        }
    }
}
