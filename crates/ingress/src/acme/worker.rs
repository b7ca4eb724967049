//! Keeps one Secret's certificate current: observes, asks the plan, and acts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::core::v1::{ObjectReference, Secret};
use apimachinery::clock::Clock;
use client::{Client, EventType, Key, Recorder};
use instant_acme::CertificateIdentifier;

use super::Config;
use super::challenges::Challenges;
use super::order::Attempt;
use super::plan::{self, Content, CopyStep, MAX_CERTIFICATES};
use super::record::{CertificateCopy, Delivery, StoreError, StoredRecord, read_secret, write_secret};
use super::renewal_info::RenewalSchedule;
use super::transport::Transport;

/// The longest pause of any kind, since timers stand still while a machine is suspended.
pub const MAX_PAUSE: Duration = Duration::from_secs(6 * 3600);
/// The pause after a Secret has changed, so that a fight with another writer stays slow.
pub const CHANGE_DELAY: Duration = Duration::from_secs(1);

/// A Secret, and what all Ingresses together ask of it.
pub struct CertificateSpec {
    pub secret: Key,
    pub hosts: BTreeSet<String>,
    pub ingresses: Vec<ObjectReference>,
}

pub struct Worker {
    pub config: Config,
    pub client: Client,
    pub challenges: Arc<Challenges>,
    pub recorder: Recorder,
    pub clock: Arc<dyn Clock>,
}

impl Worker {
    pub fn now(&self) -> i64 {
        self.clock.now().as_second()
    }

    /// Takes one step, and returns when to look at the Secret again.
    pub async fn sync(
        &self,
        spec: &CertificateSpec,
        schedule: &mut RenewalSchedule,
    ) -> Result<Duration, StoreError> {
        let (name, server) = (spec.secret.to_string(), &self.config.server);
        let secret = read_secret(&self.client, &spec.secret).await?;
        let content = plan::inspect(secret.as_ref(), &spec.hosts, server, self.now());
        if matches!(content, Content::ForeignAndDue) {
            let message = format!(
                "the certificate in the Secret {} is due for renewal, and is left alone because Corten has \
                 not issued it; replace it, or delete the Secret to get one by ACME",
                spec.secret.name
            );
            self.report(spec, EventType::Warning, "CertificateNotRenewed", &message);
        }
        if matches!(content, Content::Foreign | Content::ForeignAndDue) {
            return Ok(MAX_PAUSE);
        }
        let mut stored = StoredRecord::read_or_new(&self.client, server, &spec.hosts, self.now()).await?;
        match plan::copy_step(&content, stored.record.copies.get(&name), self.now()) {
            Some(CopyStep::SaveCopy(copy)) => {
                stored.record.copies.insert(name, copy);
                return stored.save(&self.client).await.map(|()| Duration::ZERO);
            }
            Some(CopyStep::WriteSecret(copy)) => {
                return self.deliver(spec, secret.as_ref(), &copy).await.map(|()| CHANGE_DELAY);
            }
            None => {}
        }
        let (due, next_check, replaces) = match content {
            Content::Current(_, leaf) => {
                Box::pin(schedule.update(&leaf, &self.config, &self.clock)).await;
                (schedule.due, schedule.next_check, leaf.identifier)
            }
            _ => (0, i64::MAX, None),
        };
        let (time, now) = (plan::order_time(&stored.record, &name, due), self.now());
        if time <= now {
            return Box::pin(self.order(spec, &mut stored, replaces)).await.map(|()| Duration::ZERO);
        }
        if due <= now && stored.record.time_with_fewer_than(MAX_CERTIFICATES) > now {
            let cause = format!("{MAX_CERTIFICATES} were issued recently, which is Let's Encrypt's limit");
            self.report_pause(spec, &cause, &stored, time);
        }
        Ok(Duration::from_secs((time.min(next_check) - now).max(0).unsigned_abs()).min(MAX_PAUSE))
    }

    async fn deliver(
        &self,
        spec: &CertificateSpec,
        old: Option<&Secret>,
        copy: &CertificateCopy,
    ) -> Result<(), StoreError> {
        let new = plan::secret(&spec.secret, old, &copy.certificate, &self.config.server);
        write_secret(&self.client, &new).await?;
        let name = &spec.secret.name;
        if copy.delivery == Delivery::Pending {
            let message = format!("the Secret {name} has a certificate for {}", host_list(spec));
            self.report(spec, EventType::Normal, "CertificateIssued", &message);
        } else {
            let message = format!("the Secret {name} had lost its certificate, and has the same one again");
            self.report(spec, EventType::Warning, "CertificateRestored", &message);
        }
        Ok(())
    }

    /// Leaves the certificate, or else the pause, in the record.
    async fn order(
        &self,
        spec: &CertificateSpec,
        stored: &mut StoredRecord,
        replaces: Option<CertificateIdentifier<'static>>,
    ) -> Result<(), StoreError> {
        let transport = Transport::new(&self.config, self.clock.clone())
            .map_err(|error| StoreError::Other(error.to_string()))?;
        // Resuming an order that was only cut off costs nothing.
        if stored.record.order.is_none() || stored.record.not_before != 0 {
            stored.record.count_attempt(self.now());
            stored.save(&self.client).await?;
        }
        let (Worker { config, client, challenges, .. }, secret) = (self, &spec.secret.to_string());
        let attempt = Attempt {
            config,
            client,
            transport: &transport,
            challenges,
            stored,
            secret,
            replaces,
            now: self.now(),
        };
        match attempt.run().await {
            Ok((certificate, leaf)) => stored.record.add_certificate(secret, certificate, &leaf, self.now()),
            Err(error) => {
                stored.record.back_off(self.now(), transport.retry_after().unwrap_or(0));
                self.report_pause(spec, &error.to_string(), stored, stored.record.not_before);
            }
        }
        stored.save(&self.client).await
    }

    fn report_pause(&self, spec: &CertificateSpec, cause: &str, stored: &StoredRecord, until: i64) {
        let (pause, record) = (until - self.now(), stored.key());
        let cause = format!("{cause}; the next try is in {pause} s, or when you delete the Secret {record}");
        self.report_failure(spec, &cause);
    }

    pub fn report_failure(&self, spec: &CertificateSpec, cause: &str) {
        let message = format!("no certificate for {}: {cause}", host_list(spec));
        self.report(spec, EventType::Warning, "CertificateFailed", &message);
    }

    fn report(&self, spec: &CertificateSpec, kind: EventType, reason: &'static str, message: &str) {
        spec.ingresses
            .iter()
            .for_each(|ingress| self.recorder.record(ingress.clone(), kind, reason, message));
    }
}

fn host_list(spec: &CertificateSpec) -> String {
    Vec::from_iter(spec.hosts.iter().map(String::as_str)).join(", ")
}
