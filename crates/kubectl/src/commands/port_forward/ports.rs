//! Resolves the `[LOCAL:]REMOTE` arguments and `--address`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use go_compat::quote;
use tree::Value;

use crate::object::ValueExt as _;
use crate::{Result, error, fail};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortPair {
    /// Zero lets the system choose.
    pub local: u16,
    pub remote: u16,
}

#[derive(Debug, PartialEq, Eq)]
pub struct ListenAddress {
    pub ip: IpAddr,
    /// It stands for `localhost`, of whose two addresses one is enough.
    pub is_optional: bool,
}

fn container_ports<'a>(pod: &'a Value, list: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    pod["spec"][list].items().iter().flat_map(|container| container["ports"].items())
}

fn named_container_port(pod: &Value, name: &str) -> Result<i64> {
    container_ports(pod, "containers")
        .chain(container_ports(pod, "initContainers"))
        .find(|port| port["name"].text() == name)
        .and_then(|port| port["containerPort"].as_i64())
        .ok_or_else(|| error!("Pod '{}' does not have a named port '{name}'", pod.name()))
}

fn named_service_port(service: &Value, name: &str) -> Result<i64> {
    service["spec"]["ports"]
        .items()
        .iter()
        .find(|port| port["name"].text() == name)
        .and_then(|port| port["port"].as_i64())
        .ok_or_else(|| error!("Service '{}' does not have a named port '{name}'", service.name()))
}

fn target_port(service: &Value, pod: &Value, number: i64) -> Result<i64> {
    let ports = service["spec"]["ports"].items();
    let Some(port) = ports.iter().find(|port| port["port"].as_i64() == Some(number)) else {
        fail!("Service {} does not have a service port {number}", service.name());
    };
    if service["spec"]["clusterIP"].as_str() == Some("None") {
        return Ok(number);
    }
    match port["targetPort"].as_str() {
        Some(name) => named_container_port(pod, name),
        None => Ok(port["targetPort"].as_i64().filter(|target| *target != 0).unwrap_or(number)),
    }
}

fn is_udp_only<'a>(ports: impl Iterator<Item = &'a Value>, field: &str, number: i64) -> bool {
    let ports = ports.filter(|port| port[field].as_i64() == Some(number));
    let protocols: Vec<_> = ports.filter_map(|port| port["protocol"].as_str()).collect();
    protocols.contains(&"UDP") && !protocols.contains(&"TCP")
}

/// Turns one argument into the text of the local port and the pod's port, for [`parse_pair`].
pub fn resolve(argument: &str, service: Option<&Value>, pod: &Value) -> Result<(String, String)> {
    let (local, remote) = match argument.split_once(':') {
        Some((local, remote)) if !remote.contains(':') => (local, remote),
        Some((first, _)) => (first, first),
        None => (argument, argument),
    };
    let number = match (remote.parse(), service) {
        (Ok(number), _) => number,
        (Err(_), Some(service)) => named_service_port(service, remote)?,
        (Err(_), None) => named_container_port(pod, remote)?,
    };
    let is_udp = match service {
        Some(service) => is_udp_only(service["spec"]["ports"].items().iter(), "port", number),
        None => is_udp_only(container_ports(pod, "containers"), "containerPort", number),
    };
    if is_udp {
        fail!("UDP protocol is not supported for {remote}");
    }
    let target = match service {
        Some(service) => target_port(service, pod, number)?,
        None if remote.is_empty() => fail!("remote port cannot be empty"),
        None => number,
    };
    Ok((if local == remote { number.to_string() } else { local.to_owned() }, target.to_string()))
}

pub fn parse_pair(local: &str, remote: &str) -> Result<PortPair> {
    let parse = |side: &str, text: &str| {
        let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse().ok().filter(|_| is_number).ok_or_else(|| {
            let why = if is_number { "value out of range" } else { "invalid syntax" };
            error!("error parsing {side} port '{text}': strconv.ParseUint: parsing {}: {why}", quote(text))
        })
    };
    let local = if local.is_empty() { 0 } else { parse("local", local)? };
    match parse("remote", remote)? {
        0 => fail!("remote port must be > 0"),
        remote => Ok(PortPair { local, remote }),
    }
}

/// The addresses to listen on, each once, in the order of their text.
pub fn parse_addresses(addresses: &[String]) -> Result<Vec<ListenAddress>> {
    if addresses.is_empty() {
        fail!("you must specify at least 1 address");
    }
    let mut parsed = BTreeMap::new();
    for address in addresses {
        if address == "localhost" {
            for ip in [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()] {
                parsed.entry(ip.to_string()).or_insert(ListenAddress { ip, is_optional: true });
            }
        } else {
            let ip: IpAddr = address.parse().map_err(|_| error!("{address} is not a valid IP"))?;
            parsed.insert(ip.to_string(), ListenAddress { ip, is_optional: false });
        }
    }
    Ok(parsed.into_values().collect())
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn arguments_become_ports() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {
            "containers": [{"ports": [
                {"name": "web", "containerPort": 8080, "protocol": "TCP"},
                {"name": "log", "containerPort": 514, "protocol": "UDP"},
                {"name": "dns", "containerPort": 53, "protocol": "UDP"},
                {"name": "dns-tcp", "containerPort": 53, "protocol": "TCP"}]}],
            "initContainers": [{"ports": [{"name": "side", "containerPort": 9}]}]}});
        let ports = json!([{"name": "http", "port": 80, "targetPort": "web"}, {"name": "n", "port": 81, "targetPort": 91}]);
        let service = json!({"metadata": {"name": "s"}, "spec": {"ports": ports.clone()}});
        let headless = json!({"spec": {"clusterIP": "None", "ports": ports}});
        for (argument, service, expect) in [
            ("5", None, Ok((5, 5))),
            (":web", None, Ok((0, 8080))),
            ("side", None, Ok((9, 9))),
            ("1:dns", None, Ok((1, 53))),
            ("log", None, Err("UDP protocol is not supported for log")),
            ("x", None, Err("Pod 'p' does not have a named port 'x'")),
            ("1:0", None, Err("remote port must be > 0")),
            ("1:70000", None, Err("parsing \"70000\": value out of range")),
            ("+1:2", None, Err("parsing \"+1\": invalid syntax")),
            ("http", Some(&service), Ok((80, 8080))),
            ("81", Some(&service), Ok((81, 91))),
            ("81", Some(&headless), Ok((81, 81))),
            ("82", Some(&service), Err("Service s does not have a service port 82")),
        ] {
            let pair =
                resolve(argument, service, &pod).and_then(|(local, remote)| parse_pair(&local, &remote));
            match (pair, expect) {
                (Ok(pair), Ok(expect)) => assert_eq!((pair.local, pair.remote), expect, "{argument}"),
                (Err(error), Err(expect)) => assert!(error.to_string().ends_with(expect), "{error}"),
                (other, _) => panic!("{argument}: {other:?}"),
            }
        }
    }

    #[test]
    fn a_named_address_is_required_even_if_localhost_covers_it() {
        let parsed = parse_addresses(&["::1".into(), "localhost".into()]).unwrap();
        let parsed: Vec<_> = parsed.iter().map(|one| (one.ip.to_string(), one.is_optional)).collect();
        assert_eq!(parsed, [("127.0.0.1".into(), true), ("::1".into(), false)]);
    }
}
