//! Follows Gateway API's objects. Each kind is watched only while its CRD exists.

use client::{Gvr, Informer, ListParams};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::observer::Watcher;
use crate::translate::gateway::objects::{
    CLASS, ClassSpec, GATEWAY, GRANT, GROUP, GRPC_ROUTE, GatewaySpec, GrantSpec, HTTP_ROUTE, Kind,
    MetadataOnly, Object, Objects, RouteSpec,
};

/// An informer that runs until this is dropped.
type Running<S> = Option<(Informer<Object<S>>, DropGuard)>;

pub struct GatewayInformers {
    watcher: Watcher,
    stop: CancellationToken,
    crds: Informer<MetadataOnly>,
    classes: Running<ClassSpec>,
    gateways: Running<GatewaySpec>,
    http_routes: Running<RouteSpec>,
    grpc_routes: Running<RouteSpec>,
    grants: Running<GrantSpec>,
    /// For `allowedRoutes`. It runs from the first Gateway on.
    namespaces: Option<Informer<MetadataOnly>>,
}

/// The objects of a kind; `None` while its informer has not synced.
fn list<S: Default + DeserializeOwned + Send + Sync + 'static>(
    running: &mut Running<S>,
    kind: Kind,
    (watcher, stop, crds): (&Watcher, &CancellationToken, &Informer<MetadataOnly>),
) -> Option<Vec<Arc<Object<S>>>> {
    if crds.store().get("", &format!("{}.{GROUP}", kind.plural)).is_none() {
        *running = None;
        return Some(Vec::new());
    }
    let (informer, _) = running.get_or_insert_with(|| {
        let (client, entropy, stop) = (watcher.client.clone(), watcher.entropy.clone(), stop.child_token());
        let informer = Informer::compact(client, kind.gvr(), ListParams::default(), |_| {}, entropy);
        (watcher.start(informer, &stop, |dirty, _| dirty.gateways = true), stop.drop_guard())
    });
    informer.has_synced().then(|| informer.store().list())
}

fn metadata(watcher: &Watcher, gvr: Gvr) -> Informer<MetadataOnly> {
    Informer::metadata(watcher.client.clone(), gvr, "", ListParams::default(), watcher.entropy.clone())
}

impl GatewayInformers {
    pub fn start(watcher: Watcher, stop: &CancellationToken) -> GatewayInformers {
        let crds = metadata(&watcher, Gvr::new("apiextensions.k8s.io", "v1", "customresourcedefinitions"));
        GatewayInformers {
            crds: watcher
                .start(crds, stop, |dirty, crd| dirty.gateways |= crd.metadata.name.ends_with(GROUP)),
            watcher,
            stop: stop.clone(),
            classes: None,
            gateways: None,
            http_routes: None,
            grpc_routes: None,
            grants: None,
            namespaces: None,
        }
    }

    /// Starts and stops informers as the CRDs require. `None` until all have synced.
    pub fn objects(&mut self) -> Option<Objects> {
        let shared = (&self.watcher, &self.stop, &self.crds);
        let (classes, gateways) =
            (list(&mut self.classes, CLASS, shared), list(&mut self.gateways, GATEWAY, shared));
        let http = list(&mut self.http_routes, HTTP_ROUTE, shared);
        let grpc = list(&mut self.grpc_routes, GRPC_ROUTE, shared);
        let grants = list(&mut self.grants, GRANT, shared)?;
        let (gateways, mut namespaces) = (gateways?, Vec::new());
        if !gateways.is_empty() {
            let informer = self.namespaces.get_or_insert_with(|| {
                let informer = metadata(&self.watcher, Gvr::new("", "v1", "namespaces"));
                self.watcher.start(informer, &self.stop, |dirty, _| dirty.gateways = true)
            });
            namespaces = informer.has_synced().then(|| informer.store().list())?;
        }
        let routes = [(HTTP_ROUTE, http?), (GRPC_ROUTE, grpc?)].into_iter();
        let routes = routes.flat_map(|(kind, all)| all.into_iter().map(move |route| (kind, route))).collect();
        Some(Objects { classes: classes?, gateways, routes, grants, namespaces })
    }

    /// Whether GatewayClasses are served, and none has this name.
    pub fn lacks_class(&self, name: &str) -> bool {
        self.classes
            .as_ref()
            .is_some_and(|(classes, _)| classes.has_synced() && classes.store().get("", name).is_none())
    }
}
