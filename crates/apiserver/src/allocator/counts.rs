//! Counts of this server's allocation attempts, for the metrics.

use std::collections::BTreeMap;

use exposition::Samples;

use super::Cidr;

/// Values of the `scope` label: the client requested the number, or the server chose it.
pub(crate) const STATIC: &str = "static";

pub(crate) const DYNAMIC: &str = "dynamic";

/// Attempts by scope and success.
type Tries = BTreeMap<(&'static str, bool), u64>;

/// This server's allocation attempts.
#[derive(Clone, Default)]
pub(crate) struct Counts {
    addresses: BTreeMap<Cidr, Tries>,
    ports: Tries,
}

impl Counts {
    pub(crate) fn address(&mut self, range: &Cidr, scope: &'static str, given: bool) {
        *self.addresses.entry(*range).or_default().entry((scope, given)).or_default() += 1;
    }

    pub(crate) fn port(&mut self, scope: &'static str, given: bool) {
        *self.ports.entry((scope, given)).or_default() += 1;
    }

    /// Drops the counts of deleted ServiceCIDRs.
    pub(crate) fn retain(&mut self, ranges: &[Cidr]) {
        self.addresses.retain(|range, _| ranges.contains(range));
    }

    pub(crate) fn write(&self, out: &mut String) {
        for (end, help, given) in [
            ("total", "Number of successful allocations by this server.", true),
            ("errors_total", "Number of failed allocations by this server.", false),
        ] {
            let name = format!("kube_apiserver_clusterip_allocator_allocation_{end}");
            let mut family = Samples::counter(out, &name, help);
            for (range, tries) in &self.addresses {
                for ((scope, _), count) in tries.iter().filter(|(of, _)| of.1 == given) {
                    family.sample(&[("cidr", range.to_string().as_str()), ("scope", *scope)], count);
                }
            }
            let name = format!("kube_apiserver_nodeport_allocator_allocation_{end}");
            let mut family = Samples::counter(out, &name, help);
            for ((scope, _), count) in self.ports.iter().filter(|(of, _)| of.1 == given) {
                family.sample(&[("scope", *scope)], count);
            }
        }
    }
}
