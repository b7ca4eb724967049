//! Finds the host that a failed pull is due to, which may be a mirror, and what is wrong with it.

use crate::report::{Cause, Problem};

/// The built-in runtime puts this between the errors of the hosts that it has asked, the registry last.
const NEXT_HOST: &str = "; the next host: ";
const SETTINGS: &str = "/etc/corten/registries.yaml";

pub fn of_image(image: &str) -> &str {
    let host = image.split_once('/').unwrap_or_default().0;
    if host.contains(['.', ':']) || host == "localhost" { host } else { "docker.io" }
}

/// One host's part of an error.
pub struct HostError<'a> {
    pub text: &'a str,
    /// The scheme and the host, if the error has the URL of a request to a registry's API.
    origin: Option<(&'a str, &'a str)>,
    pub is_mirror: bool,
}

/// The errors of the hosts, in the order in which they were asked. There is at least one.
pub fn split<'a>(error: &'a str, registry: &str) -> Vec<HostError<'a>> {
    let parts: Vec<&str> = error.split(NEXT_HOST).collect();
    let read = |(index, text): (usize, &&'a str)| {
        let text = *text;
        let url = text.split([' ', '"']).find(|word| word.contains("://") && word.contains("/v2/"));
        let origin = url.and_then(|url| url.split_once("://"));
        let origin = origin.map(|(scheme, rest)| (scheme, rest.split('/').next().unwrap_or(rest)));
        let is_own = |host: &str| {
            host.trim_end_matches(":443") == registry.trim_end_matches(":443")
                || registry == "docker.io" && host.ends_with(".docker.io")
        };
        // Registries redirect to other hosts too, mostly for blobs.
        let is_foreign = origin.is_some_and(|(_, host)| !is_own(host))
            && url.is_some_and(|url| url.contains("ns=") || url.contains("/manifests/"))
            && registry != "registry.k8s.io";
        HostError { text, origin, is_mirror: index + 1 < parts.len() || is_foreign }
    };
    parts.iter().enumerate().map(read).collect()
}

impl HostError<'_> {
    pub fn host<'a>(&'a self, registry: &'a str) -> &'a str {
        self.origin.map_or(registry, |(_, host)| host)
    }

    /// Gives the problem of a mirror its fix. `kind` is what its error says.
    pub fn fix_mirror(&self, problem: Problem, kind: Cause, registry: &str, node: &str) -> Problem {
        let host = self.host(registry);
        let edit = |problem: Problem| problem.host_command(node, "vi {} && corten restart", &[SETTINGS]);
        match kind {
            Cause::ImageName => {
                edit(problem.fix("push the image to the mirror, or correct the mirror's endpoint"))
            }
            Cause::ImageCredentials => edit(
                problem.fix(format!("put the mirror's credentials under `configs`, with the key {host}")),
            ),
            _ => self.fix_connection(problem, registry, node),
        }
    }

    /// Gives the problem of a host that cannot be reached, or that fails, its fix.
    pub fn fix_connection(&self, problem: Problem, registry: &str, node: &str) -> Problem {
        let (host, error) = (self.host(registry), self.text.to_lowercase());
        let has = |phrases: &[&str]| phrases.iter().any(|phrase| error.contains(phrase));
        let url = format!("{}://{host}/v2/", self.origin.map_or("https", |(scheme, _)| scheme));
        let edit =
            |fix: String| problem.clone().fix(fix).host_command(node, "vi {} && corten restart", &[SETTINGS]);
        let try_it = |fix: String| problem.clone().fix(fix).host_command(node, "curl -v {}", &[&url]);
        if has(&["too many requests", "toomanyrequests"]) {
            edit("its rate limit is reached: add credentials for it under `configs`, or a mirror".to_owned())
        } else if has(&["http response to https client"]) {
            edit(format!("it serves plain HTTP: give {registry} the endpoint http://{host} under `mirrors`"))
        } else if has(&["x509:"]) && has(&["expired", "not yet valid", "not valid yet"]) {
            try_it("its certificate is not valid now: renew it, or set the node's clock".to_owned())
        } else if has(&["x509:"]) && has(&["not valid for", "is valid for", "ip sans"]) {
            try_it(format!("its certificate is for another name: use that name, or get one for {host}"))
        } else if has(&["x509:"]) {
            edit(format!(
                "make the node trust its CA: set `tls.ca_file` under `configs`, with the key {host}"
            ))
        } else if has(&["proxyconnect"]) {
            try_it(format!("check the node's HTTP proxy, or add {host} to NO_PROXY"))
        } else if has(&["no such host", "lookup "]) {
            let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
            let fix =
                format!("the node cannot resolve {name}: correct that name, or the node's name servers");
            problem.clone().fix(fix).host_command(node, "getent hosts {}", &[name])
        } else if has(&["connection refused"]) {
            try_it(format!("nothing listens at {host}: start it, or correct the port"))
        } else if has(&["unexpected status", "bad gateway", "service unavailable"]) {
            try_it(format!("{host} responds with an error: see its log, or wait until it recovers"))
        } else {
            try_it(format!(
                "check that {host} is up, and that no firewall or missing route keeps the node from it"
            ))
        }
    }
}
