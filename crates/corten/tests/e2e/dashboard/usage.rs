//! The charts of the last 24 hours.

use std::f64::consts::TAU;
use std::process::Command;

use usage::format::{Block, Decoder, Encoder, header};
use usage::point::*;
use usage::{Key, Kind, Point};

use super::{run_script, script, with_browser};
use crate::cluster::{CORTEN, Cluster, IMAGE, eventually, free_port, run, step};

const APPLICATION: &str = r#"
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: shop}
data: {index.html: hello}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: web
        image: IMAGE
        command: [sh, -c, "head -c 3145728 /dev/urandom > /data/file; httpd -f -p 8080 -h /www; exit 1"]
        resources: {limits: {memory: 256Mi}}
        volumeMounts: [{name: settings, mountPath: /www}, {name: data, mountPath: /data}]
      volumes: [{name: settings, configMap: {name: settings}}, {name: data, persistentVolumeClaim: {claimName: data}}]
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: shop}
spec:
  rules:
  - http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
      - {path: /broken, pathType: Prefix, backend: {service: {name: absent, port: {number: 80}}}}
"#;

const WEB: &str = "group=apps&resource=deployments&namespace=shop&name=web";
const CLAIM: &str = "resource=persistentvolumeclaims&namespace=shop&name=data";
const INGRESS: &str = "group=networking.k8s.io&resource=ingresses&namespace=shop&name=web";

/// Starts the cluster so that it measures every other second.
fn start(cluster: &Cluster, flag: &str) {
    let mut up = Command::new(CORTEN);
    up.env("CORTEN_TEST_USAGE_INTERVAL", "2").args(["up", "--detach", flag, "--data-dir"]).arg(&cluster.dir);
    run(up.arg(format!("--secure-port={}", cluster.port)), "").ok();
}

/// The values of a line, without its gaps.
fn line(cluster: &Cluster, query: &str, name: &str) -> Vec<f64> {
    let response = cluster.kubectl(&["get", "--raw", &format!("/corten/v1/usage?{query}")]).ok().json();
    response["lines"][name].as_array().into_iter().flatten().filter_map(|value| value.as_f64()).collect()
}

fn until_positive(cluster: &Cluster, query: &str, name: &str, provoke: impl Fn()) {
    eventually(&format!("{name} of {query} is recorded"), || {
        provoke();
        let values = line(cluster, query, name);
        if values.iter().any(|value| *value > 0.0) { Ok(()) } else { Err(format!("{values:?}")) }
    });
}

/// A day with a busy afternoon, an hour of errors and restarts, a gap, and a disk that fills.
fn invented_values(key: &Key, hours_ago: f64, last: &Values) -> Option<Values> {
    let load = 1.0 + 0.6 * (hours_ago / 24.0 * TAU).cos() + 0.12 * (hours_ago * 97.0).sin();
    let is_incident = (8.0..9.0).contains(&hours_ago);
    let scaled = |base: f64| (base * if is_incident { 2.5 } else { load }) as i64;
    let size = if key.kind == Kind::Node { 4.0 } else { 1.0 };
    let fields = match key.kind.shape() {
        Shape::Compute => [
            (CPU, scaled(1200.0 * size)),
            (MEMORY, (100_000.0 * size * size) as i64 + scaled(30_000.0 * size)),
            (RESTARTS, i64::from(is_incident && hours_ago % 0.25 < 0.08)),
            (MEMORY_LIMIT, last[MEMORY_LIMIT]),
        ],
        // At this rate, it is full in twenty hours.
        Shape::Volume => [
            (USED, (40e6 - 1e6 * hours_ago) as i64),
            (AVAILABLE, (last[AVAILABLE] as f64 * (1.0 + hours_ago / 20.0)) as i64),
            (CAPACITY, last[CAPACITY]),
            (DISK, last[DISK]),
        ],
        Shape::Route => [
            (CLIENT_ERRORS, scaled(60.0)),
            (SERVER_ERRORS, if is_incident { 2400 } else { 0 }),
            (FIRST_DURATION + 3, scaled(6000.0)),
            (FIRST_DURATION + if is_incident { 7 } else { 4 }, scaled(900.0) + 100),
        ],
    };
    (!(15.0..15.5).contains(&hours_ago)).then(|| values(&fields))
}

/// Gives each object that a stopped cluster has recorded a day of figures before its own.
fn add_a_day(cluster: &Cluster) {
    let folder = cluster.dir.join("corten.usage");
    let file = std::fs::read(folder.join("0000000001.usage")).unwrap();
    let decoder = Decoder::new(&file).unwrap();
    let (cluster_id, blocks) = (decoder.cluster_id, Vec::from_iter(decoder));
    let series = blocks.iter().flat_map(|block| &block.series);
    let end =
        series.clone().filter_map(|(_, series)| series.points().next()).map(|it| it.time).min().unwrap();
    let day = series.map(|(key, series)| {
        let point = |step: i64| {
            let values = invented_values(key, step as f64 / 12.0, &series.last()?.values)?;
            Some(Point { time: (end / 300 - step) * 300, span: 300, values })
        };
        (key.clone(), (1..288).rev().filter_map(point).collect())
    });
    let mut encoder = Encoder::default();
    let mut bytes =
        [header(cluster_id), encoder.block(&Block { revision: 0, from: 0, series: day.collect() })].concat();
    blocks
        .iter()
        .for_each(|block| bytes.extend(encoder.block(&Block { from: block.from.max(end), ..block.clone() })));
    std::fs::write(folder.join("0000000001.usage"), bytes).unwrap();
}

#[test]
fn last_night_is_charted_with_its_changes() {
    with_browser(|| {
        let (cluster, port) = (Cluster::prepare(&[]).unwrap(), free_port());
        let ingress_flag = format!("--ingress-http-port={port}");
        start(&cluster, &ingress_flag);
        step("a workload, its volume and its Ingress are measured");
        cluster.apply(&APPLICATION.replace("IMAGE", IMAGE));
        for (path, name) in [
            ("", "requestsPerSecond"),
            ("broken", "serverErrorsPerSecond"),
            ("absent", "clientErrorsPerSecond"),
        ] {
            let url = format!("http://192.0.2.2:{port}/{path}");
            until_positive(&cluster, INGRESS, name, || {
                drop(run(Command::new("curl").args(["-s", "--noproxy", "*", &url]), ""))
            });
        }
        for (query, name) in [("resource=nodes", "cpuCores"), (WEB, "memoryBytes"), (CLAIM, "availableBytes")]
        {
            until_positive(&cluster, query, name, || ());
        }
        cluster.sh("shop", "deployment/web", "killall httpd");
        until_positive(&cluster, WEB, "restarts", || ());

        step("the figures survive a restart");
        cluster.corten(&["down"], &[]).ok();
        add_a_day(&cluster);
        start(&cluster, &ingress_flag);
        // It has its own data, and not that of its disk.
        eventually("the volume is measured", || {
            let response =
                cluster.kubectl(&["get", "--raw", &format!("/corten/v1/usage?{CLAIM}&sinceSeconds=60")]).ok();
            let bytes = response.json()["lines"]["usedBytes"][0].as_f64().unwrap_or_default();
            if bytes as u64 >> 20 == 3 { Ok(()) } else { Err(bytes) }
        });
        assert!(line(&cluster, WEB, "memoryBytes").len() > 275);
        assert!(
            line(&cluster, WEB, "restarts")
                .last_chunk::<6>()
                .is_some_and(|last| last.iter().sum::<f64>() > 0.0)
        );

        step("corten why sees that the disk will be full");
        let parts = ["the disk under the volume of the claim data will be full in about", "no quota limits"];
        cluster.corten(&["why"], &["-n", "shop", "pvc/data"]).ok().has(&parts);

        run_script(&mut script("usage.js", &cluster));
        assert!(!cluster.dir.join("corten.usage").exists());
    });
}
