//! Runs CNI plugins, as the CNI specification describes.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use ipnet::IpNet;
use ordered::StableSort;
use serde_json::{Map, Value};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};

use super::attachment::Attachment;
use super::{Error, INTERFACE};

/// Below the kubelet's timeout for a sandbox, so that the pod's event names the plugin.
const TIMEOUT: Duration = Duration::from_secs(100);
const MAX_OUTPUT: u64 = 1 << 20;
const MAX_MESSAGE_CHARS: usize = 1000;

pub struct Call<'a> {
    pub id: &'a str,
    pub netns: Option<&'a Path>,
    pub bin_dirs: &'a [PathBuf],
}

impl Call<'_> {
    /// Runs the plugins in their order, and returns the last one's result.
    pub async fn add(&self, attachment: &Attachment) -> Result<Value, Error> {
        let mut result = None;
        for plugin in attachment.network.plugins() {
            result = Some(self.run("ADD", attachment, &input(attachment, plugin, result.as_ref())).await?);
        }
        Ok(result.unwrap_or_default())
    }

    pub async fn delete(&self, attachment: &Attachment) -> Result<(), Error> {
        let version = attachment.network.list["cniVersion"].as_str().unwrap_or_default();
        let takes_result = !["", "0.1", "0.2", "0.3"].contains(&version.get(..3).unwrap_or_default());
        let result = attachment.result.as_ref().filter(|_| takes_result);
        for plugin in attachment.network.plugins().iter().rev() {
            let input = input(attachment, plugin, result);
            // A plugin that is not installed has not run, unless ADD has succeeded.
            if attachment.result.is_some() || self.find(&input).is_some() {
                self.run("DEL", attachment, &input).await?;
            }
        }
        Ok(())
    }

    fn find(&self, input: &Value) -> Option<PathBuf> {
        let name = input["type"].as_str()?;
        self.bin_dirs.iter().map(|directory| directory.join(name)).find(|path| path.is_file())
    }

    async fn run(
        &self,
        command: &'static str,
        attachment: &Attachment,
        input: &Value,
    ) -> Result<Value, Error> {
        let plugin = input["type"].as_str().unwrap_or_default();
        let failed = |message: String| {
            let message = message.trim().chars().take(MAX_MESSAGE_CHARS).collect();
            Error::Plugin { plugin: plugin.to_owned(), command, message }
        };
        let path = std::env::join_paths(self.bin_dirs).map_err(|error| failed(error.to_string()))?;
        let program = self.find(input).ok_or_else(|| failed(format!("it is not in {}", path.display())))?;
        let arguments =
            format!("IgnoreUnknown=1;K8S_POD_INFRA_CONTAINER_ID={}{}", self.id, attachment.arguments);
        let mut child = linux::program::command(program)
            .envs([("CNI_COMMAND", command), ("CNI_CONTAINERID", self.id), ("CNI_IFNAME", INTERFACE)])
            .env("CNI_NETNS", self.netns.unwrap_or(Path::new("")))
            .env("CNI_ARGS", arguments)
            .env("CNI_PATH", &path)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| failed(error.to_string()))?;
        let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let write = async {
            if let Some(mut stdin) = stdin {
                // A plugin that exits without reading says why in its output.
                let _ = stdin.write_all(input.to_string().as_bytes()).await;
            }
        };
        let finished = async { tokio::join!(write, read(stdout), read(stderr), child.wait()) };
        let ((), stdout, stderr, status) = tokio::time::timeout(TIMEOUT, finished)
            .await
            .map_err(|_| failed(format!("it did not finish within {} s", TIMEOUT.as_secs())))?;
        let status = status.map_err(|error| failed(error.to_string()))?;
        let output: Value = serde_json::from_str(&stdout).unwrap_or_default();
        if !status.success() {
            let parts = Vec::from_iter(["msg", "details"].iter().filter_map(|key| output[key].as_str()));
            return Err(failed(if parts.is_empty() {
                format!("{status}: {stderr}")
            } else {
                parts.join("; ")
            }));
        }
        if command == "ADD" && !output.is_object() {
            return Err(failed(format!("its result is not a JSON object: {stdout}")));
        }
        Ok(output)
    }
}

async fn read(pipe: Option<impl AsyncRead + Unpin>) -> String {
    let mut bytes = Vec::new();
    if let Some(mut pipe) = pipe {
        // What was read before an error is all that there is to report.
        let _ = (&mut pipe).take(MAX_OUTPUT).read_to_end(&mut bytes).await;
        let _ = tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await;
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// A plugin's standard input.
fn input(attachment: &Attachment, plugin: &Value, previous: Option<&Value>) -> Value {
    let mut input = plugin.as_object().cloned().unwrap_or_default();
    for key in ["name", "cniVersion"] {
        input.extend(attachment.network.list[key].as_str().map(|value| (key.to_owned(), value.into())));
    }
    input.extend(previous.map(|result| ("prevResult".to_owned(), result.clone())));
    let mut values: Map<String, Value> = attachment.capabilities.clone();
    values.retain(|name, _| plugin["capabilities"][name] == true);
    if !values.is_empty() {
        input.insert("runtimeConfig".into(), values.into());
    }
    input.into()
}

/// The addresses of the pod's interface in a result, IPv4 first.
pub fn addresses(result: &Value) -> Vec<IpAddr> {
    let is_of_pod = |entry: &&Value| match entry["interface"].as_u64().and_then(|n| usize::try_from(n).ok()) {
        Some(index) => result["interfaces"][index]["name"] == INTERFACE,
        None => true,
    };
    let current =
        result["ips"].as_array().into_iter().flatten().filter(is_of_pod).map(|entry| &entry["address"]);
    let before_0_3 = ["ip4", "ip6"].map(|family| &result[family]["ip"]);
    let parse = |text: &Value| Some(text.as_str()?.parse::<IpNet>().ok()?.addr());
    let mut all: Vec<IpAddr> = current.chain(before_0_3).filter_map(parse).collect();
    all.stable_sort_by_key(IpAddr::is_ipv6);
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn addresses_are_those_of_the_pods_interface() {
        let interfaces = json!([{"name": "cni0"}, {"name": "eth0"}]);
        let ips = json!([{"address": "fd00::2/64", "interface": 1}, {"address": "10.0.0.1/24", "interface": 0},
            {"address": "10.0.0.2/24"}, {"address": "nonsense"}, {"address": "10.0.0.3/24", "interface": 9}]);
        for (result, expect) in [
            (json!({"interfaces": interfaces, "ips": ips}), "10.0.0.2 fd00::2"),
            (json!({"ip4": {"ip": "10.0.0.4/24"}}), "10.0.0.4"),
            (json!({"ips": 7}), ""),
        ] {
            assert_eq!(Vec::from_iter(addresses(&result).iter().map(IpAddr::to_string)).join(" "), expect);
        }
    }
}
