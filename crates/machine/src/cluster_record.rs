//! What a store says about its cluster, so that a restore starts the same one: the CIDRs, the domain and the CA.
//! Servers write that under a key of its own, which is never encrypted. For a store of an earlier release or of
//! upstream, it is read from API objects.

use std::net::IpAddr;

use anyhow::{Context, Result, bail};
use api::Read as _;
use api::core::v1::{ConfigMap, Node};
use apiserver::authentication::records::USER;
use components::datastore::{self, decode_object, objects};
use etcd::{Put, Store};
use ordered::CollectOrdered;
use process::world::World;
use serde::{Deserialize, Serialize};
use settings::data_dir::learned::Learned;
use settings::data_dir::missing_data;
use settings::ip::ranges::Cidrs;
use settings::options::PodNetworkMode;
use settings::{Directory, Settings};

use crate::node_settings::{NODE_SETTINGS, NodeSettings};

const KEY: &str = "/corten/v1/cluster";

/// A field is `None` if the store does not show it.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClusterRecord {
    pub pod_cidrs: Option<Cidrs>,
    pub service_cidrs: Option<Cidrs>,
    pub domain: Option<String>,
    pub pod_network: Option<PodNetworkMode>,
    /// The name of the only server. Its local volumes are tied to it.
    pub node_name: Option<String>,
    /// The CA certificates, in PEM.
    pub ca: Option<String>,
    /// The cluster IP of the Service `kube-dns`.
    #[serde(skip)]
    pub dns: Option<IpAddr>,
    /// Whether Secrets are encrypted at rest.
    #[serde(skip)]
    pub is_encrypted: bool,
    /// The names of the [added keys](crate::encryption_keys) that they are encrypted with.
    #[serde(skip)]
    pub added_keys: std::collections::BTreeSet<String>,
    /// The names of the users of `corten user`.
    #[serde(skip)]
    pub users: Vec<String>,
}

impl ClusterRecord {
    pub fn read(store: &Store) -> Result<ClusterRecord> {
        let record = match store.get(KEY.as_bytes()) {
            Some(stored) => {
                serde_json::from_slice(&stored.value).with_context(|| format!("reading {KEY}"))?
            }
            None => ClusterRecord::from_objects(store)?,
        };
        let secrets = store.range(&etcd::Range::prefix("/registry/secrets/"))?.kvs;
        // By their keys, since the objects may be encrypted.
        let prefix = format!("/registry/clusterroles/{}", USER.prefix);
        let users = store.range(&etcd::Range::prefix(prefix.clone()))?.kvs;
        let dns = store.get(b"/registry/services/specs/kube-system/kube-dns");
        Ok(ClusterRecord {
            dns: dns
                .and_then(|stored| decode_object(&stored.value)?["spec"]["clusterIP"].as_str()?.parse().ok()),
            users: users
                .iter()
                .map(|kv| String::from_utf8_lossy(&kv.key[prefix.len()..]).into_owned())
                .collect(),
            added_keys: secrets
                .iter()
                .filter_map(|kv| crate::encryption_keys::name_in(&kv.value))
                .collect_set(),
            is_encrypted: secrets.iter().any(|kv| kv.value.starts_with(b"k8s:enc:")),
            ..record
        })
    }

    /// That of the store in a directory without settings: after a restore, or after `cluster.json` was lost.
    pub fn of_directory(directory: &Directory) -> Result<ClusterRecord> {
        datastore::read_stopped(&directory.store(), ClusterRecord::read).map(Option::unwrap_or_default)
    }

    /// The flags of the settings that must not change, and that the store does not show.
    pub fn unknown_flags(&self) -> Vec<&'static str> {
        let flags = [
            ("--cluster-cidr", self.pod_cidrs.is_none()),
            ("--service-cidr", self.service_cidrs.is_none()),
            ("--cluster-domain", self.domain.is_none()),
        ];
        flags.into_iter().filter_map(|(flag, is_unknown)| is_unknown.then_some(flag)).collect()
    }

    fn from_objects(store: &Store) -> Result<ClusterRecord> {
        let get = |key: &str| decode_object(&store.get(format!("/registry/{key}").as_bytes())?.value);
        let config_map = |name: &str| get(&format!("configmaps/kube-system/{name}"));
        let data = |name: &str, key: &str| Some(config_map(name)?["data"][key].as_str()?.to_owned());
        let own = config_map(NODE_SETTINGS)
            .and_then(|object| ConfigMap::read_exactly(&object.to_string()).ok())
            .and_then(|published| NodeSettings::read(&published).ok());
        // kubeadm writes each of these fields on a line of its own.
        let kubeadm = data("kubeadm-config", "ClusterConfiguration").unwrap_or_default();
        let of_kubeadm = |field: &str| kubeadm.lines().find_map(|line| line.trim().strip_prefix(field));
        let service_cidr = || -> Option<Cidrs> {
            let object = get("servicecidrs/kubernetes")?;
            let cidrs = object["spec"]["cidrs"].as_array()?;
            Vec::from_iter(cidrs.iter().filter_map(|cidr| cidr.as_str())).join(",").parse().ok()
        };
        let mut servers = objects::<Node>(store, "/registry/minions/")?;
        servers.retain(|node| {
            node.metadata
                .labels
                .as_ref()
                .is_some_and(|all| all.contains_key(network::policy::CONTROL_PLANE_LABEL))
        });
        let ranges = own.as_ref().map(|own| own.ranges);
        Ok(ClusterRecord {
            pod_cidrs: ranges.map(|ranges| ranges.pods).or_else(|| of_kubeadm("podSubnet: ")?.parse().ok()),
            service_cidrs: ranges
                .map(|ranges| ranges.services)
                .or_else(service_cidr)
                // Upstream has ServiceCIDR objects by default only from v1.33.
                .or_else(|| of_kubeadm("serviceSubnet: ")?.parse().ok()),
            pod_network: own.as_ref().and_then(|own| own.pod_network),
            domain: own.map(|own| own.cluster_domain).or(of_kubeadm("dnsDomain: ").map(str::to_owned)),
            node_name: servers.pop().filter(|_| servers.is_empty()).and_then(|node| node.metadata.name),
            ca: data("kube-root-ca.crt", "ca.crt")
                .or_else(|| data("extension-apiserver-authentication", "client-ca-file")),
            ..ClusterRecord::default()
        })
    }
}

/// Refuses an external etcd that has lost the cluster's data. Call it before the API server starts.
pub fn refuse_empty_etcd(directory: &Directory, settings: &Settings, store: &Store) -> Result<()> {
    if settings.etcd.is_some() && missing_data::has_run(directory, settings) && !store.has_prefix(b"") {
        bail!(
            "the etcd of --etcd-servers has no data of this cluster: check --etcd-prefix and its members' disks, or \
             restore it. For a new cluster, run corten down --purge{} first",
            directory.as_flag()
        );
    }
    Ok(())
}

/// Writes the record, and gives a cluster without an ID one. Returns the ID, if it is saved. A cluster must start
/// on a full disk too, so a failure is left to the next start.
pub async fn establish(
    directory: &Directory,
    settings: &Settings,
    store: &Store,
    ca: &str,
) -> Option<String> {
    if settings.etcd.is_none()
        && let Err(error) = write(settings, store, ca).await
    {
        tracing::warn!("writing {KEY}: {error:#}");
    }
    if settings.cluster_id.is_some() {
        return settings.cluster_id.clone();
    }
    // The servers of an upgraded cluster each arrive here, and their store's ID is random too.
    let id = match settings.replication {
        Some(_) => store.status().cluster_id,
        None => datastore::new_id(&World::real()),
    };
    let id = format!("{id:016x}");
    let saved = directory.remember(Learned::ClusterId(id.clone()));
    let saved = saved.inspect_err(|error| tracing::warn!("saving the cluster's ID: {error:#}"));
    saved.is_ok().then_some(id)
}

/// Changes the CA in the record, if the store has one.
pub async fn set_ca(store: &Store, ca: &str) -> Result<()> {
    let Some(stored) = store.get(KEY.as_bytes()) else { return Ok(()) };
    let record = serde_json::from_slice(&stored.value).with_context(|| format!("reading {KEY}"))?;
    store
        .put(Put::new(KEY, serde_json::to_vec(&ClusterRecord { ca: Some(ca.to_owned()), ..record })?))
        .await?;
    Ok(())
}

async fn write(settings: &Settings, store: &Store, ca: &str) -> Result<()> {
    let text = serde_json::to_vec(&ClusterRecord {
        pod_cidrs: Some(settings.ranges.pods),
        service_cidrs: Some(settings.ranges.services),
        domain: Some(settings.cluster_domain.clone()),
        pod_network: Some(settings.pod_network()),
        node_name: (!settings.is_replicated()).then(|| settings.node_name.clone()),
        ca: Some(ca.to_owned()),
        ..ClusterRecord::default()
    })?;
    if store.get(KEY.as_bytes()).is_none_or(|stored| stored.value != text) {
        store.put(Put::new(KEY, text)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use apiserver::store_format::{codec, type_of};
    use settings::example as settings;
    use tree::{Value, json};

    use super::*;

    /// As the first release with this record stores it.
    const GOLDEN: &str = r#"{"podCidrs":"10.244.0.0/16","serviceCidrs":"10.96.0.0/16","domain":"cluster.local","podNetwork":"routes","nodeName":"a","ca":"PEM"}"#;

    #[tokio::test]
    async fn each_cluster_gets_an_id_of_its_own_once_and_a_record() {
        let mut ids = Vec::new();
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        let opened = datastore::open(&directory.store(), &World::real()).unwrap();
        for _ in 0..2 {
            directory.save(&settings()).unwrap();
            let cluster_id = establish(&directory, &settings(), &opened.store, "PEM").await;
            let first = Settings { cluster_id, ..settings() };
            assert_eq!(directory.settings().unwrap().unwrap(), first);
            let revision = opened.store.revision();
            assert_eq!(establish(&directory, &first, &opened.store, "PEM").await, first.cluster_id);
            assert_eq!(opened.store.revision(), revision);
            ids.push(first.cluster_id.unwrap());
        }
        assert_ne!(ids[0], ids[1]);
        assert_eq!(opened.store.get(KEY.as_bytes()).unwrap().value, GOLDEN);
        opened.close();
        assert_eq!(ClusterRecord::of_directory(&directory).unwrap(), serde_json::from_str(GOLDEN).unwrap());
    }

    #[tokio::test]
    async fn an_empty_etcd_is_refused_once_the_cluster_has_run() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        let opened = datastore::open(&directory.store(), &World::real()).unwrap();
        let new = Settings { etcd: Some(Default::default()), ..settings() };
        let known = Settings { cluster_id: Some("1".into()), ..new.clone() };
        refuse_empty_etcd(&directory, &new, &opened.store).unwrap();
        refuse_empty_etcd(&directory, &known, &opened.store).unwrap_err();
        opened.store.put(Put::new("/registry/namespaces/default", "")).await.unwrap();
        refuse_empty_etcd(&directory, &known, &opened.store).unwrap();
        opened.close();
    }

    #[tokio::test]
    async fn a_store_without_a_record_is_read_from_its_objects() {
        let temporary = tempfile::tempdir().unwrap();
        let opened = datastore::open(temporary.path(), &World::real()).unwrap();
        let put = async |key: &str, version: &str, kind: &str, object: Value| {
            let value = codec::encode(type_of(version, kind).unwrap(), version, kind, &object).unwrap();
            opened.store.put(Put::new(format!("/registry/{key}"), value)).await.unwrap();
        };
        let config_map = async |name: &str, data: Value| {
            put(&format!("configmaps/kube-system/{name}"), "v1", "ConfigMap", json!({"data": data})).await;
        };
        let read = || ClusterRecord::read(&opened.store).unwrap();
        assert_eq!(read(), ClusterRecord::default());
        assert_eq!(read().unknown_flags(), ["--cluster-cidr", "--service-cidr", "--cluster-domain"]);

        let kubeadm =
            "networking:\n  dnsDomain: up.stream\n  podSubnet: 10.1.0.0/16\n  serviceSubnet: 10.96.0.0/12\n";
        config_map("kubeadm-config", json!({"ClusterConfiguration": kubeadm})).await;
        assert_eq!(read().service_cidrs, Some("10.96.0.0/12".parse().unwrap()));
        assert!(read().unknown_flags().is_empty());
        config_map("kube-root-ca.crt", json!({"ca.crt": "PEM"})).await;
        let cidr = json!({"spec": {"cidrs": ["10.2.0.0/16"]}});
        put("servicecidrs/kubernetes", "networking.k8s.io/v1", "ServiceCIDR", cidr).await;
        let node =
            json!({"metadata": {"name": "a", "labels": {"node-role.kubernetes.io/control-plane": ""}}});
        put("minions/a", "v1", "Node", node).await;
        put("minions/w", "v1", "Node", json!({"metadata": {"name": "w"}})).await;
        let upstream = r#"{"podCidrs":"10.1.0.0/16","serviceCidrs":"10.2.0.0/16","domain":"up.stream","nodeName":"a","ca":"PEM"}"#;
        assert_eq!(read(), serde_json::from_str(upstream).unwrap());

        let own = r#"{"ranges":{"pods":"10.244.0.0/16","services":"10.96.0.0/16"},"clusterDomain":"cluster.local","podNetwork":"routes"}"#;
        config_map(NODE_SETTINGS, json!({"settings.v1": own})).await;
        assert_eq!(read(), serde_json::from_str(GOLDEN).unwrap());
        opened.store.put(Put::new("/registry/secrets/a/b", "k8s:enc:aesgcm:v1:one:")).await.unwrap();
        assert!(read().is_encrypted);
        for role in ["corten:node-tunnel", "corten:user:alice", "corten:user:bob", "view"] {
            opened.store.put(Put::new(format!("/registry/clusterroles/{role}"), "k8s:enc:")).await.unwrap();
        }
        assert_eq!(read().users, ["alice", "bob"]);
        opened.close();
    }
}
