//! Checks that the host's firewall lets pod traffic pass.

use network::firewall::{self, Inspection};
use network::status::Part;

use super::{ClusterState, Finding, NEEDS_ROOT, Target};
use crate::configs::network::{firewall_config, problem};
use crate::ip::routing;

const SUBJECT: &str = "firewall";

pub async fn examine(target: Target<'_>) -> Vec<Finding> {
    if target.settings.is_some_and(|settings| !settings.has_own_pod_network()) {
        return vec![Finding::skipped(SUBJECT, "with --pod-network none, the CNI plugin has to open it")];
    }
    if !linux::is_root() {
        return vec![Finding::skipped(SUBJECT, NEEDS_ROOT)];
    }
    if ["nft", "iptables"].iter().any(|program| linux::program::find(program).is_none()) {
        return vec![Finding::skipped(SUBJECT, "needs nft and iptables")];
    }
    let Ok(ranges) = super::network::planned_ranges(target, &routing::table()) else {
        return vec![Finding::skipped(SUBJECT, "needs the cluster's CIDRs")];
    };
    findings(firewall::inspect(&firewall_config(target.directory, ranges)).await, target.state)
}

fn findings(found: Inspection, state: ClusterState) -> Vec<Finding> {
    let failures = found.failures.iter().map(|(part, failure)| Finding::Problem(problem(*part, failure)));
    let mut findings = Vec::from_iter(failures);
    let is_running = state == ClusterState::Running;
    if found.iptables_is_closed {
        let subject = Part::Iptables.name();
        findings.push(match is_running {
            true => Finding::warning(
                subject,
                "it drops traffic by default, and the rules for pods are missing or out of order",
                "wait a moment: the cluster restores them after a reload of the firewall",
            ),
            false => Finding::ok(subject, "it drops traffic by default; a start inserts rules for pods"),
        });
    }
    if found.has_firewalld {
        let subject = Part::Firewalld.name();
        const PORTS: &str =
            "other machines need the ports of the API server and the kubelet: firewall-cmd --add-port";
        findings.push(match found.firewalld_commands {
            Some(commands) if is_running => {
                Finding::error(subject, "it rejects the traffic of pods", commands)
            }
            Some(_) => {
                Finding::ok(subject, format!("a start adds rules that forward the traffic of pods; {PORTS}"))
            }
            None => Finding::ok(subject, format!("the pod CIDR has a zone; {PORTS}")),
        });
    }
    if findings.is_empty() {
        findings.push(Finding::ok(SUBJECT, "no chain drops the traffic of pods by default"));
    }
    findings
}

#[cfg(test)]
mod tests {
    use network::status::Failure;

    use super::*;
    use crate::check::assert_findings;

    #[test]
    fn what_a_start_opens_is_a_problem_only_after_it() {
        let open = Inspection::default;
        let iptables = Inspection { iptables_is_closed: true, ..open() };
        let firewalld =
            Inspection { has_firewalld: true, firewalld_commands: Some("commands".into()), ..open() };
        let other =
            Inspection { failures: vec![(Part::OtherTables, Failure::error("drops", "rules"))], ..open() };
        for (found, stopped, running) in [
            (open(), "ok: firewall", "ok: firewall"),
            (iptables, "ok: iptables firewall", "warning: iptables firewall"),
            (firewalld, "ok: firewalld", "error: firewalld: it rejects the traffic of pods\n  fix: commands"),
            (other, "error: nftables firewall: drops", "error: nftables firewall: drops"),
        ] {
            assert_findings(&findings(found.clone(), ClusterState::Stopped), &[stopped]);
            assert_findings(&findings(found, ClusterState::Running), &[running]);
        }
    }
}
