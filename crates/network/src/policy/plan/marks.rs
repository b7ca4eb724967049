//! Makes the chains mark what they check, for the interlock.
//!
//! Its filter towards the node comes before the forward and input hooks. So the packets of pods that are isolated
//! for egress are also checked in `prerouting`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::{Planner, address_type, set_name};
use crate::policy::MARK_BITS;
use crate::policy::interlock::{EGRESS_CHECKED, INGRESS_CHECKED};

impl Planner<'_> {
    /// Adds the marks to the finished base chains. The arguments are the addresses that are isolated.
    pub(super) fn marks(&mut self, ingress: &BTreeSet<IpAddr>, egress: &BTreeSet<IpAddr>) {
        let config = self.config;
        let mark = |bits: u32| format!("meta mark set meta mark | {bits:#x}");
        let to_pod = |bits: u32| format!("oifname \"{}\" {}", config.bridge, mark(bits));
        let from_pod = format!("iifname \"{}\"", config.bridge);
        let mut output = vec![to_pod(MARK_BITS)];
        // Other pods' packets get no mark before they are routed, because a routing rule may compare all of it.
        let mut prerouting =
            vec![format!("{from_pod} ip6 saddr fe80::/16 ct direction reply {}", mark(EGRESS_CHECKED))];
        for &family in self.families {
            let [destinations, sources] =
                [("ingress-isolated", ingress), ("egress-isolated", egress)].map(|(name, addresses)| {
                    let name = set_name(name, family);
                    let keys = addresses.iter().filter(|it| family.has(**it)).map(IpAddr::to_string);
                    self.set(&name, address_type(family).to_owned(), keys);
                    name
                });
            let ip = family.keyword();
            // After DNAT, this hook still has the interface of the original destination.
            output.push(format!("{ip} daddr @{destinations} {}", mark(MARK_BITS)));
            prerouting.push(format!("{from_pod} {ip} saddr @{sources} goto early-egress"));
        }
        let input = self.table.chains.get("input").into_iter().flat_map(|chain| chain.rules.clone());
        let early_egress = [mark(EGRESS_CHECKED)].into_iter().chain(input).collect();
        self.chain("early-egress", early_egress);
        self.base_chain("prerouting", "filter hook prerouting priority -5", prerouting);
        for (name, rules) in [
            ("forward-egress", vec![to_pod(EGRESS_CHECKED)]),
            ("forward-ingress", vec![to_pod(INGRESS_CHECKED)]),
            ("output-ingress", output),
        ] {
            if let Some(chain) = self.table.chains.get_mut(name) {
                chain.rules.splice(..0, rules);
            }
        }
    }
}
