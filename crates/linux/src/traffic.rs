//! Reads the traffic counters of the interfaces in a network namespace.

/// The counters for one direction of an interface, since it was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counters {
    pub bytes: u64,
    pub packets: u64,
    pub errors: u64,
    pub dropped: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Traffic {
    pub interface: String,
    pub received: Counters,
    pub sent: Counters,
}

/// The counters of a process's network namespace; empty if the process is gone.
pub fn of_process(pid: u32) -> Vec<Traffic> {
    parse(&std::fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap_or_default())
}

fn parse(text: &str) -> Vec<Traffic> {
    let one = |line: &str| {
        let (name, rest) = line.rsplit_once(':')?;
        let numbers: Vec<u64> = rest.split_whitespace().map_while(|word| word.parse().ok()).collect();
        let from = |at: usize| {
            let &[bytes, packets, errors, dropped] = numbers.get(at..)?.first_chunk()?;
            Some(Counters { bytes, packets, errors, dropped })
        };
        Some(Traffic { interface: name.trim().to_owned(), received: from(0)?, sent: from(8)? })
    };
    text.lines().filter_map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_directions() {
        let [received, sent] =
            [1, 5].map(|n| Counters { bytes: n, packets: n + 1, errors: n + 2, dropped: n + 3 });
        let text = " face |bytes packets\n  eth0: 1 2 3 4 0 0 0 0  5 6 7 8 0 0 0 0\nshort: 1\n";
        assert_eq!(parse(text), [Traffic { interface: "eth0".into(), received, sent }]);
    }
}
