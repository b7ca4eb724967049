//! `kubectl create ingress`.

use apimachinery::intstr::IntOrString;
use indexmap::{IndexMap, IndexSet};
use tree::{Map, Value, json};

use super::generator::{self, create, object};
use crate::cli::{Args, Command, Flag};
use crate::{Result, error, fail, flags};

pub static COMMAND: Command = Command {
    aliases: &["ing"],
    usage: "NAME --rule=[HOST]/PATH=SERVICE:PORT[,tls[=SECRET]]",
    description: "A path that ends with * is a prefix, and any other must match exactly. A rule without a host \
        applies to all hosts.",
    examples: &[
        (
            "Send all requests for a host to a Service",
            "kubectl create ingress web --rule='example.com/*=web:80'",
        ),
        (
            "Serve it with a certificate",
            "kubectl create ingress web --rule='example.com/*=web:80,tls=web-cert'",
        ),
        (
            "Send everything else to another",
            "kubectl create ingress web --rule='/api*=api:http' --default-backend=web:80",
        ),
    ],
    flags: &[
        &[
            Flag::array("rule", "[HOST]/PATH=SERVICE:PORT[,tls[=SECRET]]"),
            Flag::string("default-backend", "The SERVICE:PORT for requests that match no rule"),
            Flag::string("class", "The IngressClass"),
            Flag::array("annotation", "KEY=VALUE"),
        ],
        generator::FLAGS,
        flags::OUTPUT,
    ],
    run: Some(|context, args| create(context, args, "failed to create ingress:", generate)),
    ..Command::new("ingress", "Create an Ingress")
};

struct Rule<'a> {
    host: &'a str,
    path: Value,
    /// Empty for TLS with the controller's default certificate.
    tls_secret: Option<&'a str>,
}

fn backend(service: &str, port: &str) -> Value {
    let port = match IntOrString::parse(port) {
        IntOrString::Int(number) => json!({"number": number}),
        IntOrString::String(name) => json!({"name": name}),
    };
    json!({"service": {"name": service, "port": port}})
}

fn parse_rule(text: &str) -> Option<Rule<'_>> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    let (route, tls) = text.split_once(',').map_or((text, None), |(route, tls)| (route, Some(tls)));
    let (host, rest) = route.split_at(route.find('/')?);
    let (path, target) = rest.split_once('=')?;
    let (service, port) = target.split_once(':')?;
    let is_valid = host.chars().all(|c| is_word(c) || c == '*' || c == '.')
        && !service.is_empty()
        && service.chars().all(is_word)
        && port.starts_with(is_word);
    let (path, path_type) = path.strip_suffix('*').map_or((path, "Exact"), |prefix| (prefix, "Prefix"));
    is_valid.then(|| Rule {
        host,
        path: json!({"path": path, "pathType": path_type, "backend": backend(service, port)}),
        tls_secret: tls.map(|tls| tls.split('=').nth(1).unwrap_or_default()),
    })
}

/// Hosts are grouped by their Secret, and the first Secret that is given for a host counts.
fn tls_entries(rules: &[Rule]) -> Vec<Value> {
    let mut seen_hosts = IndexSet::new();
    let mut hosts_by_secret: IndexMap<&str, Vec<&str>> = IndexMap::new();
    for Rule { host, tls_secret, .. } in rules {
        let Some(secret) = tls_secret.filter(|_| seen_hosts.insert(host)) else { continue };
        if !host.is_empty() || !secret.is_empty() {
            hosts_by_secret.entry(secret).or_default().extend(Some(*host).filter(|host| !host.is_empty()));
        }
    }
    hosts_by_secret.iter().map(|(secret, hosts)| json!({"hosts": hosts, "secretName": secret})).collect()
}

fn generate(args: &Args, name: &str) -> Result<Value> {
    let texts = args.list("rule");
    if texts.is_empty() && args.string("default-backend").is_empty() {
        fail!(
            "not enough information provided: every ingress has to either specify a default-backend (which \
             catches all traffic) or a list of rules (which catch specific paths)"
        );
    }
    let invalid = |text| {
        error!("rule {text} is invalid and should be in format host/path=svcname:svcport[,tls[=secret]]")
    };
    let rules =
        texts.iter().map(|text| parse_rule(text).ok_or_else(|| invalid(text))).collect::<Result<Vec<_>>>()?;
    let mut annotations = Map::new();
    for annotation in args.list("annotation") {
        let Some((key, value)) = annotation.split_once('=') else {
            fail!("annotation {annotation} is invalid and should be in format key=[value]");
        };
        annotations.insert(key.into(), value.into());
    }
    let default_backend = match args.string("default-backend").split(':').collect::<Vec<_>>()[..] {
        [""] => Value::Null,
        [service, port] => backend(service, port),
        _ => fail!("default-backend should be in format servicename:serviceport"),
    };
    let mut paths_by_host: IndexMap<&str, Vec<&Value>> = IndexMap::new();
    for rule in &rules {
        paths_by_host.entry(rule.host).or_default().push(&rule.path);
    }
    let hosts: Vec<Value> =
        paths_by_host.iter().map(|(host, paths)| json!({"host": host, "http": {"paths": paths}})).collect();
    let spec = json!({
        "ingressClassName": Some(args.string("class")).filter(|class| !class.is_empty()),
        "defaultBackend": default_backend,
        "rules": hosts,
        "tls": tls_entries(&rules),
    });
    let fields = json!({"metadata": {"annotations": annotations}, "spec": spec});
    Ok(object("networking.k8s.io/v1", "Ingress", name, fields))
}

#[cfg(test)]
mod tests {
    #[test]
    fn rules_are_grouped_by_host_and_by_secret() {
        let shared = "--rule=a/=s:1,tls=x --rule=b/=s:1,tls=x --rule=a/c=s:1,tls=y --rule=c/=s:1,tls";
        super::generator::check_cases(
            "ingress",
            super::generate,
            &[
                (
                    "--rule=/a*=s:http",
                    "/spec/rules/0/http/paths",
                    "[{backend:{service:{name:s,port:{name:http}}},path:/a,pathType:Prefix}]",
                ),
                (shared, "/spec/tls", "[{hosts:[a,b],secretName:x},{hosts:[c]}]"),
                (shared, "/spec/rules/0/http/paths/1/path", "/c"),
                ("--rule=/=s:1,tls", "/spec/tls", "null"),
                ("--default-backend=s", "", "default-backend should be in format servicename:serviceport"),
            ],
        );
        for text in ["", "a=s:1", "a/b", "a/=s", "a/=:1", "a/=s:", "a b/=s:1", "a/b=c=s:1", "a/b,c=s:1"] {
            assert!(super::parse_rule(text).is_none(), "{text}");
        }
    }
}
