//! `kubectl create secret`.

use apimachinery::names::is_config_map_key;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use go_compat::quote;
use tree::{Map, Value, json};

use super::data_sources::{self, APPEND_HASH, Entries};
use super::generator::{self, create, object};
use super::key_pair;
use crate::cli::{Args, Command, Flag};
use crate::error::path_error;
use crate::object::to_json;
use crate::{Result, error, fail, flags};

const FAILURE: &str = "failed to create secret";
const DOCKER_CONFIG_KEY: &str = ".dockerconfigjson";

pub static COMMAND: Command = Command {
    usage: "(docker-registry | generic | tls)",
    subcommands: &[&DOCKER_REGISTRY, &GENERIC, &TLS],
    ..Command::new("secret", "Create a Secret")
};

static GENERIC: Command = Command {
    usage: "NAME [--type=TYPE] [--from-file=[KEY=]PATH] [--from-literal=KEY=VALUE] [--from-env-file=FILE]",
    description: "A file's key is its base name unless you give one.",
    examples: &[
        (
            "Store a file under another key",
            "kubectl create secret generic db --from-file=password=./password.txt",
        ),
        ("Store the variables of a file", "kubectl create secret generic db --from-env-file=db.env"),
    ],
    flags: &[
        data_sources::FLAGS,
        &[Flag::string("type", "The Secret's type [default: Opaque]"), APPEND_HASH],
        generator::FLAGS,
        flags::OUTPUT,
    ],
    run: Some(|context, args| create(context, args, FAILURE, generic)),
    ..Command::new("generic", "Create a Secret from files or values")
};

static DOCKER_REGISTRY: Command = Command {
    usage: "NAME (--docker-username=USER --docker-password=PASSWORD [--docker-server=SERVER] | --from-file=FILE)",
    description: "Name the Secret in the imagePullSecrets of a pod or of its service account.",
    examples: &[
        (
            "Store the logins of docker",
            "kubectl create secret docker-registry pull --from-file=$HOME/.docker/config.json",
        ),
        (
            "Store one login",
            "kubectl create secret docker-registry pull --docker-server=ghcr.io --docker-username=ada --docker-password=$TOKEN",
        ),
    ],
    flags: &[
        &[
            Flag::string("docker-server", "The registry").default("https://index.docker.io/v1/"),
            Flag::string("docker-username", "The user name"),
            Flag::string("docker-password", "The password or token"),
            Flag::string("docker-email", "The user's email address"),
            Flag::list(
                "from-file",
                "[KEY=]FILE with docker's configuration; the key defaults to .dockerconfigjson",
            ),
            APPEND_HASH,
        ],
        generator::FLAGS,
        flags::OUTPUT,
    ],
    run: Some(|context, args| create(context, args, FAILURE, docker_registry)),
    ..Command::new("docker-registry", "Create a Secret for pulling images")
};

static TLS: Command = Command {
    usage: "NAME --cert=FILE --key=FILE",
    description: "Both files are PEM, and the key must be that of the first certificate.",
    examples: &[
        ("Store a certificate for an Ingress", "kubectl create secret tls web --cert=web.crt --key=web.key"),
        (
            "Renew it",
            "kubectl create secret tls web --cert=web.crt --key=web.key --dry-run=client -o yaml | kubectl apply -f -",
        ),
    ],
    flags: &[
        &[
            Flag::string("cert", "The file with the certificate chain"),
            Flag::string("key", "The file with the private key"),
            APPEND_HASH,
        ],
        generator::FLAGS,
        flags::OUTPUT,
    ],
    run: Some(|context, args| create(context, args, FAILURE, tls)),
    ..Command::new("tls", "Create a Secret with a certificate and its key")
};

fn generic(args: &Args, name: &str) -> Result<Value> {
    secret(args, name, args.string("type"), data_sources::from_flags(args, "secret")?)
}

fn docker_registry(args: &Args, name: &str) -> Result<Value> {
    let with_key =
        |file: String| if file.contains('=') { file } else { format!("{DOCKER_CONFIG_KEY}={file}") };
    let files: Vec<String> = args.list("from-file").into_iter().map(with_key).collect();
    let entries = match files.is_empty() {
        true => vec![(DOCKER_CONFIG_KEY.to_owned(), docker_config(args)?.into_bytes())],
        false => data_sources::from_files(&files)?,
    };
    secret(args, name, "kubernetes.io/dockerconfigjson", entries)
}

/// The fields are in upstream's order, so that the Secret's bytes are the same.
fn docker_config(args: &Args) -> Result<String> {
    let login = ["docker-server", "docker-username", "docker-password"].map(|flag| args.string(flag));
    if login.contains(&"") {
        fail!(
            "either --from-file or the combination of --docker-username, --docker-password and --docker-server \
             is required"
        );
    }
    let [server, user, password] = login;
    let auth = BASE64_STANDARD.encode(format!("{user}:{password}"));
    let fields =
        [("username", user), ("password", password), ("email", args.string("docker-email")), ("auth", &auth)];
    let fields: Vec<String> = fields
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(field, value)| format!("\"{field}\":{}", to_json(&value.into())))
        .collect();
    Ok(format!(r#"{{"auths":{{{}:{{{}}}}}}}"#, to_json(&server.into()), fields.join(",")))
}

fn tls(args: &Args, name: &str) -> Result<Value> {
    if args.string("cert").is_empty() || args.string("key").is_empty() {
        fail!("key and cert must be specified");
    }
    let read = |path: &str| {
        std::fs::read(path)
            .map_err(|error| error!("Cannot read file {path}, {}", path_error("open", path, &error)))
    };
    let (certificate, key) = (read(args.string("cert"))?, read(args.string("key"))?);
    key_pair::check(&certificate, &key)?;
    secret(
        args,
        name,
        "kubernetes.io/tls",
        vec![("tls.crt".to_owned(), certificate), ("tls.key".to_owned(), key)],
    )
}

fn secret(args: &Args, name: &str, secret_type: &str, entries: Entries) -> Result<Value> {
    let mut data = Map::new();
    for (key, content) in entries {
        let problems = is_config_map_key(&key);
        if !problems.is_empty() {
            fail!("{} is not valid key name for a Secret {}", quote(&key), problems.join(";"));
        }
        if data.insert(key.as_str().into(), BASE64_STANDARD.encode(content).into()).is_some() {
            fail!("cannot add key {key}, another key by that name already exists");
        }
    }
    let fields = json!({"type": secret_type, "data": data});
    let name = match args.bool("append-hash") {
        true => data_sources::hashed_name("Secret", name, &fields),
        false => name.to_owned(),
    };
    Ok(object("v1", "Secret", &name, fields))
}

#[cfg(test)]
mod tests {
    #[test]
    fn values_are_encoded_and_keys_are_unique() {
        super::generator::check_cases(
            "secret generic",
            super::generic,
            &[
                ("--from-literal=a=b,c=d --from-literal=e=", "/data", "{a:YixjPWQ=,e:}"),
                (
                    "--from-literal=a=1 --from-literal=a=2",
                    "",
                    "cannot add key a, another key by that name already exists",
                ),
                ("--from-literal==1", "", "invalid literal source =1, expected key=value"),
            ],
        );
    }
}
