//! The Ingress and the DNS, among many Ingresses and Services.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::cluster::{Client, curl};
use super::inputs::{self, name, pick};
use super::run::{Run, Size, expect};
use crate::bench::nodes::isolation::NODE_IP;
use crate::bench::traffic::dns;
use crate::run::{command, output};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Repeats an action without a pause until it succeeds.
fn poll(action: impl Fn() -> Result<String>) -> Result<String> {
    let begin = Instant::now();
    loop {
        match action() {
            Err(_) if begin.elapsed() < TIMEOUT => {}
            result => return result,
        }
    }
}

pub fn measure(run: &mut Run) -> Result<()> {
    let ((client, cluster), count) = (Client::real(run)?, 200 * run.scale);
    let (ingresses, services) = (Size::among(count, "Ingresses"), Size::among(count, "Services"));
    client.start_pod("web", "httpd -f -p 8080 -h /www")?;
    let names = Vec::from_iter((0..count).map(name));
    let objects =
        |name: &String| [inputs::service(("default", name), "web"), inputs::ingress(("default", name), name)];
    client.create(&Vec::from_iter(names.iter().flat_map(objects)))?;

    let request = |name: &str, count| {
        curl(&["--header", &format!("Host: {name}.test")], &format!("http://{NODE_IP}/"), count)
    };
    client.kubectl("wait --all ingresses --for=jsonpath={.status.loadBalancer.ingress} --timeout=2m")?;
    client.kubectl("wait --all endpointslices --for=jsonpath={.endpoints[0]} --timeout=2m")?;
    poll(|| request(&names[count - 1], 1))?;
    run.repeat("Ingress: 200 requests", &ingresses, |watch| {
        let name = &names[pick(watch.round(), count)];
        expect(&watch.time(|| request(name, 200))?, "ok", 200)
    })?;
    run.repeat("Ingress: a new one, until it serves", &ingresses, |watch| {
        let new = format!("new-{}", watch.round());
        let ingress = [inputs::ingress(("default", &new), &names[0])];
        expect(&watch.time(|| client.create(&ingress).and_then(|()| poll(|| request(&new, 1))))?, "ok", 1)
    })?;

    let (server, domain) = (dns::address(&cluster.bed)?, "default.svc.cluster.local");
    let queries = Vec::from_iter((0..5000).map(|number| format!("{}.{domain}", names[pick(number, count)])));
    run.repeat("DNS: 5,000 queries", &services, |watch| {
        let mut dnsperf = dns::dnsperf(&cluster.bed, server, &queries)?;
        let report = watch.time(|| output(dnsperf.args(["-q32", "-n1"])))?;
        ensure!(dns::counts(&report)? == (5000, 0), "queries have failed:\n{report}");
        Ok(())
    })?;
    run.repeat("DNS: a new Service, until it resolves", &services, |watch| {
        let new = format!("new-{}", watch.round());
        let (service, host) = ([inputs::service(("default", &new), "web")], format!("{new}.{domain}"));
        let resolve =
            || output(&mut command("busybox", &["nslookup", "-type=a", &host, &server.to_string()]));
        expect(
            &watch.time(|| client.create(&service).and_then(|()| poll(resolve)))?,
            &format!("Name:\t{host}"),
            1,
        )
    })
}
