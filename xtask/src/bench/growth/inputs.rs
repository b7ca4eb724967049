//! Generated objects and files. They vary in size and shape, and are the same in every run.

use std::path::Path;

use anyhow::Result;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

const WORDS: [&str; 8] = ["cart", "search", "billing", "mail", "auth", "feed", "ledger", "gateway"];

/// A number below `limit` that depends only on `seed`.
pub fn pick(seed: impl std::fmt::Debug, limit: usize) -> usize {
    let digest = Sha256::digest(format!("{seed:?}"));
    digest[..4].iter().fold(0, |number, byte| number << 8 | usize::from(*byte)) % limit
}

/// A name that no other number has.
pub fn name(number: usize) -> String {
    format!("{}-{number}-{}", WORDS[pick(("first", number), 8)], WORDS[pick(("last", number), 8)])
}

pub fn object(api_version: &str, kind: &str, (namespace, name): (&str, &str), body: Value) -> Value {
    let mut object = body;
    (object["apiVersion"], object["kind"]) = (api_version.into(), kind.into());
    (object["metadata"]["namespace"], object["metadata"]["name"]) = (namespace.into(), name.into());
    object
}

pub fn namespace(name: &str) -> Value {
    object("v1", "Namespace", ("", name), json!({}))
}

/// With up to 20 keys of up to 200 bytes.
pub fn config_map(place: (&str, &str)) -> Value {
    let entry = |key: usize| (format!("key{key}"), name(key).repeat(1 + pick((place, key), 10)).into());
    object("v1", "ConfigMap", place, json!({"data": Map::from_iter((0..=pick(place, 20)).map(entry))}))
}

pub fn environment(count: usize) -> Value {
    (0..count).map(|number| json!({"name": format!("SETTING_{number}"), "value": name(number)})).collect()
}

/// Its pods have the label `app=NAME`.
pub fn pod_template(app: &str) -> Value {
    let container = |number: usize| {
        json!({
            "name": format!("c{number}"), "image": format!("registry.test/{}:{}", WORDS[pick(app, 8)], number + 1),
            "env": environment(1 + pick((app, number), 12)), "ports": [{"containerPort": 8080 + number}],
            "resources": {"requests": {"cpu": format!("{}m", 10 + pick(app, 200)), "memory": "64Mi"}},
        })
    };
    let containers = Value::from_iter((0..=pick((app, "containers"), 2)).map(container));
    json!({"metadata": {"labels": {"app": app, "tier": WORDS[pick(app, 3)]}}, "spec": {"containers": containers}})
}

pub fn deployment(place: (&str, &str), replicas: usize) -> Value {
    let (selector, template) = (json!({"matchLabels": {"app": place.1}}), pod_template(place.1));
    object(
        "apps/v1",
        "Deployment",
        place,
        json!({"spec": {"replicas": replicas, "selector": selector, "template": template}}),
    )
}

pub fn service(place: (&str, &str), app: &str) -> Value {
    object(
        "v1",
        "Service",
        place,
        json!({"spec": {"selector": {"app": app}, "ports": [{"port": 80, "targetPort": 8080}]}}),
    )
}

pub fn claim(place: (&str, &str)) -> Value {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    object("v1", "PersistentVolumeClaim", place, json!({"spec": spec}))
}

/// For the host `NAME.test`.
pub fn ingress(place: (&str, &str), service: &str) -> Value {
    let backend = json!({"service": {"name": service, "port": {"number": 80}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    let rules = json!([{"host": format!("{}.test", place.1), "http": {"paths": paths}}]);
    object("networking.k8s.io/v1", "Ingress", place, json!({"spec": {"rules": rules}}))
}

/// ConfigMaps, Deployments without pods, Services and ServiceAccounts in turn, as an application's file has them.
pub fn mixed_objects(namespace: &str, count: usize) -> Vec<Value> {
    let one = |number: usize| {
        let place = (namespace, &*name(number / 4));
        let mut object = match number % 4 {
            0 => config_map(place),
            1 => deployment(place, 0),
            2 => service(place, place.1),
            _ => object("v1", "ServiceAccount", place, json!({})),
        };
        object["metadata"]["labels"] = json!({"generated": "true"});
        object
    };
    (0..count).map(one).collect()
}

/// Writes the objects as YAML documents, each in flow style.
pub fn write_objects(file: &Path, objects: &[Value]) -> Result<()> {
    Ok(std::fs::write(file, String::from_iter(objects.iter().map(|object| format!("---\n{object}\n"))))?)
}

/// Files that are pieces of a program, so that they compress as real ones do.
pub struct Files(Vec<u8>);

impl Files {
    pub fn load() -> Result<Files> {
        Ok(Files(std::fs::read(crate::packages::find("docker-registry")?)?))
    }

    /// Each has a path up to three directories deep, and on average `mean_bytes`.
    pub fn generate(
        &self,
        seed: usize,
        count: usize,
        mean_bytes: usize,
    ) -> impl Iterator<Item = (String, &[u8])> {
        (0..count).map(move |number| {
            // Each pair has twice the mean.
            let spread = pick((seed, number / 2), mean_bytes);
            let length = if number % 2 == 0 { mean_bytes - spread } else { mean_bytes + spread };
            let offset = pick((seed, number, "offset"), self.0.len() - length);
            let directories = [number / 500, number / 100, number / 20].map(|it| format!("{it}/"));
            let path = format!("{}file{number}", directories[..=pick(number / 20, 3)].concat());
            (path, &self.0[offset..offset + length])
        })
    }

    pub fn write(&self, directory: &Path, count: usize, mean_bytes: usize) -> Result<()> {
        for (path, bytes) in self.generate(0, count, mean_bytes) {
            let path = directory.join(path);
            std::fs::create_dir_all(path.parent().unwrap_or(directory))?;
            std::fs::write(path, bytes)?;
        }
        Ok(())
    }
}
