use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use plugin_api::registration::registration_server::{Registration, RegistrationServer};
use plugin_api::registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};
use tokio::sync::mpsc;
use tonic::{Request, Response, Status};

use super::*;

fn info(kind: &str, name: &str, endpoint: &str) -> PluginInfo {
    PluginInfo {
        r#type: kind.into(),
        name: name.into(),
        endpoint: endpoint.into(),
        supported_versions: Vec::new(),
    }
}

#[test]
fn a_socket_that_was_created_anew_is_deregistered_and_registered() {
    let sockets =
        |all: &[(&str, u64)]| all.iter().map(|(path, inode)| (path.into(), (*inode, 0, 0))).collect();
    let known: Sockets = sockets(&[("gone", 1), ("same", 2), ("again", 3)]);
    let found: Sockets = sockets(&[("new", 1), ("same", 2), ("again", 4)]);
    let names =
        plan(&known, &found).map(|paths| Vec::from_iter(paths.iter().filter_map(|path| path.to_str())));
    assert_eq!(names, [["again", "gone"], ["again", "new"]]);
}

#[test]
fn what_a_plugin_says_about_itself_is_checked() {
    for (info, expect) in [
        (info("CSIPlugin", "a", "/b.sock"), "Csi /b.sock"),
        (info("CSIPlugin", "a", "unix:///b.sock"), "Csi /b.sock"),
        (info("DRAPlugin", "a", ""), "Dra /a.sock"),
        (info("DevicePlugin", "a", "b.sock"), "\"b.sock\" is not an absolute path"),
        (info("DevicePlugin", "", ""), "the name must have 1 to 317 bytes"),
        (info("Other", "a", ""), "no handler registered for plugin type: Other at socket /a.sock"),
    ] {
        let outcome = registration::validate(Path::new("/a.sock"), info);
        let text = outcome
            .map_or_else(|error| error, |(kind, plugin)| format!("{kind:?} {}", plugin.endpoint.display()));
        assert!(text.ends_with(expect), "{text}");
    }
}

/// Both sides of the handshake. It logs what they are told, and refuses the plugin `flaky` once.
#[derive(Clone)]
struct Recorder {
    name: &'static str,
    log: mpsc::UnboundedSender<String>,
    has_refused: Arc<AtomicBool>,
}

impl Handler for Recorder {
    async fn register(&self, _: PluginType, plugin: &Plugin) -> Result<(), String> {
        if plugin.name == "flaky" && !self.has_refused.swap(true, Ordering::Relaxed) {
            return Err("not yet".into());
        }
        self.log.send(format!("register {}", plugin.name)).map_err(|error| error.to_string())
    }

    async fn deregister(&self, _: PluginType, plugin: &Plugin) {
        self.log.send(format!("deregister {}", plugin.name)).unwrap();
    }
}

#[tonic::async_trait]
impl Registration for Recorder {
    async fn get_info(&self, _: Request<InfoRequest>) -> Result<Response<PluginInfo>, Status> {
        Ok(Response::new(info("CSIPlugin", self.name, "")))
    }

    async fn notify_registration_status(
        &self,
        request: Request<RegistrationStatus>,
    ) -> Result<Response<RegistrationStatusResponse>, Status> {
        let RegistrationStatus { plugin_registered, error } = request.into_inner();
        self.log.send(format!("{} {plugin_registered} {error}", self.name).trim().into()).unwrap();
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}

#[tokio::test]
async fn plugins_come_and_go_beside_one_that_is_silent() {
    let temporary = tempfile::tempdir().unwrap();
    let registry = temporary.path().join("long".repeat(30));
    let (log, mut lines) = mpsc::unbounded_channel();
    let recorder = Recorder { name: "", log, has_refused: Arc::default() };
    let serve = |name: &'static str, socket: &str| {
        let socket = registry.join(socket);
        std::fs::create_dir_all(socket.parent().unwrap()).unwrap();
        let router =
            unix_grpc::Router::default().with(RegistrationServer::new(Recorder { name, ..recorder.clone() }));
        tokio::spawn(unix_grpc::serve(unix_grpc::bind(&socket).unwrap(), router, CancellationToken::new()));
    };
    let mut expect = async |expected: &[&str]| {
        for line in expected {
            let next = tokio::time::timeout(Duration::from_secs(60), lines.recv()).await;
            assert_eq!(next.expect(line).as_deref(), Some(*line));
        }
    };
    serve("early", "early.sock");
    serve("hidden", ".hidden.sock");
    let _silent = unix_grpc::bind(&registry.join("a-silent.sock")).unwrap();
    tokio::spawn(follow(registry.clone(), recorder.clone(), tasks::Tasks::default()));
    expect(&["register early", "early true"]).await;

    serve("flaky", "a/b/flaky.sock");
    let refusal = "flaky false RegisterPlugin error -- plugin registration failed with err: not yet";
    expect(&[refusal, "register flaky", "flaky true"]).await;

    serve("successor", "early.sock");
    expect(&["deregister early", "register successor", "successor true"]).await;

    std::fs::remove_dir_all(registry.join("a")).unwrap();
    expect(&["deregister flaky"]).await;
}
