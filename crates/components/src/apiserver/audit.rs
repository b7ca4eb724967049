//! The `--audit-*` flags of the API server: a policy, a file and a webhook.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use apiserver::audit::{AuditLog, Auditor, Batches, Mode, Policy, Rotation, Sink, deliver};
use apiserver::connection::EgressRoute;
use apiserver::remote::Endpoint;
use clap::Args;
use process::text::read;
use settings::flag_values::duration;
use tasks::{Finished, Tasks};

use crate::flags::warnings::warn;

const VERSION: &str = "audit.k8s.io/v1";

#[derive(Args, Debug)]
pub struct AuditFlags {
    /// The audit policy: which requests are recorded, and at what level; without it, none are
    #[arg(long, value_name = "FILE")]
    audit_policy_file: Option<PathBuf>,
    /// The audit log file, with one event per line; - for standard output
    #[arg(long, value_name = "FILE")]
    audit_log_path: Option<PathBuf>,
    /// Delete rotated audit logs after this many days; 0 for never
    #[arg(long, value_name = "DAYS", default_value_t = 366)]
    audit_log_maxage: u32,
    /// The number of rotated audit logs to keep; 0 keeps all
    #[arg(long, value_name = "N", default_value_t = 100)]
    audit_log_maxbackup: usize,
    /// Rotate the audit log at this size in megabytes; 0 for never
    #[arg(long, value_name = "MB", default_value_t = 100)]
    audit_log_maxsize: u64,
    /// Compress rotated audit logs with gzip
    #[arg(long, value_name = "BOOL", default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    audit_log_compress: bool,
    /// The format of the audit log
    #[arg(long, value_name = "FORMAT", default_value = "json", value_parser = ["json"])]
    audit_log_format: String,
    /// The API version of the events in the audit log
    #[arg(long, value_name = "VERSION", default_value = VERSION, value_parser = [VERSION])]
    audit_log_version: String,
    /// Whether requests wait for their events to be written: batch, blocking or blocking-strict
    #[arg(long, value_name = "MODE", default_value = "blocking", value_parser = mode)]
    audit_log_mode: Mode,
    /// The number of events buffered for the audit log
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    audit_log_batch_buffer_size: usize,
    /// The kubeconfig of the audit webhook
    #[arg(long, value_name = "FILE")]
    audit_webhook_config_file: Option<PathBuf>,
    /// The API version of the events sent to the webhook
    #[arg(long, value_name = "VERSION", default_value = VERSION, value_parser = [VERSION])]
    audit_webhook_version: String,
    /// Whether requests wait for their events to be delivered: batch, blocking or blocking-strict
    #[arg(long, value_name = "MODE", default_value = "batch", value_parser = mode)]
    audit_webhook_mode: Mode,
    /// The number of events buffered for the audit webhook
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    audit_webhook_batch_buffer_size: usize,
    /// The maximum number of events in a batch
    #[arg(long, value_name = "N", default_value_t = Batches::default().size)]
    audit_webhook_batch_max_size: usize,
    /// How long to wait before sending a batch that is not full
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    audit_webhook_batch_max_wait: Duration,
    /// The delay before the first retry of a failed delivery. It grows by half each time, for five attempts
    /// in all
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    audit_webhook_initial_backoff: Duration,
}

fn mode(text: &str) -> Result<Mode> {
    match text {
        "batch" => Ok(Mode::Batch),
        "blocking" => Ok(Mode::Blocking),
        "blocking-strict" => Ok(Mode::BlockingStrict),
        _ => bail!("expected batch, blocking or blocking-strict"),
    }
}

/// Validates a buffer size. In batch mode requests do not wait, so events that do not fit are dropped.
fn room(backend: &str, mode: Mode, size: usize) -> Result<usize> {
    if mode == Mode::Batch && size == 0 {
        bail!("--audit-{backend}-batch-buffer-size must be a positive number");
    }
    Ok(size)
}

impl AuditFlags {
    fn rotation(&self) -> Rotation {
        Rotation {
            bytes: self.audit_log_maxsize.saturating_mul(1 << 20),
            files: self.audit_log_maxbackup,
            days: self.audit_log_maxage,
            compress: self.audit_log_compress,
        }
    }

    /// The policy, if there is one. Warns about a policy without a backend, and a backend without a policy.
    fn policy(&self) -> Result<Option<Policy>> {
        let has_backend = self.audit_log_path.is_some() || self.audit_webhook_config_file.is_some();
        let Some(file) = &self.audit_policy_file else {
            if has_backend {
                warn("without --audit-policy-file no events are recorded");
            }
            return Ok(None);
        };
        if !has_backend {
            warn("without --audit-log-path or --audit-webhook-config-file no events are recorded");
        }
        let policy = Policy::parse(&read(file)?).map_err(anyhow::Error::msg);
        policy.map(Some).with_context(|| format!("--audit-policy-file {}", file.display()))
    }

    fn webhook(&self, way: &EgressRoute) -> Result<Option<Endpoint>> {
        let Some(path) = &self.audit_webhook_config_file else { return Ok(None) };
        if self.audit_webhook_batch_max_size == 0 {
            bail!("--audit-webhook-batch-max-size must be a positive number");
        }
        room("webhook", self.audit_webhook_mode, self.audit_webhook_batch_buffer_size)?;
        Endpoint::from_kubeconfig(path, way).map(Some).context("--audit-webhook-config-file")
    }

    /// Finds the errors that [`AuditFlags::start`] would return, without creating the log.
    pub fn check(&self, way: &EgressRoute) -> Result<()> {
        if self.policy()?.is_none() {
            return Ok(());
        }
        if let Some(path) = &self.audit_log_path {
            room("log", self.audit_log_mode, self.audit_log_batch_buffer_size)?;
            if path.is_dir() || path.ancestors().skip(1).any(|parent| parent.is_file()) {
                bail!("--audit-log-path {}: no file can be created there", path.display());
            }
        }
        self.webhook(way).map(drop)
    }

    /// Starts the auditor, if there is a policy and a backend.
    pub fn start(&self, way: &EgressRoute, tasks: &Tasks) -> Result<Option<Arc<Auditor>>> {
        let Some(policy) = self.policy()? else { return Ok(None) };
        // The backends outlast the server's last request, and end with the auditor.
        let (mut sinks, tasks) = (Vec::new(), tasks.independent());
        if let Some(path) = &self.audit_log_path {
            let log = AuditLog::open(path, self.rotation())
                .with_context(|| format!("--audit-log-path {}", path.display()))?;
            let size = room("log", self.audit_log_mode, self.audit_log_batch_buffer_size)?;
            let (sink, entries) = Sink::new("log", self.audit_log_mode, size);
            let write = move || {
                log.run(entries, &*process::world::World::real().clock);
                Finished
            };
            tasks.thread("audit-log", write).context("starting the audit log's thread")?;
            sinks.push(sink);
        }
        if let Some(endpoint) = self.webhook(way)? {
            let batches =
                Batches { size: self.audit_webhook_batch_max_size, wait: self.audit_webhook_batch_max_wait };
            let (sink, entries) =
                Sink::new("webhook", self.audit_webhook_mode, self.audit_webhook_batch_buffer_size);
            tasks.job(
                "audit-webhook",
                deliver(endpoint.retrying_after(self.audit_webhook_initial_backoff), entries, batches),
            );
            sinks.push(sink);
        }
        Ok((!sinks.is_empty()).then(|| Auditor::new(policy, sinks)))
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};

    use super::*;

    #[test]
    fn the_log_rotates_by_default() {
        let rotation = |words: &[&str]| {
            let command = AuditFlags::augment_args(Command::new("x")).no_binary_name(true);
            let flags = AuditFlags::from_arg_matches(&command.get_matches_from(words)).unwrap();
            let Rotation { bytes, files, days, compress } = flags.rotation();
            (bytes, files, days, compress)
        };
        assert_eq!(rotation(&[]), (100 << 20, 100, 366, false));
        assert_eq!(rotation(&["--audit-log-maxsize=0", "--audit-log-compress"]), (0, 100, 366, true));
        // 2^44 + 1 megabytes must not wrap around to one megabyte.
        assert_eq!(rotation(&["--audit-log-maxsize=17592186044417"]).0, u64::MAX);
    }

    #[test]
    fn batches_need_room() {
        assert!(room("log", Mode::Batch, 0).is_err());
        assert!(room("log", Mode::Batch, 1).is_ok() && room("log", Mode::Blocking, 0).is_ok());
    }
}
