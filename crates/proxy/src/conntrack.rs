//! Sets the kernel's conntrack limits and timeouts. Settings that are not configured keep the machine's
//! values.

use linux::{conntrack, sysinfo};
use std::time::Duration;

const MAX: &str = "max";

/// `conntrack` of a `KubeProxyConfiguration`. Zero leaves a setting alone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conntrack {
    pub max_per_core: Option<u32>,
    pub min: Option<u32>,
    pub tcp_established_timeout: Duration,
    pub tcp_close_wait_timeout: Duration,
    pub tcp_be_liberal: bool,
    pub udp_timeout: Duration,
    pub udp_stream_timeout: Duration,
}

impl Conntrack {
    /// The kernel's settings, without their `nf_conntrack_`. Defaults and the bound are upstream's.
    fn plan(&self, cores: u64) -> Vec<(&'static str, u64)> {
        let mut settings = Vec::new();
        let per_core = self.max_per_core.or(self.min.filter(|min| *min > 0).map(|_| 32_768));
        if let Some(per_core) = per_core.filter(|per_core| *per_core > 0) {
            let (scaled, least) = (u64::from(per_core) * cores, u64::from(self.min.unwrap_or(131_072)));
            settings.push((MAX, if scaled > 1 << 20 { 1 << 20 } else { scaled.max(least) }));
        }
        for (name, time) in [
            ("tcp_timeout_established", self.tcp_established_timeout),
            ("tcp_timeout_close_wait", self.tcp_close_wait_timeout),
            ("udp_timeout", self.udp_timeout),
            ("udp_timeout_stream", self.udp_stream_timeout),
        ] {
            if !time.is_zero() {
                settings.push((name, time.as_secs()));
            }
        }
        if self.tcp_be_liberal {
            settings.push(("tcp_be_liberal", 1));
        }
        settings
    }

    pub async fn apply(&self) -> linux::Result<()> {
        for (name, value) in self.plan(sysinfo::cpu_count() as u64) {
            conntrack::set(name, value).await?;
            // More entries in the same number of hash buckets would slow down every packet.
            if name == MAX {
                conntrack::grow_table(value / 4)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(given: Conntrack, cores: u64, expect: &[(&str, u64)]) {
        assert_eq!(given.plan(cores), expect, "{given:?}");
    }

    #[test]
    fn only_what_is_asked_for_is_set() {
        let size = |max_per_core, min| Conntrack { max_per_core, min, ..Conntrack::default() };
        check(size(None, None), 2, &[]);
        check(size(Some(0), Some(5)), 2, &[]);
        check(size(Some(32_768), None), 2, &[("max", 131_072)]);
        check(size(Some(32_768), None), 8, &[("max", 262_144)]);
        check(size(Some(32_768), None), 64, &[("max", 1_048_576)]);
        check(size(None, Some(200_000)), 2, &[("max", 200_000)]);
        let hour = Duration::from_secs(3600);
        let tcp = Conntrack { tcp_close_wait_timeout: hour, tcp_be_liberal: true, ..Conntrack::default() };
        check(tcp, 2, &[("tcp_timeout_close_wait", 3600), ("tcp_be_liberal", 1)]);
    }
}
