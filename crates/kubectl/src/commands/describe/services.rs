//! Describes Services, their endpoints and their addresses.

use tree::Value;

use super::description::{ANNOTATIONS, Description, LABELS, METADATA, NAME};
use super::policy::timed_conditions;
use super::values::{host_and_port, join, or_none};
use crate::object::ValueExt as _;

const MAX_SHOWN_ENDPOINTS: usize = 3;

pub const IP_ADDRESS: &[&str] = &[
    NAME,
    LABELS,
    ANNOTATIONS,
    "Parent Reference:",
    "  Group:\t{spec.parentRef.group}",
    "  Resource:\t{spec.parentRef.resource}",
    "  Namespace:\t{spec.parentRef.namespace}",
    "  Name:\t{spec.parentRef.name}",
];

pub fn service(out: &mut Description, service: &Value, slices: &[Value]) {
    let spec = &service["spec"];
    out.lines(service, METADATA);
    out.lines(
        spec,
        &[
            "Selector:\t{selector:pairs}",
            "Type:\t{type}",
            "IP Family Policy:\t{ipFamilyPolicy?}",
            "IP Families:\t{ipFamilies:,|<none>}",
            "IP:\t{clusterIP}",
            "IPs:\t{clusterIPs:,|<none>}",
            "External IPs:\t{externalIPs:,?}",
            "Desired LoadBalancer IP:\t{loadBalancerIP?}",
            "External Name:\t{externalName?}",
        ],
    );
    let addresses = service["status"]["loadBalancer"]["ingress"].items();
    if !addresses.is_empty() {
        let shown = addresses
            .iter()
            .map(|address| balancer_address(address).to_owned() + &out.filled(address, " ({ipMode?})"));
        out.push(format_args!("LoadBalancer Ingress:\t{}", join(shown, ", ")));
    }
    for port in spec["ports"].items() {
        out.lines(
            port,
            &[
                "Port:\t{name|<unset>}\t{port|0}/{protocol}",
                "TargetPort:\t{targetPort|0}/{protocol}",
                "AppProtocol:\t{appProtocol?}",
                "NodePort:\t{name|<unset>}\t{nodePort?}/{protocol}",
            ],
        );
        out.push(format_args!("Endpoints:\t{}", ready_endpoints(slices, port["name"].text())));
    }
    out.lines(
        spec,
        &[
            "Session Affinity:\t{sessionAffinity}",
            "External Traffic Policy:\t{externalTrafficPolicy?}",
            "Internal Traffic Policy:\t{internalTrafficPolicy?}",
            "HealthCheck NodePort:\t{healthCheckNodePort?}",
            "LoadBalancer Source Ranges:\t{loadBalancerSourceRanges:,?}",
            "Traffic Distribution:\t{trafficDistribution?}",
        ],
    );
}

pub fn balancer_address(entry: &Value) -> &str {
    entry.get("ip").unwrap_or(&entry["hostname"]).text()
}

/// The first few ready endpoints of the named port. A slice without ports counts for every port.
pub fn ready_endpoints(slices: &[Value], port_name: &str) -> String {
    if slices.is_empty() {
        return "<none>".to_owned();
    }
    let (mut ready, mut is_cut) = (Vec::new(), false);
    for slice in slices {
        let ports: Vec<&Value> = match slice["ports"].items() {
            [] => vec![&Value::Null],
            ports => ports
                .iter()
                .filter(|port| port["name"].text() == port_name)
                .map(|port| &port["port"])
                .collect(),
        };
        for port in ports {
            for endpoint in slice["endpoints"].items() {
                // As in upstream, a further endpoint that is not ready still yields `+ 0 more...`.
                is_cut |= ready.len() >= MAX_SHOWN_ENDPOINTS;
                if endpoint["conditions"]["ready"] != false {
                    let address = endpoint["addresses"][0].text();
                    ready.push(if port.is_null() {
                        address.to_owned()
                    } else {
                        host_and_port(address, port)
                    });
                }
            }
        }
    }
    let shown = join(ready.iter().take(MAX_SHOWN_ENDPOINTS), ",");
    if is_cut { format!("{shown} + {} more...", ready.len() - MAX_SHOWN_ENDPOINTS) } else { shown }
}

pub fn endpoints(out: &mut Description, endpoints: &Value) {
    out.lines(endpoints, METADATA);
    out.push("Subsets:");
    for subset in endpoints["subsets"].items() {
        for (title, field) in [("Addresses", "addresses"), ("NotReadyAddresses", "notReadyAddresses")] {
            let addresses = join(subset[field].items().iter().map(|address| address["ip"].text()), ",");
            out.push(format_args!("  {title}:\t{}", or_none(addresses)));
        }
        out.table(
            &subset["ports"],
            "  Ports:\n    Name\tPort\tProtocol\n    ----\t----\t--------",
            "    {name|<unset>}\t{port|0}\t{protocol}",
        );
        out.push("");
    }
}

pub fn endpoint_slice(out: &mut Description, slice: &Value) {
    let (ports, endpoints) = (slice["ports"].items(), slice["endpoints"].items());
    out.lines(slice, METADATA);
    out.line(slice, "AddressType:\t{addressType}");
    out.push(if ports.is_empty() {
        "Ports: <unset>"
    } else {
        "Ports:\n  Name\tPort\tProtocol\n  ----\t----\t--------"
    });
    for port in ports {
        let name = Some(port["name"].text()).filter(|name| !name.is_empty()).unwrap_or("<unset>");
        out.indented(&format!("  {name}"), port, "\t{port|<unset>}\t{protocol}");
    }
    out.push(if endpoints.is_empty() { "Endpoints: <none>" } else { "Endpoints:" });
    for endpoint in endpoints {
        out.lines(
            endpoint,
            &[
                "  - Addresses:\t{addresses:, |<none>}",
                "    Conditions:",
                "      Ready:\t{conditions.ready|<unset>}",
                "    Hostname:\t{hostname|<unset>}",
            ],
        );
        if let Some(target) = endpoint.get("targetRef") {
            out.line(target, "    TargetRef:\t{kind}/{name}");
        }
        out.lines(endpoint, &["    NodeName:\t{nodeName|<unset>}", "    Zone:\t{zone|<unset>}"]);
    }
}

pub fn service_cidr(out: &mut Description, cidr: &Value) {
    out.lines(cidr, &[NAME, LABELS, ANNOTATIONS, "CIDRs:\t{spec.cidrs:, }"]);
    if !cidr["status"]["conditions"].items().is_empty() {
        out.push("Status:");
        timed_conditions(out, cidr);
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn only_the_first_ready_endpoints_are_listed() {
        let slice = |ports: Value, addresses: &[&str]| {
            let endpoints =
                addresses.iter().map(|a| json!({"addresses": [a], "conditions": {"ready": *a != "down"}}));
            json!({"ports": ports, "endpoints": endpoints.collect::<Value>()})
        };
        let web = json!([{"name": "web", "port": 80}, {"name": "other", "port": 81}]);
        for (slices, expected) in [
            (vec![], "<none>"),
            (vec![slice(web.clone(), &["down"])], ""),
            (vec![slice(web.clone(), &["a", "down", "::1"])], "a:80,[::1]:80"),
            (vec![slice(web, &["a", "b"]), slice(Value::Null, &["c", "d", "e"])], "a:80,b:80,c + 2 more..."),
            (vec![slice(Value::Null, &["a", "b", "c", "down"])], "a,b,c + 0 more..."),
        ] {
            assert_eq!(ready_endpoints(&slices, "web"), expected);
        }
    }
}
