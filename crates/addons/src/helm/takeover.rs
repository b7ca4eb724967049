//! Takes over from k3s's controller: finds out whether it has applied a HelmChart, and removes its objects.
//!
//! A release that k3s has brought up to date is not touched. An upgrade would need the network, and would move a
//! chart without a `version` to the latest one.

use apimachinery::codec::yaml;
use client::{Client, Gvr};
use tree::Value;

use super::inputs::{Data, Inputs};
use super::objects::{CHART_LABEL, HelmChart, built_in};
use super::{found, job, values};

/// k3s's controller marks each object that it creates with the name of its HelmChart.
const OWNER_NAME: &str = "objectset.rio.cattle.io/owner-name";
const OWNER_NAMESPACE: &str = "objectset.rio.cattle.io/owner-namespace";

/// k3s's Jobs for this HelmChart.
pub async fn jobs(client: &Client, chart: &HelmChart) -> client::Result<Vec<Value>> {
    let mut jobs = Vec::new();
    for action in ["install", "delete"] {
        let name = format!("helm-{action}-{}", chart.name());
        jobs.extend(found(job::jobs(client).get(chart.namespace(), &name).await)?.filter(|job| {
            job["metadata"]["labels"][CHART_LABEL] == *chart.name()
                && job["metadata"]["annotations"][job::OWNER_ANNOTATION].is_null()
        }));
    }
    Ok(jobs)
}

/// The objects from which k3s's Job read the values and the chart.
fn inputs_of_job(chart: &HelmChart) -> [(Gvr, String); 2] {
    let name = chart.name();
    [
        (built_in("", "secrets"), format!("chart-values-{name}")),
        (built_in("", "configmaps"), format!("chart-content-{name}")),
    ]
}

/// Whether one of k3s's Jobs has succeeded with the HelmChart as it is now.
pub async fn is_applied(
    client: &Client,
    chart: &HelmChart,
    inputs: &Inputs,
    jobs: &[Value],
) -> client::Result<bool> {
    let mut objects = Vec::new();
    for (resource, name) in inputs_of_job(chart) {
        objects
            .push(found(client.dynamic(&resource).get(chart.namespace(), &name).await)?.unwrap_or_default());
    }
    let (stored_values, content) = (Data::of_secret(&objects[0]), Data::of_config_map(&objects[1]));
    Ok(jobs.iter().any(|job| has_applied(job, chart, inputs))
        && has_inputs(chart, inputs, &stored_values, &content))
}

fn has_applied(job: &Value, chart: &HelmChart, inputs: &Inputs) -> bool {
    let (spec, pod) = (&chart.spec, &job["spec"]["template"]["spec"]);
    let container = &pod["containers"][0];
    let variable = |name: &str| {
        items(&container["env"]).find(|it| it["name"] == name).map_or("", |it| text(&it["value"]))
    };
    let source =
        if spec.repo.is_empty() { spec.chart.clone() } else { format!("{}/{}", chart.name(), spec.chart) };
    let expected =
        [&source, &spec.repo, &spec.version, &chart.desired_location().namespace].map(String::clone);

    let arguments = Vec::from_iter(items(&container["args"]).map(text));
    let given = arguments.array_windows().filter(|[flag, _]| flag.starts_with("--set"));
    let set = spec.set.iter().map(|(key, value)| (key, values::as_in_k3s(value)));
    let set = set.map(|(key, (flag, value))| format!("{flag} {key}={value}"));

    // The Job does not tell what those Secrets held.
    let sources = items(&pod["volumes"]).flat_map(|volume| items(&volume["projected"]["sources"]));
    let mounted = sources.map(|source| text(&source["secret"]["name"])).skip(1);
    let secrets =
        spec.values_secrets.iter().chain(&inputs.config.values_secrets).filter(|it| !it.keys.is_empty());

    job::condition(job, "Complete").is_some()
        && arguments.first() == Some(&"install")
        && ["CHART", "REPO", "VERSION", "TARGET_NAMESPACE"].map(variable) == expected
        && given.map(|pair| pair.join(" ")).eq(set)
        && mounted.eq(secrets.map(|secret| secret.name.as_str()))
}

fn has_inputs(chart: &HelmChart, inputs: &Inputs, stored_values: &Data, content: &Data) -> bool {
    // The keys have changed between k3s's releases, and so has the form in which it writes YAML.
    let normalize = |text: &[u8]| yaml::parse(text).map(|(value, _)| value.to_string()).unwrap_or_default();
    let stored = stored_values.0.iter().filter(|(key, text)| !is_ca(key) && !text.is_empty());
    let mut stored = Vec::from_iter(stored.map(|(_, text)| normalize(text)));
    let files = values::files(chart, inputs).unwrap_or_default();
    let mut inline =
        Vec::from_iter(files.iter().filter(|it| !it.is_secret).map(|it| normalize(it.text.as_bytes())));
    stored.sort();
    inline.sort();
    stored == inline
        && content.0.values().next().map_or(&[][..], Vec::as_slice) == chart.spec.chart_content.as_bytes()
}

fn is_ca(key: &str) -> bool {
    ["RepoCA", "ca-file.pem"].contains(&key)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The Jobs go last, since they are how the rest is found. One that has not finished would run k3s's script, which
/// uninstalls a release that has failed. The ServiceAccount is a cluster administrator.
pub async fn remove_objects(client: &Client, chart: &HelmChart, jobs: &[Value]) -> client::Result<()> {
    let (namespace, name) = (chart.namespace(), chart.name());
    let binding =
        (built_in("rbac.authorization.k8s.io", "clusterrolebindings"), format!("helm-{namespace}-{name}"));
    let account = (built_in("", "serviceaccounts"), format!("helm-{name}"));
    let [stored_values, content] = inputs_of_job(chart);
    for (place, (resource, object)) in
        [("", binding), (namespace, account), (namespace, stored_values), (namespace, content)]
    {
        let objects = client.dynamic(&resource);
        let metadata = found(objects.get(place, &object).await)?.unwrap_or_default()["metadata"].clone();
        if metadata["annotations"][OWNER_NAME] == *name
            && metadata["annotations"][OWNER_NAMESPACE] == *namespace
        {
            let options = client::with_uid(client::background(), text(&metadata["uid"]));
            found(objects.delete(place, &object, &options).await)?;
        }
    }
    for job in jobs {
        job::delete(client, job).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::super::{inputs, objects};
    use super::*;

    fn is_applied(change: impl FnOnce(&mut Value, &mut Value)) -> bool {
        let mut spec = json!({
            "repo": "https://a.test", "chart": "shop", "targetNamespace": "shop", "set": {"a": "b,c", "n": 1},
            "values": {"b": [1]}, "valuesSecrets": [{"name": "s", "keys": ["k"]}], "repoCA": "PEM",
        });
        let env = [("CHART", "web/shop"), ("REPO", "https://a.test"), ("TARGET_NAMESPACE", "shop")]
            .map(|(name, value)| json!({"name": name, "value": value}));
        let args = json!(["install", "--namespace", "shop", "--set-string", r"a=b\,c", "--set", "n=1"]);
        let sources = ["chart-values-web", "s"].map(|name| json!({"secret": {"name": name}}));
        let pod = json!({"containers": [{"env": env, "args": args}], "volumes": [{}, {"projected": {"sources": sources}}]});
        let mut job = json!({"spec": {"template": {"spec": pod}}, "status": {"conditions": [{"type": "Complete", "status": "True"}]}});
        change(&mut spec, &mut job);
        let stored = json!({"data": {"HelmChartValues": "b:\n  - 1\n", "HelmChartConfigValuesContent": "c: 1", "RepoCA": "PEM"}});
        let chart = objects::example(spec);
        let inputs = inputs::example(json!({"valuesContent": "c: 1"}), &[("s", "k", b"d: 1")]);
        has_applied(&job, &chart, &inputs)
            && has_inputs(&chart, &inputs, &Data::of_config_map(&stored), &Data::default())
    }

    #[test]
    fn a_release_is_left_alone_only_if_k3s_has_applied_the_present_spec() {
        assert!(is_applied(|_, _| {}));
        assert!(is_applied(|spec, _| spec["failurePolicy"] = "reinstall".into()));
        assert!(!is_applied(|_, job| job["status"] = json!({})));
        for (field, value) in [
            ("version", json!("2")),
            ("chart", json!("other")),
            ("chartContent", json!("H4sI")),
            ("targetNamespace", json!("")),
            ("set", json!({"a": "b,c"})),
            ("values", json!({"b": [2]})),
            ("valuesContent", json!("e: 1")),
            ("valuesSecrets", json!([])),
        ] {
            assert!(!is_applied(|spec, _| spec[field] = value), "{field}");
        }
    }
}
