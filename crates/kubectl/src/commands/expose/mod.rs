//! `kubectl expose`.

mod service;

use tree::Value;

pub use service::{ServiceOptions, parse_labels, parse_ports};

use crate::cli::{Args, Command, Flag};
use crate::discovery::Resource;
use crate::flags::{self, DryRun};
use crate::object::{ValueExt as _, with_group};
use crate::printer::Printer;
use crate::query::Query;
use crate::rest::WriteOptions;
use crate::{Context, Result, change_cause, error, fail, last_applied, overrides};

const MAX_SERVICE_NAME_LENGTH: usize = 63;

pub static COMMAND: Command = Command {
    usage: "(-f FILENAME | TYPE NAME) [--port=PORT] [--target-port=PORT] [--name=NAME] [--type=TYPE]",
    description: "Works for a Pod, Deployment, ReplicaSet, ReplicationController or another Service. The new \
        Service gets the object's name, labels, selector and ports, unless flags give others. A selector with \
        matchExpressions cannot be copied.",
    examples: &[
        (
            "Serve a Deployment's port 8080 on port 80",
            "kubectl expose deployment web --port=80 --target-port=8080",
        ),
        ("Open a port on every node", "kubectl expose deployment web --type=NodePort --name=web-public"),
        ("Create a headless Service for a pod", "kubectl expose pod db --cluster-ip=None"),
    ],
    flags: &[
        &[
            Flag::string("name", "The Service's name [default: the object's]"),
            Flag::string("port", "The Service's port [default: the object's ports]"),
            Flag::string("target-port", "The number or name of the pods' port [default: the same port]"),
            Flag::string("protocol", "TCP, UDP or SCTP [default: the port's, or TCP]"),
            Flag::string("type", "ClusterIP, NodePort, LoadBalancer or ExternalName"),
            Flag::string("selector", "The pods' labels, as KEY=VALUE,… [default: the object's selector]"),
            Flag::string("labels", "The Service's labels, as KEY=VALUE,… [default: the object's]").short('l'),
            Flag::string("cluster-ip", "The cluster IP, or None for a headless Service"),
            Flag::string("external-ip", "Also accept traffic that reaches a node for this IP"),
            Flag::string("load-balancer-ip", "The IP to request for a LoadBalancer"),
            Flag::string("session-affinity", "None or ClientIP"),
            flags::DRY_RUN,
            flags::SAVE_CONFIG,
            flags::RECORD,
            flags::field_manager("kubectl-expose"),
        ],
        overrides::FLAGS,
        flags::FILES,
        flags::OUTPUT,
    ],
    run: Some(run),
    ..Command::new("expose", "Create a Service for the pods of an object")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let options = WriteOptions::from_flags(args)?;
    let printer = Printer::from_flags(args, options.dry_run)?;
    let mut query = Query::from_flags(context, args, &args.positional)?;
    // Here `--selector` is the Service's.
    query.list_options.label_selector.clear();
    query.visit(|item| {
        let mut service = overrides::apply(args, service_for(args, &item.object)?)?;
        change_cause::record(args, &mut service);
        if options.dry_run != DryRun::Client {
            last_applied::update_typed(&mut service, args.bool("save-config"))?;
            let services = Resource::builtin("v1", "services");
            service = context.api()?.create(&services, &query.namespace, &service, &options)?;
        } else if query.enforce_namespace {
            *service.at(&["metadata", "namespace"]) = query.namespace.as_str().into();
        }
        printer.print_typed(&service, "exposed")
    })
}

fn service_for(args: &Args, object: &Value) -> Result<Value> {
    overrides::require_builtin(object)?;
    match (object.group_version().0, object.kind()) {
        ("", "Pod" | "Service" | "ReplicationController") | ("apps", "Deployment" | "ReplicaSet") => {}
        (group, kind) => fail!("cannot expose a {}", with_group(kind, group)),
    }
    let selector = match args.string("selector") {
        "" => service::pod_selector(object).map_err(|error| {
            error!("couldn't retrieve selectors via --selector flag or introspection: {error}")
        })?,
        given => parse_labels(given)?,
    };
    let declared_ports = service::declared_ports(object);
    let ports: Vec<i32> = match args.string("port") {
        "" => declared_ports.iter().map(|it| it.0).collect::<indexmap::IndexSet<_>>().into_iter().collect(),
        given => parse_ports(given)?,
    };
    if ports.is_empty() && args.string("cluster-ip") != "None" {
        fail!("couldn't find port via --port flag or introspection");
    }
    let options = ServiceOptions {
        name: match args.string("name") {
            "" => object.name().get(..MAX_SERVICE_NAME_LENGTH).unwrap_or(object.name()),
            given => given,
        },
        labels: match args.string("labels") {
            "" => object["metadata"]["labels"].as_object().cloned().unwrap_or_default(),
            given => parse_labels(given)?,
        },
        selector,
        ports,
        declared_ports,
        protocol: args.string("protocol"),
        target_port: args.string("target-port"),
        service_type: args.string("type"),
        cluster_ip: args.string("cluster-ip"),
        external_ip: args.string("external-ip"),
        load_balancer_ip: args.string("load-balancer-ip"),
        session_affinity: args.string("session-affinity"),
    };
    options.build()
}
