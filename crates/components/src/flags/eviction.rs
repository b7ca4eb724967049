//! Applies the eviction flags to the kubelet's configuration.

use anyhow::{Context, Error, Result};
use kubelet::config::{Eviction, SignalValues};
use settings::eviction_flags::EvictionFlags;

/// Parses a list such as `a<1,b<2`, where `between` is `<`.
fn statements(text: &str, between: char) -> Result<SignalValues> {
    let mut out = SignalValues::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (signal, value) =
            part.split_once(between).with_context(|| format!("{part:?}: expected SIGNAL{between}VALUE"))?;
        out.insert(signal.trim().to_owned(), value.trim().to_owned());
    }
    Ok(out)
}

/// As in upstream's kubelet, `--eviction-hard` removes the hard thresholds that it omits.
pub fn apply(flags: &EvictionFlags, eviction: &mut Eviction) -> Result<()> {
    if flags.eviction_hard.is_some() {
        eviction.hard.clear();
    }
    merge_into(flags, eviction)
}

/// Like [`apply`], but keeps the hard thresholds that are omitted.
pub fn merge_into(flags: &EvictionFlags, eviction: &mut Eviction) -> Result<()> {
    if let Some(text) = &flags.eviction_hard {
        eviction.merge_hard(&statements(text, '<')?).map_err(Error::msg)?;
    }
    if let Some(text) = &flags.eviction_soft {
        eviction.set_soft(&statements(text, '<')?).map_err(Error::msg)?;
    }
    if let Some(text) = &flags.eviction_soft_grace_period {
        eviction.set_soft_grace(&statements(text, '=')?).map_err(Error::msg)?;
    }
    if let Some(text) = &flags.eviction_minimum_reclaim {
        eviction.set_minimum_reclaim(&statements(text, '=')?).map_err(Error::msg)?;
    }
    eviction.max_pod_grace = flags.eviction_max_pod_grace_period.map_or(eviction.max_pod_grace, i64::from);
    eviction.transition = flags.eviction_pressure_transition_period.unwrap_or(eviction.transition);
    eviction.check().map_err(Error::msg)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clap::Parser;
    use kubelet::config::{Signal, Threshold};

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: EvictionFlags,
    }

    fn parse(line: &str) -> Result<Eviction> {
        let mut eviction = Eviction::default();
        let words = std::iter::once("kubelet").chain(line.split_whitespace());
        apply(&Line::try_parse_from(words).expect("flags").flags, &mut eviction).map(|()| eviction)
    }

    #[test]
    fn flags_of_eviction() {
        assert_eq!(parse("").unwrap(), Eviction::default());
        assert!(parse("--eviction-hard=").expect("none").hard.is_empty());
        let got = parse(
            "--eviction-hard=memory.available<1Gi,pid.available<10 --eviction-soft=nodefs.available<2Gi \
             --eviction-soft-grace-period=nodefs.available=1m --eviction-max-pod-grace-period=20 \
             --eviction-minimum-reclaim=pid.available=5 --eviction-pressure-transition-period=30s",
        );
        let expect = Eviction {
            hard: [(Signal::Memory, Threshold::Amount(1 << 30)), (Signal::Pids, Threshold::Amount(10))]
                .into(),
            soft: [(Signal::NodeBytes, Threshold::Amount(2 << 30))].into(),
            soft_grace: [(Signal::NodeBytes, Duration::from_secs(60))].into(),
            minimum_reclaim: [(Signal::Pids, Threshold::Amount(5))].into(),
            max_pod_grace: 20,
            transition: Duration::from_secs(30),
            ..Eviction::default()
        };
        assert_eq!(got.unwrap(), expect);
        for bad in ["--eviction-hard=memory.available", "--eviction-soft=memory.available<1Gi"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
