//! A worker's own certificates, and its access to the API server.

use anyhow::Result;
use client::{Access, Secret};
use components::certificates::csr::{NodeCertificate, Purpose};
use process::world::World;
use settings::data_dir::known_servers::KnownServers;
use settings::{Directory, Settings};

use super::API_SERVER_NAME;

/// A joined node's access to the API server that it uses now.
pub fn access(directory: &Directory, settings: &Settings, world: &World) -> Result<Access> {
    let joined = access_as_joined(directory, settings, world)?;
    Ok(Access { server: KnownServers::load(directory, &joined.server).current, ..joined })
}

/// A joined node's access to the URL that it has joined, with its current certificates.
pub fn access_as_joined(directory: &Directory, settings: &Settings, world: &World) -> Result<Access> {
    let [own, _] = own_certificates(directory, settings, world);
    let certificate_authority = Some(Secret::File(directory.authority()));
    let (tls_server_name, saved) =
        (API_SERVER_NAME.to_owned(), Access::from_kubeconfig(&directory.node_conf(), None)?);
    own.adopt(Access { certificate_authority, tls_server_name, ..saved })
}

/// A joined node's client certificate and serving certificate.
pub fn own_certificates(directory: &Directory, settings: &Settings, world: &World) -> [NodeCertificate; 2] {
    let name = &settings.node_name;
    let serving =
        Purpose::ServingAll { names: vec![name.clone()], addresses: settings.node_ips().iter().collect() };
    [Purpose::Client, serving]
        .map(|purpose| NodeCertificate::new(directory.pki(), name, purpose, world.clone()))
}
