//! What a real node does in a larger cluster: it starts a pod, and it joins.

use anyhow::Result;
use serde_json::json;

use super::cluster::{Client, path};
use super::inputs::{self, name};
use super::run::{Run, Size, expect};
use crate::bench::servers::lan::{Lan, address};
use crate::run::output;

pub fn pods(run: &mut Run) -> Result<()> {
    let ((client, _cluster), count) = (Client::real(run)?, 200 * run.scale);
    let place = |number: usize| (format!("team-{}", number % 20), name(number));
    let mut objects = Vec::from_iter((0..20).map(|number| inputs::namespace(&place(number).0)));
    for (namespace, name) in (0..count).map(place) {
        objects.push(inputs::service((&namespace, &name), &name));
        objects.push(inputs::claim((&namespace, &name)));
    }
    client.create(&objects)?;
    run.repeat("a pod, until it is Ready", &Size::among(count, "Services and claims"), |watch| {
        let name = format!("pod-{}", watch.round());
        watch.time(|| client.start_pod(&name, "sleep 1000000"))
    })?;
    let pods = 3 * run.scale;
    (0..pods).try_for_each(|number| client.start_pod(&format!("other-{number}"), "sleep 1000000"))?;
    let size = Size::among(pods, "other pods");
    run.output("`kubectl exec`, one command", &size, || client.exec("pod-0", "hostname"), ("pod-0", 1))
}

pub fn join(run: &mut Run) -> Result<()> {
    let (lan, count) = (Lan::new(&run.program)?, 100 * run.scale);
    lan.corten(
        0,
        &["up", "--detach", "--node-name=server", "--node-ip", &address(0), "--cluster-cidr=10.128.0.0/12"],
    )?;
    // Nodes without a kubelet, whose addresses lead nowhere: the LAN has no uplink.
    let node = |number: usize| {
        let addresses = json!([{"type": "InternalIP", "address": format!("198.18.{}.{}", number / 250, 1 + number % 250)}]);
        inputs::object("v1", "Node", ("", &name(number)), json!({"status": {"addresses": addresses}}))
    };
    inputs::write_objects(&path("nodes.yaml"), &Vec::from_iter((0..count).map(node)))?;
    output(lan.kubectl(0, &["create", "-f"]).arg(path("nodes.yaml")))?;
    let join = lan.corten(0, &["token", "create"])?;
    run.all_rounds("`join`, until the node is Ready", &Size::among(count, "nodes"), |watch| {
        [1, 2].into_iter().try_for_each(|host| {
            let name = format!("worker-{host}");
            let words =
                Vec::from_iter(join.split_whitespace().skip(1).chain(["--detach", "--node-name", &name]));
            let wait = ["wait", "--for=condition=Ready", "--timeout=2m", "node", &name];
            let waited =
                watch.time(|| lan.corten(host, &words).and_then(|_| output(&mut lan.kubectl(0, &wait))))?;
            expect(&waited, "condition met", 1)
        })
    })
}
