//! `kubectl create serviceaccount` and `kubectl create token`.

use std::io::IsTerminal as _;

use http::Method;
use tree::{Value, json};

use super::generator::{self, create, object};
use crate::cli::{Args, Command, Flag};
use crate::discovery::Resource;
use crate::flags::{self, DryRun};
use crate::object::ValueExt as _;
use crate::printer::Printer;
use crate::rest::Request;
use crate::{Context, Result, error, fail, out};

const NANOSECONDS_PER_SECOND: i64 = 1_000_000_000;

pub static COMMAND: Command = Command {
    aliases: &["sa"],
    usage: "NAME",
    examples: &[
        ("Create a service account", "kubectl create serviceaccount builder"),
        ("Create one in another namespace", "kubectl create sa builder -n ci"),
    ],
    flags: &[generator::FLAGS, flags::OUTPUT],
    run: Some(|context, args| {
        create(context, args, "failed to create serviceaccount:", |_, name| {
            Ok(object("v1", "ServiceAccount", name, json!({})))
        })
    }),
    ..Command::new("serviceaccount", "Create a ServiceAccount")
};

pub static TOKEN: Command = Command {
    usage: "SERVICE_ACCOUNT",
    description: "Prints the token, and stores nothing. A token that is bound to an object is valid only as long \
        as that object exists.",
    examples: &[
        ("Get a token that lasts ten minutes", "kubectl create token builder --duration=10m"),
        ("Get one for another service", "kubectl create token builder --audience=https://vault.example.com"),
        ("Bind one to a pod", "kubectl create token builder --bound-object-kind=Pod --bound-object-name=web"),
    ],
    flags: &[
        &[
            Flag::array("audience", "A service that is to accept the token [default: the API server]"),
            Flag::duration("duration", "The lifetime to ask for; the server may choose another"),
            Flag::string("bound-object-kind", "Bind the token to a Node, Pod or Secret"),
            Flag::string("bound-object-name", "The name of that object"),
            Flag::string("bound-object-uid", "The UID that the object must have"),
        ],
        flags::OUTPUT,
    ],
    run: Some(request_token),
    ..Command::new("token", "Request a token for a service account")
};

fn request_token(context: &Context, args: &Args) -> Result<()> {
    let name = generator::name(args)?;
    let printer = Printer::from_flags(args, DryRun::None)?;
    let body = token_request(args, name)?;
    let (api, namespace) = (context.api()?, context.namespace()?);
    let response =
        Request::object(Method::POST, &Resource::builtin("v1", "serviceaccounts"), namespace, name, "token")
            .and_then(|request| api.json(request.json(&body)))
            .map_err(|error| error!("failed to create token: {error}"))?;
    match response["status"]["token"].text() {
        "" => fail!("failed to create token: no token in server response"),
        _ if args.is_set("output") => printer.print_typed(&response, "created")?,
        token => out!("{token}{}", if std::io::stdout().is_terminal() { "\n" } else { "" }),
    }
    Ok(())
}

fn token_request(args: &Args, account: &str) -> Result<Value> {
    let (nanoseconds, audiences) = (args.nanoseconds("duration"), args.list("audience"));
    if account.is_empty() {
        fail!("service account name is required");
    }
    if nanoseconds < 0 {
        fail!("--duration must be greater than or equal to 0");
    }
    if nanoseconds % NANOSECONDS_PER_SECOND != 0 {
        fail!("--duration cannot be expressed in units less than seconds");
    }
    if audiences.iter().any(String::is_empty) {
        fail!("--audience must not be an empty string");
    }
    let bound = match ["bound-object-kind", "bound-object-name", "bound-object-uid"].map(|it| args.string(it))
    {
        ["", "", ""] => Value::Null,
        ["", "", _] => fail!("--bound-object-uid can only be set if --bound-object-kind is provided"),
        ["", _, _] => fail!("--bound-object-name can only be set if --bound-object-kind is provided"),
        [kind, ..] if !["Node", "Pod", "Secret"].contains(&kind) => {
            fail!("supported --bound-object-kind values are Node, Pod, Secret")
        }
        [_, "", _] => fail!("--bound-object-name is required if --bound-object-kind is provided"),
        [kind, name, uid] => json!({"apiVersion": "v1", "kind": kind, "name": name, "uid": uid}),
    };
    let seconds = (nanoseconds > 0).then_some(nanoseconds / NANOSECONDS_PER_SECOND);
    Ok(json!({
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenRequest",
        "spec": {"audiences": audiences, "expirationSeconds": seconds, "boundObjectRef": bound},
    }))
}

#[cfg(test)]
mod tests {
    #[test]
    fn flags_become_a_token_request() {
        let bound = "--bound-object-kind=Pod --bound-object-name=a";
        super::generator::check_cases(
            "token",
            super::token_request,
            &[
                ("--duration=10m", "/spec/expirationSeconds", "600"),
                ("", "/spec/expirationSeconds", "null"),
                (bound, "/spec/boundObjectRef", "{apiVersion:v1,kind:Pod,name:a}"),
                ("--duration=1.5s", "", "--duration cannot be expressed in units less than seconds"),
                ("--bound-object-kind=Job", "", "supported --bound-object-kind values are Node, Pod, Secret"),
            ],
        );
    }
}
