//! Exec, attach and port-forward, over SPDY and WebSocket.

use bytes::Bytes;
use cri::v1;
use futures::{SinkExt as _, StreamExt as _};
use streaming::remote_command::client::{self, Failure, Output};
use streaming::remote_command::{Input, Streams};
use streaming::spdy::{Decoder, Encoder, Frame};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::{Message, protocol::Role};

use crate::fixture::{Fixture, container, eventually, shell};

const V4: &str = "v4.channel.k8s.io";
const PIPES: Streams = Streams { stdin: true, stdout: true, stderr: true, tty: false };
const TERMINAL: Streams = Streams { stdin: true, stdout: true, stderr: false, tty: true };

/// Fails with the head of the response.
async fn upgrade(url: &str, headers: &str) -> Result<TcpStream, String> {
    let (address, path) = url.trim_start_matches("http://").split_once('/').unwrap();
    let mut socket = TcpStream::connect(address).await.unwrap();
    let request =
        format!("GET /{path} HTTP/1.1\r\nHost: {address}\r\nConnection: Upgrade\r\n{headers}\r\n\r\n");
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(socket.read_u8().await.unwrap().into());
    }
    if head.starts_with("HTTP/1.1 101") { Ok(socket) } else { Err(head) }
}

async fn spdy(url: &str, protocol: &str) -> Result<TcpStream, String> {
    upgrade(url, &format!("Upgrade: SPDY/3.1\r\nX-Stream-Protocol-Version: {protocol}")).await
}

async fn websocket(url: &str, protocol: &str) -> TcpStream {
    let headers = "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: a2V5";
    upgrade(url, &format!("{headers}\r\nSec-WebSocket-Protocol: {protocol}")).await.unwrap()
}

struct Session {
    inputs: mpsc::Sender<Input>,
    outputs: mpsc::Receiver<Output>,
    result: JoinHandle<Result<(), Failure>>,
}

impl Session {
    async fn open(url: &str, streams: Streams, is_websocket: bool) -> Session {
        let ((inputs, from_test), (to_test, outputs)) = (mpsc::channel(4), mpsc::channel(4));
        let result = if is_websocket {
            tokio::spawn(client::over_websocket(
                websocket(url, "v5.channel.k8s.io").await,
                from_test,
                to_test,
            ))
        } else {
            let server =
                streaming::SpdyConnection { io: spdy(url, V4).await.unwrap(), protocol: Some(V4.into()) };
            tokio::spawn(client::over_spdy(server, streams, from_test, to_test))
        };
        Session { inputs, outputs, result }
    }

    async fn send(&self, bytes: impl Into<Bytes>) {
        self.inputs.send(Input::Data(bytes.into())).await.unwrap();
    }

    async fn expect(&mut self, text: &str) {
        let mut seen = String::new();
        while !seen.contains(text) {
            let Some(Output::Stdout(bytes)) = self.outputs.recv().await else {
                panic!("no {text:?} in {seen:?}")
            };
            seen += &String::from_utf8_lossy(&bytes);
        }
    }

    /// The rest of stdout and stderr, and the result.
    async fn finish(mut self) -> (Vec<u8>, Vec<u8>, Result<(), Failure>) {
        let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
        while let Some(output) = self.outputs.recv().await {
            match output {
                Output::Stdout(bytes) => stdout.extend(bytes),
                Output::Stderr(bytes) => stderr.extend(bytes),
            }
        }
        (stdout, stderr, self.result.await.unwrap())
    }
}

#[tokio::test]
async fn exec_carries_streams_and_exit_codes() {
    let Some(node) = Fixture::new().await else { return };
    let pod = node.pod(node.pod_config("exec")).await;
    let id = node.start(&pod, container("main", "exec sleep 600")).await;
    let url = async |cmd: Vec<String>, Streams { stdin, stdout, stderr, tty }| {
        node.client
            .exec(v1::ExecRequest { container_id: id.clone(), cmd, tty, stdin, stdout, stderr })
            .await
            .unwrap()
    };
    for is_websocket in [false, true] {
        let address = url(shell("cat; echo done >&2; exit 4"), PIPES).await;
        let session = Session::open(&address, PIPES, is_websocket).await;
        assert!(spdy(&address, V4).await.unwrap_err().contains("404"), "a token works once");
        // Far more than all buffers hold.
        let data = Bytes::from_iter((0..3_000_000).map(|index| (index % 251) as u8));
        session.send(data.clone()).await;
        session.inputs.send(Input::End).await.unwrap();
        let (stdout, stderr, result) = session.finish().await;
        assert!(stdout == data, "{} bytes came back", stdout.len());
        assert_eq!((&stderr[..], result), (&b"done\n"[..], Err(Failure::ExitCode(4))));

        let script = "until [ \"$(stty size 2>&1)\" = '30 100' ]; do sleep 0.02; done; read line; echo \"$TERM $line\"";
        let mut session = Session::open(&url(shell(script), TERMINAL).await, TERMINAL, is_websocket).await;
        session.inputs.send(Input::size(100, 30)).await.unwrap();
        session.send("typed\n").await;
        session.expect("xterm typed\r\n").await;
        assert_eq!(session.finish().await.2, Ok(()));
    }
    let (.., result) =
        Session::open(&url(vec!["missing".into()], PIPES).await, PIPES, false).await.finish().await;
    assert!(
        matches!(&result, Err(Failure::Server(text)) if text.contains("not found in $PATH")),
        "{result:?}"
    );

    // A client that disappears hangs up its terminal.
    let mut session =
        Session::open(&url(shell("echo up; exec sleep 4321"), TERMINAL).await, TERMINAL, false).await;
    session.expect("up").await;
    session.result.abort();
    eventually("the command ends", async || (!node.exec(&id, "ps").await.contains("4321")).then_some(()))
        .await;
    node.finish().await;
}

#[tokio::test]
async fn attach_reaches_the_first_process() {
    let Some(node) = Fixture::new().await else { return };
    let pod = node.pod(node.pod_config("attach")).await;
    let attach = async |id: &str, streams: Streams| {
        let Streams { stdin, stdout, stderr, tty } = streams;
        let request = v1::AttachRequest { container_id: id.into(), tty, stdin, stdout, stderr };
        Session::open(&node.client.attach(request).await.unwrap(), streams, false).await
    };
    let once = v1::ContainerConfig { stdin: true, stdin_once: true, ..container("once", "wc -c") };
    let session = attach(&node.start(&pod, once).await, PIPES).await;
    session.send("12345").await;
    session.inputs.send(Input::End).await.unwrap();
    assert_eq!(session.finish().await, (b"5\n".to_vec(), Vec::new(), Ok(())));
    node.wait_for_log("once", "5").await;

    let script = "while read line; do eval \"$line\"; done";
    let id =
        node.start(&pod, v1::ContainerConfig { stdin: true, tty: true, ..container("shell", script) }).await;
    for rows in [30, 40] {
        let mut session = attach(&id, TERMINAL).await;
        session.inputs.send(Input::size(100, rows)).await.unwrap();
        session.send("stty size\n").await;
        session.expect(&format!("{rows} 100")).await;
        // This detaches, and the container goes on.
        session.inputs.send(Input::End).await.unwrap();
        assert_eq!(session.finish().await.2, Ok(()));
    }
    node.wait_for_log("shell", "40 100").await;
    node.finish().await;
}

#[tokio::test]
async fn port_forward_connects_inside_the_pod() {
    let Some(node) = Fixture::new().await else { return };
    let pod = node.pod(node.pod_config("ports")).await;
    let id = node.start(&pod, container("echo", "exec nc -ll -p 80 -e busybox head -n 1")).await;
    eventually("it listens", async || node.exec(&id, "netstat -tln").await.contains(":80 ").then_some(()))
        .await;
    let url = async |port| {
        node.client
            .port_forward(v1::PortForwardRequest { pod_sandbox_id: pod.id.clone(), port })
            .await
            .unwrap()
    };

    let mut socket = spdy(&url(Vec::new()).await, "portforward.k8s.io").await.unwrap();
    let (mut encoder, mut bytes) = (Encoder::default(), Vec::new());
    for (stream, kind, port) in [(1, "error", "80"), (3, "data", "80"), (5, "error", "81"), (7, "data", "81")]
    {
        let headers = [("streamtype", kind), ("port", port), ("requestid", port)];
        let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        encoder.encode(&Frame::SynStream { stream, fin: kind == "error", headers }, &mut bytes);
    }
    encoder.encode(&Frame::Data { stream: 3, fin: false, bytes: "ping\n".into() }, &mut bytes);
    socket.write_all(&bytes).await.unwrap();
    let (mut decoder, mut received, mut open) = (Decoder::default(), [const { String::new() }; 4], 4);
    while open > 0 {
        match decoder.next_frame().unwrap() {
            Some(Frame::Data { stream, fin, bytes }) => {
                received[stream as usize / 2] += &String::from_utf8_lossy(&bytes);
                open -= usize::from(fin);
            }
            Some(_) => {}
            None => decoder.push(&[socket.read_u8().await.unwrap()]),
        }
    }
    assert_eq!([&received[0], &received[1], &received[3]], ["", "ping\n", ""]);
    assert!(received[2].contains("localhost:81: Connection refused"), "{}", received[2]);

    let socket = websocket(&url(vec![80]).await, V4).await;
    let mut socket = WebSocketStream::from_raw_socket(socket, Role::Client, None).await;
    socket.send(Message::binary(&b"\0ping\n"[..])).await.unwrap();
    for expected in [&b"\0\x50\0"[..], b"\x01\x50\0", b"\0ping\n"] {
        assert_eq!(socket.next().await.unwrap().unwrap().into_data(), expected);
    }
    node.finish().await;
}
