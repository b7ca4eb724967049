//! The manifest of one of kubeadm's components.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tree::Value;

use crate::host;
use crate::objects::{items, text};

pub const FOLDER: &str = "/etc/kubernetes/manifests";
pub const NAMES: [&str; 4] = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];

/// Null if the machine lacks it.
pub struct StaticPod(pub Value);

/// Null if the file is missing.
pub fn read_yaml(path: &Path) -> Result<Value> {
    if !path.exists() {
        return Ok(Value::Null);
    }
    let parsed = apimachinery::codec::yaml::parse_file(&process::text::read(path)?, 0);
    parsed.with_context(|| format!("reading {}", path.display()))
}

impl StaticPod {
    pub fn read(name: &str) -> Result<StaticPod> {
        read_yaml(&Path::new(FOLDER).join(format!("{name}.yaml"))).map(StaticPod)
    }

    fn container(&self) -> &Value {
        &self.0["spec"]["containers"][0]
    }

    pub fn image_tag(&self) -> &str {
        text(&self.container()["image"])
            .split('@')
            .next()
            .and_then(|name| name.rsplit(':').next())
            .unwrap_or_default()
    }

    /// The machine's path for one in the container.
    fn on_host(&self, value: &str) -> Option<PathBuf> {
        let mounts = items(&self.container()["volumeMounts"])
            .filter(|it| Path::new(value).starts_with(text(&it["mountPath"])));
        let mount =
            mounts.max_by_key(|it| text(&it["mountPath"]).len()).filter(|_| value.starts_with('/'))?;
        let volume = items(&self.0["spec"]["volumes"]).find(|volume| volume["name"] == mount["name"])?;
        let rest = Path::new(value).strip_prefix(text(&mount["mountPath"])).ok()?;
        Some(Path::new(volume["hostPath"]["path"].as_str()?).iter().chain(rest).collect())
    }

    /// Its flags, with the machine's paths.
    pub fn flags(&self) -> Vec<(String, String)> {
        let words = items(&self.container()["command"]).chain(items(&self.container()["args"])).map(text);
        let on_host =
            |value: &str| self.on_host(value).map_or(value.to_owned(), |path| path.display().to_string());
        let words = Vec::from_iter(words.map(str::to_owned));
        host::flags(&words).into_iter().map(|(name, value)| (name.to_owned(), on_host(value))).collect()
    }

    pub fn flag(&self, name: &str) -> Option<String> {
        self.flags().into_iter().rfind(|(own, _)| own == name).map(|(_, value)| value)
    }
}
