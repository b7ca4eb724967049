//! The scheduler inside `up`: `--kube-scheduler-arg`.

use anyhow::Result;
use apimachinery::version::Release;

use super::{Flags, load};
use crate::component_args::{Component, Preset, SERVING};
use crate::flags::parsed::ParsedFlags;
use crate::flags::warnings::warn;

pub const COMPONENT: Component = Component { name: super::NAME, managed: &[SERVING] };

/// What the settings of `up` decide for this component.
#[derive(Clone, Debug)]
pub struct Options {
    /// The emulated version, unless an argument names another.
    pub release: Release,
    /// `--kube-scheduler-arg`.
    pub arguments: Vec<String>,
}

pub fn config(options: &Options) -> Result<scheduler::Config> {
    // The kubeconfig is required, but not read.
    let presets = [
        Preset::new("emulated-version", options.release),
        Preset::new("kubeconfig", "none"),
        Preset::new("leader-elect", false),
    ];
    let mut flags = COMPONENT.parse::<Flags>(&presets, &options.arguments)?.0;
    flags.common.absent.warn_of_ignored();
    flags.absent.warn_of_ignored();
    let mut config = scheduler::Config { gates: flags.features.gates()?, ..Default::default() };
    if let Some(path) = &flags.config {
        if load(path, &mut config, &mut flags.leadership, &ParsedFlags::default())?.is_some() {
            warn("clientConnection.kubeconfig has no effect: the scheduler shares the API server's process");
        }
        if flags.leadership.leader_elect {
            warn("leaderElection has no effect: Corten sets up the election among its servers");
        }
    }
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::component_args::tests::assert_no_flag_is_ignored;

    fn options() -> Options {
        Options { release: Release::BINARY, arguments: Vec::new() }
    }

    #[test]
    fn no_flag_is_ignored() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n\
                    profiles: [{schedulerName: mine}]\n";
        std::fs::write(&file, text).unwrap();
        let samples = [
            &format!("config={}", file.path().display()),
            "feature-gates=VolumeLimitScaling=false",
            "emulated-version=1.36",
            "min-compatibility-version=1.35",
            "bind-address=0.0.0.0",
        ];
        assert_no_flag_is_ignored::<Flags>(&COMPONENT, &samples, |arguments| {
            let mut options = options();
            options.arguments = arguments;
            // The machine's metrics ports read it.
            let address = crate::component_args::last_value(&options.arguments, "bind-address");
            Ok(format!("{:?} {address:?}", config(&options)?))
        });
    }
}
