//! Resolves a Service for the API server's own calls to webhooks and aggregated servers. Pure.
//!
//! Rules and messages follow upstream's `apiserver/pkg/util/proxy` with `--enable-aggregator-routing`: an
//! endpoint is dialed instead of the cluster IP, so this works on a machine without kube-proxy rules.

use apimachinery::{field::quote, status::Status};
use tree::Value;

/// The host and port of a ready endpoint, chosen by `random`, preferring the Service's primary IP family. For
/// an ExternalName Service, its external name.
///
/// # Errors
/// 404 if the Service does not exist, 503 if it lacks the port or has no endpoints, 500 for an unsupported
/// type.
pub fn locate(
    name: &str,
    port: u16,
    service: Option<&Value>,
    slices: &[Value],
    random: usize,
) -> Result<(String, u16), Status> {
    let spec = &service.ok_or_else(|| Status::not_found("", "service", name))?["spec"];
    match spec["type"].as_str().unwrap_or("ClusterIP") {
        "ClusterIP" | "LoadBalancer" | "NodePort" => {}
        "ExternalName" => {
            let host = spec["externalName"].as_str().unwrap_or_default();
            return Ok((host.to_owned(), port));
        }
        other => return Err(Status::failure(500, "", format!("unsupported service type {}", quote(other)))),
    }
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let list = |value: &'_ Value| value.as_array().cloned().unwrap_or_default();
    let ports = list(&spec["ports"]);
    let Some(service_port) = ports.iter().find(|p| p["port"].as_u64() == Some(port.into())) else {
        let why = format!("no service port {port} found for service {}", quote(name));
        return Err(Status::service_unavailable(why));
    };
    let family = spec["ipFamilies"][0].as_str().unwrap_or_default();
    ready_endpoint(name, (&text(&service_port["name"]), family), slices, random, |_| true)
}

/// The address of a ready endpoint that has this port and `is_allowed`, chosen by `random`, preferring the IP
/// family (upstream's `RandomEndpoint`).
///
/// # Errors
/// 503 if there is none.
pub fn ready_endpoint(
    service: &str,
    (port_name, family): (&str, &str),
    slices: &[Value],
    random: usize,
    is_allowed: impl Fn(&Value) -> bool,
) -> Result<(String, u16), Status> {
    let mut slices: Vec<&Value> = slices.iter().collect();
    let turn = random.checked_rem(slices.len()).unwrap_or(0);
    slices.rotate_left(turn);
    // With the same number, two slices of two endpoints each would use only one of their endpoints.
    let random = random / slices.len().max(1);
    slices.sort_by_key(|slice| slice["addressType"] != family);
    let found = slices.into_iter().find_map(|slice| {
        let port = slice["ports"].as_array()?.iter().find_map(|port| {
            let number = port["port"].as_u64().and_then(|number| u16::try_from(number).ok())?;
            (port["name"].as_str().unwrap_or_default() == port_name).then_some(number)
        })?;
        let endpoints = slice["endpoints"].as_array()?.iter();
        let mut ready: Vec<&Value> =
            endpoints.filter(|endpoint| endpoint["conditions"]["ready"] != false).collect();
        let turn = random.checked_rem(ready.len())?;
        ready.rotate_left(turn);
        let endpoint = ready.into_iter().find(|endpoint| is_allowed(endpoint))?;
        Some((endpoint["addresses"][0].as_str()?.to_owned(), port))
    });
    found.ok_or_else(|| {
        Status::service_unavailable(format!("no endpoints available for service {}", quote(service)))
    })
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn endpoints() {
        let service = json!({"spec": {"type": "ClusterIP", "ipFamilies": ["IPv4"],
            "ports": [{"port": 443, "name": "https"}, {"port": 8080, "name": "web"}]}});
        let slice = |family: &str, ready: Value, addresses: &[&str]| {
            let endpoints: tree::List =
                addresses.iter().map(|a| json!({"addresses": [a], "conditions": {"ready": ready}})).collect();
            json!({"addressType": family, "endpoints": endpoints,
                "ports": [{"name": "https", "port": 8443}, {"name": "web"}]})
        };
        let at = |host: &str, port: u16| Ok((host.to_owned(), port));
        let nothing = || Err("no endpoints available for service \"s\"".to_owned());
        let (v4, v6) =
            (slice("IPv4", json!(true), &["10.0.0.1", "10.0.0.2"]), slice("IPv6", json!(true), &["fd::1"]));
        let unready = slice("IPv4", json!(false), &["10.0.0.3"]);
        let unknown = slice("IPv4", Value::Null, &["10.0.0.4"]);
        let named = json!({"spec": {"type": "ExternalName", "externalName": "x.example"}});
        let table = [
            (Some(&service), vec![&v4], 443, 0, at("10.0.0.1", 8443)),
            (Some(&service), vec![&v4], 443, 1, at("10.0.0.2", 8443)),
            (Some(&service), vec![&v4, &unknown], 443, 2, at("10.0.0.2", 8443)),
            (Some(&service), vec![&v6, &v4], 443, 0, at("10.0.0.1", 8443)),
            (Some(&service), vec![&v6, &unready], 443, 0, at("fd::1", 8443)),
            (Some(&service), vec![&unknown], 443, 7, at("10.0.0.4", 8443)),
            (Some(&service), vec![&unready], 443, 0, nothing()),
            (Some(&service), vec![], 443, 3, nothing()),
            // The port of the slice has no number.
            (Some(&service), vec![&v4], 8080, 0, nothing()),
            (Some(&service), vec![&v4], 80, 0, Err("no service port 80 found for service \"s\"".to_owned())),
            (Some(&named), vec![], 80, 0, at("x.example", 80)),
            (None, vec![], 443, 0, Err("service \"s\" not found".to_owned())),
        ];
        for (service, slices, port, random, expect) in table {
            let slices: tree::List = slices.into_iter().cloned().collect();
            let got = locate("s", port, service, &slices, random).map_err(|status| status.message);
            assert_eq!(got, expect, "{port} {random} {slices:?}");
        }
    }
}
