//! What `why` can find out on a node's own machine, without the cluster or a kubeconfig.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use client::{Access, ApiResource, Client, Gvr, HttpTransport};
use diagnosis::{LocalNode, Report, Scope, ServerResponse};
use jiff::Timestamp;
use machine::certificates::worker;
use machine::node_address;
use machine::preflight::require_root;
use ordered::StableSort;
use process::world::World;
use settings::data_dir::known_servers::KnownServers;
use settings::data_dir::pid_file;
use settings::data_dir::run_record::RunRecord;
use settings::{Directory, Role, Settings};
use tokio::task::JoinSet;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Machine {
    directory: Directory,
    settings: Settings,
}

impl Machine {
    /// `None` if the directory has no node, or the user may not read it.
    pub fn of(directory: Directory) -> Option<Machine> {
        Some(Machine { settings: directory.settings().ok()??, directory })
    }

    pub fn is_worker(&self) -> bool {
        self.settings.role() == Role::Worker
    }

    /// What cuts the node off from its cluster.
    pub async fn examine(&self) -> Result<Report> {
        Ok(self.observe().await?.diagnose())
    }

    /// For a worker without a kubeconfig: what cuts it off, or else the problems of its Node.
    pub async fn examine_as_node(&self) -> Result<Report> {
        let (node, world) = (self.observe().await?, World::real());
        let mut report = node.diagnose();
        let server = node.servers.iter().find(|server| server.result == Ok(200));
        if let Some(server) = server.filter(|_| report.problems.is_empty()) {
            let resource = ApiResource {
                gvr: Gvr::new("", "v1", "nodes"),
                kind: "Node".to_owned(),
                namespaced: false,
                verbs: Vec::new(),
                subresources: Vec::new(),
                preferred: true,
            };
            let scope = Scope::Object { resource, namespace: String::new(), name: node.name.clone() };
            let client = client(&self.access()?, &server.url)?;
            report = diagnosis::diagnose(client, scope, world.clock, world.entropy).await?;
            // The advice for a node that has stopped reporting would be to run this command.
            for problem in &mut report.problems {
                if problem.fix.command.as_deref() == Some("corten why") {
                    problem.fix.text = "it reaches a server now; if it stays so, see its log".to_owned();
                    problem.fix.command = Some(format!("corten logs{}", node.data_dir_flag));
                }
            }
        }
        Ok(report)
    }

    fn access(&self) -> Result<Access> {
        worker::access_as_joined(&self.directory, &self.settings, &World::real())
    }

    async fn observe(&self) -> Result<LocalNode> {
        require_root("corten why on a machine without a kubeconfig")?;
        let mut node = LocalNode {
            name: self.settings.node_name.clone(),
            data_dir_flag: self.directory.as_flag(),
            is_running: pid_file::running(&self.directory.pid_file())?.is_some(),
            exit_error: RunRecord::read(&self.directory).and_then(|record| record.error),
            now: World::real().clock.now(),
            ..LocalNode::default()
        };
        if !self.is_worker() {
            return Ok(node);
        }
        let access = self.access()?;
        node.lost_ip = node_address::is_missing(&self.settings).then_some(self.settings.advertise_address);
        node.certificate_end = certificate_end(&access);
        let (known, mut requests) = (KnownServers::load(&self.directory, &access.server), JoinSet::new());
        for (index, url) in [known.current.clone()].into_iter().chain(known.others()).enumerate() {
            let (client, name) = (client(&access, &url)?, node.name.clone());
            requests.spawn(
                async move { (index, ServerResponse { url, result: get_node(&client, &name).await }) },
            );
        }
        let mut responses = requests.join_all().await;
        responses.stable_sort_by_key(|(index, _)| *index);
        node.servers = responses.into_iter().map(|(_, response)| response).collect();
        Ok(node)
    }
}

fn client(access: &Access, url: &str) -> Result<Client> {
    let transport = HttpTransport::new(Access { server: url.to_owned(), ..access.clone() })?;
    Ok(Client::new(Arc::new(transport), "corten-why"))
}

fn certificate_end(access: &Access) -> Option<Timestamp> {
    let pem = access.client_certificate.as_ref()?.read("the node's certificate").ok()?;
    Timestamp::from_second(pki::plan::parse_certificate(str::from_utf8(&pem).ok()?)?.not_after).ok()
}

/// One attempt, without the client's retries.
async fn get_node(client: &Client, name: &str) -> Result<u16, String> {
    let request = http::Request::get(format!("/api/v1/nodes/{name}")).body(Default::default());
    let response = client.raw(request.map_err(|error| error.to_string())?);
    match tokio::time::timeout(REQUEST_TIMEOUT, response).await {
        Ok(response) => response.map(|response| response.status().as_u16()).map_err(|error| error.chain()),
        Err(_) => Err(format!("no response within {} s", REQUEST_TIMEOUT.as_secs())),
    }
}
