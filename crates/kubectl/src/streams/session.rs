//! An exec or attach session with a container.

use futures::FutureExt as _;
use http::Method;
use streaming::remote_command::client::{self, Failure, Output};
use streaming::remote_command::{Input, PROTOCOLS, Streams, WEBSOCKET_PROTOCOL};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tree::Value;

use super::upgrade::{self, Connection, Protocols};
use crate::object::ValueExt as _;
use crate::rest::Request;
use crate::{Context, Error, Result, pods};

/// Messages in each direction that may wait for the slower side.
const QUEUE_LENGTH: usize = 8;

pub enum Process<'a> {
    /// Starts this command.
    Exec(&'a [String]),
    /// The container's own process.
    Attach,
}

/// It makes progress only during [`Context::block_on`].
pub struct Session {
    pub inputs: mpsc::Sender<Input>,
    /// Closes when the session has ended.
    pub outputs: mpsc::Receiver<Output>,
    pub outcome: Outcome,
}

pub struct Outcome(JoinHandle<Result<(), Failure>>);

impl Outcome {
    pub async fn wait(self) -> Result<(), Failure> {
        self.0.await.unwrap_or_else(|error| Err(Failure::Connection(error.to_string())))
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        match failure {
            Failure::ExitCode(code) => {
                Error::Exit { code, message: format!("command terminated with exit code {code}") }
            }
            Failure::Server(message) | Failure::Connection(message) => Error::Message(message),
        }
    }
}

impl Session {
    pub fn open(
        context: &Context,
        pod: &Value,
        container: &str,
        process: &Process,
        streams: Streams,
    ) -> Result<Session> {
        let (api, request) = (context.api()?, request(pod, container, process, streams)?);
        let protocols = Protocols {
            websocket_switch: "KUBECTL_REMOTE_COMMAND_WEBSOCKETS",
            websocket: WEBSOCKET_PROTOCOL,
            spdy: &PROTOCOLS,
        };
        let ((inputs, input_queue), (output_queue, outputs)) =
            (mpsc::channel(QUEUE_LENGTH), mpsc::channel(QUEUE_LENGTH));
        context.block_on(async {
            let task = match upgrade::connect(api, &request, protocols).await? {
                Connection::WebSocket(server) => {
                    tokio::spawn(client::over_websocket(server, input_queue, output_queue).boxed())
                }
                Connection::Spdy(server) => {
                    tokio::spawn(client::over_spdy(server, streams, input_queue, output_queue).boxed())
                }
            };
            Ok(Session { inputs, outputs, outcome: Outcome(task) })
        })
    }
}

fn request(pod: &Value, container: &str, process: &Process, streams: Streams) -> Result<Request> {
    let (subresource, command) = match process {
        Process::Exec(command) => ("exec", *command),
        Process::Attach => ("attach", &[][..]),
    };
    let request = Request::object(Method::POST, &pods::resource(), pod.namespace(), pod.name(), subresource)?;
    let request = command.iter().fold(request, |request, word| request.query_exact("command", word));
    let Streams { stdin, stdout, stderr, tty } = streams;
    let requested = [("stdin", stdin), ("stdout", stdout), ("stderr", stderr), ("tty", tty)];
    let requested = requested.into_iter().filter(|(_, is_requested)| *is_requested);
    Ok(requested.fold(request.query("container", container), |request, (name, _)| request.query(name, true)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_keeps_its_order_and_its_empty_words() {
        let pod = tree::json!({"metadata": {"name": "p", "namespace": "n"}});
        let command = ["z".into(), String::new(), "a&tty=true".into()];
        let streams = Streams { stdout: true, ..Streams::default() };
        assert_eq!(
            request(&pod, "c", &Process::Exec(&command), streams).unwrap().uri(),
            "/api/v1/namespaces/n/pods/p/exec?command=z&command=&command=a%26tty%3Dtrue&container=c&stdout=true"
        );
    }
}
