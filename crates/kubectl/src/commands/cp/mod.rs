//! `kubectl cp`: runs `tar` in the container, and is the other end of its stream.

mod archive;
mod download;
mod extract;
mod file_spec;

use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use go_compat::{quote, quote_bytes};
use streaming::remote_command::{Input, Streams};
use tokio::sync::mpsc;
use tree::Value;

use self::download::Download;
use self::extract::SkippedEntry;
use self::file_spec::FileSpec;
use super::exec;
use crate::cli::{Args, Command, Flag};
use crate::streams::session::{Process, Session};
use crate::streams::standard_io::{BLOCK_BYTES, print_outputs};
use crate::{Context, Error, Result, errln, error, fail, pods};

const DIRECTORY_TEST_TIMEOUT: Duration = Duration::from_secs(30);

pub static COMMAND: Command = Command {
    usage: "[[NAMESPACE/]POD:]SOURCE [[NAMESPACE/]POD:]DESTINATION",
    description: "One side is local, and the other is in a container that has tar. When copying from a \
        container, symbolic links are skipped, modes are not kept, and nothing is written outside the destination.",
    examples: &[
        ("Copy a directory into a pod", "kubectl cp ./site web:/var/www"),
        ("Copy a file out of one container", "kubectl cp prod/db:/tmp/dump.sql dump.sql -c postgres"),
        ("Resume a large copy if the connection breaks", "kubectl cp db:/backup backup --retries=10"),
    ],
    flags: &[&[
        exec::CONTAINER,
        Flag::bool("no-preserve", "Do not keep owners and modes in the container"),
        Flag::int("retries", "How often to resume a copy from a container; negative for no limit"),
    ]],
    run: Some(run),
    ..Command::new("cp", "Copy files and directories to and from containers")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let [source, destination] = args.positional.as_slice() else {
        fail!("source and destination are required");
    };
    let (source, destination) = (FileSpec::parse(source)?, FileSpec::parse(destination)?);
    match (source.pod.is_empty(), destination.pod.is_empty()) {
        (false, false) => fail!("one of src or dest must be a local file specification"),
        _ if source.path.is_empty() || destination.path.is_empty() => fail!("filepath can not be empty"),
        (false, true) => copy_from_pod(context, args, &source, &destination.path),
        (true, false) => copy_to_pod(context, args, &source.path, &destination),
        (true, true) => fail!("one of src or dest must be a remote file specification"),
    }
}

/// A container in which commands run.
struct Container<'a> {
    context: &'a Context,
    pod: Value,
    name: String,
}

impl<'a> Container<'a> {
    fn find(context: &'a Context, args: &Args, spec: &FileSpec) -> Result<Container<'a>> {
        let namespace = if spec.namespace.is_empty() { context.namespace()? } else { &spec.namespace };
        let pod = context.api()?.get(&pods::resource(), namespace, &spec.pod)?;
        let name = exec::container_to_exec_in(&pod, args.string("container"), false)?;
        Ok(Container { context, pod, name })
    }

    fn start(&self, command: &[&str], stdin: bool) -> Result<Session> {
        let command: Vec<String> = command.iter().map(|word| (*word).to_owned()).collect();
        let streams = Streams { stdin, stdout: true, stderr: true, tty: false };
        Session::open(self.context, &self.pod, &self.name, &Process::Exec(&command), streams)
    }

    /// Any failure counts as no, because the container may lack `test`.
    fn is_directory(&self, path: &str) -> Result<bool> {
        let Ok(Session { outcome, .. }) = self.start(&["test", "-d", path], false) else { return Ok(false) };
        let tested = self
            .context
            .block_on(async { tokio::time::timeout(DIRECTORY_TEST_TIMEOUT, outcome.wait()).await });
        tested.map(|result| result.is_ok()).map_err(|_| error!("context deadline exceeded"))
    }
}

fn copy_to_pod(context: &Context, args: &Args, source: &str, destination: &FileSpec) -> Result<()> {
    if std::fs::metadata(source).is_err() {
        fail!("{source} doesn't exist in local filesystem");
    }
    let container = Container::find(context, args, destination)?;
    let is_directory = container.is_directory(&destination.path)?;
    let (directory, name) = file_spec::upload_target(source, &destination.path, is_directory);
    let options: &[&str] =
        if args.bool("no-preserve") { &["--no-same-permissions", "--no-same-owner"] } else { &[] };
    let command = [&["tar"], options, &["-xmf", "-", "-C", &directory]].concat();
    let Session { inputs, outputs, outcome } = container.start(&command, true)?;
    let printer = print_outputs(outputs)?;
    let mut upload = BufWriter::with_capacity(BLOCK_BYTES, Upload { context, inputs: &inputs });
    let archived = archive::write(Path::new(&go_compat::path::clean(source)), Path::new(&name), &mut upload);
    // If `tar` has exited, its result says more than the failed write.
    let archived = if inputs.is_closed() { Ok(()) } else { archived };
    drop(upload);
    let result = context.block_on(async {
        let _ = inputs.send(Input::End).await;
        outcome.wait().await
    });
    let _ = printer.join();
    archived.and(result.map_err(Error::from))
}

/// The standard input of a session.
struct Upload<'a> {
    context: &'a Context,
    inputs: &'a mpsc::Sender<Input>,
}

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.context.block_on(self.inputs.send(Input::Data(Bytes::copy_from_slice(bytes))));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn copy_from_pod(context: &Context, args: &Args, source: &FileSpec, destination: &str) -> Result<()> {
    let container = Container::find(context, args, source)?;
    let mut download = Download::start(&container, &source.path, args.int("retries"))?;
    let mut advice = Some(format!(
        " (consider using \"kubectl exec -n {} {} -- tar cf - {} | tar xf -\")",
        quote(&source.namespace),
        quote(&source.pod),
        quote(&source.path)
    ));
    let report = |skipped| match skipped {
        SkippedEntry::Outside(path) => {
            errln!("warning: file {} is outside target destination, skipping", quote(&path))
        }
        SkippedEntry::Symlink { path, target } => {
            let advice = advice.take().unwrap_or_default();
            errln!("warning: skipping symlink: {} -> {}{advice}", quote(&path), quote_bytes(&target));
        }
    };
    let unpacked =
        extract::unpack(&mut download, &file_spec::archive_prefix(&source.path), destination, report);
    download.finish(unpacked)
}

fn path_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |why| error::path_error(operation, path, &why)
}
