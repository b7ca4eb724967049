//! Lists the metrics endpoints of the machines that have no Node: witnesses, and servers with `disable-agent`. It
//! runs on every server, and writes nothing in a cluster without such a machine.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Result;
use api::core::v1::{Service, ServiceSpec};
use api::discovery::v1::EndpointSlice;
use api::meta::v1::ObjectMeta;
use client::{Informer, Object as _, SharedInformers};
use controllers::built_in_components::{
    ANNOTATION, Component, MachineEndpoints, NAMESPACE, NODELESS, nodeless_annotation, nodeless_endpoints,
};
use etcd::{KeyRange, Member, Put, Store};
use machine::configs::monitoring::MonitoringConfig;
use tasks::Tasks;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::witness::WANTED_KEY;
use super::{API_TIMEOUT, RETRY, plan};
use crate::control_plane::Admin;

struct Publisher {
    config: MonitoringConfig,
    name: String,
    admin: Admin,
    services: Informer<Service>,
    slices: Informer<EndpointSlice>,
    changed: Arc<Notify>,
}

pub fn start(
    config: &MonitoringConfig,
    name: &str,
    admin: &Admin,
    informers: &SharedInformers,
    tasks: &Tasks,
) {
    let (services, changed) = (informers.get::<Service>(), Arc::new(Notify::new()));
    let notify = changed.clone();
    services.add_handler(move |event| {
        if event.object().name() == NODELESS {
            notify.notify_one();
        }
    });
    let (config, name, admin) = (config.clone(), name.to_owned(), admin.clone());
    let publisher = Arc::new(Publisher { config, name, admin, services, slices: informers.get(), changed });
    tasks.restarting("metrics-endpoints", move |tasks| publisher.clone().run(tasks));
}

/// The endpoint of a member, if it is a witness.
fn of_witness(member: &Member) -> Option<SocketAddr> {
    let url = member.peer_urls.first().filter(|_| member.is_started() && member.client_urls.is_empty())?;
    let peer: SocketAddr = url.strip_prefix("https://")?.parse().ok()?;
    Some(SocketAddr::new(peer.ip(), Component::Etcd.port()))
}

/// Each server lists itself, and all list the witnesses. `members` is `None` with an external etcd, where a server
/// cannot tell which others remain.
fn desired(
    mut all: MachineEndpoints,
    (name, own): (&str, &[SocketAddr]),
    members: Option<&[Member]>,
) -> MachineEndpoints {
    all.retain(|(machine, _)| machine != name);
    if let Some(members) = members {
        let is_server =
            |name: &String| members.iter().any(|it| it.name == *name && !it.client_urls.is_empty());
        all.retain(|(machine, _)| is_server(machine));
        all.extend(members.iter().filter_map(|member| Some((member.name.clone(), of_witness(member)?))));
    }
    all.extend(own.iter().map(|endpoint| (name.to_owned(), *endpoint)));
    all
}

impl Publisher {
    /// Returns at shutdown.
    async fn run(self: Arc<Self>, tasks: Tasks) {
        while self.services.wait_for_sync(tasks.shutdown()).await
            && self.slices.wait_for_sync(tasks.shutdown()).await
        {
            let outcome =
                timeout(API_TIMEOUT, self.reconcile()).await.unwrap_or_else(|late| Err(late.into()));
            if let Err(error) = &outcome {
                tracing::debug!("listing the metrics endpoints of machines without a Node: {error:#}");
            }
            let pause = tasks::until_tick(&linux::time::SystemClock, RETRY);
            tokio::select! {
                () = self.changed.notified() => {}
                // The store does not announce a change of its members.
                () = sleep(pause), if outcome.is_err() || self.config.is_replicated => {}
            }
        }
    }

    async fn reconcile(&self) -> Result<()> {
        let Publisher { config, admin, .. } = self;
        let store = admin.metrics.store.get().map(|it| &it.store).filter(|_| config.is_replicated);
        if config.is_replicated && store.is_none() {
            return Ok(());
        }
        let members = store.map(Store::members).unwrap_or_default();
        let ip = config.node_ips.first().filter(|_| !config.is_node);
        let own =
            Vec::from_iter(config.components.iter().filter_map(|it| Some(SocketAddr::new(*ip?, it.port()))));
        let service = self.services.store().get(NAMESPACE, NODELESS);
        let listed = service.as_deref().map(nodeless_endpoints).unwrap_or_default();
        let known = config.components.contains(&Component::Etcd).then_some(&members[..]);
        let desired = desired(listed.clone(), (&self.name, &own), known);
        if desired != listed {
            self.publish(service.as_deref(), &desired).await?;
        }
        match store.filter(|_| *admin.leads.borrow()) {
            Some(store) => self.tell_witnesses(store, &members).await,
            None => Ok(()),
        }
    }

    /// The Service has no selector and no port, and so no endpoints of its own.
    async fn publish(&self, current: Option<&Service>, endpoints: &MachineEndpoints) -> Result<()> {
        let client = &self.admin.client;
        if endpoints.is_empty() {
            return Ok(client.delete::<Service>(NAMESPACE, NODELESS, &client::background()).await?);
        }
        let mut service = current.cloned().unwrap_or_else(|| Service {
            metadata: ObjectMeta {
                name: Some(NODELESS.into()),
                namespace: Some(NAMESPACE.into()),
                ..ObjectMeta::default()
            },
            spec: Some(ServiceSpec { cluster_ip: Some("None".into()), ..ServiceSpec::default() }),
            ..Service::default()
        });
        service
            .metadata
            .annotations
            .get_or_insert_default()
            .insert(ANNOTATION.into(), nodeless_annotation(endpoints));
        match current {
            Some(_) => client.update(&service).await?,
            None => client.create(&service).await?,
        };
        Ok(())
    }

    async fn tell_witnesses(&self, store: &Store, members: &[Member]) -> Result<()> {
        let node_ips = Vec::from_iter(members.iter().filter_map(of_witness).map(|endpoint| endpoint.ip()));
        let witnesses =
            MonitoringConfig { components: vec![Component::Etcd], node_ips, ..self.config.clone() };
        let is_wanted = !witnesses.node_ips.is_empty()
            && !plan::listed(&witnesses, None, &self.slices.store().list_namespace(NAMESPACE)).is_empty();
        match (is_wanted, store.get(WANTED_KEY.as_bytes()).is_some()) {
            (true, false) => drop(store.put(Put::new(WANTED_KEY.to_owned(), Vec::<u8>::new())).await?),
            (false, true) => drop(store.delete(KeyRange::key(WANTED_KEY.to_owned())).await?),
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_lists_itself_and_the_witnesses_and_forgets_former_members() {
        let member = |name: &str, host: &str, is_witness: bool| Member {
            name: name.into(),
            peer_urls: vec![format!("https://{host}:2380")],
            client_urls: Vec::from_iter((!is_witness).then(|| format!("https://{host}:6443"))),
            ..Member::default()
        };
        let members = [
            member("a", "192.0.2.1", false),
            member("b", "192.0.2.2", false),
            member("x", "[2001:db8::3]", true),
            member("", "192.0.2.4", true),
        ];
        let before = "a=192.0.2.9:2381,b=192.0.2.2:2381,gone=192.0.2.5:2381,x=192.0.2.6:2381,junk";
        let service: Service =
            tree::from_value(tree::json!({"metadata": {"annotations": {ANNOTATION: before}}})).unwrap();
        let own: [SocketAddr; 1] = ["192.0.2.1:10257".parse().unwrap()];
        for (own, members, expect) in [
            (&own[..], Some(&members[..]), "a=192.0.2.1:10257,b=192.0.2.2:2381,x=[2001:db8::3]:2381"),
            (&own[..0], Some(&members[..0]), ""),
            (&own[..0], None, "b=192.0.2.2:2381,gone=192.0.2.5:2381,x=192.0.2.6:2381"),
        ] {
            assert_eq!(
                nodeless_annotation(&desired(nodeless_endpoints(&service), ("a", own), members)),
                expect
            );
        }
    }
}
