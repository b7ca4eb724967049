//! `kubectl debug`: runs a debug container in a pod, in a copy of a pod, or on a node.

mod container;
mod options;
mod profile;

use apimachinery::status::Status;
use go_compat::quote;
use tree::{Value, json};

use self::options::DebugOptions;
use super::{attach, logs};
use crate::cli::{Args, Command, Flag};
use crate::object::ValueExt as _;
use crate::query::Query;
use crate::rest::{PatchType, WriteOptions};
use crate::{Context, Result, errln, error, fail, outln, output, patch, pods, typed};

pub static COMMAND: Command = Command {
    usage: "(POD | TYPE/NAME) [-- COMMAND [ARGUMENT...]]",
    description: "For a pod, this adds an ephemeral container, or with --copy-to creates a changed copy of the pod. For \
                  a node, it creates a pod in the host's namespaces, with the host's files at /host. Pods that it \
                  creates stay until you delete them.",
    examples: &[
        ("Open a shell next to a container", "kubectl debug web -it --image=busybox --target=app"),
        (
            "Start a copy with a shell instead of its command",
            "kubectl debug web -it --copy-to=web-debug -c app -- sh",
        ),
        ("Try another image in a copy", "kubectl debug web --copy-to=web-debug --set-image=app=web:debug"),
        (
            "Open a privileged shell on a node",
            "kubectl debug node/node1 -it --image=busybox --profile=sysadmin",
        ),
    ],
    flags: &[&[
        Flag::bool("arguments-only", "Pass the words after -- to the image's entry point"),
        Flag::bool("attach", "Wait for the container, and attach to it [default: true with --stdin]"),
        Flag::string("container", "The name of the debug container").short('c'),
        Flag::string("copy-to", "Debug a copy of the pod, with this name"),
        Flag::string("custom", "A JSON or YAML file with container fields to merge over the profile"),
        Flag::array("env", "Set NAME=VALUE in the container's environment"),
        Flag::list("filename", "A file, directory or URL with the objects to debug").short('f'),
        Flag::string("image", "The image of the debug container"),
        Flag::string("image-pull-policy", "Always, IfNotPresent or Never [default: the server's choice]"),
        Flag::bool("keep-annotations", "Keep the pod's annotations in the copy"),
        Flag::bool("keep-init-containers", "Keep the init containers in the copy").default("true"),
        Flag::bool("keep-labels", "Keep the pod's labels in the copy"),
        Flag::bool("keep-liveness", "Keep the liveness probes in the copy"),
        Flag::bool("keep-readiness", "Keep the readiness probes in the copy"),
        Flag::bool("keep-startup", "Keep the startup probes in the copy"),
        Flag::string("profile", "The privileges: general, baseline, restricted, netadmin or sysadmin")
            .default("general"),
        Flag::bool("quiet", "Print only the container's output").short('q'),
        Flag::bool("replace", "Delete the original pod once the copy exists"),
        Flag::bool("same-node", "Run the copy on the node of the original"),
        Flag::array("set-image", "Use CONTAINER=IMAGE in the copy; * stands for all containers"),
        Flag::bool("share-processes", "Let the copy's containers see each other's processes").default("true"),
        Flag::bool("stdin", "Keep the container's standard input open").short('i'),
        Flag::string("target", "Let an ephemeral container see the processes of this container"),
        Flag::bool("tty", "Give the container a terminal").short('t'),
    ]],
    run: Some(run),
    ..Command::new("debug", "Run a container for troubleshooting a pod or a node")
};

struct Debugger<'a> {
    context: &'a Context,
    args: &'a Args,
    options: DebugOptions,
}

/// The pod as the server stored it, and the name of the debug container, if there is one.
type Started = (Value, Option<String>);

fn run(context: &Context, args: &Args) -> Result<()> {
    let debugger = Debugger { context, args, options: DebugOptions::from_flags(args)? };
    let arguments = pods::with_default_type("pods", &debugger.options.targets);
    Query { continue_on_error: false, ..Query::from_flags(context, args, &arguments)? }.visit(|item| {
        let (pod, container) = match (item.resource.group.as_str(), item.resource.kind.as_str()) {
            ("", "Node") => debugger.start_on_node(&item.name)?,
            ("", "Pod") if debugger.options.copy.name.is_empty() => {
                debugger.start_in_pod(&typed::normalize(&item.object)?)?
            }
            ("", "Pod") => debugger.start_in_copy(&typed::normalize(&item.object)?)?,
            _ => fail!("{} not supported by debug", quote(&item.resource.go_kind())),
        };
        match container {
            Some(container) if debugger.options.attach => debugger.attach(&pod, &container),
            _ => Ok(()),
        }
    })
}

fn random_suffix() -> String {
    apimachinery::names::random_suffix(5, &linux::time::SystemEntropy::new())
}

fn warn_about_ineffective_privileges(pod: &Value, name: &str) {
    if pods::containers(pod).any(|it| it["name"] == name && profile::has_ineffective_privileges(pod, it)) {
        errln!(
            "Warning: Non-root user is configured for the entire target Pod, and some capabilities granted by debug \
             profile may not work. Please consider using \"--custom\" with a custom profile that specifies \
             \"securityContext.runAsUser: 0\"."
        );
    }
}

impl Debugger<'_> {
    fn inform(&self, message: std::fmt::Arguments) {
        if !self.args.bool("quiet") {
            outln!("{message}");
        }
    }

    /// `--container`, or a name that the pod does not have yet.
    fn container_name(&self, pod: &Value) -> String {
        let mut name = self.args.string("container").to_owned();
        if name.is_empty() {
            while name.is_empty() || pods::has_container(pod, &name) {
                name = format!("debugger-{}", random_suffix());
            }
            self.inform(format_args!("Defaulting debug container name to {name}."));
        }
        name
    }

    fn create(&self, namespace: &str, pod: &Value) -> Result<Value> {
        self.context.api()?.create(&pods::resource(), namespace, pod, &WriteOptions::default())
    }

    fn start_on_node(&self, node: &str) -> Result<Started> {
        let name = Some(self.args.string("container")).filter(|name| !name.is_empty()).unwrap_or("debugger");
        let pod_name = format!("node-debugger-{node}-{}", random_suffix());
        self.inform(format_args!("Creating debugging pod {pod_name} with container {name} on node {node}."));
        let pod = self.options.container.node_pod(node, &pod_name, name)?;
        Ok((self.create(self.context.namespace()?, &pod)?, Some(name.to_owned())))
    }

    fn start_in_pod(&self, pod: &Value) -> Result<Started> {
        let name = self.container_name(pod);
        let changed = self.options.container.add_ephemeral(pod, &name, self.args.string("target"))?;
        warn_about_ineffective_privileges(&changed, &name);
        let patch = patch::two_way(pod, &changed)
            .map_err(|error| error!("error creating patch to add debug container: {error}"))?;
        let options = WriteOptions { subresource: "ephemeralcontainers".into(), ..WriteOptions::default() };
        let names_an_object =
            |status: &Status| status.details.as_ref().is_some_and(|details| !details.name.is_empty());
        let api = self.context.api()?;
        match api.patch(
            &pods::resource(),
            pod.namespace(),
            pod.name(),
            (PatchType::Strategic, &patch),
            &options,
        ) {
            Err(error) if error.is_not_found() && !error.status().is_some_and(names_an_object) => {
                fail!(
                    "ephemeral containers are disabled for this cluster (error from server: {})",
                    quote(&error.to_string())
                )
            }
            patched => Ok((patched?, Some(name))),
        }
    }

    fn start_in_copy(&self, pod: &Value) -> Result<Started> {
        let DebugOptions { container, copy: copy_options, .. } = &self.options;
        let mut copy = copy_options.of(pod);
        let changes_only_images = container.image.is_empty()
            && !copy_options.images.is_empty()
            && !pods::has_container(&copy, self.args.string("container"));
        // Upstream applies no profile in that case, so the copy keeps its labels and probes.
        let name = (!changes_only_images).then(|| self.container_name(&copy));
        if let Some(name) = &name {
            copy = container.add_to_copy(copy, name, copy_options)?;
            warn_about_ineffective_privileges(&copy, name);
        }
        let created = self.create(pod.namespace(), &typed::normalize(&copy)?)?;
        if self.args.bool("replace") {
            self.context.api()?.delete(
                &pods::resource(),
                pod.namespace(),
                pod.name(),
                &json!({"gracePeriodSeconds": 0}),
            )?;
        }
        Ok((created, name))
    }

    /// Waits until the container has started. Prints its log if it is too late to attach.
    fn attach(&self, pod: &Value, name: &str) -> Result<()> {
        let check = |current: Option<&Value>| {
            let Some(current) = current else { return Err(Status::not_found("", "pods", pod.name()).into()) };
            let lists = ["initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"];
            let mut statuses = lists.iter().flat_map(|list| current["status"][list].items());
            let Some(state) = statuses.find(|it| it["name"] == name).map(|it| &it["state"]) else {
                return Ok(None);
            };
            let (obstacle, has_exited) =
                (state["waiting"]["message"].text(), state["terminated"].is_object());
            if !obstacle.is_empty() && !self.args.bool("quiet") {
                output::warn(&format!("container {name}: {}", output::escape_terminal(obstacle)));
            }
            Ok((has_exited || state["running"].is_object()).then(|| (current.clone(), has_exited)))
        };
        let started =
            self.context.api()?.wait_until(&pods::resource(), pod.namespace(), pod.name(), None, check)?;
        let Some((pod, has_exited)) = started else { fail!("timed out waiting for the condition") };
        if !has_exited {
            let Err(error) = attach::attach(self.context, self.args, &pod, name) else { return Ok(()) };
            errln!("warning: couldn't attach to pod/{}, falling back to streaming logs: {error}", pod.name());
        }
        logs::print_container_log(self.context, &pod, name)
    }
}
