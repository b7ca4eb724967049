//! kubectl in a large cluster, and with large files.

use anyhow::Result;
use serde_json::{Value, json};

use super::cluster::{Client, LARGE_NAMESPACE, WEB_REPLICAS, path, pod_sizes};
use super::inputs::{self, name};
use super::run::{Run, Size, expect};

pub fn in_a_cluster(run: &mut Run) -> Result<()> {
    let (client, pods) = Client::populated(run)?;
    let ((among, all), nodes) = (pod_sizes(pods), 50 * run.scale);
    let kubectl = |words: &str| client.kubectl(&format!("-n {LARGE_NAMESPACE} {words}"));
    let (pod, claims) = (client.web_pod()?, 3 * run.scale);
    client
        .create(&Vec::from_iter((0..claims).map(|number| inputs::claim((LARGE_NAMESPACE, &name(number))))))?;
    for (words, size, expected) in [
        ("get pod POD", &among, (" Running ", 1)),
        ("get pods -l app=web", &among, (" Running ", WEB_REPLICAS)),
        ("get pods -A", &all, (" Running ", pods)),
        ("get pods -A --sort-by=.spec.nodeName", &all, (" Running ", pods)),
        ("get pods -A -o yaml", &all, ("phase: Running", pods)),
        ("describe pod POD", &among, ("Successfully assigned", 1)),
        ("describe deployment web", &among, ("Scaled up replica set", 1)),
        ("describe node node-7", &among, ("Non-terminated Pods:", 1)),
        ("describe nodes", &Size::of(nodes, "nodes"), ("Non-terminated Pods:", nodes)),
        ("describe pvc", &Size::of(claims, "claims"), ("Used By:", claims)),
        ("events --for pod/POD", &among, ("Successfully assigned", 1)),
        ("wait -A --all pods --for=condition=Ready", &all, ("condition met", pods)),
    ] {
        run.output(&format!("`kubectl {words}`"), size, || kubectl(&words.replace("POD", &pod)), expected)?;
    }
    let restart =
        || kubectl("rollout restart deployment/web").and_then(|_| kubectl("rollout status deployment/web"));
    run.all_rounds("`kubectl rollout restart` and `status`", &among, |watch| {
        (0..2).try_for_each(|_| {
            // The time of a restart has whole seconds, and must differ from the last.
            std::thread::sleep(std::time::Duration::from_secs(watch.round() as u64));
            expect(&watch.time(restart)?, "successfully rolled out", 1)
        })
    })?;
    run.all_rounds("`kubectl drain`", &among, |watch| {
        (1..=5).try_for_each(|node| {
            expect(&watch.time(|| kubectl(&format!("drain node-{node}")))?, " drained", 1)?;
            expect(
                &kubectl(&format!("get pods -A --field-selector=spec.nodeName=node-{node} -o name"))?,
                "pod/",
                0,
            )
        })
    })
}

pub fn with_files(run: &mut Run) -> Result<()> {
    let (client, count) = (Client::simulated(run, 1)?, 300 * run.scale);
    let (size, objects) = (Size::of(count, "objects"), inputs::mixed_objects("default", count));
    let kubectl = |words: &str| client.kubectl(words);
    inputs::write_objects(&path("all.yaml"), &objects)?;
    inputs::write_objects(&path("half.yaml"), &objects[..count / 2])?;
    let once = |run: &mut Run, feature: &str, words: &str, (text, count): (&str, usize)| {
        run.all_rounds(feature, &size, |watch| expect(&watch.time(|| kubectl(words))?, text, count))
    };
    once(run, "`kubectl apply`, new", "apply -f all.yaml", (" created", count))?;
    run.output("`kubectl apply`, unchanged", &size, || kubectl("apply -f all.yaml"), (" unchanged", count))?;
    run.output("`kubectl diff`, unchanged", &size, || kubectl("diff -f all.yaml"), ("\n", 0))?;
    let prune = "apply -f half.yaml --prune -l generated --prune-allowlist=core/v1/ConfigMap \
        --prune-allowlist=apps/v1/Deployment --prune-allowlist=core/v1/Service --prune-allowlist=core/v1/ServiceAccount";
    once(run, "`kubectl apply --prune` of half", prune, (" pruned", count / 2))?;
    once(
        run,
        "`kubectl apply --server-side`",
        "apply --server-side -f all.yaml",
        (" serverside-applied", count),
    )?;
    once(run, "`kubectl delete -f`", "delete -f all.yaml", (" deleted", count))?;
    for flag in ["", " --server-side"] {
        let size = Size::of(200 * run.scale, "variables");
        run.repeat(&format!("`kubectl apply{flag}` of one changed Deployment"), &size, |watch| {
            let mut deployment = inputs::deployment(("default", &format!("large{}", flag.len())), 0);
            let mut variables = inputs::environment(size.count);
            variables[size.count / 2]["value"] = format!("round {}", watch.round()).into();
            deployment["spec"]["template"]["spec"]["containers"][0]["env"] = variables;
            inputs::write_objects(&path("one.yaml"), &[deployment])?;
            let value = format!("\"round {}\"", watch.round());
            expect(&watch.time(|| kubectl(&format!("apply{flag} -f one.yaml -o json")))?, &value, 1)
        })?;
    }
    write_kustomization(&objects)?;
    run.output(
        "`kubectl kustomize`",
        &size,
        || kubectl("kustomize overlay"),
        ("minReadySeconds: 5", count / 4),
    )
}

/// A base with the objects, and an overlay that renames all and patches each Deployment. Each Deployment refers
/// to a ServiceAccount and to a generated ConfigMap.
fn write_kustomization(objects: &[Value]) -> Result<()> {
    let (mut objects, mut patches, mut generators) = (objects.to_vec(), Vec::new(), Vec::new());
    for (number, deployment) in objects.iter_mut().filter(|it| it["kind"] == "Deployment").enumerate() {
        let (name, generated) = (name(number), format!("generated-{number}"));
        let spec = &mut deployment["spec"]["template"]["spec"];
        spec["serviceAccountName"] = name.as_str().into();
        spec["containers"][0]["envFrom"] = json!([{"configMapRef": {"name": generated}}]);
        let patch = inputs::object(
            "apps/v1",
            "Deployment",
            ("default", &name),
            json!({"spec": {"minReadySeconds": 5}}),
        );
        patches.push(json!({"patch": patch.to_string()}));
        generators.push(json!({"name": generated, "literals": [format!("NAME={name}")]}));
    }
    let base = json!({"resources": ["objects.yaml"], "configMapGenerator": generators});
    let overlay = json!({
        "resources": ["../base"], "namespace": "production", "namePrefix": "eu-", "patches": patches,
        "labels": [{"pairs": {"region": "eu"}}], "images": [{"name": "registry.test/cart", "newTag": "2"}],
    });
    for (directory, kustomization) in [("base", base), ("overlay", overlay)] {
        std::fs::create_dir(path(directory))?;
        std::fs::write(path(directory).join("kustomization.yaml"), kustomization.to_string())?;
    }
    inputs::write_objects(&path("base/objects.yaml"), &objects)
}
