//! Reads how short a cgroup is of resources: its pressure stall information and its swap.

use super::{Cgroups, Version};

/// Pressure stall information for one resource.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Pressure {
    /// While at least one task waits.
    pub some: Stall,
    /// While all tasks wait. Older kernels do not count that for the CPU, and it is then zero.
    pub full: Stall,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Stall {
    pub total_us: u64,
    /// Percent of the last 10, 60 and 300 seconds.
    pub averages: [f64; 3],
}

/// In bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Swap {
    pub usage: u64,
    /// `None` with cgroup v1 too, which limits only the sum of memory and swap.
    pub limit: Option<u64>,
}

impl Swap {
    pub fn available(self) -> Option<u64> {
        self.limit.map(|limit| limit.saturating_sub(self.usage))
    }
}

impl Cgroups {
    /// `resource` is `cpu`, `memory` or `io`. Needs cgroup v2, and a kernel that counts it.
    pub fn pressure(&self, group: &str, resource: &str) -> Option<Pressure> {
        let file = (self.version() == Version::V2).then(|| format!("{resource}.pressure"))?;
        parse_pressure(&self.memory_file(group, &file)?)
    }

    /// `None` if the kernel does not account swap, or the cgroup is gone.
    pub fn swap(&self, group: &str) -> Option<Swap> {
        let number = |file, prefix| {
            self.memory_file(group, file)?.lines().find_map(|line| line.strip_prefix(prefix)?.parse().ok())
        };
        Some(match self.version() {
            Version::V1 => Swap { usage: number("memory.stat", "total_swap ")?, limit: None },
            Version::V2 => {
                Swap { usage: number("memory.swap.current", "")?, limit: number("memory.swap.max", "") }
            }
        })
    }

    fn memory_file(&self, group: &str, name: &str) -> Option<String> {
        std::fs::read_to_string(self.directory("memory", group).ok()?.join(name)).ok()
    }
}

fn parse_pressure(text: &str) -> Option<Pressure> {
    let stall = |kind: &str| {
        let line = text.lines().find(|line| line.starts_with(kind))?;
        let field = |key: &str| line.split(' ').find_map(|field| field.strip_prefix(key));
        let average = |key| field(key)?.parse().ok();
        let averages = [average("avg10=")?, average("avg60=")?, average("avg300=")?];
        Some(Stall { total_us: field("total=")?.parse().ok()?, averages })
    };
    Some(Pressure { some: stall("some")?, full: stall("full").unwrap_or_default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_full_is_optional() {
        let some = Stall { total_us: 7, averages: [1.5, 0.25, 0.0] };
        let line = "some avg10=1.50 avg60=0.25 avg300=0.00 total=7\n";
        assert_eq!(parse_pressure(line), Some(Pressure { some, full: Stall::default() }));
        let both = format!("{line}full avg10=0.00 avg60=0.00 avg300=2.00 total=3\n");
        assert_eq!(parse_pressure(&both).unwrap().full, Stall { total_us: 3, averages: [0.0, 0.0, 2.0] });
        assert_eq!(parse_pressure(""), None);
    }
}
