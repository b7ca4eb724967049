//! Renders the metrics of a component's API client.

use prometheus_client::registry::Registry;

/// The `host` label of a client whose server is in this process.
pub const IN_PROCESS: &str = "in-process";

/// The families that `register` adds, in Prometheus' text format.
pub fn render(register: impl FnOnce(&mut Registry)) -> String {
    let (mut registry, mut text) = (Registry::default(), String::new());
    register(&mut registry);
    // Writing to a string cannot fail.
    let _ = prometheus_client::encoding::text::encode(&mut text, &registry);
    exposition::from_open_metrics(&text)
}

/// `rest_client_*`.
pub fn requests(metrics: &client::Metrics) -> String {
    exposition::filter_families(&render(|all| metrics.register(all)), |name| name.starts_with("rest_client_"))
}

/// `workqueue_*`.
pub fn queues(metrics: &client::Metrics) -> String {
    metrics.refresh();
    exposition::filter_families(&render(|all| metrics.register(all)), |name| name.starts_with("workqueue_"))
}

/// The host and port of a server's URL.
pub fn host_of(server: &str) -> &str {
    server.split("://").nth(1).unwrap_or(server).split('/').next().unwrap_or_default()
}
