//! Follows Gateway API's objects. Each kind is watched only while its CRD exists.

use api::core::v1::ConfigMap;
use client::{Gvr, Informer, Key, Kind as _, ListParams};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use tasks::Tasks;
use tokio_util::sync::DropGuard;

use super::observer::Watcher;
use crate::translate::gateway::objects::{
    CA_KEY, CLASS, ClassSpec, GATEWAY, GRANT, GROUP, GRPC_ROUTE, GatewaySpec, GrantSpec, HTTP_ROUTE, Kind,
    MetadataOnly, Object, Objects, RouteSpec, TCP_ROUTE, TLS_POLICY, TLS_ROUTE, TlsPolicySpec, UDP_ROUTE,
    VERSIONS,
};

/// An informer that runs until this is dropped.
type Running<S> = Option<(Informer<Object<S>>, DropGuard)>;
type Shared<'a> = (&'a Watcher, &'a Tasks, &'a Informer<MetadataOnly>);

/// What is cached of a CRD.
#[derive(Default, Deserialize)]
#[serde(default)]
struct CrdSpec {
    versions: Vec<CrdVersion>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct CrdVersion {
    name: String,
    served: bool,
}

/// Follows a kind in the best version that its CRD serves.
#[derive(Default)]
struct VersionedInformer<S: Default + DeserializeOwned + Send + Sync + 'static> {
    crd: Running<CrdSpec>,
    objects: Running<S>,
}

impl<S: Default + DeserializeOwned + Send + Sync + 'static> VersionedInformer<S> {
    /// `None` while an informer has not synced.
    fn list(&mut self, kind: Kind, shared: Shared<'_>) -> Option<Vec<(Kind, Arc<Object<S>>)>> {
        let one = ListParams::fields(format!("metadata.name={}", crd_name(kind)));
        let crds = list_selected(&mut self.crd, kind, (crds_gvr(), one), shared)?;
        let versions = || crds.iter().flat_map(|crd| &crd.spec.versions);
        let is_served = |name: &&str| versions().any(|it| it.name == *name && it.served);
        // A BackendTLSPolicy of v1alpha2 has other fields.
        let is_readable = |name: &&str| !kind.is(TLS_POLICY) || *name != "v1alpha2";
        let Some(version) = VERSIONS.into_iter().filter(is_readable).find(is_served) else {
            self.objects = None;
            return Some(Vec::new());
        };
        let kind = Kind { version, ..kind };
        Some(list(&mut self.objects, kind, shared)?.into_iter().map(|object| (kind, object)).collect())
    }
}

pub struct GatewayInformers {
    watcher: Watcher,
    tasks: Tasks,
    crds: Informer<MetadataOnly>,
    classes: Running<ClassSpec>,
    gateways: Running<GatewaySpec>,
    http_routes: Running<RouteSpec>,
    grpc_routes: Running<RouteSpec>,
    grants: Running<GrantSpec>,
    stream_routes: [(Kind, VersionedInformer<RouteSpec>); 3],
    tls_policies: VersionedInformer<TlsPolicySpec>,
    /// For the CAs of BackendTLSPolicies. It runs from the first reference to one on.
    config_maps: Option<Informer<ConfigMap>>,
    /// For `allowedRoutes`. It runs from the first Gateway on.
    namespaces: Option<Informer<MetadataOnly>>,
}

/// The objects of a kind; `None` while its informer has not synced.
fn list<S: Default + DeserializeOwned + Send + Sync + 'static>(
    running: &mut Running<S>,
    kind: Kind,
    shared: Shared<'_>,
) -> Option<Vec<Arc<Object<S>>>> {
    list_selected(running, kind, (kind.gvr(), ListParams::default()), shared)
}

/// Like [`list`], for any objects that are needed while the CRD of `kind` exists.
fn list_selected<S: Default + DeserializeOwned + Send + Sync + 'static>(
    running: &mut Running<S>,
    kind: Kind,
    (gvr, selection): (Gvr, ListParams),
    (watcher, tasks, crds): Shared<'_>,
) -> Option<Vec<Arc<Object<S>>>> {
    if crds.store().get("", &crd_name(kind)).is_none() {
        *running = None;
        return Some(Vec::new());
    }
    running.take_if(|(informer, _)| *informer.gvr() != gvr);
    let (informer, _) = running.get_or_insert_with(|| {
        let (client, entropy, (tasks, guard)) =
            (watcher.client.clone(), watcher.entropy.clone(), tasks.scoped());
        let informer = Informer::compact(client, gvr, selection, |_| {}, entropy);
        (watcher.start(informer, &tasks, |dirty, _| dirty.gateways = true), guard)
    });
    informer.has_synced().then(|| informer.store().list())
}

fn crd_name(kind: Kind) -> String {
    format!("{}.{GROUP}", kind.plural)
}

fn crds_gvr() -> Gvr {
    Gvr::new("apiextensions.k8s.io", "v1", "customresourcedefinitions")
}

fn metadata(watcher: &Watcher, gvr: Gvr) -> Informer<MetadataOnly> {
    Informer::metadata(watcher.client.clone(), gvr, "", ListParams::default(), watcher.entropy.clone())
}

/// Follows all ConfigMaps, and caches nothing of them but CAs.
fn ca_bundles(watcher: &Watcher, tasks: &Tasks) -> Informer<ConfigMap> {
    let trim = |map: &mut ConfigMap| {
        (map.metadata.annotations, map.metadata.labels, map.binary_data) = (None, None, None);
        map.data.iter_mut().for_each(|data| data.retain(|key, _| key == CA_KEY));
    };
    let (client, entropy) = (watcher.client.clone(), watcher.entropy.clone());
    let informer = Informer::compact(client, ConfigMap::gvr(), ListParams::default(), trim, entropy);
    watcher.start(informer, tasks, |dirty, map| {
        dirty.gateways |= map.data.as_ref().is_some_and(|data| !data.is_empty());
    })
}

impl GatewayInformers {
    pub fn start(watcher: Watcher, tasks: &Tasks) -> GatewayInformers {
        let crds = metadata(&watcher, crds_gvr());
        GatewayInformers {
            crds: watcher
                .start(crds, tasks, |dirty, crd| dirty.gateways |= crd.metadata.name.ends_with(GROUP)),
            watcher,
            tasks: tasks.clone(),
            classes: None,
            gateways: None,
            http_routes: None,
            grpc_routes: None,
            grants: None,
            stream_routes: [TLS_ROUTE, TCP_ROUTE, UDP_ROUTE].map(|kind| (kind, VersionedInformer::default())),
            tls_policies: VersionedInformer::default(),
            config_maps: None,
            namespaces: None,
        }
    }

    /// Starts and stops informers as the CRDs require. `None` until all have synced.
    pub fn objects(&mut self) -> Option<Objects> {
        self.crds.has_synced().then_some(())?;
        let shared = (&self.watcher, &self.tasks, &self.crds);
        let (classes, gateways) =
            (list(&mut self.classes, CLASS, shared), list(&mut self.gateways, GATEWAY, shared));
        let http = list(&mut self.http_routes, HTTP_ROUTE, shared);
        let grpc = list(&mut self.grpc_routes, GRPC_ROUTE, shared);
        let streams = self.stream_routes.each_mut().map(|(kind, informer)| informer.list(*kind, shared));
        let grants = list(&mut self.grants, GRANT, shared)?;
        let (gateways, mut namespaces) = (gateways?, Vec::new());
        if !gateways.is_empty() {
            let informer = self.namespaces.get_or_insert_with(|| {
                let informer = metadata(&self.watcher, Gvr::new("", "v1", "namespaces"));
                self.watcher.start(informer, &self.tasks, |dirty, _| dirty.gateways = true)
            });
            namespaces = informer.has_synced().then(|| informer.store().list())?;
        }
        let routes = [(HTTP_ROUTE, http?), (GRPC_ROUTE, grpc?)].into_iter();
        let routes = routes.flat_map(|(kind, all)| all.into_iter().map(move |route| (kind, route))).collect();
        let mut objects =
            Objects { classes: classes?, gateways, routes, grants, namespaces, ..Objects::default() };
        for routes in streams {
            objects.routes.extend(routes?);
        }
        self.add_tls_policies(&mut objects)?;
        Some(objects)
    }

    /// `None` until the policies and their CAs are known, because a route must not be served without them.
    fn add_tls_policies(&mut self, objects: &mut Objects) -> Option<()> {
        let shared = (&self.watcher, &self.tasks, &self.crds);
        for (kind, policy) in self.tls_policies.list(TLS_POLICY, shared)? {
            for reference in &policy.spec.validation.ca_certificate_refs {
                let maps = self.config_maps.get_or_insert_with(|| ca_bundles(&self.watcher, &self.tasks));
                let key = Key::new(&policy.metadata.namespace, &reference.name);
                let map = maps.has_synced().then(|| maps.store().get_key(&key))?;
                objects.config_maps.extend(map.map(|map| (key, map)));
            }
            objects.tls_policies.push((kind, policy));
        }
        Some(())
    }

    /// Whether GatewayClasses are served, and none has this name.
    pub fn lacks_class(&self, name: &str) -> bool {
        self.classes
            .as_ref()
            .is_some_and(|(classes, _)| classes.has_synced() && classes.store().get("", name).is_none())
    }
}
