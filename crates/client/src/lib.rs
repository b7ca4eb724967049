//! The Kubernetes API client, the counterpart of client-go: REST over a [`Transport`], informers, the work
//! queue, events and leader election.
//!
//! Start at [`Client`] (single requests) and [`Informer`] (keeps a [`Store`] of one kind up to date, and
//! calls handlers in order). [`SharedInformers`] provides one informer per kind. A controller puts keys into
//! a [`WorkQueue`]. There are two transports: [`HttpTransport`], and the API server's in-process transport
//! (`ApiServer::client`), which passes a typed identity through the whole request chain, never a header.
//!
//! This crate has no per-kind logic, no discovery cache and no protobuf support.
//!
//! The core of a controller. The transport here stands in for an API server with one ConfigMap. For a real
//! one, pass [`Access::from_kubeconfig`] to [`HttpTransport::new`].
//!
//! ```
//! use std::sync::Arc;
//!
//! use api::core::v1::ConfigMap;
//! use bytes::Bytes;
//! use client::{Body, Client, Key, SharedInformers, Transport, TransportError, WorkQueue, key_of};
//! use futures::future::{self, BoxFuture, FutureExt as _};
//! use http::{Request, Response};
//! use tasks::Tasks;
//!
//! struct OneConfigMap;
//!
//! impl Transport for OneConfigMap {
//!     fn send(&self, request: Request<Bytes>) -> BoxFuture<'static, Result<Response<Body>, TransportError>> {
//!         let object = tree::json!({
//!             "metadata": {"namespace": "shop", "name": "theme", "resourceVersion": "7"},
//!             "data": {"color": "green"},
//!         });
//!         let (status, body) = match request.uri().to_string() {
//!             uri if uri.contains("/shop/configmaps/theme") => (200, object),
//!             // It has no streaming lists, and nothing ever changes.
//!             uri if uri.contains("sendInitialEvents") => (400, tree::json!({"kind": "Status", "code": 400})),
//!             uri if uri.contains("watch=true") => return future::pending().boxed(),
//!             _ => (200, tree::json!({"metadata": {"resourceVersion": "7"}, "items": [object]})),
//!         };
//!         let response = Response::builder().status(status).body(client::full_body(body.to_string()));
//!         future::ok(response.unwrap()).boxed()
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> client::Result<()> {
//! let client = Client::new(Arc::new(OneConfigMap), "example");
//! let theme: ConfigMap = client.get("shop", "theme").await?;
//! assert_eq!(theme.data.as_ref().unwrap()["color"], "green");
//!
//! let informers = SharedInformers::new(client, Arc::new(linux::time::SystemEntropy::new()));
//! let (config_maps, queue) = (informers.get::<ConfigMap>(), WorkQueue::<Key>::new());
//! let keys = queue.clone();
//! config_maps.add_handler(move |event| keys.add(key_of(&**event.object())));
//! let tasks = Tasks::default();
//! informers.start(&tasks);
//!
//! let key = queue.get().await.unwrap();
//! assert_eq!(config_maps.store().get_key(&key).unwrap().data, theme.data);
//! queue.done(&key);
//! tasks.shutdown().cancel();
//! # Ok(())
//! # }
//! ```

mod call;
mod client;
mod discovery;
mod dynamic;
mod error;
mod informer;
mod kubeconfig;
mod leader;
mod metrics;
mod object;
mod plugin;
mod progress;
mod queue;
mod recorder;
mod reflector;
mod request;
pub mod selection;
mod shared_informers;
mod store;
mod transport;
mod watch;

pub use apimachinery::clock::Backoff;
pub use client::{Client, DiscardResponse, List, retry_after};
pub use discovery::{ApiResource, DiscoveryResult};
pub use dynamic::Dynamic;
pub use error::Error;
pub use informer::{Event, Informer};
pub use kubeconfig::{Access, KubeconfigError, Secret};
pub use leader::{LeaderConfig, LeaderElector};
pub use metrics::Metrics;
pub use object::{Gvr, Key, Kind, Object, PartialObject, key_of, reference};
pub use plugin::{ExecCredentials, Plugin};
pub use progress::Receipt;
pub use queue::WorkQueue;
pub use recorder::{EventType, EventWriter, Recorder};
pub use request::{ListParams, Patch, background, foreground, orphan, with_grace, with_uid};
pub use selection::{ByLabels, BySelector, service_selector};
pub use shared_informers::SharedInformers;
pub use store::{Store, objects_read};
pub use transport::{
    Body, BoxError, Dial, HttpTransport, Transport, TransportError, Wire, empty_body, full_body,
};
pub use watch::{WatchEvent, WatchStream};

/// The result of most calls.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Turns "not found" into `None`.
pub fn optional<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}
