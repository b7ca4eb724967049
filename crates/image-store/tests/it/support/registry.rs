//! Runs Debian's `docker-registry`.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use image_store::Digest;
use serde_json::{Value, json};

use super::http::{Message, Server};
use super::images::{OCI_MANIFEST, TestImage};
use super::{Node, wait_until};

/// Kills the process when it is dropped.
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub struct Registry {
    pub address: String,
    _process: Process,
}

impl Registry {
    /// Without TLS and authentication.
    pub async fn plain(node: &Node) -> Registry {
        Registry::start(&node.path("registry"), json!({})).await
    }

    /// Registries in one directory have the same images.
    pub async fn start(directory: &Path, mut config: Value) -> Registry {
        config["version"] = json!("0.1");
        config["http"]["addr"] = json!("127.0.0.1:0");
        config["storage"] = json!({"filesystem": {"rootdirectory": directory}});
        fs::create_dir_all(directory).unwrap();
        let file = directory.join(Digest::of(config.to_string().as_bytes()).hex());
        let log = file.with_extension("log");
        fs::write(&file, config.to_string()).unwrap();
        let mut command = Command::new("docker-registry");
        command.arg("serve").arg(&file).stdout(Stdio::null()).stderr(File::create(&log).unwrap());
        let mut process = Process(command.spawn().expect("docker-registry is installed"));
        let mut address = None;
        wait_until("the registry listens", || {
            let text = fs::read_to_string(&log).unwrap();
            assert!(process.0.try_wait().unwrap().is_none(), "{text}");
            address = text
                .split_once("listening on ")
                .and_then(|(_, rest)| Some(rest.split_once([',', '"'])?.0.to_owned()));
            address.is_some()
        })
        .await;
        Registry { address: address.unwrap(), _process: process }
    }

    fn create(&self, request: Message) {
        let response = request.send(&self.address);
        assert!(
            response.line.contains(" 201 "),
            "{}: {}",
            response.line,
            String::from_utf8_lossy(&response.body)
        );
    }

    /// `name` is `REPOSITORY:TAG`.
    pub fn push_manifest(&self, name: &str, media_type: &str, manifest: &[u8]) {
        let path = name.replace(':', "/manifests/");
        self.create(Message::new(format!("PUT /v2/{path}"), manifest).with("content-type", media_type));
    }

    pub fn push_as(&self, name: &str, image: &TestImage, media_type: &str) {
        let repository = name.split_once(':').unwrap().0;
        for blob in image.layers.iter().chain([&image.config_bytes()]) {
            let upload =
                Message::new(format!("POST /v2/{repository}/blobs/uploads/"), "").send(&self.address);
            let path = upload.header("location").split_once(&self.address).unwrap().1;
            self.create(Message::new(format!("PUT {path}&digest={}", Digest::of(blob)), blob.clone()));
        }
        self.push_manifest(name, media_type, &image.manifest(media_type));
    }

    pub fn push(&self, name: &str, image: &TestImage) {
        self.push_as(name, image, OCI_MANIFEST);
    }

    /// A proxy that lets `change` see each request and alter its response.
    pub fn proxy(&self, change: impl Fn(&Message, &mut Message) + Send + Sync + 'static) -> Server {
        let address = self.address.clone();
        Server::start(move |request| {
            let mut response = request.send(&address);
            change(request, &mut response);
            response
        })
    }
}
