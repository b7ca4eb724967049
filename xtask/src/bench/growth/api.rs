//! The API, as curl calls it.

use anyhow::{Context, Result};
use base64::Engine as _;
use serde_json::Value;

use super::cluster::{Client, LARGE_NAMESPACE, SMALL_NAMESPACE, WEB_REPLICAS, curl, path, pod_sizes};
use super::inputs;
use super::run::Run;

/// A list has this once for each pod.
const POD: &str = "\"nodeName\":";

/// Writes the kubeconfig's credentials to files, and returns the server's URL.
fn export_credentials(client: &Client) -> Result<String> {
    let config: Value = serde_json::from_str(&client.kubectl("config view --raw -o json")?)?;
    let (cluster, user) = (&config["clusters"][0]["cluster"], &config["users"][0]["user"]);
    for (file, data) in [
        ("ca", &cluster["certificate-authority-data"]),
        ("crt", &user["client-certificate-data"]),
        ("key", &user["client-key-data"]),
    ] {
        let data = data.as_str().context("the kubeconfig lacks a certificate")?;
        std::fs::write(path(file), base64::engine::general_purpose::STANDARD.decode(data)?)?;
    }
    Ok(cluster["server"].as_str().context("the kubeconfig has no server")?.to_owned())
}

pub fn measure(run: &mut Run) -> Result<()> {
    let (client, pods) = Client::populated(run)?;
    let ((among, all), server) = (pod_sizes(pods), export_credentials(&client)?);
    let call = |flags: &[&str], path: &str, count| {
        // Without a user agent of curl's, the server does not indent.
        let access = ["--cacert", "ca", "--cert", "crt", "--key", "key", "--user-agent", "growth"];
        curl(&[&access, flags].concat(), &format!("{server}/api/v1/{path}"), count)
    };
    let one = format!("namespaces/{LARGE_NAMESPACE}/pods/{}", client.web_pod()?);
    let of_node = "pods?fieldSelector=spec.nodeName=node-7";
    let on_node = call(&[], of_node, 1)?.matches(POD).count();
    anyhow::ensure!(on_node > 0, "node-7 has no pod");
    for (feature, size, path, calls, listed) in [
        ("API: get a pod, 200 times", &among, &*one, 200, 1),
        ("API: list all pods", &all, "pods", 1, pods),
        ("API: list the first 100 pods, 20 times", &among, "pods?limit=100", 20, 100),
        (
            "API: list a namespace, 50 times",
            &among,
            &format!("namespaces/{SMALL_NAMESPACE}/pods"),
            50,
            WEB_REPLICAS,
        ),
        ("API: list by label, 50 times", &among, "pods?labelSelector=app=web", 50, 2 * WEB_REPLICAS),
        ("API: list by node, 50 times", &among, of_node, 50, on_node),
    ] {
        run.output(feature, size, || call(&[], path, calls), (POD, calls * listed))?;
    }
    let place = (LARGE_NAMESPACE, "");
    let pod = inputs::object("v1", "Pod", place, inputs::pod_template("new"));
    for (kind, resource, mut object) in
        [("ConfigMap", "configmaps", inputs::config_map(place)), ("pod", "pods", pod)]
    {
        object["metadata"]["generateName"] = "new-".into();
        object["metadata"]["labels"]["app"] = "new".into();
        let (body, collection) = (object.to_string(), format!("namespaces/{LARGE_NAMESPACE}/{resource}"));
        run.repeat(&format!("API: create a {kind}, 100 times"), &among, |watch| {
            super::run::expect(
                &watch.time(|| call(&["--json", &body], &collection, 100))?,
                "\"name\":\"new-",
                100,
            )?;
            call(&["-XDELETE"], &format!("{collection}?labelSelector=app=new&gracePeriodSeconds=0"), 1)
                .map(drop)
        })?;
    }
    Ok(())
}
