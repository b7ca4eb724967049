//! Chooses the context, cluster and user, applies the global flags to them, and validates the result.

use std::path::Path;

use go_compat::quote;
use tree::{Value, json};

use super::document::{Entry, Kubeconfig, Section};
use crate::error::path_error;
use crate::settings::{self, items, text};
use crate::{Error, Result, error, fail};

/// What the global flags set.
#[derive(Default)]
pub struct Overrides {
    pub context: String,
    pub cluster_name: String,
    pub user_name: String,
    /// Fields of a kubeconfig's cluster, none of them empty.
    pub cluster: Value,
    /// Fields of a kubeconfig's user, none of them empty.
    pub user: Value,
}

/// The settings in effect, with absolute paths.
pub struct Selection {
    pub cluster: Value,
    pub user_name: String,
    pub user: Value,
    /// The context's namespace; may be empty.
    pub namespace: String,
    /// The error for a name in a flag that the kubeconfig does not define.
    undefined: Option<String>,
    problems: Vec<String>,
}

impl Selection {
    /// `default_server` is used if neither a flag nor the cluster names a server.
    pub fn new(config: &Kubeconfig, overrides: &Overrides, default_server: &str) -> Selection {
        let or = |flag: &str, default: &str| if flag.is_empty() { default } else { flag }.to_owned();
        let body = |section: Section, name: &str| config[section].get(name).map(Entry::with_absolute_paths);
        let context_name = or(&overrides.context, config.current_context());
        let context = body(Section::Contexts, &context_name);
        let mut problems = Vec::new();
        if context.is_none() && !context_name.is_empty() {
            problems.push(format!("{CONTEXT_NOT_FOUND}: {context_name}"));
        }
        let context = context.unwrap_or_default();
        let user_name = or(&overrides.user_name, text(&context, "user"));
        let cluster_name = or(&overrides.cluster_name, text(&context, "cluster"));
        let is_undefined =
            |section: Section, flag: &str| !flag.is_empty() && !config[section].contains_key(flag);

        let user = override_user(body(Section::Users, &user_name).unwrap_or_default(), &overrides.user);
        let mut cluster = body(Section::Clusters, &cluster_name).unwrap_or_default();
        if text(&cluster, "server").is_empty() {
            cluster["server"] = default_server.into();
        }
        let cluster = override_cluster(cluster, &overrides.cluster);
        if !is_undefined(Section::Users, &overrides.user_name) {
            problems.extend(user_problems(&user_name, &user));
        }
        if is_undefined(Section::Clusters, &overrides.cluster_name) {
            problems.push(format!("no server found for cluster {}", quote(&cluster_name)));
        } else {
            problems.extend(cluster_problems(&cluster_name, &cluster));
        }
        let named = [
            ("auth info", Section::Users, &overrides.user_name),
            ("context", Section::Contexts, &overrides.context),
            ("cluster", Section::Clusters, &overrides.cluster_name),
        ];
        let undefined = named.into_iter().find(|(_, section, flag)| is_undefined(*section, flag));
        let undefined = undefined.map(|(what, _, name)| format!("{what} {} does not exist", quote(name)));
        Selection {
            cluster,
            user_name,
            user,
            namespace: text(&context, "namespace").into(),
            undefined,
            problems,
        }
    }

    /// Fails if a flag names an entry that does not exist.
    pub fn check_names(&self) -> Result<()> {
        self.undefined.as_ref().map_or(Ok(()), |message| Err(error!("{message}")))
    }

    /// Fails if the settings are incomplete or contradict each other.
    pub fn validate(&self) -> Result<()> {
        match self.problems.as_slice() {
            [] => Ok(()),
            [one] if !one.starts_with(CONTEXT_NOT_FOUND) => fail!("{one}"),
            all => Err(Error::Configuration(all.to_vec())),
        }
    }
}

const CONTEXT_NOT_FOUND: &str = "context was not found for specified context";

/// Sets the overriding fields. Each pair in `displaced` is such a field and one that it removes.
fn overlay(mut body: Value, overrides: &Value, displaced: &[(&str, &str)]) -> Value {
    for (_, removed) in displaced.iter().filter(|(field, _)| !overrides[*field].is_null()) {
        settings::remove(&mut body, &[removed]);
    }
    for (name, value) in overrides.as_object().into_iter().flatten() {
        body[name.as_str()] = value.clone();
    }
    body
}

fn override_cluster(cluster: Value, overrides: &Value) -> Value {
    let displaced = [
        ("insecure-skip-tls-verify", "certificate-authority"),
        ("insecure-skip-tls-verify", "certificate-authority-data"),
        ("certificate-authority", "certificate-authority-data"),
        ("certificate-authority", "insecure-skip-tls-verify"),
        ("server", "tls-server-name"),
    ];
    overlay(cluster, overrides, &displaced)
}

fn override_user(user: Value, overrides: &Value) -> Value {
    const EXTRA: &str = "as-user-extra";
    let extra = overlay(user[EXTRA].clone(), &overrides[EXTRA], &[]);
    let displaced = [
        ("client-certificate", "client-certificate-data"),
        ("client-key", "client-key-data"),
        ("token", "tokenFile"),
    ];
    overlay(overlay(user, overrides, &displaced), &json!({"as-user-extra": extra}), &[])
}

fn unreadable(what: &str, path: &str, owner: &str) -> Option<String> {
    // Opening a named pipe here would consume its writer.
    let is_pipe = Path::new(path).metadata().is_ok_and(|about| !about.is_file());
    let why = (!path.is_empty() && !is_pipe).then(|| std::fs::File::open(path).err())??;
    Some(format!(
        "unable to read {what} {path} for {owner} due to {}",
        path_error("open", Path::new(path), &why)
    ))
}

fn cluster_problems(name: &str, cluster: &Value) -> Vec<String> {
    let mut problems = Vec::new();
    let (proxy, file) = (text(cluster, "proxy-url"), text(cluster, "certificate-authority"));
    let scheme = proxy.split_once(':').map_or("", |(scheme, _)| scheme).to_lowercase();
    if !proxy.is_empty() && !["http", "https", "socks5"].contains(&scheme.as_str()) {
        problems.push(format!(
            "invalid 'proxy-url' {} for cluster {}: unsupported scheme {}, must be http, https, or socks5",
            quote(proxy),
            quote(name),
            quote(&scheme)
        ));
    }
    if !file.is_empty() && !cluster["certificate-authority-data"].is_null() {
        problems.push(format!(
            "certificate-authority-data and certificate-authority are both specified for {name}. \
             certificate-authority-data will override."
        ));
    }
    problems.extend(unreadable("certificate-authority", file, name));
    problems
}

fn user_problems(name: &str, user: &Value) -> Vec<String> {
    let has = |field: &str| !user[field].is_null();
    let mut problems = Vec::new();
    if has("client-certificate") || has("client-certificate-data") {
        if has("client-certificate") && has("client-certificate-data") {
            problems.push(format!(
                "client-cert-data and client-cert are both specified for {name}. client-cert-data will override."
            ));
        }
        match (has("client-key"), has("client-key-data")) {
            (true, true) => problems.push(format!(
                "client-key-data and client-key are both specified for {name}; client-key-data will override"
            )),
            (false, false) => problems.push(format!(
                "client-key-data or client-key must be specified for {name} to use the clientCert \
                 authentication method."
            )),
            _ => {}
        }
        problems.extend(unreadable("client-cert", text(user, "client-certificate"), name));
        problems.extend(unreadable("client-key", text(user, "client-key"), name));
    }
    if has("exec") {
        if has("auth-provider") {
            problems.push(format!(
                "authProvider cannot be provided in combination with an exec plugin for {name}"
            ));
        }
        problems.extend(exec_problems(name, &user["exec"]));
    }
    if has("token") && (has("username") || has("password")) {
        problems.push(format!(
            "more than one authentication method found for {name}; found [token basicAuth], only one is allowed"
        ));
    }
    if !has("as") && ["as-uid", "as-groups", "as-user-extra"].into_iter().any(has) {
        problems
            .push(format!("requesting uid, groups or user-extra for {name} without impersonating a user"));
    }
    problems
}

fn exec_problems(name: &str, exec: &Value) -> Vec<String> {
    let mode = text(exec, "interactiveMode");
    let required = [
        ("command", text(exec, "command").is_empty()),
        ("apiVersion", text(exec, "apiVersion").is_empty()),
        ("env variable name", items(exec, "env").iter().any(|variable| text(variable, "name").is_empty())),
        ("interactiveMode", mode.is_empty()),
    ];
    let missing = required.into_iter().filter(|(_, is_missing)| *is_missing);
    let mut problems: Vec<_> = missing
        .map(|(what, _)| format!("{what} must be specified for {name} to use exec authentication plugin"))
        .collect();
    if !["", "Never", "IfAvailable", "Always"].contains(&mode) {
        problems.push(format!("invalid interactiveMode for {name}: {}", quote(mode)));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "
current-context: one
contexts: [{name: one, context: {cluster: c, user: u, namespace: ns}}, {name: bare}]
clusters: [{name: c, cluster: {server: 'https://c', tls-server-name: name, certificate-authority-data: YQ==}}]
users: [{name: u, user: {tokenFile: /token, as: a, as-user-extra: {k: [v]}}}]
";

    fn select(overrides: Overrides) -> Selection {
        Selection::new(&Kubeconfig::parse(CONFIG.as_bytes(), Path::new("/k")).unwrap(), &overrides, "default")
    }

    #[test]
    fn a_flag_displaces_the_settings_that_contradict_it() {
        let cluster = json!({"server": "https://other", "insecure-skip-tls-verify": true});
        let user = json!({"token": "t", "as-user-extra": {"l": ["w"]}});
        let selected = select(Overrides { cluster: cluster.clone(), user, ..Overrides::default() });
        assert_eq!(selected.cluster, cluster);
        assert_eq!(
            selected.user,
            json!({"token": "t", "as": "a", "as-user-extra": {"k": ["v"], "l": ["w"]}})
        );
        assert_eq!((selected.namespace.as_str(), selected.problems.len()), ("ns", 0));
    }

    #[test]
    fn a_context_without_a_cluster_has_the_default_server() {
        let selected = select(Overrides { context: "bare".into(), ..Overrides::default() });
        assert_eq!(selected.cluster, json!({"server": "default"}));
    }

    #[test]
    fn undefined_names() {
        for (names, undefined, problems) in [
            (["x", "", ""], "context \"x\" does not exist", "context was not found for specified context: x"),
            (["", "x", ""], "cluster \"x\" does not exist", "no server found for cluster \"x\""),
            (["", "", "x"], "auth info \"x\" does not exist", ""),
        ] {
            let [context, cluster_name, user_name] = names.map(String::from);
            let selected = select(Overrides { context, cluster_name, user_name, ..Overrides::default() });
            assert_eq!(
                (selected.undefined.unwrap(), selected.problems.concat()),
                (undefined.into(), problems.into())
            );
        }
    }

    #[test]
    fn contradictory_users() {
        for (user, expect) in [
            (json!({"token": "t", "password": "p"}), "more than one authentication method"),
            (json!({"as-uid": "1"}), "requesting uid, groups or user-extra"),
            (json!({"client-certificate-data": "YQ=="}), "client-key-data or client-key must be"),
            (json!({"exec": {"command": "a", "apiVersion": "v"}}), "interactiveMode must be specified"),
        ] {
            let problems = user_problems("u", &user);
            assert!(problems.len() == 1 && problems[0].starts_with(expect), "{problems:?}");
        }
    }
}
