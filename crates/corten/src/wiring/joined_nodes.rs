//! What the control plane does for nodes that `corten invite` has admitted: it grants the permissions that
//! they need beyond a kubelet's, since every part of a joined node uses the kubelet's identity, and it
//! approves their serving certificates.

use anyhow::{Context, Result};
use api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use api::rbac::v1::{ClusterRole, ClusterRoleBinding};
use client::{Client, Event, Gvr, Informer, Key, Kind, ListParams, Patch, WorkQueue, key_of};
use pki::plan::requested_names;
use tokio_util::sync::CancellationToken;
use tree::{Value, json};

use crate::certificates::ca_refresh::ROOT_CA_CONFIG_MAP;
use crate::certificates::csr::SERVING;
use crate::cluster::Directory;
use crate::cluster::invitation::InvitedNode;
use crate::world::World;

/// The role for provisioning local volumes; see [`super::volumes`].
const PROVISIONERS: &str = "corten:local-path-provisioner";
/// The role for fetching the renewed CA certificate; see [`crate::certificates::ca_refresh`].
const CA_READERS: &str = "corten:root-ca-reader";
/// The role that lets the DNS of each node read the ConfigMap `coredns-custom`.
const DNS_READERS: &str = "corten:dns-custom-reader";
/// The role that tells each node which load balancer addresses it announces.
const LEASE_READERS: &str = "corten:load-balancer-lease-reader";

/// Runs until shutdown. The client is an administrator's.
pub async fn run(directory: Directory, client: Client, world: World, shutdown: CancellationToken) {
    if let Err(error) = grant(&client).await {
        tracing::error!("granting permissions to joined nodes: {error:#}");
    }
    approve(directory, client, world, shutdown).await;
}

/// Lets nodes renew their client certificates and their copy of the CA, run the Service proxy, and provision
/// volumes.
async fn grant(client: &Client) -> Result<()> {
    let read = ["get", "list", "watch"];
    let role = json!({"metadata": {"name": PROVISIONERS}, "rules": [
        {"apiGroups": [""], "resources": ["persistentvolumes"],
            "verbs": ["get", "list", "watch", "create", "update", "delete"]},
        {"apiGroups": [""], "resources": ["persistentvolumeclaims"], "verbs": read},
        {"apiGroups": [""], "resources": ["persistentvolumeclaims/status"], "verbs": ["update"]},
        {"apiGroups": ["storage.k8s.io"], "resources": ["storageclasses"], "verbs": read},
    ]});
    ensure::<ClusterRole>(client, role).await?;
    let role = json!({"metadata": {"name": CA_READERS}, "rules": [
        {"apiGroups": [""], "resources": ["configmaps"], "resourceNames": [ROOT_CA_CONFIG_MAP], "verbs": ["get"]},
    ]});
    ensure::<ClusterRole>(client, role).await?;
    let renewal = "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient";
    for (name, role) in [
        ("corten:node-certificate-rotation", renewal),
        ("corten:node-proxier", "system:node-proxier"),
        (PROVISIONERS, PROVISIONERS),
        (CA_READERS, CA_READERS),
    ] {
        let binding = json!({"metadata": {"name": name},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
            "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": "system:nodes"}]});
        ensure::<ClusterRoleBinding>(client, binding).await?;
    }
    let rule = json!({"apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["coredns-custom"], "verbs": read});
    grant_to_nodes(client, "kube-system", DNS_READERS, rule).await?;
    let rule =
        json!({"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": ["list", "watch"]});
    grant_to_nodes(client, "kube-system", LEASE_READERS, rule).await
}

/// Applies a role with one rule, and binds it to all nodes. With an empty `namespace` it is a ClusterRole.
pub async fn grant_to_nodes(client: &Client, namespace: &str, name: &str, rule: Value) -> Result<()> {
    let (group, version) = ("rbac.authorization.k8s.io", "rbac.authorization.k8s.io/v1");
    let kind = if namespace.is_empty() { "ClusterRole" } else { "Role" };
    let role = json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "rules": [rule]});
    let binding = json!({"apiVersion": version, "kind": format!("{kind}Binding"), "metadata": {"name": name},
        "roleRef": {"apiGroup": group, "kind": kind, "name": name},
        "subjects": [{"apiGroup": group, "kind": "Group", "name": "system:nodes"}]});
    for (suffix, object) in [("s", role), ("bindings", binding)] {
        let resource = kind.to_lowercase() + suffix;
        let patch = Patch::Apply { object, field_manager: "corten".to_owned(), force: true };
        let applied =
            client.dynamic(&Gvr::new(group, "v1", &resource)).patch(namespace, name, &patch, "").await;
        applied.with_context(|| format!("applying {resource}/{name}"))?;
    }
    Ok(())
}

async fn ensure<K: Kind + serde::Serialize>(client: &Client, wanted: Value) -> Result<()> {
    let wanted = K::read(&wanted.to_string())?;
    let answer = match client.create(&wanted).await {
        Err(error) if error.is_already_exists() => client.update(&wanted).await,
        answer => answer,
    };
    let name = wanted.metadata().name.as_deref().unwrap_or_default();
    answer.map(drop).with_context(|| format!("creating {} {name}", K::KIND))
}

/// Approves kubelet serving CSRs. Upstream's approver does not, since it cannot tell which node owns an
/// address. Here the invitation records that.
async fn approve(directory: Directory, client: Client, world: World, shutdown: CancellationToken) {
    let serving = ListParams::fields(format!("spec.signerName={SERVING}"));
    let requests: Informer<CertificateSigningRequest> =
        Informer::new(client.clone(), "", serving, world.entropy.clone());
    let queue: WorkQueue<Key> = WorkQueue::new();
    let asked = queue.clone();
    requests.add_handler(move |event| {
        if !matches!(event, Event::Deleted(_)) {
            asked.add(key_of(&**event.object()));
        }
    });
    let store = requests.store().clone();
    let work = async {
        while let Some(key) = queue.get().await {
            let found = store.get_key(&key);
            let expected = found.filter(|request| is_expected(request, |node| directory.invited(node)));
            let done = match expected {
                Some(request) => client.update_subresource(&approved(&request), "approval").await.map(drop),
                None => Ok(()),
            };
            match done {
                Err(error) if !error.is_not_found() => {
                    tracing::debug!(request = %key, "approving a certificate: {}; trying again", error.chain());
                    queue.add_rate_limited(key.clone());
                }
                _ => queue.forget(&key),
            }
            queue.done(&key);
        }
    };
    tokio::select! {
        biased;
        () = requests.run(shutdown.clone()) => {}
        () = work => {}
    }
}

fn approved(request: &CertificateSigningRequest) -> CertificateSigningRequest {
    let mut request = request.clone();
    let status = request.status.get_or_insert_default();
    status.conditions.get_or_insert_default().push(CertificateSigningRequestCondition {
        type_: "Approved".into(),
        status: "True".into(),
        reason: Some("AutoApproved".into()),
        message: Some("The node was invited under this name and at this address.".into()),
        ..CertificateSigningRequestCondition::default()
    });
    request
}

/// Whether a pending CSR asks for exactly the name and address that its node was invited with. The signer
/// checks the rest.
fn is_expected(request: &CertificateSigningRequest, invited: impl Fn(&str) -> Option<InvitedNode>) -> bool {
    let spec = &request.spec;
    let conditions = request.status.as_ref().and_then(|status| status.conditions.as_deref());
    let decided = conditions.unwrap_or_default().iter().any(|c| ["Approved", "Denied"].contains(&&*c.type_));
    let node = spec.username.as_deref().and_then(|user| user.strip_prefix("system:node:"));
    let kubelet = spec.groups.iter().flatten().any(|group| group == "system:nodes");
    let (false, true, SERVING, Some(node)) = (decided, kubelet, &*spec.signer_name, node) else {
        return false;
    };
    let told = invited(node).map(|told| (vec![told.name], vec![told.address]));
    let requested = || requested_names(&kinds::certificates::request_der(&spec.request.0).ok()?);
    told.is_some() && told == requested()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::IpAddr;

    use rcgen::{CertificateParams, KeyPair, SanType};

    fn csr(names: &[&str], addresses: &[&str]) -> Vec<u8> {
        let mut params = CertificateParams::default();
        let names = names.iter().map(|name| SanType::DnsName((*name).try_into().unwrap()));
        let addresses = addresses.iter().map(|address| SanType::IpAddress(address.parse().unwrap()));
        params.subject_alt_names = names.chain(addresses).collect();
        params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap().into_bytes()
    }

    #[test]
    fn only_what_the_invitation_says() {
        let address: IpAddr = "192.0.2.2".parse().unwrap();
        let ranges = crate::cluster::ranges::plan(None, None, &[]).unwrap();
        let invited = |node: &str| {
            (node == "b").then(|| InvitedNode {
                name: "b".into(),
                address,
                ranges,
                cluster_domain: "c".into(),
            })
        };
        let check = |user: &str, signer: &str, condition: Option<&str>, request: Vec<u8>, expect: bool| {
            let conditions: tree::List =
                condition.iter().map(|kind| json!({"type": kind, "status": "True"})).collect();
            let mut all: CertificateSigningRequest = tree::from_value(json!({"metadata": {}, "spec": {
                "request": "", "signerName": signer, "username": user, "groups": ["system:nodes"]},
                "status": {"conditions": conditions}}))
            .unwrap();
            all.spec.request = api::ByteString(request);
            assert_eq!(is_expected(&all, invited), expect, "{user} {signer} {condition:?}");
        };
        let own = || csr(&["b"], &["192.0.2.2"]);
        check("system:node:b", SERVING, None, own(), true);
        check("system:node:b", SERVING, Some("Approved"), own(), false);
        check("system:node:b", SERVING, Some("Denied"), own(), false);
        check("system:node:b", "kubernetes.io/kube-apiserver-client", None, own(), false);
        check("system:node:a", SERVING, None, own(), false);
        check("b", SERVING, None, own(), false);
        // Another node's address, an extra name, and no names.
        check("system:node:b", SERVING, None, csr(&["b"], &["192.0.2.1"]), false);
        check("system:node:b", SERVING, None, csr(&["b", "kubernetes"], &["192.0.2.2"]), false);
        check("system:node:b", SERVING, None, csr(&["b"], &["192.0.2.2", "10.96.0.1"]), false);
        check("system:node:b", SERVING, None, csr(&[], &[]), false);
        check("system:node:b", SERVING, None, b"junk".to_vec(), false);
        // The signer skips a PEM block whose end label differs.
        let broken = String::from_utf8(own()).unwrap().replace("END CERTIFICATE REQUEST", "END X");
        check(
            "system:node:b",
            SERVING,
            None,
            [broken.into_bytes(), csr(&["kubernetes"], &[])].concat(),
            false,
        );
    }
}
