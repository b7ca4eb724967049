//! `--emulated-version` of the API server, the controller manager and the scheduler (KEP-4330).

use anyhow::{Result, ensure};
use api::feature_gates::Gates;
use apimachinery::version::Release;
use clap::Args;
use settings::flag_values::{parse_emulated_version, parse_release};

use super::feature_gates::FeatureGateFlags;

#[derive(Args, Clone, Debug)]
pub struct EmulationFlags {
    /// Have the API and the defaults of this version of Kubernetes, such as 1.36 [default: the program's]
    #[arg(long, value_name = "VERSION", value_parser = parse_emulated_version)]
    emulated_version: Option<Release>,
    #[arg(long, hide = true, value_parser = parse_release)]
    min_compatibility_version: Option<Release>,
    #[command(flatten)]
    features: FeatureGateFlags,
}

impl EmulationFlags {
    pub fn gates(&self) -> Result<Gates> {
        let release = self.emulated_version.unwrap_or(Release::BINARY);
        let compatible = release.previous();
        ensure!(
            self.min_compatibility_version.is_none_or(|given| given == compatible),
            "--min-compatibility-version: it can only be {compatible}, the version before the emulated one"
        );
        self.features.apply(Gates::emulating(release))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: EmulationFlags,
    }

    #[test]
    fn the_version_chooses_the_defaults_of_the_gates() {
        for (line, expected) in [
            ("", Ok((37, true))),
            ("--emulated-version=1.37 --min-compatibility-version=1.36", Ok((37, true))),
            ("--emulated-version=kube=v1.36 --min-compatibility-version=v1.35", Ok((36, false))),
            ("--emulated-version=1.36 --feature-gates=HPAScaleToZero=true", Ok((36, true))),
            ("--emulated-version=1.35", Err("give 1.36 or 1.37")),
            ("--emulated-version=wardle=1.36", Err("give 1.36 or 1.37")),
            ("--min-compatibility-version=1.35", Err("it can only be 1.36")),
        ] {
            let parsed = Line::try_parse_from(["it"].into_iter().chain(line.split_whitespace()));
            match (parsed.map_err(anyhow::Error::new).and_then(|line| line.flags.gates()), expected) {
                (Ok(gates), Ok(expected)) => {
                    assert_eq!((gates.release().minor, gates.enabled("HPAScaleToZero")), expected, "{line}");
                }
                (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{line}: {error}"),
                (got, _) => panic!("{line}: {got:?}"),
            }
        }
    }
}
