//! `kubectl config set-credentials`.

use tree::{Value, json};

use super::{FileSetting, copy_flags, print_help, writable_files};
use crate::cli::{Args, Command, Flag};
use crate::kubeconfig::{Paths, Section};
use crate::settings::{self, items};
use crate::{Context, Result, fail, outln};

pub static COMMAND: Command = Command {
    usage: "NAME",
    description: "What no flag sets stays as it is, except that a token and a password replace each other.",
    examples: &[
        ("Add a user with a token", "kubectl config set-credentials ci --token \"$TOKEN\""),
        (
            "Store a certificate and its key in the kubeconfig",
            "kubectl config set-credentials ana --client-certificate ana.crt --client-key ana.key --embed-certs",
        ),
        (
            "Get credentials from a program",
            "kubectl config set-credentials sso --exec-command login --exec-api-version client.authentication.k8s.io/v1 --exec-interactive-mode IfAvailable",
        ),
    ],
    flags: &[&[
        Flag::string("client-certificate", "The file with the client certificate"),
        Flag::string("client-key", "The file with the client certificate's key"),
        Flag::bool("embed-certs", "Store the certificate and the key themselves, and not their paths"),
        Flag::string("token", "The bearer token"),
        Flag::string("username", "The user name for basic authentication"),
        Flag::string("password", "The password for basic authentication"),
        Flag::string("auth-provider", "The auth provider, such as oidc"),
        Flag::list("auth-provider-arg", "Set KEY=VALUE for the auth provider, or remove KEY-"),
        Flag::string("exec-command", "The credential plugin; this clears its arguments"),
        Flag::string("exec-api-version", "The API version that the plugin uses"),
        Flag::list("exec-arg", "Replace the plugin's arguments"),
        Flag::array("exec-env", "Set NAME=VALUE in the plugin's environment, or remove NAME-"),
        Flag::string(
            "exec-interactive-mode",
            "When the plugin gets the terminal: Never, IfAvailable or Always",
        ),
        Flag::bool("exec-provide-cluster-info", "Pass the cluster's settings to the plugin"),
    ]],
    run: Some(run),
    ..Command::new("set-credentials", "Add or change a user")
};

/// The values of a flag that takes `KEY=VALUE` and `KEY-`.
#[derive(Debug, Default, PartialEq)]
struct PairChanges {
    set: Vec<(String, String)>,
    remove: Vec<String>,
}

impl PairChanges {
    fn parse(flag: &str, words: &[String]) -> Result<PairChanges> {
        let (mut changes, mut invalid) = (PairChanges::default(), Vec::new());
        for word in words {
            match (word.split_once('='), word.strip_suffix('-')) {
                (Some((key, value)), _) if !key.is_empty() => changes.set.push((key.into(), value.into())),
                (_, Some(key)) if !key.is_empty() => changes.remove.push(key.into()),
                _ => invalid.push(word.as_str()),
            }
        }
        if !invalid.is_empty() {
            fail!("invalid {flag} format: {}", invalid.join(", "));
        }
        Ok(changes)
    }
}

fn read_arguments(args: &Args) -> Result<(&str, PairChanges, PairChanges)> {
    let [name] = args.positional.as_slice() else {
        fail!("unexpected args: [{}]", args.positional.join(" "))
    };
    let pairs = |flag| PairChanges::parse(flag, &args.list(flag));
    Ok((name, pairs("auth-provider-arg")?, pairs("exec-env")?))
}

fn run(context: &Context, args: &Args) -> Result<()> {
    let (name, provider_arguments, environment) = read_arguments(args).inspect_err(|_| print_help(args))?;
    let has = |flag| !args.string(flag).is_empty();
    let has_password = has("username") || has("password");
    if name.is_empty() {
        fail!("you must specify a non-empty user name");
    }
    if has("token") && has_password {
        fail!(
            "you cannot specify more than one authentication method at the same time: --token, --username/--password"
        );
    }
    if args.bool("embed-certs") && !has("client-certificate") && !has("client-key") {
        fail!("you must specify a --client-certificate or --client-key to embed");
    }
    let files =
        [FileSetting::from_flag(args, "client-certificate")?, FileSetting::from_flag(args, "client-key")?];
    if args.is_set("exec-interactive-mode")
        && !["IfAvailable", "Never", "Always"].contains(&args.string("exec-interactive-mode"))
    {
        fail!("invalid interactive mode type, can be only IfAvailable, Never, Always");
    }
    writable_files(context).modify(Paths::Relativize, |config| {
        let user = &mut config[Section::Users].entry(name.to_owned()).or_default().body;
        files.iter().flatten().for_each(|file| file.apply(user));
        copy_flags(args, &["token", "username", "password"], user);
        if has("token") {
            settings::remove(user, &["username", "password"]);
        } else if has_password {
            settings::remove(user, &["token"]);
        }
        change_provider(user, args, &provider_arguments);
        change_exec(user, args, &environment);
        Ok(())
    })?;
    outln!("User {} set.", go_compat::quote(name));
    Ok(())
}

fn change_provider(user: &mut Value, args: &Args, arguments: &PairChanges) {
    let name = args.string("auth-provider");
    if args.is_set("auth-provider") && user["auth-provider"]["name"] != name {
        user["auth-provider"] = json!({"name": name});
    }
    let Some(provider) = user.get_mut("auth-provider") else { return };
    let config = &mut provider["config"];
    if config.is_null() {
        *config = json!({});
    }
    arguments.remove.iter().for_each(|key| settings::remove(config, &[key]));
    for (key, value) in &arguments.set {
        config[key.as_str()] = value.as_str().into();
    }
}

fn change_exec(user: &mut Value, args: &Args, environment: &PairChanges) {
    if args.is_set("exec-command") {
        user["exec"]["command"] = args.string("exec-command").into();
        user["exec"]["args"] = Value::Null;
    }
    let Some(exec) = user.get_mut("exec") else { return };
    for (flag, field) in [("exec-api-version", "apiVersion"), ("exec-interactive-mode", "interactiveMode")] {
        if args.is_set(flag) {
            exec[field] = args.string(flag).into();
        }
    }
    if args.is_set("exec-provide-cluster-info") {
        exec["provideClusterInfo"] = args.bool("exec-provide-cluster-info").into();
    }
    if !args.list("exec-arg").is_empty() {
        exec["args"] = args.list("exec-arg").into();
    }
    if args.is_set("exec-env") {
        exec["env"] = changed_environment(items(exec, "env"), environment).into();
    }
}

fn changed_environment(variables: &[Value], changes: &PairChanges) -> Vec<Value> {
    let mut variables = variables.to_vec();
    variables.retain(|variable| !changes.remove.iter().any(|name| variable["name"] == name.as_str()));
    for (name, value) in &changes.set {
        match variables.iter_mut().find(|variable| variable["name"] == name.as_str()) {
            Some(variable) => variable["value"] = value.as_str().into(),
            None => variables.push(json!({"name": name, "value": value})),
        }
    }
    variables
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_keep_their_order() {
        let variable = |name: &str, value: &str| json!({"name": name, "value": value});
        let changes = PairChanges::parse("env", &["new=a=-", "gone-", "old="].map(String::from)).unwrap();
        let changed = changed_environment(&[variable("gone", "1"), variable("old", "2")], &changes);
        assert_eq!(changed, [variable("old", ""), variable("new", "a=-")]);
    }

    #[test]
    fn all_invalid_pairs_are_named() {
        let error = PairChanges::parse("env", &["a", "b=c", "=d", "-"].map(String::from)).unwrap_err();
        assert_eq!(error.to_string(), "invalid env format: a, =d, -");
    }
}
