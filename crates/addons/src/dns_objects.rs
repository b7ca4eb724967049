//! The API objects of the cluster DNS: the Service `kube-dns` with its EndpointSlice, and the ConfigMap
//! `coredns-custom`.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result};
use api::core::v1::{ConfigMap, Service};
use api::discovery::v1::EndpointSlice;
use api::meta::v1::{DeleteOptions, ObjectMeta, Preconditions};
use client::{Client, Event, EventType, Informer, Kind, ListParams, Recorder};
use network::dns;
use process::world::World;
use tasks::Tasks;

/// How many of a ConfigMap's warnings one event names.
const MAX_WARNINGS: usize = 10;

/// Creates or corrects the Service, and points the slice to this start's port.
pub async fn publish(admin: &Client, service: &Service, slice: &EndpointSlice) -> Result<()> {
    let create_service = async {
        // Looked up first: creating it again would fail on its cluster IP rather than on its name.
        match find(admin, service).await? {
            None => drop(admin.create(service).await?),
            Some(present) => {
                if let Some(corrected) = reconcile(&present, service) {
                    admin.update(&corrected).await?;
                }
            }
        }
        anyhow::Ok(())
    };
    create_service.await.context("creating the Service kube-system/kube-dns")?;
    let write_slice = async {
        let mut slice = slice.clone();
        match find(admin, &slice).await? {
            Some(present) => {
                slice.metadata.resource_version = present.metadata.resource_version;
                admin.update(&slice).await?
            }
            None => admin.create(&slice).await?,
        };
        anyhow::Ok(())
    };
    write_slice.await.context("writing the EndpointSlice of kube-system/kube-dns")
}

/// For a server that serves no DNS itself. Another server's endpoint stays.
pub async fn publish_service(admin: &Client, address: IpAddr) -> Result<()> {
    let (service, slice) = dns::service_objects(address, SocketAddr::new(address, 53));
    let empty = EndpointSlice { endpoints: Some(Vec::new()), ..slice };
    publish(admin, &service, &find(admin, &empty).await?.unwrap_or(empty)).await
}

/// Deletes what [`publish`] has created, so that another DNS can take the address. A Service that has been
/// given a selector belongs to that DNS already.
pub async fn withdraw(admin: &Client, address: IpAddr) -> Result<()> {
    let (service, slice) = dns::service_objects(address, SocketAddr::new(address, 0));
    // The slice goes last: it shows that the Service is ours.
    let Some(slice) = find(admin, &slice).await? else { return Ok(()) };
    if let Some(service) = find(admin, &service).await?.filter(|service| !has_selector(service)) {
        delete_unchanged(admin, &service).await.context("deleting the Service kube-system/kube-dns")?;
    }
    delete_unchanged(admin, &slice).await.context("deleting the EndpointSlice of kube-system/kube-dns")
}

/// The Service with the labels and target ports of `desired`, if it lacks any. One with a selector belongs to
/// another DNS.
fn reconcile(present: &Service, desired: &Service) -> Option<Service> {
    if has_selector(present) {
        return None;
    }
    let mut service = present.clone();
    service.metadata.labels.get_or_insert_default().extend(desired.metadata.labels.clone()?);
    let desired_ports = desired.spec.as_ref()?.ports.as_ref()?;
    for port in service.spec.as_mut()?.ports.iter_mut().flatten() {
        if let Some(desired) = desired_ports.iter().find(|desired| desired.port == port.port) {
            port.target_port.clone_from(&desired.target_port);
        }
    }
    (service != *present).then_some(service)
}

fn has_selector(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.selector.is_some())
}

fn key(metadata: &ObjectMeta) -> (&str, &str) {
    (metadata.namespace.as_deref().unwrap_or_default(), metadata.name.as_deref().unwrap_or_default())
}

/// The stored object of the same name.
async fn find<K: Kind>(admin: &Client, object: &K) -> Result<Option<K>> {
    let (namespace, name) = key(object.metadata());
    match admin.get(namespace, name).await {
        Err(error) if error.is_not_found() => Ok(None),
        found => Ok(Some(found?)),
    }
}

async fn delete_unchanged<K: Kind>(admin: &Client, object: &K) -> Result<()> {
    let (namespace, name) = key(object.metadata());
    let resource_version = object.metadata().resource_version.clone();
    let preconditions = Some(Preconditions { resource_version, uid: None });
    Ok(admin
        .delete::<K>(namespace, name, &DeleteOptions { preconditions, ..DeleteOptions::default() })
        .await?)
}

pub fn custom_informer(client: Client, world: &World) -> Informer<ConfigMap> {
    let one = ListParams::fields(format!("metadata.name={}", dns::CUSTOM_NAME));
    Informer::new(client, dns::CUSTOM_NAMESPACE, one, world.entropy.clone())
}

/// Gives the ConfigMap a Warning event for whatever in it is not supported.
pub fn warn_of_unsupported(
    custom: &Informer<ConfigMap>,
    admin: Client,
    (domain, address): (&str, IpAddr),
    world: &World,
    tasks: &Tasks,
) {
    let (domain, own) = (domain.to_owned(), [address]);
    let (clock, tasks, mut recorder) = (world.clock.clone(), tasks.clone(), None);
    custom.add_handler(move |event| {
        let is_new = match event {
            Event::Added(_) => true,
            Event::Updated { old, new } => old.data != new.data || old.binary_data != new.binary_data,
            Event::Deleted(_) => false,
        };
        if !is_new {
            return;
        }
        let mut warnings =
            dns::CustomConfig::parse(&dns::custom_files(event.object()), &domain, &own).warnings;
        if warnings.is_empty() {
            return;
        }
        if warnings.len() > MAX_WARNINGS {
            let more = warnings.split_off(MAX_WARNINGS).len();
            warnings.push(format!("and {more} more"));
        }
        let message = format!(
            "{}. The built-in DNS supports the plugins hosts and forward; for others, run CoreDNS and start \
             with --disable dns.",
            warnings.join("; ")
        );
        recorder
            .get_or_insert_with(|| Recorder::start(admin.clone(), "corten-dns", "", clock.clone(), &tasks))
            .event(&**event.object(), EventType::Warning, "UnsupportedConfiguration", message);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_service_is_corrected_unless_it_is_another_dns_servers() {
        let service = |name: &str, target: i32, selector: tree::Value| -> Service {
            tree::from_value(tree::json!({"metadata": {"labels": {"kubernetes.io/name": name}},
                "spec": {"selector": selector, "ports": [{"port": 53, "targetPort": target}]}}))
            .unwrap()
        };
        let expected = service("CortenDNS", 53, tree::Value::Null);
        for (present, is_corrected) in [
            (expected.clone(), false),
            (service("CortenDNS", 41631, tree::Value::Null), true),
            (service("CoreDNS", 53, tree::Value::Null), true),
            (service("CoreDNS", 1053, tree::json!({"k8s-app": "kube-dns"})), false),
        ] {
            assert_eq!(reconcile(&present, &expected), is_corrected.then(|| expected.clone()), "{present:?}");
        }
    }
}
