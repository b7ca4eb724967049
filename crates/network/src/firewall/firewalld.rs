//! Lets firewalld forward the traffic of pods, without opening the host to them.
//!
//! Only the runtime configuration is changed, because a new zone or policy needs a reload, which discards the
//! administrator's runtime changes. There, only the zone `trusted` can accept forwarded traffic. So the pod CIDR
//! becomes its source, behind rich rules that leave pods just the host's ports that the default zone opens.
//! firewalld itself accepts connections after DNAT: those to the API, the DNS and published ports.
//!
//! The state is read from firewalld's nftables table, because `firewall-cmd` is slow to start, and reaches
//! the machine's daemon from any network namespace.

use linux::netlink::IpNet;

use super::listing::Table;
use crate::ip_family::IpFamily;
use crate::program;
use crate::status::Failure;

pub const TABLE: &str = "inet firewalld";
const ZONE: &str = "--zone=trusted";

/// How firewalld treats a pod CIDR.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    NoZone,
    /// In the zone `trusted`, without our rules, as the administrator may have set it.
    WholeHost,
    Limited,
    /// The administrator has chosen another zone, which stays.
    OtherZone,
}

fn access(table: &Table, cidr: IpNet) -> Access {
    let source = format!("{} saddr {cidr} ", IpFamily::of(cidr.addr()).keyword());
    let rules = table.chains.iter().flat_map(|chain| &chain.rules);
    let actions = Vec::from_iter(rules.filter_map(|rule| rule.strip_prefix(&source)));
    let zones =
        Vec::from_iter(actions.iter().filter(|it| it.starts_with("goto ") || it.starts_with("jump ")));
    if zones.is_empty() {
        Access::NoZone
    } else if !zones.iter().any(|target| target.split([' ', '_']).any(|part| part == "trusted")) {
        Access::OtherZone
    } else if actions.iter().any(|action| action.starts_with("reject")) {
        Access::Limited
    } else {
        Access::WholeHost
    }
}

/// The CIDRs whose forwarded traffic is rejected, since no zone has them as a source.
pub fn without_zone(table: &Table, cidrs: &[IpNet]) -> Vec<IpNet> {
    let filters_forwarding = table.filters().any(|chain| chain.hook.as_deref() == Some("forward"));
    cidrs
        .iter()
        .copied()
        .filter(|cidr| filters_forwarding && access(table, *cidr) == Access::NoZone)
        .collect()
}

/// The start of our rich rules for a CIDR, as `firewall-cmd` prints it. They come after the administrator's.
fn rule_prefix(cidr: IpNet, priority: u16) -> String {
    let family = IpFamily::of(cidr.addr()).name().to_lowercase();
    format!("rule priority=\"{priority}\" family=\"{family}\" source address=\"{cidr}\"")
}

const ACCEPT_PRIORITY: u16 = 32766;
const REJECT_PRIORITY: u16 = 32767;

fn rejection(cidr: IpNet) -> String {
    format!("{} reject", rule_prefix(cidr, REJECT_PRIORITY))
}

/// `services` and `ports` are the default zone's, as `firewall-cmd` lists them.
fn rich_rules(cidr: IpNet, services: &str, ports: &str) -> Vec<String> {
    let services = services.split_whitespace().map(|name| format!("service name=\"{name}\""));
    let ports = ports.split_whitespace().filter_map(|port| port.split_once('/'));
    let ports = ports.map(|(port, protocol)| format!("port port=\"{port}\" protocol=\"{protocol}\""));
    let prefix = rule_prefix(cidr, ACCEPT_PRIORITY);
    let accepted = services.chain(ports).map(|element| format!("{prefix} {element} accept"));
    [rejection(cidr)].into_iter().chain(accepted).collect()
}

/// The commands that do permanently what [`open`] does.
pub fn commands(cidrs: &[IpNet]) -> String {
    let add = |cidr: &IpNet| {
        let command = format!("sudo firewall-cmd --permanent {ZONE}");
        format!("{command} --add-rich-rule='{}'\n{command} --add-source={cidr}\n", rejection(*cidr))
    };
    cidrs.iter().map(add).collect::<String>() + "sudo firewall-cmd --reload"
}

pub async fn open(table: &Table, cidrs: &[IpNet]) -> Option<Failure> {
    let closed = without_zone(table, cidrs);
    for &cidr in cidrs {
        let (result, problem) = if closed.contains(&cidr) {
            let added = async {
                // First, so that the host is never open.
                limit(cidr).await?;
                firewall_cmd(&[ZONE, &format!("--add-source={cidr}")]).await.map(drop)
            };
            (added.await, "it rejects the traffic of pods, and could not be opened")
        } else if access(table, cidr) == Access::WholeHost && !is_permanent(cidr).await {
            (limit(cidr).await, "it lets pods reach every port of the host, and could not be changed")
        } else {
            continue;
        };
        if let Err(error) = result {
            return Some(Failure::error(format!("{problem}: {}", error.chain()), commands(cidrs)));
        }
        tracing::info!("updated the rules of firewalld for {cidr}");
    }
    None
}

async fn limit(cidr: IpNet) -> linux::Result<()> {
    // Without a zone, `firewall-cmd` may print advice with the lists.
    let zone = format!("--zone={}", firewall_cmd(&["--get-default-zone"]).await?.trim());
    if zone == ZONE {
        // The administrator has opened the host to all.
        return Ok(());
    }
    let [services, ports] = ["--list-services", "--list-ports"].map(|option| [zone.as_str(), option]);
    let (services, ports) = tokio::join!(firewall_cmd(&services), firewall_cmd(&ports));
    change_rich_rules("add", rich_rules(cidr, &services?, &ports?).iter().map(String::as_str).collect()).await
}

async fn change_rich_rules(verb: &str, rules: Vec<&str>) -> linux::Result<()> {
    if rules.is_empty() {
        return Ok(());
    }
    let options = Vec::from_iter(rules.iter().map(|rule| format!("--{verb}-rich-rule={rule}")));
    let args = Vec::from_iter([ZONE].into_iter().chain(options.iter().map(String::as_str)));
    firewall_cmd(&args).await.map(drop)
}

/// A source in the permanent configuration is the administrator's.
async fn is_permanent(cidr: IpNet) -> bool {
    // A query exits with an error to say "no".
    firewall_cmd(&["--permanent", ZONE, &format!("--query-source={cidr}")]).await.is_ok()
}

/// Removes what [`open`] added.
pub async fn close(table: &Table, cidrs: &[IpNet]) -> linux::Result<()> {
    for &cidr in cidrs {
        if matches!(access(table, cidr), Access::Limited | Access::WholeHost) && !is_permanent(cidr).await {
            firewall_cmd(&[ZONE, &format!("--remove-source={cidr}")]).await?;
            let listed = firewall_cmd(&[ZONE, "--list-rich-rules"]).await?;
            let prefixes = [ACCEPT_PRIORITY, REJECT_PRIORITY].map(|priority| rule_prefix(cidr, priority));
            let ours = listed.lines().filter(|rule| prefixes.iter().any(|prefix| rule.starts_with(prefix)));
            change_rich_rules("remove", ours.collect()).await?;
        }
    }
    Ok(())
}

async fn firewall_cmd(args: &[&str]) -> linux::Result<String> {
    program::output("firewall-cmd", args, "").await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::firewall::listing::Chain;

    #[test]
    fn a_trusted_cidr_without_the_rejection_reaches_the_whole_host() {
        for (actions, expect) in [
            (&[][..], Access::NoZone),
            (&["reject with icmp port-unreachable"][..], Access::NoZone),
            (&["goto filter_IN_trusted", "goto filter_FWD_trusted"][..], Access::WholeHost),
            (&["jump filter_IN_trusted", "reject with icmp port-unreachable"][..], Access::Limited),
            // The chains of firewalld 2.5.
            (&["jump filter_IN_trusted_to_HOST"][..], Access::WholeHost),
            (&["jump filter_FWD_trusted_dispatch_stage2", "reject"][..], Access::Limited),
            (&["goto trusted"][..], Access::WholeHost),
            (&["jump filter_IN_untrusted_to_HOST"][..], Access::OtherZone),
            (&["goto filter_IN_internal"][..], Access::OtherZone),
        ] {
            let rules = actions.iter().map(|action| format!("ip saddr 10.244.0.0/16 {action}")).collect();
            let table = Table { name: TABLE.into(), chains: vec![Chain { rules, ..Chain::default() }] };
            assert_eq!(access(&table, "10.244.0.0/16".parse().unwrap()), expect, "{actions:?}");
        }
    }

    #[test]
    fn pods_keep_the_ports_of_the_default_zone() {
        let source = r#"family="ipv6" source address="fd00::/56""#;
        let expect = [
            format!(r#"rule priority="32767" {source} reject"#),
            format!(r#"rule priority="32766" {source} service name="http" accept"#),
            format!(r#"rule priority="32766" {source} port port="90-99" protocol="udp" accept"#),
        ];
        assert_eq!(rich_rules("fd00::/56".parse().unwrap(), "http\n", "90-99/udp\n"), expect);
    }
}
