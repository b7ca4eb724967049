//! The approver and its ledger, against an API server.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api::certificates::v1::CertificateSigningRequest;
use api::core::v1::{ConfigMap, Node, Service};
use apiserver::request::UserInfo;
use apiserver::server::{ApiServer, Config};
use bytes::Bytes;
use client::{Body, Client, Kind, ListParams, Transport, TransportError};
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use kinds::certificates::signers::{KUBELET_CLIENT, SERVING};
use machine::configs::membership::JoinedNodesConfig;
use process::world::World;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore as _, SeedableRng as _};
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};
use settings::Directory;
use settings::data_dir::trial::{ProgramTrial, Stage, Trial};
use settings::join_token::{NAMESPACE, NODE_GROUP};
use tokio_util::sync::CancellationToken;
use tree::{Value, json};

use super::ledger::{CLAIMS_KEY, HEAD, Ledger, MAX_RECENT_CLAIMS};
use super::plan::{self, Claim, Claims, Observed, Origin};

async fn start_server() -> (Arc<ApiServer>, Client) {
    let config = etcd::Config { cluster_id: 1, ..etcd::Config::default() };
    let (store, writer) = etcd::Store::open(config, Arc::new(etcd::disk::SimDisk::new())).unwrap();
    tokio::spawn(writer.drive());
    let World { clock, entropy } = World::real();
    let server = ApiServer::build(Config::new(Default::default()), store, clock, entropy);
    apiserver::bootstrap::run(&server).await.unwrap();
    let admin = client_as(&server, "admin", "system:masters");
    (server, admin)
}

fn client_as(server: &Arc<ApiServer>, user: &str, group: &str) -> Client {
    server.client(UserInfo::new(user, &[group, "system:masters", "system:authenticated"]), "test")
}

async fn create<K: Kind + serde::Serialize>(client: &Client, object: Value) {
    client.create(&K::read(&object.to_string()).unwrap()).await.unwrap();
}

fn address(number: usize) -> IpAddr {
    [198, 18, (number / 250) as u8, 1 + (number % 250) as u8].into()
}

/// The claims of the workers `node-NUMBER`, whose Nodes have registered.
fn workers(numbers: std::ops::Range<usize>) -> Claims {
    let claim =
        |number| Claim { registered: true, addresses: vec![address(number)], ..Claim::new(Origin::Token, 0) };
    Claims(numbers.map(|number| (format!("node-{number}"), claim(number))).collect())
}

async fn create_node(client: &Client, name: &str, address: IpAddr) {
    let addresses = json!([{"type": "InternalIP", "address": address.to_string()}]);
    create::<Node>(client, json!({"metadata": {"name": name}, "status": {"addresses": addresses}})).await;
}

/// Counts the bytes of requests and responses.
struct Counting(Client, Arc<AtomicUsize>);

impl Transport for Counting {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'static, Result<Response<Body>, TransportError>> {
        let (client, bytes) = (self.0.clone(), self.1.clone());
        bytes.fetch_add(request.body().len(), Ordering::Relaxed);
        let count = move |frame: hyper::body::Frame<Bytes>| {
            bytes.fetch_add(frame.data_ref().map_or(0, Bytes::len), Ordering::Relaxed);
            frame
        };
        Box::pin(async move {
            Ok(client.raw(request).await.unwrap().map(|body| body.map_frame(count).boxed_unsync()))
        })
    }
}

/// Runs a server's approver, and returns the count of its bytes.
fn start_approver(admin: &Client, name: &str) -> Arc<AtomicUsize> {
    start_approver_in(admin, name, |_| ())
}

fn start_approver_in(admin: &Client, name: &str, prepare: impl FnOnce(&Directory)) -> Arc<AtomicUsize> {
    let (root, bytes) = (tempfile::tempdir().unwrap(), Arc::new(AtomicUsize::new(0)));
    let directory = Directory::new(root.path()).unwrap();
    let certificate = rcgen::generate_simple_self_signed(["kubernetes".to_owned()]).unwrap().cert;
    std::fs::create_dir_all(directory.pki()).unwrap();
    std::fs::write(directory.pki().join("apiserver.crt"), certificate.pem()).unwrap();
    prepare(&directory);
    let config = JoinedNodesConfig {
        node_name: name.to_owned(),
        public_endpoint: ([192, 0, 2, 1], 6443).into(),
        ranges: tree::from_value(json!({"pods": "10.244.0.0/16", "services": "10.96.0.0/16"})).unwrap(),
        cluster_domain: "cluster.local".to_owned(),
        pod_network: settings::options::PodNetworkMode::None,
        has_kube_proxy: false,
        disabled_on_all_nodes: Vec::new(),
        network_pod: None,
    };
    let client = Client::new(Arc::new(Counting(admin.clone(), bytes.clone())), "approver");
    tokio::spawn(async move {
        let _root = root;
        super::run(directory, config, client, World::real(), CancellationToken::new()).await;
    });
    bytes
}

/// With paused time, this returns once all tasks are idle, and have done their retries.
async fn settle() {
    tokio::time::sleep(Duration::from_millis(900)).await;
}

/// Asks for a node's client certificate with a new key, or with an address for its serving certificate. Returns the
/// type and the message of the CSR's condition.
async fn ask(server: &Arc<ApiServer>, node: &str, address: Option<IpAddr>) -> String {
    let (user, mut params) = (format!("system:node:{node}"), CertificateParams::default());
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
    params.distinguished_name.push(DnType::CommonName, &*user);
    params.subject_alt_names = address.into_iter().map(SanType::IpAddress).collect();
    let (client, signer, usage) = match address {
        Some(_) => (client_as(server, &user, "system:nodes"), SERVING, "server auth"),
        None => (client_as(server, "system:bootstrap:abcdef", NODE_GROUP), KUBELET_CLIENT, "client auth"),
    };
    let mut csr: CertificateSigningRequest = tree::from_value(json!({"metadata": {"generateName": "csr-"},
        "spec": {"request": "", "signerName": signer, "usages": ["digital signature", usage]}}))
    .unwrap();
    csr.spec.request.0 =
        params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap().into_bytes();
    let name = client.create(&csr).await.unwrap().metadata.name.unwrap();
    settle().await;
    let csr = client.dynamic(&CertificateSigningRequest::gvr()).get("", &name).await.unwrap();
    ["type", "message"]
        .map(|field| csr["status"]["conditions"][0][field].as_str().unwrap_or_default())
        .join(": ")
}

#[tokio::test(start_paused = true)]
async fn a_join_costs_the_same_in_a_larger_cluster() {
    let mut costs = Vec::new();
    for scale in [1, 10] {
        let (server, admin) = start_server().await;
        let mut ledger = Ledger::read(&admin).await.unwrap();
        ledger.record(&admin, &workers(0..MAX_RECENT_CLAIMS * scale)).await.unwrap();
        ledger.compact(&admin, |_, _| true).await.unwrap();
        for number in 0..10 * scale {
            create_node(&admin, &format!("node-{number}"), address(number)).await;
            let metadata = json!({"name": format!("s{number}"), "namespace": "default"});
            let spec = json!({"ports": [{"port": 80}], "externalIPs": [address(5000 + number).to_string()]});
            create::<Service>(&admin, json!({"metadata": metadata, "spec": spec})).await;
        }
        create_node(&admin, "manual", address(6000)).await;
        let bytes = start_approver(&admin, "server");
        assert!(ask(&server, "node-3", None).await.contains("belongs to a registered node"));
        assert!(ask(&server, "first", None).await.starts_with("Approved"));
        for (taken, owner) in [(3, "node node-3"), (5003, "a Service"), (6000, "node manual")] {
            let outcome = ask(&server, "first", Some(address(taken))).await;
            assert!(outcome.starts_with("Denied") && outcome.contains(owner), "{outcome}");
        }

        bytes.store(0, Ordering::Relaxed);
        assert!(ask(&server, "new", None).await.starts_with("Approved"));
        assert!(ask(&server, "new", Some(address(7000))).await.starts_with("Approved"));
        create_node(&admin, "new", address(7000)).await;
        settle().await;
        costs.push(bytes.load(Ordering::Relaxed));
        assert!(Ledger::read(&admin).await.unwrap().get("new").unwrap().registered);
    }
    assert!(costs[1] < costs[0] * 11 / 10, "{costs:?}");
}

#[tokio::test(start_paused = true)]
async fn two_servers_give_a_name_to_one_machine_while_they_archive() {
    let (server, admin) = start_server().await;
    Ledger::read(&admin).await.unwrap().record(&admin, &workers(0..MAX_RECENT_CLAIMS - 5)).await.unwrap();
    let _counts = ["server-1", "server-2"].map(|name| start_approver(&admin, name));
    let names = Vec::from_iter((0..6).map(|number| format!("new-{number}")));
    let twice = names.iter().flat_map(|name| [name, name]);
    let outcomes = futures::future::join_all(twice.map(|name| ask(&server, name, None))).await;
    for pair in outcomes.chunks(2) {
        let count = |start: &str| pair.iter().filter(|outcome| outcome.starts_with(start)).count();
        assert_eq!((count("Approved"), count("Denied")), (1, 1), "{pair:?}");
    }
    assert!(ask(&server, "new-0", None).await.contains("another machine is joining"));
    assert_eq!(stored(&admin).await.len(), 2);
    assert_eq!(super::workers(&admin).await.unwrap().len(), MAX_RECENT_CLAIMS + 1);
}

#[tokio::test(start_paused = true)]
async fn a_program_on_trial_keeps_the_format_of_the_installed_one() {
    let (server, admin) = start_server().await;
    Ledger::read(&admin).await.unwrap().record(&admin, &workers(0..MAX_RECENT_CLAIMS)).await.unwrap();
    start_approver_in(&admin, "server", |directory| {
        let mut trial = Trial::new("rollout", Stage::Trying, 60);
        trial.program = Some(ProgramTrial {
            path: "/new".into(),
            version: "2".into(),
            installed_path: "/old".into(),
            installed_version: "1".into(),
        });
        std::fs::create_dir_all(directory.state()).unwrap();
        trial.write(directory).unwrap();
    });
    assert!(ask(&server, "new", None).await.starts_with("Approved"));
    let [head] = &stored(&admin).await[..] else { panic!("there is a segment") };
    assert!(head.starts_with(&format!("{HEAD} {CLAIMS_KEY} ")), "{head}");
}

#[tokio::test(start_paused = true)]
async fn invitation_files_become_claims_unless_the_name_was_given_away_since() {
    let (server, admin) = start_server().await;
    let earlier_claims = [
        ("joined-before", Claim::new(Origin::Token, 0)),
        ("joined-since", Claim::new(Origin::Token, i64::from(u32::MAX))),
        ("other-server", Claim::new(Origin::Server, 0)),
    ];
    let earlier_claims = Claims(earlier_claims.map(|(name, claim)| (name.to_owned(), claim)).into());
    Ledger::read(&admin).await.unwrap().record(&admin, &earlier_claims).await.unwrap();
    create_node(&admin, "invited", address(0)).await;
    let names = ["invited", "joined-before", "joined-since", "other-server"];
    let mut folder = std::path::PathBuf::new();
    start_approver_in(&admin, "server", |directory| {
        folder = directory.joined_nodes();
        std::fs::create_dir(&folder).unwrap();
        for (number, name) in names.into_iter().enumerate() {
            // As 0.1.0 writes it.
            let node = json!({"name": name, "address": address(number).to_string(), "clusterDomain": "cluster.local",
                "ranges": {"pods": "10.244.0.0/16", "services": "10.96.0.0/16"}});
            std::fs::write(folder.join(name), node.to_string()).unwrap();
        }
    });
    assert!(ask(&server, "invited", Some(address(0))).await.starts_with("Approved"));

    let ledger = Ledger::read(&admin).await.unwrap();
    let origins = names.map(|name| ledger.get(name).unwrap().origin);
    assert_eq!(origins, [Origin::Invitation, Origin::Invitation, Origin::Token, Origin::Server]);
    let invited = ledger.get("invited").unwrap();
    assert!(invited.registered);
    assert_eq!(invited.addresses, [address(0)]);
    let left = Vec::from_iter(folder.read_dir().unwrap().map(|entry| entry.unwrap().file_name()));
    assert_eq!(left, ["_joined"]);
}

/// The ledger's ConfigMaps, as `NAME KEY TEXT`.
async fn stored(client: &Client) -> Vec<String> {
    let maps = client.list::<ConfigMap>(NAMESPACE, &ListParams::default()).await.unwrap().items.into_iter();
    let line = |map: ConfigMap| {
        let (name, (key, text)) = (map.metadata.name?, map.data?.pop_first()?);
        name.starts_with(HEAD).then(|| format!("{name} {key} {text}"))
    };
    maps.filter_map(line).collect()
}

#[tokio::test]
async fn the_formats_are_stable() {
    const CLAIM: &str =
        r#"{"node-0":{"origin":"token","since":0,"registered":true,"addresses":["198.18.0.1"]}}"#;
    const SEGMENT: &str = "corten-node-claims-1-354f776b60a6d2e0";
    let (_server, admin) = start_server().await;
    let mut ledger = Ledger::read(&admin).await.unwrap();
    ledger.record(&admin, &workers(0..1)).await.unwrap();
    assert_eq!(stored(&admin).await, [format!("{HEAD} {CLAIMS_KEY} {CLAIM}")]);
    ledger.archive(&admin).await.unwrap();
    let head = format!(r#"{{"generation":1,"segments":["{SEGMENT}"],"compactedClaims":0,"recent":{{}}}}"#);
    assert_eq!(
        stored(&admin).await,
        [format!("{HEAD} claims.v2 {head}"), format!("{SEGMENT} claims.v1 {CLAIM}")]
    );
}

#[tokio::test]
async fn compaction_drops_lapsed_claims_and_old_segments() {
    let (_server, admin) = start_server().await;
    let mut ledger = Ledger::read(&admin).await.unwrap();
    for (numbers, kept) in [(0..900, 900), (900..1200, 1)] {
        ledger.record(&admin, &workers(numbers)).await.unwrap();
        ledger.archive(&admin).await.unwrap();
        ledger.compact(&admin, |name, _| name == "node-7").await.unwrap();
        assert_eq!(
            (Ledger::read(&admin).await.unwrap().all().count(), stored(&admin).await.len()),
            (kept, 2)
        );
    }
}

#[tokio::test]
async fn a_ledger_decides_as_all_claims_do() {
    let (_server, admin) = start_server().await;
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut below = |limit: u32| (random.next_u32() % limit) as usize;
    let (mut all, mut observed) = (Claims::default(), Observed::default());
    let server =
        Claim { names: vec!["node-1".into()], addresses: vec![address(1)], ..Claim::new(Origin::Server, 0) };
    all.set_server("node-0", server);
    observed.this_server = "node-0".to_owned();
    let mut ledgers = [Ledger::read(&admin).await.unwrap(), Ledger::default()];
    ledgers[0].record(&admin, &all).await.unwrap();
    let mut outcomes = BTreeSet::new();
    for _ in 0..400 {
        let (ledger, node) = (&mut ledgers[below(2)], format!("node-{}", below(12)));
        ledger.refresh(&admin).await.unwrap();
        observed.now += below(60) as i64;
        match below(12) {
            0 => ledger.archive(&admin).await.unwrap(),
            1 if below(3) == 0 => ledger.compact(&admin, |_, _| true).await.unwrap(),
            2 => drop(observed.nodes.insert(node.clone(), vec![address(below(10))])),
            3 | 4 => drop(observed.nodes.remove(&node)),
            _ => {}
        }
        let request = match below(2) {
            0 => {
                plan::Request::Join { node: node.clone(), key: below(2).to_string(), is_kubeadm_token: false }
            }
            _ => plan::Request::Serving {
                node: node.clone(),
                names: vec![],
                addresses: vec![address(below(10))],
            },
        };
        let mut claims = ledger.relevant(&[node].into(), &request.addresses().iter().copied().collect());
        let decision = claims.decide(&request, &observed);
        assert_eq!(decision, all.decide(&request, &observed), "{request:?}");
        outcomes.insert(format!("{decision:?}")[..4].to_owned());
        ledger.record(&admin, &claims).await.unwrap();
        assert_eq!(Claims(ledger.all().map(|(name, claim)| (name.clone(), claim.clone())).collect()), all);
    }
    assert_eq!(outcomes.len(), 3);
}
