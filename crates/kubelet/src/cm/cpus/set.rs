//! Sets of CPUs in the kernel's list format: `0-3,8`.

use std::collections::BTreeSet;

pub type CpuSet = BTreeSet<u32>;

/// Above any kernel's `NR_CPUS`. It keeps a mistyped range from filling the memory.
const MAX_CPU: u32 = 65_535;

/// Parses a list of CPUs; an empty text is the empty set.
pub fn parse(text: &str) -> Result<CpuSet, String> {
    let mut set = CpuSet::new();
    for part in text.split(',').filter(|_| !text.trim().is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        match (first.trim().parse::<u32>(), last.trim().parse::<u32>()) {
            (Ok(first), Ok(last)) if first <= last && last <= MAX_CPU => set.extend(first..=last),
            _ => return Err(format!("{text:?} is not a list of CPUs, such as 0-3,8")),
        }
    }
    Ok(set)
}

pub fn format(set: &CpuSet) -> String {
    let cpus: Vec<u32> = set.iter().copied().collect();
    let range = |run: &[u32]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    cpus.chunk_by(|a, b| a + 1 == *b).map(range).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists() {
        for (text, expect) in [("", ""), ("3\n", "3"), ("0,1", "0-1"), ("8, 0-2,1,3,10", "0-3,8,10")] {
            assert_eq!(parse(text).map(|set| format(&set)).as_deref(), Ok(expect));
        }
        for bad in ["a", "1,", "-1", "3-1", "1-2-3", "1.3", "0-4000000000"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
