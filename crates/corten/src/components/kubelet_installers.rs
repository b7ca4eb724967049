//! Flags that installers give the kubelet beside its file.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::core::v1::Taint;
use apimachinery::names;
use clap::Args;
use kinds::core::pod::TAINT_EFFECTS;
use kubelet::Config;

use super::absent::{Absent, OfKubelet};
use super::duration;

#[derive(Args)]
pub struct InstallerFlags {
    /// What the machine is called where it was made
    #[arg(long, value_name = "ID")]
    provider_id: Option<String>,
    /// Taints of the node when it is made
    #[arg(long, value_name = "KEY=VALUE:EFFECT")]
    register_with_taints: Option<String>,
    /// The resolv.conf that pods inherit from; empty for none [default: /etc/resolv.conf]
    #[arg(long, value_name = "FILE")]
    resolv_conf: Option<String>,
    /// How long a call to the container runtime may take, but for pulls and streams [default: 2m]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    runtime_request_timeout: Option<Duration>,
    #[command(flatten)]
    absent: Absent<OfKubelet>,
}

impl InstallerFlags {
    pub fn apply(&self, config: &mut Config) -> Result<()> {
        if let Some(id) = &self.provider_id {
            config.provider_id.clone_from(id);
        }
        if let Some(list) = &self.register_with_taints {
            config.register_with_taints =
                list.split(',').filter(|text| !text.is_empty()).map(taint).collect::<Result<_>>()?;
        }
        if let Some(file) = &self.resolv_conf {
            config.resolver_config.clone_from(file);
        }
        if let Some(timeout) = self.runtime_request_timeout.filter(|timeout| !timeout.is_zero()) {
            config.runtime_request_timeout = timeout;
        }
        self.absent.note();
        Ok(())
    }
}

fn taint(text: &str) -> Result<Taint> {
    let wanted = || format!("--register-with-taints {text:?}: KEY=VALUE:EFFECT is wanted");
    let (pair, effect) = text.split_once(':').with_context(wanted)?;
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    if !TAINT_EFFECTS.contains(&effect) {
        bail!("{}", wanted());
    }
    // The API server would refuse the node, again and again.
    let faults = [names::is_qualified_name(key), names::is_label_value(value)].concat();
    if !faults.is_empty() {
        bail!("--register-with-taints {text:?}: {}", faults.join("; "));
    }
    Ok(Taint {
        key: key.to_owned(),
        value: (!value.is_empty()).then(|| value.to_owned()),
        effect: effect.to_owned(),
        ..Taint::default()
    })
}
