//! Builds a container's environment variables from all of their sources.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::core::v1::{ConfigMap, Container, Pod, Secret, Service};
use client::{Object as _, Store};

use super::budget::Budget;
use super::env_file::EnvFiles;
use super::fields::{self, Facts};
use super::spec;

/// The result of looking up a referenced object.
#[derive(Debug, Clone)]
pub enum Lookup<T> {
    Yes(Arc<T>),
    No,
    /// The lookup failed.
    Unknown(String),
}

/// The objects that a pod refers to, by name.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    pub config_maps: BTreeMap<String, Lookup<ConfigMap>>,
    pub secrets: BTreeMap<String, Lookup<Secret>>,
    /// The Service variables of the namespace; see [`service_variables`].
    pub services: BTreeMap<String, String>,
}

type Variables = BTreeMap<String, String>;

/// Resolves the environment variables. Errors are upstream's messages, which appear in the container's
/// status.
pub fn environment(
    pod: &Pod,
    container: &Container,
    sources: &Sources,
    files: &EnvFiles,
    facts: &Facts,
) -> Result<Variables, String> {
    let namespace = spec::namespace(pod);
    let (mut out, budget) = (Variables::new(), Budget::of_container("the environment"));
    let set = |out: &mut Variables, name: String, value: String| {
        budget.spend(name.len() + value.len()).map(|()| drop(out.insert(name, value)))
    };
    for from in container.env_from.iter().flatten() {
        let prefix = from.prefix.as_deref().unwrap_or_default();
        if let Some(r) = &from.config_map_ref {
            if let Some(map) = config_map(sources, namespace, &r.name, r.optional == Some(true))? {
                map.data
                    .iter()
                    .flatten()
                    .try_for_each(|(k, v)| set(&mut out, format!("{prefix}{k}"), v.clone()))?;
            }
        } else if let Some(r) = &from.secret_ref
            && let Some(secret) = self::secret(sources, namespace, &r.name, r.optional == Some(true))?
        {
            let text = |b: &api::ByteString| String::from_utf8_lossy(&b.0).into_owned();
            secret
                .data
                .iter()
                .flatten()
                .try_for_each(|(k, v)| set(&mut out, format!("{prefix}{k}"), text(v)))?;
        }
    }
    for variable in container.env.iter().flatten() {
        let value = match (variable.value.as_deref().filter(|v| !v.is_empty()), &variable.value_from) {
            (Some(text), _) => expand(text, &Budget::of_container("the environment"), |name| {
                out.get(name).or_else(|| sources.services.get(name)).cloned()
            })?,
            (None, None) => String::new(),
            (None, Some(from)) => {
                if let Some(r) = &from.field_ref {
                    fields::field(pod, &r.field_path, facts)?
                } else if let Some(r) = &from.resource_field_ref {
                    fields::resource(pod, Some(container), r, facts)?
                } else if let Some(r) = &from.config_map_key_ref {
                    let optional = r.optional == Some(true);
                    let map = config_map(sources, namespace, &r.name, optional)?;
                    let value = map.as_ref().and_then(|m| m.data.as_ref()?.get(&r.key).cloned());
                    match value {
                        Some(value) => value,
                        None if optional => continue,
                        None => {
                            return Err(format!(
                                "couldn't find key {} in ConfigMap {namespace}/{}",
                                r.key, r.name
                            ));
                        }
                    }
                } else if let Some(r) = &from.secret_key_ref {
                    let optional = r.optional == Some(true);
                    let secret = self::secret(sources, namespace, &r.name, optional)?;
                    let value = secret.as_ref().and_then(|s| s.data.as_ref()?.get(&r.key).cloned());
                    match value {
                        Some(value) => String::from_utf8_lossy(&value.0).into_owned(),
                        None if optional => continue,
                        None => {
                            return Err(format!(
                                "couldn't find key {} in Secret {namespace}/{}",
                                r.key, r.name
                            ));
                        }
                    }
                } else if let Some(r) = &from.file_key_ref {
                    let (key, path) = (&r.key, &r.path);
                    let file = files.get(&(r.volume_name.clone(), path.clone()));
                    match file.map_or(Ok(None), |file| file.get(key)) {
                        Ok(Some(value)) => value.to_owned(),
                        Ok(None) if r.optional == Some(true) => continue,
                        Ok(None) => {
                            return Err(format!(
                                "environment variable key {key:?} not found in file {path:?}"
                            ));
                        }
                        Err(line) => {
                            return Err(format!(
                                "couldn't parse env file {path:?}: line {line} is not NAME='value'"
                            ));
                        }
                    }
                } else {
                    String::new()
                }
            }
        };
        set(&mut out, variable.name.clone(), value)?;
    }
    for (name, value) in &sources.services {
        out.entry(name.clone()).or_insert_with(|| value.clone());
    }
    Ok(out)
}

fn config_map(
    sources: &Sources,
    namespace: &str,
    name: &str,
    optional: bool,
) -> Result<Option<Arc<ConfigMap>>, String> {
    match sources.config_maps.get(name) {
        Some(Lookup::Yes(map)) => Ok(Some(map.clone())),
        Some(Lookup::Unknown(why)) => Err(format!("couldn't get configMap {namespace}/{name}: {why}")),
        Some(Lookup::No) | None if optional => Ok(None),
        Some(Lookup::No) | None => Err(format!("configmap {name:?} not found")),
    }
}

fn secret(
    sources: &Sources,
    namespace: &str,
    name: &str,
    optional: bool,
) -> Result<Option<Arc<Secret>>, String> {
    match sources.secrets.get(name) {
        Some(Lookup::Yes(secret)) => Ok(Some(secret.clone())),
        Some(Lookup::Unknown(why)) => Err(format!("couldn't get secret {namespace}/{name}: {why}")),
        Some(Lookup::No) | None if optional => Ok(None),
        Some(Lookup::No) | None => Err(format!("secret {name:?} not found")),
    }
}

/// The names of all ConfigMaps and Secrets that a pod refers to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct References {
    pub config_maps: std::collections::BTreeSet<String>,
    pub secrets: std::collections::BTreeSet<String>,
}

pub fn references(pod: &Pod) -> References {
    let mut out = References::default();
    let pod_spec = spec::spec(pod);
    let ephemeral = spec::ephemeral_containers(pod);
    for c in pod_spec.containers.iter().chain(spec::init_containers(pod)).chain(&ephemeral) {
        for from in c.env_from.iter().flatten() {
            out.config_maps.extend(from.config_map_ref.as_ref().map(|r| r.name.clone()));
            out.secrets.extend(from.secret_ref.as_ref().map(|r| r.name.clone()));
        }
        for from in c.env.iter().flatten().filter_map(|e| e.value_from.as_ref()) {
            out.config_maps.extend(from.config_map_key_ref.as_ref().map(|r| r.name.clone()));
            out.secrets.extend(from.secret_key_ref.as_ref().map(|r| r.name.clone()));
        }
    }
    out.secrets.extend(pod_spec.image_pull_secrets.iter().flatten().map(|r| r.name.clone()));
    for volume in pod_spec.volumes.iter().flatten() {
        out.config_maps.extend(volume.config_map.as_ref().map(|v| v.name.clone()));
        out.secrets.extend(volume.secret.as_ref().and_then(|v| v.secret_name.clone()));
        for source in volume.projected.iter().flat_map(|p| p.sources.iter().flatten()) {
            out.config_maps.extend(source.config_map.as_ref().map(|v| v.name.clone()));
            out.secrets.extend(source.secret.as_ref().map(|v| v.name.clone()));
        }
    }
    out.config_maps.remove("");
    out.secrets.remove("");
    out
}

/// The environment variables for the Services in a pod's namespace, and for `kubernetes` in `default`.
pub fn service_variables(services: &Store<Service>, namespace: &str, links: bool) -> Variables {
    let linked = if links { services.list_namespace(namespace) } else { Vec::new() };
    let visible = Vec::from_iter(services.get("default", "kubernetes").into_iter().chain(linked));
    let has_ip = |service: &&Arc<Service>| {
        let ip = service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref());
        !matches!(ip, None | Some("" | "None"))
    };
    // The namespace's own `kubernetes` comes later, and wins.
    let chosen = ordered::btree_map(visible.iter().filter(has_ip).map(|service| (service.name(), service)));
    let mut out = Variables::new();
    for (name, service) in chosen {
        let Some(service) = &service.spec else { continue };
        let ip = service.cluster_ip.clone().unwrap_or_default();
        let prefix = variable_name(name);
        let ports = service.ports.as_deref().unwrap_or_default();
        out.insert(format!("{prefix}_SERVICE_HOST"), ip.clone());
        let host = if ip.contains(':') { format!("[{ip}]") } else { ip.clone() };
        for (index, port) in ports.iter().enumerate() {
            let protocol = port.protocol.as_deref().unwrap_or("TCP");
            let (upper, lower) = (protocol.to_ascii_uppercase(), protocol.to_ascii_lowercase());
            let number = port.port.to_string();
            let url = format!("{lower}://{host}:{number}");
            if index == 0 {
                out.insert(format!("{prefix}_SERVICE_PORT"), number.clone());
                out.insert(format!("{prefix}_PORT"), url.clone());
            }
            if let Some(port_name) = port.name.as_deref().filter(|n| !n.is_empty()) {
                out.insert(format!("{prefix}_SERVICE_PORT_{}", variable_name(port_name)), number.clone());
            }
            let one = format!("{prefix}_PORT_{number}_{upper}");
            out.insert(format!("{one}_PROTO"), lower);
            out.insert(format!("{one}_PORT"), number);
            out.insert(format!("{one}_ADDR"), ip.clone());
            out.insert(one, url);
        }
    }
    out
}

fn variable_name(name: &str) -> String {
    name.replace('-', "_").to_ascii_uppercase()
}

/// Replaces `$(NAME)` with its value. `$$` is a dollar sign, and an unknown reference is left unchanged.
///
/// # Errors
/// If the values exceed the remaining budget.
pub fn expand(text: &str, budget: &Budget, value: impl Fn(&str) -> Option<String>) -> Result<String, String> {
    let mut out = String::with_capacity(text.len());
    let (mut rest, never_closed) = (text, text.rsplit(')').next().map_or(0, str::len));
    while let Some((before, after)) = rest.split_once('$') {
        out.push_str(before);
        if let Some(tail) = after.strip_prefix('$') {
            out.push('$');
            rest = tail;
        } else if let Some((name, tail)) =
            after.strip_prefix('(').filter(|t| t.len() > never_closed).and_then(|t| t.split_once(')'))
        {
            let value = value(name).unwrap_or_else(|| format!("$({name})"));
            budget.spend(value.len())?;
            out.push_str(&value);
            rest = tail;
        } else {
            out.push('$');
            rest = after;
        }
    }
    out.push_str(rest);
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    fn read<T: serde::de::DeserializeOwned>(value: tree::Value) -> T {
        tree::from_value(value).expect("an object")
    }

    #[test]
    fn references_are_expanded() {
        let value = |name: &str| (name == "A").then(|| "1".to_owned());
        for (text, expect) in [
            ("x$(A)y", "x1y"),
            ("$(B)", "$(B)"),
            ("$$(A)", "$(A)"),
            ("$$$(A)", "$1"),
            ("a$", "a$"),
            ("$(A", "$(A"),
            ("$A", "$A"),
        ] {
            assert_eq!(expand(text, &Budget::of_container(""), value).as_deref(), Ok(expect), "{text}");
        }
    }

    #[test]
    fn references_do_not_multiply_without_end() {
        let data: tree::Map = (0..50_000).map(|n| (tree::Text::from(format!("k{n}")), "".into())).collect();
        let map = Lookup::Yes(Arc::new(read(json!({"data": data}))));
        let sources = Sources { config_maps: [("m".into(), map)].into(), ..Sources::default() };
        let doubling = vec![json!({"name": "A", "value": "x$(A)$(A)"}); 40];
        let prefixed = json!([{"prefix": "a".repeat(1 << 20), "configMapRef": {"name": "m"}}]);
        for container in [json!({"env": doubling}), json!({"envFrom": prefixed})] {
            let made =
                environment(&Pod::default(), &read(container), &sources, &EnvFiles::new(), &Facts::default());
            assert_eq!(made.err().as_deref(), Some("the environment would take more than 16777216 bytes"));
        }
    }

    #[test]
    fn every_source_counts() {
        let map: ConfigMap = read(json!({"data": {"k": "v", "x": "from map"}}));
        let secret: Secret = read(json!({"data": {"s": "aGk="}}));
        let sources = Sources {
            config_maps: [("m".into(), Lookup::Yes(Arc::new(map)))].into(),
            secrets: [("s".into(), Lookup::Yes(Arc::new(secret))), ("gone".into(), Lookup::No)].into(),
            services: [("SVC".into(), "10.0.0.1".into())].into(),
        };
        let pod: Pod = read(json!({"metadata": {"name": "p", "namespace": "n"}}));
        let files = [(("v".into(), "f".into()), crate::pod::env_file::EnvFile::parse("K='filed'"))].into();
        let filed = |key: &str, optional: bool| {
            let from =
                json!({"fileKeyRef": {"volumeName": "v", "path": "f", "key": key, "optional": optional}});
            json!({"name": "c", "env": [{"name": "F", "valueFrom": from}]})
        };
        let check = |env: tree::Value, expect: Result<&str, &str>| {
            let container: Container = read(env);
            let got = environment(&pod, &container, &sources, &files, &Facts::default());
            let got = got.map(|v| v.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>().join(" "));
            assert_eq!(got.as_deref().map_err(String::as_str), expect);
        };
        check(
            json!({"name": "c", "envFrom": [{"prefix": "P_", "configMapRef": {"name": "m"}}], "env": [
                {"name": "A", "value": "$(P_k)-$(SVC)"},
                {"name": "P_x", "value": "own"},
                {"name": "N", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
                {"name": "S", "valueFrom": {"secretKeyRef": {"name": "s", "key": "s"}}},
                {"name": "O", "valueFrom": {"secretKeyRef": {"name": "gone", "key": "s", "optional": true}}},
            ]}),
            Ok("A=v-10.0.0.1 N=p P_k=v P_x=own S=hi SVC=10.0.0.1"),
        );
        check(
            json!({"name": "c", "env": [{"name": "S", "valueFrom": {"secretKeyRef": {"name": "gone", "key": "s"}}}]}),
            Err("secret \"gone\" not found"),
        );
        check(
            json!({"name": "c", "env": [{"name": "S", "valueFrom": {"configMapKeyRef": {"name": "m", "key": "no"}}}]}),
            Err("couldn't find key no in ConfigMap n/m"),
        );
        check(filed("K", false), Ok("F=filed SVC=10.0.0.1"));
        check(filed("L", true), Ok("SVC=10.0.0.1"));
        check(filed("L", false), Err("environment variable key \"L\" not found in file \"f\""));
    }

    #[test]
    fn services_become_variables() {
        let service: Service = read(json!({"metadata": {"name": "my-db", "namespace": "n"},
            "spec": {"clusterIP": "10.0.0.7", "ports": [{"name": "sql", "port": 5432}]}}));
        let headless: Service =
            read(json!({"metadata": {"name": "h", "namespace": "n"}, "spec": {"clusterIP": "None"}}));
        let all = Store::new();
        all.put(Arc::new(service));
        all.put(Arc::new(headless));
        let got = service_variables(&all, "n", true);
        let text: Vec<String> = got.iter().map(|(k, v)| format!("{k}={v}")).collect();
        assert_eq!(
            text,
            [
                "MY_DB_PORT=tcp://10.0.0.7:5432",
                "MY_DB_PORT_5432_TCP=tcp://10.0.0.7:5432",
                "MY_DB_PORT_5432_TCP_ADDR=10.0.0.7",
                "MY_DB_PORT_5432_TCP_PORT=5432",
                "MY_DB_PORT_5432_TCP_PROTO=tcp",
                "MY_DB_SERVICE_HOST=10.0.0.7",
                "MY_DB_SERVICE_PORT=5432",
                "MY_DB_SERVICE_PORT_SQL=5432",
            ]
        );
        assert!(service_variables(&all, "n", false).is_empty());
    }

    #[test]
    fn the_services_of_other_namespaces_are_not_read() {
        let reads = [10, 100].map(|others| {
            let all = Store::<Service>::new();
            let places = [("default", "kubernetes"), ("default", "other"), ("a", "kubernetes"), ("z", "own")];
            let places = places.map(|(namespace, name)| (namespace.to_owned(), name));
            let more = (0..others).map(|number| (format!("n{number}"), "own"));
            for (number, (namespace, name)) in places.into_iter().chain(more).enumerate() {
                let spec = json!({"clusterIP": format!("10.0.0.{number}")});
                all.put(Arc::new(read(
                    json!({"metadata": {"name": name, "namespace": namespace}, "spec": spec}),
                )));
            }
            let before = client::objects_read();
            let values =
                |namespace, links| Vec::from_iter(service_variables(&all, namespace, links).into_values());
            assert_eq!(values("z", true), ["10.0.0.0", "10.0.0.3"]);
            assert_eq!(values("a", true), ["10.0.0.2"]);
            assert_eq!(values("a", false), ["10.0.0.0"]);
            client::objects_read() - before
        });
        assert_eq!(reads[0], reads[1]);
    }
}
