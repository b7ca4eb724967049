//! Builds and runs the selected controllers.

use std::sync::Arc;

use apimachinery::clock::{Clock, Entropy};
use client::{Client, SharedInformers};
use tasks::Tasks;

use crate::context::Context;
use crate::registry::{Entry, choose};
use crate::{Config, ConfigError, Metrics, nodeipam};

/// Creates a client that acts as a service account in kube-system.
type Identities = Box<dyn Fn(&'static str) -> Client + Send>;

/// Controllers ready to run.
pub struct Controllers {
    context: Context,
    chosen: Vec<&'static Entry>,
    identities: Option<Identities>,
}

impl Controllers {
    /// Validates the configuration, without contacting the API server. Queue metrics go to the client's
    /// registry.
    pub fn build(
        config: Config,
        client: Client,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Controllers, ConfigError> {
        let mut chosen = choose(&config.controllers)?;
        chosen.retain(|entry| entry.is_enabled(&config));
        if chosen.iter().any(|entry| entry.alias == "csrsigning") {
            config.signers.check().map_err(ConfigError)?;
        }
        if !config.cluster_cidr.is_empty() {
            nodeipam::Pools::parse(&config.cluster_cidr, config.node_cidr_mask_sizes).map_err(ConfigError)?;
        }
        let context = Context {
            informers: SharedInformers::new(client.clone(), entropy.clone()),
            queues: client.metrics().cloned(),
            metrics: client.metrics().map_or_else(Metrics::default, |_| Metrics::counting()),
            client,
            clock,
            entropy,
            config: Arc::new(config),
            tasks: Tasks::default(),
        };
        Ok(Controllers { context, chosen, identities: None })
    }

    /// Gives every controller its own identity, like upstream's `--use-service-account-credentials`.
    ///
    /// `make` receives the name of the controller's service account in kube-system and returns a client with
    /// that identity. The names are upstream's, such as `deployment-controller`, and several controllers may
    /// share one. The shared informers keep using the client that was passed to [`Controllers::build`].
    pub fn with_identities(mut self, make: impl Fn(&'static str) -> Client + Send + 'static) -> Controllers {
        self.identities = Some(Box::new(make));
        self
    }

    /// The controllers' metrics. They are disabled unless the client has metrics.
    pub fn metrics(&self) -> Metrics {
        self.context.metrics.clone()
    }

    /// Runs until shutdown, then waits for all tasks to finish.
    pub async fn run(self, tasks: Tasks) {
        let tasks = tasks.independent().until(tasks.shutdown().clone());
        for entry in &self.chosen {
            let client = match &self.identities {
                Some(make) if !entry.account.is_empty() => make(entry.account),
                _ => self.context.client.clone(),
            };
            let (informers, tasks) = (self.context.informers.scoped(), tasks.named(entry.name));
            (entry.start)(&Context { client, informers, tasks, ..self.context.clone() });
        }
        self.context.informers.start(&tasks);
        tasks.shutdown().cancelled().await;
        tasks.wait().await;
    }
}
