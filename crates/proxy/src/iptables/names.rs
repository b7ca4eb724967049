//! The names of our chains, which may have 28 bytes.

use sha2::{Digest as _, Sha256};

/// What follows the prefix in a standalone proxy's chains, with those of upstream's iptables and IPVS modes.
/// The kubelet has chains with that prefix too.
const KINDS: &[&str] = &[
    "ADDRESSES",
    "DISPATCH",
    "EXTERNAL-SERVICES",
    "FORWARD",
    "GUARD",
    "HAIRPIN",
    "IPVS-FILTER",
    "IPVS-OUT-FILTER",
    "LOAD-BALANCER",
    "MARK-MASQ",
    "MARK-NON-POD",
    "MASQUERADE",
    "NODE-PORT",
    "NODEPORTS",
    "OUTBOUND",
    "POSTROUTING",
    "PROXY-CANARY",
    "PROXY-FIREWALL",
    "REFUSE",
    "SERVICES",
    "SOURCE-RANGES-FIREWALL",
];
const SERVICE_KINDS: &[&str] = &["EXT-", "FW-", "IPV-", "SEP-", "SVC-", "SVL-"];

/// The prefix of a proxy's chains and sets.
pub struct Names(String);

impl Names {
    /// A standalone proxy takes upstream's place, and so its prefix.
    pub fn of(table: &str) -> Names {
        if table == "kube-proxy" {
            return Names("KUBE".to_owned());
        }
        let id = table.rsplit('-').next().unwrap_or_default();
        let id = String::from_iter(id.chars().filter(char::is_ascii_alphanumeric).take(8));
        Names(format!("CRT{}", id.to_ascii_uppercase()))
    }

    pub fn fixed(&self, kind: &str) -> String {
        format!("{}-{kind}", self.0)
    }

    /// A chain of one Service port. `id` is its [`digest`].
    pub fn of_service(&self, kind: &str, id: &str) -> String {
        format!("{}-{kind}-{id}", self.0)
    }

    pub fn owns(&self, chain: &str) -> bool {
        let kind = chain.strip_prefix(&self.0).and_then(|rest| rest.strip_prefix('-'));
        kind.is_some_and(|kind| KINDS.contains(&kind) || SERVICE_KINDS.iter().any(|it| kind.starts_with(it)))
    }
}

/// Twelve characters of base 32.
pub fn digest(text: &str) -> String {
    let digit = |byte: &u8| char::from_digit(u32::from(byte % 32), 32).unwrap_or('0').to_ascii_uppercase();
    Sha256::digest(text).iter().take(12).map(digit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_owns_only_its_chains() {
        let (standalone, built_in) = (Names::of("kube-proxy"), Names::of("corten-1a2b3c4d"));
        for (chain, owners) in [
            ("KUBE-SERVICES", (true, false)),
            ("KUBE-SEP-ABCDEFGHIJKLMNOP", (true, false)),
            ("KUBE-FIREWALL", (false, false)),
            ("KUBE-KUBELET-CANARY", (false, false)),
            ("KUBE-ROUTER-FORWARD", (false, false)),
            ("CRT1A2B3C4D-SERVICES", (false, true)),
            ("CRT1A2B3C4E-SERVICES", (false, false)),
        ] {
            assert_eq!((standalone.owns(chain), built_in.owns(chain)), owners, "{chain}");
        }
        assert_eq!(built_in.of_service("SVC", &digest("n/web/tcp/80")).len(), 28);
    }
}
