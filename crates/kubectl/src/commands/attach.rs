//! `kubectl attach`, which `run` and `debug` use too.

use tree::Value;

use super::exec::{self, is_completed};
use crate::cli::{Args, Command, Flag};
use crate::object::ValueExt as _;
use crate::streams::detach_keys::{self, DetachKeys};
use crate::streams::session::Process;
use crate::streams::standard_io;
use crate::{Context, Result, errln, error, fail, outln, pods};

pub const DETACH_KEYS: Flag =
    Flag::string("detach-keys", "The keys that detach the terminal from the container")
        .default(detach_keys::DEFAULT);

pub static COMMAND: Command = Command {
    usage: "(POD | TYPE/NAME) [-c CONTAINER]",
    description: "Shows the output of a container's main process from now on. With -i, and if the container has \
        stdin: true, it gets your input.",
    examples: &[
        ("Follow the output of a pod", "kubectl attach web"),
        ("Return to a shell; Ctrl-P Ctrl-Q detaches again", "kubectl attach -it toolbox -c shell"),
    ],
    flags: &[&[exec::CONTAINER, exec::POD_RUNNING_TIMEOUT, DETACH_KEYS], exec::TERMINAL],
    run: Some(run),
    ..Command::new("attach", "Attach to a running container")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let timeout = exec::pod_running_timeout(args)?;
    let name = match args.positional.as_slice() {
        [] => fail!("at least 1 argument is required for attach"),
        [name] => ("pods", name.as_str()),
        [name_of_type, name] => (name_of_type.as_str(), name.as_str()),
        all => fail!(
            "expected POD, TYPE/NAME, or TYPE NAME, (at most 2 arguments) saw {}: [{}]",
            all.len(),
            all.join(" ")
        ),
    };
    let pod = pods::attachable_pod(context, &exec::named_object(context, args, Some(name))?, timeout)?;
    if is_completed(&pod) {
        fail!(
            "cannot attach a container in a completed pod; current phase is {}",
            pod["status"]["phase"].text()
        );
    }
    attach(context, args, &pod, args.string("container"))
}

/// Attaches to a container, or to the pod's default one if the name is empty. Reads those of `--stdin`, `--tty`,
/// `--quiet` and `--detach-keys` that the command has.
pub fn attach(context: &Context, args: &Args, pod: &Value, container: &str) -> Result<()> {
    let quiet = args.bool("quiet");
    let name = pods::find_or_default_container(pod, container, quiet)
        .map_err(|why| error!("cannot attach to the container: {why}"))?;
    let find =
        |list: &str| pod["spec"][list].items().iter().find(|container| container["name"].text() == name);
    let ephemeral = find("ephemeralContainers");
    let has_tty = find("containers")
        .or(find("initContainers"))
        .or(ephemeral)
        .is_some_and(|found| found["tty"].is_true());
    if args.bool("tty") && !has_tty && !quiet {
        errln!("error: Unable to use a TTY - container {name} did not allocate one");
    }
    let streams = standard_io::choose_streams(args.bool("stdin"), has_tty, quiet);
    if !quiet {
        errln!(
            "All commands and output from this session will be recorded in container logs, including credentials \
             and sensitive information passed through the command prompt.\n\
             If you don't see a command prompt, try pressing enter."
        );
    }
    let detach_keys = streams.tty.then(|| DetachKeys::parse(args.string("detach-keys"))).transpose()?;
    standard_io::run(context, pod, &name, &Process::Attach, streams, detach_keys)?;
    if streams.tty && !quiet {
        let again = format!("'kubectl attach {} -c {name} -n {} -i -t'", pod.name(), pod.namespace());
        match ephemeral {
            Some(_) => outln!(
                "Session ended, the ephemeral container will not be restarted but may be reattached using {again} \
                 if it is still running"
            ),
            None => outln!("Session ended, resume using {again} command"),
        }
    }
    Ok(())
}
