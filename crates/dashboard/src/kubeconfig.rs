//! Takes a user's credentials from the kubeconfig with which they sign in.
//!
//! **Invariant:** the file comes from an unauthenticated client. Only inline credentials and the namespace are taken
//! from it. No file that it names is read, no program is run, and no server is contacted.

use std::path::Path;

use apimachinery::codec::yaml;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::{Access, Secret};
use tree::{Value, json};

const NOT_A_KUBECONFIG: &str = "This is not a kubeconfig with a user. Use the file of corten user add.";
const NEEDS_LOGIN: &str = "This kubeconfig gets its credentials from a plugin, which the dashboard does not run. \
                           Sign in with a token, or with a file of corten user add.";

/// The credentials and the namespace for `cluster`, or a message for the user.
pub fn credentials(file: &[u8], cluster: &Access) -> Result<Access, String> {
    let text = yaml::text_of(file).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or("This file is not text. Save the kubeconfig as UTF-8.")?;
    // Text that is copied from a chat may have Markdown's fences around it.
    let lines =
        text.split_inclusive('\n').map(|line| if line.trim_start().starts_with("```") { "\n" } else { line });
    let config = yaml::settings(&lines.collect::<String>())
        .map_err(|error| format!("This kubeconfig cannot be read: {error}"))?;
    let context = &choose_context(&config, cluster)?["context"];
    let user = named(&config["users"], &context["user"]).ok_or(NOT_A_KUBECONFIG)?;
    // Without the file's clusters: for a plugin, the parser would read the file that one names as its CA.
    let reduced = json!({
        "clusters": [{ "cluster": { "server": "https://cluster" } }],
        "contexts": [{ "context": { "namespace": context["namespace"].clone() } }],
        "users": [{ "user": user["user"].clone() }],
    });
    let access = Access::from_kubeconfig_text(&reduced.to_string(), Path::new(""), None).map_err(
        |error| match error {
            client::KubeconfigError::Unsupported { .. } => NEEDS_LOGIN.to_owned(),
            error => format!("This kubeconfig cannot be used: {error}"),
        },
    )?;
    check(&access)?;
    let Access { token, client_certificate, client_key, namespace, .. } = access;
    Ok(Access { token, client_certificate, client_key, namespace, ..Access::default() })
}

fn entries(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flat_map(|list| list.iter())
}

fn named<'a>(list: &'a Value, name: &Value) -> Option<&'a Value> {
    entries(list).find(|entry| entry["name"] == *name)
}

/// A file may have several clusters, and the credentials for another must not be sent to this one. So a context that
/// names this cluster, by its CA or its address, goes before the current one.
fn choose_context<'a>(config: &'a Value, cluster: &Access) -> Result<&'a Value, String> {
    let authority = cluster.certificate_authority.as_ref().and_then(|secret| secret.read("the CA").ok());
    let authority = authority.map(|pem| STANDARD.encode(pem));
    let own_names: std::collections::HashSet<_> = entries(&config["clusters"])
        .filter(|entry| match (&authority, entry["cluster"]["certificate-authority-data"].as_str()) {
            (Some(own), Some(other)) => own == other,
            _ => entry["cluster"]["server"].as_str() == Some(&cluster.server),
        })
        .map(|entry| entry["name"].as_str())
        .collect();
    let is_own = |context: &&Value| own_names.contains(&context["context"]["cluster"].as_str());
    let current = named(&config["contexts"], &config["current-context"]);
    let all: Vec<&Value> = entries(&config["contexts"]).collect();
    let own: Vec<&Value> = all.iter().copied().filter(is_own).collect();
    // After a rotation of the CA, a file of this cluster may have neither its CA nor its address.
    let (current, candidates) = if own.is_empty() { (current, all) } else { (current.filter(is_own), own) };
    match (current, &candidates[..]) {
        (Some(context), _) | (None, &[context]) => Ok(context),
        (None, []) => Err(NOT_A_KUBECONFIG.into()),
        (None, _) => Err("This kubeconfig has several contexts. Select the one for this cluster with \
                          kubectl config use-context."
            .into()),
    }
}

fn check(access: &Access) -> Result<(), &'static str> {
    let secrets = [&access.token, &access.client_certificate, &access.client_key];
    let is_name = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let has_value = |text: &[u8]| secrets.contains(&&Some(Secret::Inline(text.to_vec())));
    Err(if access.plugin.is_some() {
        NEEDS_LOGIN
    } else if matches!(access.token, Some(Secret::File(_))) {
        "This kubeconfig has its token in another file. Paste that token."
    } else if secrets.iter().any(|secret| matches!(secret, Some(Secret::File(_)))) {
        "This kubeconfig has its certificate or key in other files. \
         kubectl config view --minify --flatten prints one that contains them."
    } else if !access.impersonation.is_empty() {
        "This kubeconfig acts as another user, which the dashboard does not do. Use one without the field \"as\"."
    } else if has_value(b"REDACTED") {
        "The token in this kubeconfig is redacted. kubectl config view --minify --flatten prints it in full."
    } else if access.client_certificate.is_some() != access.client_key.is_some() {
        "This kubeconfig has only one of a client certificate and its key."
    } else if secrets.iter().all(|secret| secret.is_none()) {
        "This kubeconfig has neither a token nor a client certificate."
    } else if access.namespace.len() > 63 || !access.namespace.bytes().all(is_name) {
        "The namespace in this kubeconfig is not a valid name."
    } else {
        return Ok(());
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    const FILE: &str = "apiVersion: v1
kind: Config
current-context: alice
clusters:
- name: home
  cluster:
    server: https://192.0.2.1:6443
    certificate-authority-data: UEVN
    proxy-url: http://192.0.2.9
    insecure-skip-tls-verify: true
contexts:
- name: alice
  context: {cluster: home, user: alice, namespace: shop}
users:
- name: alice
  user:
    token: abc
";
    const EXEC: &str =
        "exec: {apiVersion: client.authentication.k8s.io/v1beta1, command: login, provideClusterInfo: true}";

    fn read(file: impl AsRef<[u8]>) -> Result<Access, String> {
        let authority = Some(Secret::Inline(b"PEM".to_vec()));
        credentials(file.as_ref(), &Access { certificate_authority: authority, ..Access::default() })
    }

    fn token(text: &str) -> Option<Secret> {
        Some(Secret::Inline(text.into()))
    }

    #[test]
    fn only_the_credentials_and_the_namespace_are_taken_however_the_file_is_saved() {
        let windows = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
        for file in [
            FILE.as_bytes().to_vec(),
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.into_bytes(),
            format!("```yaml\n{FILE}```").into_bytes(),
            yaml::settings(FILE).unwrap().to_string().into_bytes(),
            FILE.lines().flat_map(|line| ["    ", line, "\n"]).collect::<String>().into_bytes(),
            FILE.replace("current-context: alice\n", "").into_bytes(),
            FILE.replace("UEVN", "T0xE").into_bytes(),
            FILE.replace("https://", "https://admin:password@").into_bytes(),
            format!("{FILE}- name: other\n  user: {{auth-provider: {{name: gcp}}}}\n").into_bytes(),
        ] {
            let access = read(&file).unwrap_or_else(|why| panic!("{why} {}", String::from_utf8_lossy(&file)));
            let expected = Access { token: token("abc"), namespace: "shop".into(), ..Access::default() };
            assert_eq!((format!("{access:?}"), access.token), (format!("{expected:?}"), expected.token));
        }
    }

    #[test]
    fn the_token_of_another_cluster_is_not_chosen() {
        let file = FILE
            .replace("current-context: alice", "current-context: work")
            .replace("contexts:\n", "contexts:\n- {name: work, context: {cluster: work, user: work}}\n")
            .replace("users:\n", "users:\n- {name: work, user: {token: other}}\n");
        assert_eq!(read(&file).unwrap().token, token("abc"));
        assert!(read(file.replace("cluster: work", "cluster: home")).unwrap().token == token("other"));
        let undecided = file.replace("cluster: work", "cluster: home").replace("context: work", "context: x");
        assert!(read(undecided).unwrap_err().contains("several contexts"));
    }

    #[test]
    fn other_kinds_of_kubeconfig_get_a_message_that_names_the_cause() {
        let file = FILE.replace("certificate-authority-data: UEVN", "certificate-authority: /no/such/file");
        for (user, message) in [
            (EXEC, "from a plugin"),
            ("auth-provider: {name: oidc}", "from a plugin"),
            ("tokenFile: /no/such/file", "token in another file"),
            ("{client-certificate: a.crt, client-key: a.key}", "--flatten"),
            ("{token: abc, as: admin}", "acts as another user"),
            ("token: REDACTED", "redacted"),
            ("client-certificate-data: UEVN", "only one of"),
            ("client-key-data: '*'", "decoding client-key-data"),
            ("{username: a, password: b}", "neither a token nor"),
            ("token: [", "cannot be read"),
        ] {
            let error = read(file.replace("token: abc", user)).unwrap_err();
            assert!(error.contains(message), "{user}: {error}");
        }
        for (file, message) in [
            (&b""[..], "not a kubeconfig"),
            (b"kind: Pod", "not a kubeconfig"),
            (b"\x89PNG", "not text"),
            (FILE.replace("shop", "../shop").as_bytes(), "not a valid name"),
        ] {
            assert!(read(file).unwrap_err().contains(message), "{message}");
        }
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

        #[test]
        fn no_change_of_a_file_gives_more_than_inline_credentials(
            at in 0..FILE.len(),
            length in 0..20_usize,
            text in "(\n    (tokenFile|as|username|client-key|exec): |[-a:{}\\[\\]&* \n]){0,4}",
        ) {
            let mut file = FILE.to_owned();
            file.replace_range(at..FILE.len().min(at + length), &text);
            if let Ok(access) = read(file) {
                prop_assert!(matches!(access.token, Some(Secret::Inline(_))) && access.client_key.is_none());
                prop_assert!(access.server.is_empty() && access.impersonation.is_empty());
            }
        }
    }
}
