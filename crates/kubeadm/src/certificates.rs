//! The certificates and kubeconfigs of a control plane, under upstream's file names.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context, Result, ensure};
use pki::issue::{CertKeyPair, CertificateAuthority, Subject};
use pki::layout::{
    API_SERVER, Authority, CA, ETCD_CA, ETCD_CLIENT, ETCD_HEALTH_CLIENT, FRONT_PROXY_CA, FRONT_PROXY_CLIENT,
    KUBELET_CLIENT, service_names,
};
use pki::store::Store;

use crate::config::{Cluster, Node, split_endpoint};
use crate::host::{Host, KUBELET_FLAGS, PKI_DIR, kubeconfig_path};

pub const AUTHORITIES: [Authority; 3] = [CA, ETCD_CA, FRONT_PROXY_CA];

/// The other certificates' file names, each with its CA.
pub const LEAVES: [(&str, Authority); 7] = [
    (API_SERVER.name, API_SERVER.issuer),
    (ETCD_CLIENT.name, ETCD_CLIENT.issuer),
    (KUBELET_CLIENT.name, KUBELET_CLIENT.issuer),
    (ETCD_HEALTH_CLIENT.name, ETCD_HEALTH_CLIENT.issuer),
    ("etcd/peer", ETCD_CA),
    ("etcd/server", ETCD_CA),
    (FRONT_PROXY_CLIENT.name, FRONT_PROXY_CLIENT.issuer),
];

/// The kubeconfigs that hold a certificate which nothing renews by itself.
pub const KUBECONFIGS: [&str; 4] =
    ["admin.conf", "controller-manager.conf", "scheduler.conf", "super-admin.conf"];

/// The suffix of an empty file beside each key or certificate that the user has provided. `reset` keeps those.
pub const PROVIDED: &str = ".provided";

/// The path of every file that kubeadm may write in the PKI directory.
pub fn files() -> Vec<String> {
    let names = AUTHORITIES.map(|ca| ca.name).into_iter().chain(LEAVES.map(|(name, _)| name));
    let pairs = names.flat_map(|name| ["crt", "key"].map(|it| format!("{name}.{it}")));
    pairs.chain(["sa.key".to_owned(), "sa.pub".to_owned()]).map(|name| format!("{PKI_DIR}/{name}")).collect()
}

/// Marks the files that exist before kubeadm has written any.
pub fn mark_provided(host: &Host) -> Result<()> {
    if host.path(KUBELET_FLAGS).exists() {
        return Ok(());
    }
    let mut provided = files().into_iter().filter(|file| host.path(file).exists());
    provided.try_for_each(|file| host.write(&format!("{file}{PROVIDED}"), "", 0o644))
}

/// Creates the CAs and the service account key, except those that exist.
pub fn create_authorities(host: &Host) -> Result<()> {
    Store::open(&host.path(PKI_DIR).join("etcd"))?;
    let store = Store::open(&host.path(PKI_DIR))?;
    for Authority { name, common_name } in AUTHORITIES {
        // The store would renew an old CA, and that is for its owner to decide.
        if !store.certificate_path(name).exists() {
            store.authority(name, common_name, host.clock.now())?;
        }
    }
    store.service_account_key().map(drop)
}

pub fn authority(host: &Host, name: &str) -> Result<CertificateAuthority> {
    let certificate = host.read(&format!("{PKI_DIR}/{name}.crt"))?;
    let key = host.read(&format!("{PKI_DIR}/{name}.key")).context("a CA without its key is not supported")?;
    pki::encoding::signing_key(&key).with_context(|| format!("reading {PKI_DIR}/{name}.key"))?;
    Ok(CertificateAuthority { pair: CertKeyPair { certificate, key } })
}

/// The subjects of [`LEAVES`], in that order.
fn subjects(cluster: &Cluster, node: &Node) -> Result<[Subject; 7]> {
    let mut names = vec![node.name.clone()];
    names.extend(service_names(&cluster.networking.dns_domain));
    let mut addresses = vec![cluster.service_address(1)?, node.address];
    let endpoint = split_endpoint(&cluster.control_plane_endpoint).ok().map(|(host, _)| host);
    for more in cluster.api_server.cert_sans.iter().map(String::as_str).chain(endpoint) {
        match more.parse::<IpAddr>() {
            Ok(address) if !addresses.contains(&address) => addresses.push(address),
            Err(_) if !names.iter().any(|name| name == more) => names.push(more.to_owned()),
            _ => {}
        }
    }
    let local = vec![node.address, Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    let member = Subject::server(&node.name, vec![node.name.clone(), "localhost".to_owned()], local);
    let member = Subject { client: true, ..member };
    Ok([
        API_SERVER.server(names, addresses),
        ETCD_CLIENT.client(&[]),
        // Upstream's clusters before v1.36 have no binding for this user, only for the group.
        KUBELET_CLIENT.client(&["kubeadm:cluster-admins"]),
        ETCD_HEALTH_CLIENT.client(&[]),
        member.clone(),
        member,
        FRONT_PROXY_CLIENT.client(&[]),
    ])
}

/// Issues this control plane's certificates, and the kubeconfigs of its administrator and components.
pub fn issue(host: &Host, cluster: &Cluster, node: &Node) -> Result<()> {
    let store = Store::open(&host.path(PKI_DIR))?;
    for ((name, Authority { name: issuer, .. }), subject) in LEAVES.into_iter().zip(subjects(cluster, node)?)
    {
        let authority = authority(host, issuer)?;
        if let Ok(provided) = host.read(&format!("{PKI_DIR}/{name}.crt")) {
            ensure!(
                pki::store::signed_by(&provided, &authority.pair.certificate)
                    && store.key_path(name).exists(),
                "{PKI_DIR}/{name}.crt lacks its key, or {issuer}.crt has not signed it: remove it"
            );
        } else {
            store.leaf(name, &authority, &subject, host.clock.now())?;
        }
    }
    let (shared, local) = (cluster.server(node)?, node.server());
    for (name, server, subject) in [
        ("admin.conf", &shared, Subject::client("kubernetes-admin", &["kubeadm:cluster-admins"])),
        ("controller-manager.conf", &local, Subject::client("system:kube-controller-manager", &[])),
        ("scheduler.conf", &local, Subject::client("system:kube-scheduler", &[])),
    ] {
        write_kubeconfig(host, cluster, name, server, &subject)?;
    }
    Ok(())
}

pub fn write_kubeconfig(
    host: &Host,
    cluster: &Cluster,
    name: &str,
    server: &str,
    user: &Subject,
) -> Result<()> {
    let authority = authority(host, CA.name)?;
    let pair = authority.sign(user, host.clock.now())?;
    let text = kubeconfig::render::with_certificate(
        &cluster.cluster_name,
        server,
        &authority.pair.certificate,
        &user.common_name,
        &pair,
    );
    host.write(&kubeconfig_path(name), &text, 0o600)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::sample;

    #[test]
    fn the_api_server_has_each_name_once() {
        let (mut cluster, node) = sample();
        cluster.api_server.cert_sans = ["one", "192.0.2.1", "192.0.2.9"].map(str::to_owned).into();
        let [api_server, ..] = subjects(&cluster, &node).unwrap();
        assert_eq!(api_server.names[4..], ["kubernetes.default.svc.cluster.local", "api.example"]);
        assert_eq!(format!("{:?}", api_server.addresses), "[10.96.0.1, 192.0.2.1, 192.0.2.9]");
    }

    #[test]
    fn a_key_in_upstreams_form_signs() {
        let (_directory, host) = crate::host::temporary();
        create_authorities(&host).unwrap();
        let file = format!("{PKI_DIR}/ca.key");
        host.write(&file, &kubeconfig::render::sec1(&host.read(&file).unwrap()).unwrap(), 0o600).unwrap();
        let authority = authority(&host, "ca").unwrap();
        let pair = authority.sign(&Subject::client("a", &[]), host.clock.now()).unwrap();
        assert!(pki::store::signed_by(&pair.certificate, &authority.pair.certificate));
    }
}
