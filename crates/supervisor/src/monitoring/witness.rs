//! The metrics port of a witness. Without a target for each member, etcd's alerts miscount the majority.
//!
//! A witness has no API client, and so cannot tell who may read metrics. It serves only what etcd's public health
//! check tells too. The servers ask for the port through a key in the store.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Result;
use component_base::endpoints::{self, Reply, Scheme, Service};
use controllers::built_in_components::Component;
use etcd::{KeyRange, Store, Watch};
use exposition::Samples;
use settings::problems::Problems;
use settings::{Directory, Settings};
use tasks::Tasks;
use tokio::time::sleep;

use super::{RETRY, check_path, report};

/// It exists while an EndpointSlice lists the port of a witness, and has no value.
pub const WANTED_KEY: &str = "/corten/v1/witness-metrics";

/// What a member without a Node shows to any client.
pub fn health(store: &Store) -> Reply {
    let mut page = "# Without authentication, this port has only the member's health.\n".to_owned();
    Samples::gauge(&mut page, "etcd_server_has_leader", "Whether this member has a leader.")
        .sample(&[], u8::from(store.status().leader != 0));
    Reply::metrics(page)
}

pub fn start(directory: &Directory, settings: &Settings, store: &Store, tasks: &Tasks) -> Result<()> {
    let pki = directory.pki();
    let scheme = Scheme::Either(endpoints::tls_of_files(pki.join("peer.crt"), pki.join("peer.key"))?);
    let address = SocketAddr::new(settings.advertise_address, Component::Etcd.port());
    let (store, problems) = (store.clone(), Problems::of(directory));
    tasks.restarting("metrics-ports", move |_| {
        let (store, scheme, problems) = (store.clone(), scheme.clone(), problems.clone());
        keep_port(store, address, scheme, problems)
    });
    Ok(())
}

/// Never returns.
async fn keep_port(store: Store, address: SocketAddr, scheme: Scheme, problems: Problems) {
    loop {
        until_wanted(&store, true).await;
        tokio::select! {
            () = serve(&store, address, scheme.clone(), &problems) => {}
            () = until_wanted(&store, false) => report(&problems, &[]),
        }
    }
}

async fn until_wanted(store: &Store, expected: bool) {
    loop {
        let mut changes = store.watch(Watch::new(KeyRange::key(WANTED_KEY.to_owned())));
        if store.get(WANTED_KEY.as_bytes()).is_some() == expected {
            return;
        }
        // A watch fails when a snapshot replaces the member's data.
        if !matches!(changes.next().await, Some(Ok(_))) {
            sleep(RETRY).await;
        }
    }
}

async fn serve(store: &Store, address: SocketAddr, scheme: Scheme, problems: &Problems) {
    let mut is_reported = false;
    let listener = loop {
        match linux::tcp::bind(address).await {
            Ok(listener) => break listener,
            Err(_) if is_reported => {}
            Err(error) => report(problems, &[format!("listening on {address}: {error}")]),
        }
        is_reported = true;
        sleep(RETRY).await;
    };
    report(problems, &[]);
    let store = store.clone();
    let service: Service = Arc::new(move |request, _| {
        Box::pin(std::future::ready(check_path(&request).map_or_else(Reply::error, |()| health(&store))))
    });
    endpoints::serve(listener, scheme, service).await;
}
