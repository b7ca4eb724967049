//! Flags that many commands share.

use go_compat::parse_bool;

use crate::cli::{Args, Flag};
use crate::{Result, fail, log};

pub const GLOBAL: &[Flag] = &[
    Flag::string("as", "Impersonate this user or service account"),
    Flag::array("as-group", "Impersonate this group"),
    Flag::string("as-uid", "Impersonate this UID"),
    Flag::array("as-user-extra", "Impersonate with this extra KEY=VALUE"),
    Flag::string("cache-dir", "Where discovery is cached [default: $KUBECACHEDIR, or ~/.kube/cache]"),
    Flag::string("certificate-authority", "The file with the CA that verifies the server"),
    Flag::string("client-certificate", "The file with the client certificate"),
    Flag::string("client-key", "The file with the client certificate's key"),
    Flag::string("cluster", "Use this cluster of the kubeconfig"),
    Flag::string("context", "Use this context of the kubeconfig"),
    Flag::bool("disable-compression", "Do not ask the server for compressed responses"),
    Flag::bool("help", "Print the command's help").short('h').hidden(),
    Flag::bool("insecure-skip-tls-verify", "Do not verify the server's certificate"),
    Flag::string(
        "kubeconfig",
        "The kubeconfig file [default: $KUBECONFIG, ~/.kube/config, or the local cluster's]",
    ),
    Flag::string("kuberc", "The file with aliases and defaults [default: $KUBERC, or ~/.kube/kuberc]"),
    Flag::duration("log-flush-frequency", "The longest delay of a log line; each is written at once")
        .default("5s"),
    Flag::bool("match-server-version", "Fail unless the server has the client's version"),
    Flag::string("namespace", "The namespace [default: the context's]").short('n'),
    Flag::string("password", "The password for basic authentication"),
    Flag::string("profile", "").default("none").unsupported("it controls Go's profiler"),
    Flag::string("profile-output", "").default("profile.pprof").unsupported("it controls Go's profiler"),
    Flag::string("proxy-url", "The HTTP, HTTPS or SOCKS5 proxy for requests to the server"),
    Flag::string("request-timeout", "How long one request may take, such as 30s; 0 for no limit")
        .default("0"),
    Flag::string("server", "The API server's URL").short('s'),
    Flag::string("tls-server-name", "The name that the server's certificate must have"),
    Flag::string("token", "The bearer token"),
    Flag::string("user", "Use this user of the kubeconfig"),
    Flag::string("username", "The user name for basic authentication"),
    Flag::int(
        "v",
        "Log verbosity: 6 logs requests, 7 their headers, and 8 to 10 more and more of the bodies",
    )
    .short('v'),
    Flag::string("vmodule", "").unsupported("it names upstream's source files; use -v"),
    Flag::bool("warnings-as-errors", "Exit with an error if the server sends a warning"),
];

/// Read by [`Query::files`](crate::query::Query::files).
pub const FILES: &[Flag] = &[
    Flag::list("filename", "A file, directory or URL with objects; - for standard input").short('f'),
    Flag::string("kustomize", "A directory or git URL with a kustomization").short('k'),
    Flag::bool("recursive", "Read the directories of -f recursively").short('R'),
];

/// Read by [`Printer`](crate::printer::Printer).
pub const OUTPUT: &[Flag] = &[
    Flag::string("output", "The format: json, yaml, kyaml, name, jsonpath=, jsonpath-as-json=, jsonpath-file=, go-template= or go-template-file=")
        .short('o'),
    Flag::string("template", "The template, or its file, if -o has none"),
    Flag::bool("allow-missing-template-keys", "Let templates refer to fields that are missing").default("true"),
    Flag::bool("show-managed-fields", "Keep managedFields in JSON and YAML"),
];

pub const DRY_RUN: Flag =
    Flag::string("dry-run", "client: only print the object; server: send it, but store nothing")
        .default("none")
        .implicit("unchanged");
pub const VALIDATE: Flag =
    Flag::string("validate", "What unknown or duplicate fields cause: strict (an error), warn or ignore")
        .default("strict")
        .implicit("strict");
pub const SELECTOR: Flag = Flag::string("selector", "Select by labels: app=web,tier!=db").short('l');
pub const FIELD_SELECTOR: Flag = Flag::string("field-selector", "Select by fields: status.phase=Running");
pub const ALL: Flag = Flag::bool("all", "Select all objects of the type in the namespace");
pub const ALL_NAMESPACES: Flag = Flag::bool("all-namespaces", "Select objects in all namespaces").short('A');
pub const LOCAL: Flag = Flag::bool("local", "Work on the objects of -f, and do not contact the server");
pub const SUBRESOURCE: Flag =
    Flag::string("subresource", "Work on this subresource, such as status or scale");
pub const CHUNK_SIZE: Flag =
    Flag::int("chunk-size", "List this many objects per request; 0 for all").default("500");
pub const SAVE_CONFIG: Flag =
    Flag::bool("save-config", "Store the object in its annotation, for a later apply");
pub const RECORD: Flag = Flag::bool("record", "").deprecated("--record will be removed in the future");

pub const LOCAL_WITH_SERVER_DRY_RUN: &str =
    "cannot specify --local and --dry-run=server - did you mean --dry-run=client?";

pub const fn field_manager(default: &'static str) -> Flag {
    Flag::string("field-manager", "The manager that owns the changed fields").default(default)
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DryRun {
    #[default]
    None,
    Client,
    Server,
}

impl DryRun {
    pub fn from_flags(args: &Args) -> Result<DryRun> {
        let value = args.string("dry-run");
        Ok(match (value, parse_bool(value)) {
            ("none", _) => DryRun::None,
            ("", _) if !args.has("dry-run") => DryRun::None,
            ("client", _) => DryRun::Client,
            ("server", _) => DryRun::Server,
            ("unchanged", _) => {
                log::warning("--dry-run is deprecated and can be replaced with --dry-run=client.");
                DryRun::Client
            }
            (_, Some(enabled)) => {
                let (name, mode) = if enabled { ("client", DryRun::Client) } else { ("none", DryRun::None) };
                log::warning(&format!(
                    "--dry-run={value} is deprecated (boolean value) and can be replaced with --dry-run={name}."
                ));
                mode
            }
            _ => fail!(r#"Invalid dry-run value ({value}). Must be "none", "server", or "client"."#),
        })
    }

    /// What follows `created` and the like.
    pub fn suffix(self) -> &'static str {
        match self {
            DryRun::None => "",
            DryRun::Client => " (dry run)",
            DryRun::Server => " (server dry run)",
        }
    }
}

/// The `fieldValidation` parameter for `--validate`; empty if the command has no such flag.
pub fn field_validation(args: &Args) -> Result<&'static str> {
    let value = args.string("validate");
    Ok(match (value, parse_bool(value)) {
        _ if !args.has("validate") => "",
        ("strict", _) | (_, Some(true)) => "Strict",
        ("ignore", _) | (_, Some(false)) => "Ignore",
        ("warn", _) => "Warn",
        _ => fail!(
            "invalid - validate option {}; must be one of: strict (or true), warn, ignore (or false)",
            go_compat::quote(value)
        ),
    })
}
