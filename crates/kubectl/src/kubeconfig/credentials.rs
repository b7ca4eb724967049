//! Turns the selected cluster and user into the client's [`Access`].

use std::io::IsTerminal as _;
use std::path::Path;

use apimachinery::percent;
use client::{Access, Secret};
use http::{HeaderName, HeaderValue, Uri};
use rustix::termios::{self, LocalModes, OptionalActions};
use tree::{Value, json};

use super::exec::{self, PluginRules};
use super::selection::Selection;
use super::{KubeconfigFiles, oidc};
use crate::error::path_error;
use crate::settings::schema::{decode_base64, encode_base64};
use crate::settings::{self, items, text, texts};
use crate::{Result, error, fail, out, output};

pub fn access(selection: &Selection, files: &KubeconfigFiles, rules: PluginRules) -> Result<Access> {
    let Selection { cluster, user, .. } = selection;
    let (server, login) = server_url(text(cluster, "server"))?;
    let mut access = Access {
        server,
        basic: login,
        impersonation: impersonation(user)?,
        proxy_url: text(cluster, "proxy-url").into(),
        ..Access::default()
    };
    // A kubeconfig's credentials are never sent without TLS.
    if !access.server.starts_with("https://") {
        return Ok(access);
    }
    access.certificate_authority = secret(cluster, "certificate-authority")?;
    access.insecure_skip_tls_verify = cluster["insecure-skip-tls-verify"] == true;
    access.tls_server_name = text(cluster, "tls-server-name").into();
    if access.insecure_skip_tls_verify && access.certificate_authority.is_some() {
        fail!("specifying a root certificates file with the insecure flag is not allowed");
    }
    access.client_certificate = secret(user, "client-certificate")?;
    if access.client_certificate.is_some() {
        access.client_key = secret(user, "client-key")?;
    }
    if access.basic.is_some() {
        return Ok(access);
    }
    access.token = token(user)?;
    if !text(user, "username").is_empty() {
        if access.token.is_some() {
            fail!("username/password or bearer token may be set, but not both");
        }
        access.basic = Some((text(user, "username").into(), text(user, "password").into()));
    }
    let has_header = access.token.is_some() || access.basic.is_some();
    let has_credentials = has_header || access.client_certificate.is_some();
    if user["auth-provider"].is_object() && !has_header {
        access.plugin = Some(oidc::plugin(&user["auth-provider"], &selection.user_name, files)?);
    } else if user["exec"].is_object() && !has_credentials {
        let described = describe_cluster(cluster, access.certificate_authority.as_ref())?;
        access.plugin = Some(exec::plugin(&user["exec"], described, rules)?);
    } else if !has_credentials {
        access.basic = Some(prompt_for_login()?);
    }
    Ok(access)
}

/// The server's URL with a scheme, and the user name and password that were in it.
fn server_url(given: &str) -> Result<(String, Option<(String, String)>)> {
    let (scheme, rest) = given.split_once("://").unwrap_or(("http", given));
    let rest = rest.split(['?', '#']).next().unwrap_or_default();
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (login, host) =
        authority.rsplit_once('@').map_or((None, authority), |(login, host)| (Some(login), host));
    let url = format!("{}://{host}{}", scheme.to_lowercase(), path.trim_end_matches('/'));
    if url.parse::<Uri>().is_err() || (!given.contains("://") && path.len() > 1) {
        fail!("host must be a URL or a host:port pair: {}", go_compat::quote(given));
    }
    if !url.starts_with("https://") && !url.starts_with("http://") {
        fail!("unsupported protocol scheme {}", go_compat::quote(scheme));
    }
    let login = login.map(|login| login.split_once(':').unwrap_or((login, "")));
    Ok((url, login.map(|(name, password)| (percent::decode(name, false), percent::decode(password, false)))))
}

/// A file is read again when it changes, but a pipe can be read only once.
fn file_secret(path: &Path) -> Result<Secret> {
    let bytes = std::fs::read(path).map_err(|why| path_error("open", path, &why))?;
    Ok(if path.is_file() { Secret::File(path.into()) } else { Secret::Inline(bytes) })
}

/// The contents of `FIELD-data`, or the file that `FIELD` names.
fn secret(entry: &Value, field: &str) -> Result<Option<Secret>> {
    match (text(entry, &format!("{field}-data")), text(entry, field)) {
        ("", "") => Ok(None),
        ("", file) => file_secret(Path::new(file)).map(Some),
        (data, _) => Ok(Some(Secret::Inline(decode_base64(data)?))),
    }
}

fn token(user: &Value) -> Result<Option<Secret>> {
    let inline = Some(text(user, "token")).filter(|token| !token.is_empty());
    let inline = inline.map(|token| Secret::Inline(token.into()));
    match text(user, "tokenFile") {
        "" => Ok(inline),
        file => file_secret(Path::new(file)).or_else(|why| inline.ok_or(why)).map(Some),
    }
}

pub fn impersonation(user: &Value) -> Result<Vec<(HeaderName, HeaderValue)>> {
    let single = [("user", text(user, "as")), ("uid", text(user, "as-uid"))];
    let single = single.into_iter().filter(|(_, value)| !value.is_empty());
    let groups = texts(user, "as-groups").map(|group| ("group", group));
    let mut headers: Vec<_> = single.chain(groups).map(|(name, value)| (name.to_owned(), value)).collect();
    let extra = &user["as-user-extra"];
    for (key, _) in extra.as_object().into_iter().flatten() {
        let name = percent::encode(key.as_bytes(), const { &percent::all_except(b"!#$&'*+-.^_`|~") });
        headers.extend(texts(extra, key).map(|value| (format!("extra-{name}"), value)));
    }
    let header = |(name, value): (String, &str)| {
        let name = format!("impersonate-{name}");
        let header = name.parse().ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok());
        header.ok_or_else(|| error!("invalid header field value for {name:?}"))
    };
    headers.into_iter().map(header).collect()
}

/// The cluster as a credential plugin receives it.
fn describe_cluster(cluster: &Value, authority: Option<&Secret>) -> Result<Value> {
    let is_for_plugins = |extension: &&Value| extension["name"] == "client.authentication.k8s.io/exec";
    let extension = items(cluster, "extensions").iter().find(is_for_plugins);
    let mut described =
        super::Section::Clusters.schema().conform(cluster, settings::schema::UnknownFields::Drop)?;
    settings::remove(&mut described, &["certificate-authority", "extensions"]);
    described["config"] = extension.map_or(json!(null), |extension| extension["extension"].clone());
    if let Some(Ok(pem)) = authority.map(|secret| secret.read("the CA")) {
        described["certificate-authority-data"] = encode_base64(&pem).into();
    }
    Ok(described)
}

/// Asks a user who has no credentials for a name and a password, as upstream does.
fn prompt_for_login() -> Result<(String, String)> {
    let stdin = std::io::stdin();
    let ask = |what: &str| {
        let mut line = String::new();
        out!("Please enter {what}: ");
        output::flush();
        if what == "Password" && !stdin.is_terminal() {
            fail!("error reading input for Password");
        }
        match stdin.read_line(&mut line) {
            Ok(0) => fail!("EOF"),
            Ok(_) => Ok(line.trim_end_matches(['\r', '\n']).to_owned()),
            Err(why) => Err(path_error("read", Path::new("/dev/stdin"), &why)),
        }
    };
    let name = ask("Username")?.trim().to_owned();
    let Ok(echoing) = termios::tcgetattr(&stdin) else { return Ok((name, ask("Password")?)) };
    let mut silent = echoing.clone();
    silent.local_modes.remove(LocalModes::ECHO);
    termios::tcsetattr(&stdin, OptionalActions::Now, &silent)
        .map_err(|why| error!("hiding the password: {why}"))?;
    let password = ask("Password");
    termios::tcsetattr(&stdin, OptionalActions::Now, &echoing).ok();
    Ok((name, password?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubeconfig::Kubeconfig;
    use crate::kubeconfig::selection::Overrides;

    fn access_for(server: &str, user: Value) -> Access {
        let overrides = Overrides { user, ..Overrides::default() };
        let files = KubeconfigFiles::choose("unused", "".as_ref(), "".into(), None);
        let selection = Selection::new(&Kubeconfig::default(), &overrides, server);
        access(&selection, &files, PluginRules::default()).unwrap()
    }

    #[test]
    fn server_urls() {
        for (given, expect) in [
            ("host:8080", Some("http://host:8080")),
            ("HTTPS://host/prefix/?q#f", Some("https://host/prefix")),
            ("https://name:password@[::1]:6443", Some("https://[::1]:6443")),
            ("host/path", None),
            ("https://", None),
            ("ftp://host", None),
        ] {
            assert_eq!(server_url(given).ok().map(|(url, _)| url).as_deref(), expect, "{given}");
        }
    }

    #[test]
    fn a_token_needs_tls_and_comes_before_a_plugin() {
        let exec = json!({"command": "a", "apiVersion": "client.authentication.k8s.io/v1"});
        for (server, user, expect) in [
            ("https://host", json!({"token": "t", "exec": exec}), (true, false)),
            ("https://host", json!({"exec": exec}), (false, true)),
            ("https://host", json!({"token": "t", "tokenFile": "/no/such/file"}), (true, false)),
            ("http://host", json!({"token": "t"}), (false, false)),
            ("host:443", json!({"exec": exec}), (false, false)),
        ] {
            let access = access_for(server, user);
            assert_eq!((access.token.is_some(), access.plugin.is_some()), expect, "{server}");
        }
    }

    #[test]
    fn impersonation_headers() {
        let user = json!({"as": "a", "as-groups": ["g", "h"], "as-user-extra": {"x.io/k": ["v"]}});
        let headers =
            impersonation(&user).unwrap().into_iter().map(|(name, value)| format!("{name} {value:?}"));
        let expect = ["user \"a\"", "group \"g\"", "group \"h\"", "extra-x.io%2fk \"v\""];
        assert_eq!(headers.collect::<Vec<_>>(), expect.map(|header| format!("impersonate-{header}")));
        assert!(impersonation(&json!({"as": "a\r\nb: c"})).is_err());
    }
}
