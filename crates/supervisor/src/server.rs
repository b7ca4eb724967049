//! Starts the parts that only a server has: its certificates, its API server, its snapshots and its controllers.

use std::path::Path;
use std::sync::Arc;

use addons::storage_class;
use anyhow::{Context, Result};
use apiserver::proxy::node_feed::NodeFeed;
use apiserver::server::ApiServer;
use client::Client;
use components::api_server::{self, ServerHandle};
use components::apiserver::{Credentials, in_process as apiserver_args};
use components::datastore::Datastore;
use controllers::{AuthorityFiles, RootCa, TokenKey};
use kinds::jwt::{SigningKey, VerifyingKey};
use machine::certificates::expiry;
use machine::certificates::rotate::{self, Bundle, CertificateSpec, Identities, Renewer};
use machine::configs::membership::{AdmissionConfig, JoinedNodesConfig};
use machine::configs::{self, component_options};
use machine::kubeconfigs::Kubeconfigs;
use machine::snapshots::{self, Snapshots, State};
use machine::{cluster_record, encryption_file, encryption_keys};
use membership::key_rotation::coordinator::Coordinator;
use membership::key_rotation::ledger::Ledger;
use membership::key_rotation::{self, server::ServerKeys};
use membership::{chosen_token, joined_nodes};
use process::world::World;
use replication::admission::Admission;
use replication::encryption_config::{self, SharedConfig};
use replication::stand_in;
use rollout::kubernetes_version::VersionChoice;
use rollout::records::Records;
use settings::options::Feature;
use settings::{Directory, Settings};
use tasks::{Finished, Tasks};

use crate::node_link::NodeLink;
use crate::transport::{self, ADMIN, ADMIN_GROUPS};
use crate::{add_ons, control_plane, leases};

/// The cluster's certificates, before anything renews them.
pub struct Certificates {
    pki: pki::store::Store,
    spec: CertificateSpec,
    bundle: Bundle,
    kubeconfigs: Kubeconfigs,
}

/// A listening API server, with what its controllers need.
pub struct Server {
    pub handle: ServerHandle,
    pub admin: Client,
    store: etcd::Store,
    /// `None` if none are scheduled.
    pub snapshots: Option<Snapshots>,
    pub cluster_id: Option<String>,
    ledger: Ledger,
    token_key: TokenKey,
    signing: AuthorityFiles,
    root_ca: RootCa,
}

/// Creates the certificates that are missing or due, and writes the kubeconfigs.
pub fn prepare_certificates(
    directory: &Directory,
    settings: &Settings,
    world: &World,
) -> Result<Certificates> {
    let mut pki = pki::store::Store::open(&directory.pki())?;
    if let Some(seconds) = settings.certificate_validity {
        pki = pki.with_validity(seconds);
    }
    let spec = configs::certificates::spec(settings)?;
    // Neither keeps a cluster from starting, as on a full disk.
    let checked = chosen_token::keep_named_cas(directory, &settings.tokens)
        .and_then(|()| chosen_token::report_problems(directory, &settings.tokens));
    if let Err(error) = checked {
        tracing::warn!("checking the tokens: {error:#}");
    }
    let bundle = rotate::ensure(&pki, &spec, world.clock.now())?;
    expiry::report(directory, &bundle.authority.certificate, world.clock.now());
    let kubeconfigs = Kubeconfigs::start(directory, settings, &bundle)?;
    Ok(Certificates { pki, spec, bundle, kubeconfigs })
}

pub async fn start_api_server(
    directory: &Directory,
    settings: &Settings,
    certificates: Certificates,
    opened: &Datastore,
    route_feed: NodeFeed,
    world: &World,
    tasks: &Tasks,
) -> Result<Server> {
    let Certificates { pki, spec, bundle, mut kubeconfigs } = certificates;
    let identities = Identities::new(&bundle)?;
    let of_kubelets = pki::identity::CaBundle::new(&bundle.authority.certificate)?;
    let signing = signing_ca(&pki);
    cluster_record::refuse_empty_etcd(directory, settings, &opened.store)?;
    let is_new_cluster = !opened.store.has_prefix(b"/registry/namespaces/");
    encryption_config::create_key(directory, settings, &opened.store).await?;
    if settings.is_replicated() {
        let own_file = settings.encryption_provider_config.clone();
        let shared = SharedConfig::start(directory, own_file, &opened.store).await?;
        let own = tasks.clone();
        tasks.job("shared-encryption", async move { own.fail("shared-encryption", shared.run().await) });
    }
    let admission =
        Admission::new(directory, AdmissionConfig::of(directory, settings)?, &opened.store, tasks.clone());
    let credentials = Credentials {
        client_authority: Some(bundle.authority.certificate.clone()),
        request_header: Some(apiserver_args::front_proxy(&bundle.front_proxy_authority.certificate)?),
        token_keys: api_server::TokenKeys::Own {
            signing: bundle.service_account_key.clone(),
            verifying: vec![bundle.service_account_public_key.clone()],
        },
        kubelets: api_server::Kubelets {
            authority: Some(of_kubelets.clone()),
            identity: Some(identities.api_server_kubelet_client.clone()),
        },
    };
    let file = encryption_file::file(directory, settings);
    let (keys, etcd) = (directory.pki(), settings.etcd.as_ref());
    let read = move |file: &Path| encryption_keys::read_with_added(&keys, file);
    let encryption =
        api_server::encryption_read_by(read, file.as_deref(), true, etcd, &opened.store, world).await?;
    let history = crate::history::config(directory, settings)?;
    let usage = crate::usage::config(directory, settings)?;
    let records = Records::new(&opened.store, settings);
    let release = VersionChoice::new(directory, settings, records.clone()).choose()?;
    let for_scrapers = Arc::new(std::sync::OnceLock::new());
    let built = configs::configure(directory, &apiserver_args::COMPONENT, || {
        let (arguments, identity) = (
            apiserver_args::Arguments::parse(&component_options::api_server(settings, release))?,
            identities.api_server.clone(),
        );
        arguments.build(credentials, identity, opened.store.clone(), world, tasks, |config| {
            config.encryption = encryption.clone();
            config.history = history;
            config.usage = usage;
            // Boards from one image share a host name, and would keep taking one identity Lease from each other.
            if apimachinery::names::is_label_value(&settings.node_name).is_empty() {
                config.hostname = settings.node_name.clone();
            }
            config.whole = true;
            config.chaos = machine::test_node::is_test_node();
            if addons::helm::Config::of(directory, settings).is_some() {
                config.admission.restrict_helm_charts();
            }
            config.authentication.has_records = true;
            let (tokens, nodes) = (&settings.tokens, JoinedNodesConfig::of(settings));
            config.join_handler =
                Some(chosen_token::gate::handler(directory, tokens, nodes, admission.clone()));
            config.rollout_handler =
                Some(rollout::endpoint::handler(directory, records.clone(), tasks.shutdown().clone()));
            config.cluster_handler = Some(administration::handler(directory, &opened.store, world, tasks));
            config.node_tunnels = true;
            config.node_feed = Some(route_feed);
            config.scraper_check = Some(crate::scrapers::handler(for_scrapers.clone()));
            config.stand_in_authority =
                settings.is_replicated().then(|| bundle.authority.certificate.clone());
            config.metrics_api = settings.is_enabled(Feature::Metrics);
            config.aggregator.identity = Some(identities.front_proxy_client.clone());
        })
    });
    let apiserver_args::Server { server, certificates, agreement, auditor } = built?;
    let _ = for_scrapers.set(Arc::downgrade(&server));
    let root_ca = RootCa::new(&bundle.authority.certificate);
    let (trusting, published) = (server.clone(), root_ca.clone());
    let token_key = TokenKey::new(signing_key(&bundle)?);
    let (of_controllers, own_directory, clock) = (token_key.clone(), directory.clone(), world.clock.clone());
    let renewed = move |bundle: &Bundle| {
        // The CAs are renewed too, and an expired one verifies nothing.
        trusting.authenticator.trust_clients_of(bundle.authority.certificate.as_bytes())?;
        trusting.authenticator.trust_proxies_of(bundle.front_proxy_authority.certificate.as_bytes())?;
        trusting.stand_in.iter().for_each(|stand_in| stand_in.trust(&bundle.authority.certificate));
        of_kubelets.set(&bundle.authority.certificate)?;
        published.set(&bundle.authority.certificate);
        load_token_keys(&trusting, &of_controllers, bundle)?;
        expiry::report(&own_directory, &bundle.authority.certificate, clock.now());
        kubeconfigs.write(bundle)
    };
    let renewer = Renewer::new(pki, spec, identities.clone(), renewed);
    tasks.vital(
        "certificates",
        rotate::rotate(renewer.clone(), world.clock.clone(), tasks.shutdown().clone()),
    );
    let addresses = settings.listen_addresses();
    let serving = api_server::start(server.clone(), &addresses, certificates, &agreement, auditor, tasks);
    let handle = opened.during(serving).await?;
    crate::history::start(directory, &server, tasks)?;
    crate::usage::start(directory, &server, tasks)?;
    if settings.is_replicated() {
        let (server, store) = (server.clone(), opened.store.clone());
        tasks.restarting("stand-in", move |_| stand_in::run(server.clone(), store.clone()));
    }
    let admin = transport::node_client(&server, ADMIN, &ADMIN_GROUPS, "corten");
    if is_new_cluster {
        ingress::controller::mark_new_cluster(&admin).await.context("marking the cluster as new")?;
    }
    let ca = &bundle.authority.certificate;
    let cluster_id = cluster_record::establish(directory, settings, &opened.store, ca).await;
    let (snapshots, mark) = configs::snapshots(directory, settings, cluster_id.clone())?;
    let _ = admission.snapshot_mark.set(mark);
    let _ = admission.admin.set(admin.clone());
    let (ledger, encryption) = (Ledger::new(&opened.store, settings), encryption.zip(file));
    let keys = ServerKeys { directory: directory.clone(), server, renewer, encryption, world: world.clone() };
    let own = ledger.clone();
    tasks.restarting("key-rotation/server", move |_| key_rotation::server::run(own.clone(), keys.clone()));
    Ok(Server {
        handle,
        admin,
        store: opened.store.clone(),
        snapshots,
        cluster_id,
        ledger,
        token_key,
        signing,
        root_ca,
    })
}

/// `ca.crt` may hold several CAs, of which the first one signs.
fn signing_ca(pki: &pki::store::Store) -> AuthorityFiles {
    let (certificates, key) = (pki.certificate_path("ca"), pki.key_path("ca"));
    AuthorityFiles::new(move || {
        let first = pki::bundle::split(&std::fs::read_to_string(&certificates)?).into_iter().next();
        Ok([first.unwrap_or_default().into_bytes(), std::fs::read(&key)?])
    })
}

fn signing_key(bundle: &Bundle) -> Result<Arc<SigningKey>> {
    let key = SigningKey::from_pem(bundle.service_account_key.as_bytes());
    key.map(Arc::new).context("reading the service account key")
}

fn load_token_keys(server: &ApiServer, of_controllers: &TokenKey, bundle: &Bundle) -> Result<()> {
    let (signing, public) = (signing_key(bundle)?, bundle.service_account_public_key.as_bytes());
    if let Some(verifier) = server.authenticator.service_accounts() {
        verifier.rotate(VerifyingKey::from_pem(public).context("reading the service account keys")?);
    }
    server.issuer.iter().for_each(|issuer| issuer.rotate(signing.clone()));
    of_controllers.set(signing);
    Ok(())
}

/// Then connects this server's node.
pub async fn start_controllers(
    directory: &Directory,
    settings: &Settings,
    server: &Server,
    link: &NodeLink,
    world: &World,
    tasks: &Tasks,
) -> Result<()> {
    let authority = (server.token_key.clone(), server.signing.clone(), server.root_ca.clone());
    let ledger = server.ledger.clone();
    let (admin, store, server) = (&server.admin, &server.store, &server.handle.server);
    control_plane::start_controllers(
        directory,
        settings,
        server,
        authority,
        link.metrics.clone(),
        world,
        tasks,
    )?;
    if settings.control_plane.k3s.disable_scheduler != Some(true) {
        control_plane::start_scheduler(directory, settings, server, link.metrics.clone(), world, tasks)?;
    }
    let elector = transport::client(server, ADMIN, &ADMIN_GROUPS, "corten");
    leases::leadership(directory, settings, &elector, link.leads.clone(), world, tasks);
    storage_class::prepare(directory, settings.is_enabled(Feature::LocalStorage), admin).await?;
    add_ons::start(directory, settings, (admin, store), link.leads.subscribe(), world, tasks).await?;
    let own = (directory.clone(), JoinedNodesConfig::of(settings), admin.clone(), world.clone());
    tasks.restarting("node-approver", move |tasks| {
        let (directory, config, admin, world) = own.clone();
        joined_nodes::run(directory, config, admin, world, tasks.shutdown().clone())
    });
    membership::moved_server::call_workers(directory, settings, admin, tasks);
    let coordinator = Coordinator {
        ledger,
        directory: directory.clone(),
        joined_nodes: JoinedNodesConfig::of(settings),
        server: server.clone(),
        admin: admin.clone(),
        world: world.clone(),
    };
    let leads = link.leads.subscribe();
    tasks.restarting("key-rotation/coordinator", move |_| coordinator.clone().run(leads.clone()));
    link.connect(server);
    Ok(())
}

pub fn start_snapshots(
    settings: &Settings,
    server: &Server,
    store: &etcd::Store,
    world: &World,
    tasks: &Tasks,
) -> Result<()> {
    let Some(snapshots) = server.snapshots.clone() else { return Ok(()) };
    let own = (snapshots, snapshots::external_etcd(settings)?, store.clone(), world.clock.clone());
    tasks.graceful().restarting("snapshots", move |tasks| {
        let (snapshots, etcd, store, clock) = own.clone();
        async move {
            let state = etcd.map_or(State::Here(store), State::Elsewhere);
            snapshots.run(state, clock, tasks.shutdown().clone()).await;
            anyhow::Ok(Finished)
        }
    });
    Ok(())
}
