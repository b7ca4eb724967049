//! Builds a simulated cluster's API server, and gives the controllers the keys that go with it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use anyhow::{Context, Result};
use apimachinery::version::Release;
use apiserver::authentication::jwt::SigningKey;
use components::api_server::{Kubelets, TokenKeys};
use components::apiserver::Credentials;
use components::apiserver::in_process::{Arguments, Options, Server, front_proxy};
use controllers::{AuthorityFiles, RootCa, Signers, TokenKey};
use etcd::Store;
use jiff::Timestamp;
use pki::identity::Identity;
use pki::issue::CertificateAuthority;
use pki::layout::{API_SERVER, service_names};
use process::world::World;
use tasks::Tasks;

use crate::Config;
use crate::control_plane::ControlPlane;
use crate::record::Record;

const CLUSTER_DOMAIN: &str = "cluster.local";

pub fn control_plane(config: &Config, record: &Record) -> Result<ControlPlane> {
    let mut control_plane = ControlPlane::new(
        components::component_args::emulated_version(&config.api_server_args).unwrap_or(Release::BINARY),
        &record.pod_cidr,
        config.nodes.len(),
        &config.controller_args,
        &config.scheduler_args,
    )?;
    let (controllers, ca) = (&mut control_plane.controllers, record.ca.clone());
    let key = SigningKey::from_pem(record.service_account_key.as_bytes())
        .context("reading the service account key")?;
    controllers.service_cluster_ip_range.clone_from(&record.service_cidr);
    controllers.service_account_key = Some(TokenKey::new(Arc::new(key)));
    controllers.root_ca = RootCa::new(&ca.certificate);
    controllers.signers = Signers::all(&AuthorityFiles::new(move || {
        Ok([ca.certificate.clone().into(), ca.key.clone().into()])
    }));
    Ok(control_plane)
}

/// Builds the server for clients at `address`, within its runtime.
pub fn build(
    (config, record, control_plane): (&Config, &Record, &ControlPlane),
    address: SocketAddr,
    store: Store,
    world: &World,
    tasks: &Tasks,
) -> Result<Server> {
    let ip = if address.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { address.ip() };
    let options = Options {
        release: Release::BINARY,
        arguments: config.api_server_args.clone(),
        advertise_address: ip,
        secure_port: address.port(),
        cluster_domain: CLUSTER_DOMAIN.into(),
        service_cidrs: record.service_cidr.clone(),
        anonymous_auth: true,
        node_port_range: None,
    };
    let credentials = Credentials {
        client_authority: Some(record.ca.certificate.clone()),
        request_header: Some(front_proxy(&record.front_proxy_ca)?),
        token_keys: TokenKeys::Own {
            signing: record.service_account_key.clone(),
            verifying: vec![record.service_account_public_key.clone()],
        },
        kubelets: Kubelets { authority: None, identity: None },
    };
    let proxy_identity = Identity::new(&record.front_proxy_client)?;
    let arguments = Arguments::parse(&options).context("the API server's arguments")?;
    arguments.build(credentials, serving_identity(record, ip)?, store, world, tasks, |config| {
        config.whole = true;
        config.chaos = true;
        // An endpoint may not have a loopback address.
        config.publish_endpoints = !ip.is_loopback();
        config.aggregator.identity = Some(proxy_identity);
        control_plane.confine(config);
    })
}

/// Issued at each start, since a copy may have another address. Clients verify it by the real time.
fn serving_identity(record: &Record, ip: IpAddr) -> Result<Arc<Identity>> {
    let names = service_names(CLUSTER_DOMAIN).into_iter().chain(["localhost".to_owned()]).collect();
    let mut addresses = vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    if !addresses.contains(&ip) {
        addresses.push(ip);
    }
    let ca = CertificateAuthority { pair: record.ca.clone() };
    Identity::new(&ca.sign(&API_SERVER.server(names, addresses), Timestamp::now())?)
}
