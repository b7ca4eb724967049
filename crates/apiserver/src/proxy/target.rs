//! Resolves the targets of `pods/x/proxy`, `services/x/proxy` and `nodes/x/proxy`. Rules and messages follow
//! upstream's `ResourceLocation` for these kinds. Pure.

use std::net::IpAddr;

use apimachinery::{field::quote, status::Status};
use tree::Value;

/// The name in such a request: `name`, `name:port` or `scheme:name:port`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target<'a> {
    /// `http`, `https` or empty.
    pub scheme: &'a str,
    pub name: &'a str,
    /// A port number, or a port name for a Service; empty for the default.
    pub port: &'a str,
}

/// An address that a proxied request goes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub tls: bool,
    pub host: String,
    pub port: u16,
}

impl<'a> Target<'a> {
    /// `None` if `id` has none of the three forms.
    pub fn parse(id: &'a str) -> Option<Self> {
        let parts: Vec<&str> = id.split(':').collect();
        let target = match parts[..] {
            [name] => Self { scheme: "", name, port: "" },
            [name, port] => Self { scheme: "", name, port },
            [scheme, name, port] => Self { scheme, name, port },
            _ => return None,
        };
        (!target.name.is_empty() && matches!(target.scheme, "" | "http" | "https")).then_some(target)
    }

    fn at(&self, host: &str, port: u16) -> Address {
        Address { tls: self.scheme == "https", host: host.to_owned(), port }
    }

    /// The port number, or the scheme's default.
    fn number(&self, port: &str) -> Result<u16, Status> {
        match port {
            "" => Ok(if self.scheme == "https" { 443 } else { 80 }),
            text => text.parse().map_err(|_| Status::bad_request(format!("invalid port {}", quote(text)))),
        }
    }

    /// The pod's first IP, with the requested port or else the first container port.
    ///
    /// # Errors
    /// 400 if the pod has no allowed IP.
    pub fn pod(&self, pod: &Value) -> Result<Address, Status> {
        let host = pod["status"]["podIPs"][0]["ip"].as_str().unwrap_or_default();
        if !is_unicast(host) {
            return Err(Status::bad_request("address not allowed"));
        }
        let containers = pod["spec"]["containers"].as_array().into_iter().flatten();
        let named = containers.filter_map(|c| c["ports"][0]["containerPort"].as_u64()).next();
        match named.and_then(|port| u16::try_from(port).ok()) {
            Some(port) if self.port.is_empty() => Ok(self.at(host, port)),
            _ => Ok(self.at(host, self.number(self.port)?)),
        }
    }

    /// A node's address, for a port other than the kubelet's.
    ///
    /// # Errors
    /// 400 for an invalid port.
    pub fn node(&self, host: &str) -> Result<Address, Status> {
        Ok(self.at(host, self.number(self.port)?))
    }

    /// The name of the requested port. The Service is read only if the port is given as a number.
    ///
    /// # Errors
    /// 503 if the Service has no such port.
    pub fn port_name(&self, service: &Value) -> Result<String, Status> {
        let Ok(number) = self.port.parse::<i64>() else { return Ok(self.port.to_owned()) };
        let mut ports = service["spec"]["ports"].as_array().into_iter().flatten();
        let found = ports.find(|p| p["port"].as_i64() == Some(number)).ok_or_else(|| {
            let name = quote(self.name);
            Status::service_unavailable(format!("no service port {number} found for service {name}"))
        })?;
        Ok(found["name"].as_str().unwrap_or_default().to_owned())
    }

    /// An endpoint of the Service, chosen by `random`. Only pods qualify: `pod_has` checks that the pod
    /// `(namespace, name)` has the address.
    ///
    /// # Errors
    /// 503 if there is no such endpoint.
    pub fn service(
        &self,
        service: &Value,
        slices: &[Value],
        random: usize,
        pod_has: impl Fn(&str, &str, &str) -> bool,
    ) -> Result<Address, Status> {
        let is_pod = |endpoint: &Value| {
            let pod = &endpoint["targetRef"];
            let [namespace, name, ip] = [&pod["namespace"], &pod["name"], &endpoint["addresses"][0]]
                .map(|text| text.as_str().unwrap_or_default());
            pod["kind"] == "Pod" && is_unicast(ip) && pod_has(namespace, name, ip)
        };
        let family = service["spec"]["ipFamilies"][0].as_str().unwrap_or_default();
        let (ip, port) = super::service::ready_endpoint(
            self.name,
            (&self.port_name(service)?, family),
            slices,
            random,
            is_pod,
        )?;
        Ok(self.at(&ip, port))
    }
}

/// Go's `IsGlobalUnicast`: no loopback, link-local, multicast, broadcast or unspecified address.
pub(crate) fn is_unicast(text: &str) -> bool {
    match text.parse().map(|ip: IpAddr| ip.to_canonical()) {
        Ok(IpAddr::V4(ip)) => {
            !(ip.is_loopback()
                || ip.is_link_local()
                || ip.is_multicast()
                || ip.is_broadcast()
                || ip.is_unspecified())
        }
        Ok(IpAddr::V6(ip)) => {
            !(ip.is_loopback() || ip.is_unicast_link_local() || ip.is_multicast() || ip.is_unspecified())
        }
        Err(_) => false,
    }
}

/// The raw part of a request's path after `/proxy`; may be empty.
pub fn rest(path: &str, segments: usize) -> &str {
    let mut left = segments;
    let mut within = false;
    for (at, byte) in path.bytes().enumerate() {
        match (byte == b'/', within) {
            (true, true) if left == 0 => return &path[at..],
            (true, _) => within = false,
            (false, false) => {
                within = true;
                left = left.saturating_sub(1);
            }
            (false, true) => {}
        }
    }
    ""
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn names() {
        let some = |scheme, name, port| Some(Target { scheme, name, port });
        for (id, expect) in [
            ("a", some("", "a", "")),
            ("a:80", some("", "a", "80")),
            ("https:a:web", some("https", "a", "web")),
            ("http:a:", some("http", "a", "")),
            ("ftp:a:1", None),
            (":1", None),
            ("", None),
            ("a:b:c:d", None),
        ] {
            assert_eq!(Target::parse(id), expect, "{id}");
        }
    }

    #[test]
    fn pods() {
        let pod = json!({"spec": {"containers": [{}, {"ports": [{"containerPort": 8080}]}]},
            "status": {"podIPs": [{"ip": "10.0.0.7"}]}});
        let bare = json!({"spec": {"containers": []}, "status": {"podIPs": [{"ip": "fd00::1"}]}});
        let local = json!({"spec": {"containers": []}, "status": {"podIPs": [{"ip": "127.0.0.1"}]}});
        for (id, pod, expect) in [
            ("p", &pod, Ok("http 10.0.0.7 8080")),
            ("p:81", &pod, Ok("http 10.0.0.7 81")),
            ("https:p:", &pod, Ok("https 10.0.0.7 8080")),
            ("p", &bare, Ok("http fd00::1 80")),
            ("https:p:", &bare, Ok("https fd00::1 443")),
            ("p:web", &pod, Err("invalid port \"web\"")),
            ("p", &local, Err("address not allowed")),
            ("p", &json!({}), Err("address not allowed")),
        ] {
            let got = Target::parse(id).unwrap().pod(pod).map(show).map_err(|s| s.message);
            assert_eq!(got, expect.map(str::to_owned).map_err(str::to_owned), "{id}");
        }
    }

    fn show(address: Address) -> String {
        format!("{} {} {}", if address.tls { "https" } else { "http" }, address.host, address.port)
    }

    #[test]
    fn services() {
        let service = json!({"spec": {"ports": [{"name": "web", "port": 80}, {"name": "tls", "port": 443}]}});
        let pod = |name: &str, ip: &str| json!({"addresses": [ip], "targetRef": {"kind": "Pod", "namespace": "n", "name": name}});
        let mut unready = pod("c", "10.0.0.3");
        unready["conditions"] = json!({"ready": false});
        let endpoints = json!({
        "endpoints": [pod("a", "10.0.0.1"), pod("b", "10.0.0.2"), {"addresses": ["10.0.0.9"]}, unready],
        "ports": [{"name": "web", "port": 8080}, {"name": "tls", "port": 8443}],
        });
        let check = |id: &str, slice: &Value, random: usize, expect: Result<&str, &str>| {
            let has = |_: &str, name: &str, ip: &str| (name, ip) != ("b", "10.0.0.2");
            let target = Target::parse(id).unwrap();
            let got = target.service(&service, std::slice::from_ref(slice), random, has);
            let got = got.map(show).map_err(|s| s.message);
            assert_eq!(got, expect.map(str::to_owned).map_err(str::to_owned), "{id}");
        };
        check("s:web", &endpoints, 5, Ok("http 10.0.0.1 8080"));
        check("s:web", &endpoints, 3, Ok("http 10.0.0.1 8080"));
        check("s:80", &endpoints, 0, Ok("http 10.0.0.1 8080"));
        check("https:s:443", &endpoints, 0, Ok("https 10.0.0.1 8443"));
        check("s", &endpoints, 0, Err("no endpoints available for service \"s\""));
        check("s:web", &json!({}), 0, Err("no endpoints available for service \"s\""));
        check("s:81", &endpoints, 0, Err("no service port 81 found for service \"s\""));
    }

    #[test]
    fn rests() {
        let pods = "/api/v1/namespaces/n/pods/p/proxy";
        for (path, segments, expect) in [
            (pods.to_owned(), 7, ""),
            (format!("{pods}/"), 7, "/"),
            (format!("{pods}/a%2Fb//c/"), 7, "/a%2Fb//c/"),
            ("/api/v1/nodes/n/proxy/stats".into(), 5, "/stats"),
        ] {
            assert_eq!(rest(&path, segments), expect, "{path}");
        }
    }
}
