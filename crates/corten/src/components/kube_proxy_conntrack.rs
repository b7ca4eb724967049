//! `conntrack` of a `KubeProxyConfiguration`: how many connections the kernel follows, and how long. What is not asked for
//! stays as the machine has it.

use std::path::Path;

use anyhow::{Context, Result, anyhow};
use serde::Deserialize;

use super::{duration, read};

const MAX: &str = "max";
const BUCKETS: &str = "/sys/module/nf_conntrack/parameters/hashsize";

/// Zero leaves a setting alone.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Conntrack {
    pub max_per_core: Option<u32>,
    min: Option<u32>,
    tcp_established_timeout: Option<String>,
    tcp_close_wait_timeout: Option<String>,
    tcp_be_liberal: bool,
    udp_timeout: Option<String>,
    udp_stream_timeout: Option<String>,
}

impl Conntrack {
    /// The kernel's settings, without their `nf_conntrack_`. Defaults and the bound are upstream's.
    fn plan(&self, cores: u64) -> Result<Vec<(&'static str, u64)>> {
        let mut settings = Vec::new();
        let per_core = self.max_per_core.or(self.min.filter(|min| *min > 0).map(|_| 32_768));
        if let Some(per_core) = per_core.filter(|per_core| *per_core > 0) {
            let (scaled, least) = (u64::from(per_core) * cores, u64::from(self.min.unwrap_or(131_072)));
            settings.push((MAX, if scaled > 1 << 20 { 1 << 20 } else { scaled.max(least) }));
        }
        for (name, given) in [
            ("tcp_timeout_established", &self.tcp_established_timeout),
            ("tcp_timeout_close_wait", &self.tcp_close_wait_timeout),
            ("udp_timeout", &self.udp_timeout),
            ("udp_timeout_stream", &self.udp_stream_timeout),
        ] {
            let Some(text) = given.as_deref().filter(|text| !text.is_empty()) else { continue };
            let time = duration(text).map_err(|error| anyhow!("{text:?}: {error}"))?;
            if !time.is_zero() {
                settings.push((name, time.as_secs()));
            }
        }
        if self.tcp_be_liberal {
            settings.push(("tcp_be_liberal", 1));
        }
        Ok(settings)
    }

    pub fn apply(&self) -> Result<()> {
        for (name, value) in self.plan(linux::sysinfo::cpu_count() as u64)? {
            linux::sysctl::ensure(&format!("net/netfilter/nf_conntrack_{name}"), &value.to_string())?;
            if name == MAX {
                grow_table(value / 4)?;
            }
        }
        Ok(())
    }
}

/// More connections in as many buckets would make every packet slower.
fn grow_table(buckets: u64) -> Result<()> {
    let has: u64 = read(Path::new(BUCKETS))?.trim().parse().with_context(|| format!("reading {BUCKETS}"))?;
    if has < buckets {
        std::fs::write(BUCKETS, buckets.to_string()).with_context(|| format!("writing {BUCKETS}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, cores: u64, expect: &[(&str, u64)]) {
        let given: Conntrack = serde_saphyr::from_str(text).unwrap();
        assert_eq!(given.plan(cores).unwrap(), expect, "{text}");
    }

    #[test]
    fn only_what_is_asked_for_is_set() {
        check("{maxPerCore: null, min: null, udpTimeout: 0s}", 2, &[]);
        check("{maxPerCore: 0, min: 5}", 2, &[]);
        check("{maxPerCore: 32768}", 2, &[("max", 131_072)]);
        check("{maxPerCore: 32768}", 8, &[("max", 262_144)]);
        check("{maxPerCore: 32768}", 64, &[("max", 1_048_576)]);
        check("{min: 200000}", 2, &[("max", 200_000)]);
        check(
            "{tcpCloseWaitTimeout: 1h0m0s, tcpBeLiberal: true}",
            2,
            &[("tcp_timeout_close_wait", 3600), ("tcp_be_liberal", 1)],
        );
    }
}
