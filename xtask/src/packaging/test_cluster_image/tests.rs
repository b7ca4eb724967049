//! Runs the image as `docker run --privileged` would.

use std::process::Stdio;

use oci::Image;
use serde_json::Value;

use super::*;
use crate::packages::find;
use crate::packaging::tests::engine::Engine;
use crate::packaging::tests::{built_program, eventually};
use crate::packaging::{debian, layout};
use crate::run::{command, output};

const POD_IMAGE: &str = "test.local/busybox:1";

fn json_in(archive: &Path, name: &str) -> Value {
    serde_json::from_str(&output(command("tar", &["-xOf"]).arg(archive).arg(name)).unwrap()).unwrap()
}

#[test]
fn clusters_run_in_a_privileged_container_of_the_image() {
    if !prerequisites::is_full_run() || !prerequisites::has_root() {
        return;
    }
    prerequisites::require_programs(&["containerd", "ctr", "runc", "busybox"]);
    let program = Program::inspect(&built_program()).unwrap();
    let debian = Debian::cached(program.machine, "release", debian::RELEASED).unwrap();
    let engine = Engine::start();
    let (archive, _) = write(&program, &debian, &engine.path("")).unwrap();
    let config = json_in(&archive, json_in(&archive, "manifest.json")[0]["Config"].as_str().unwrap());
    output(engine.ctr("images import").arg(&archive)).unwrap();
    Image::new(POD_IMAGE)
        .busybox(&find("busybox").unwrap())
        .unwrap()
        .write_to(&engine.path("pod.tar"))
        .unwrap();
    engine.run(&name(&program), &config["config"]["Volumes"], "pod.tar");

    let kubeconfig = eventually(|| engine.exec("corten cluster kubeconfig corten"));
    assert!(kubeconfig.contains("https://127.0.0.1:6443"), "{kubeconfig}");
    eventually(|| engine.exec("kubectl wait node --all --for=condition=Ready"));
    let run_pod = format!(
        "kubectl run web --image={POD_IMAGE} --port=80 --expose -- httpd -f -h /etc >&2
         kubectl wait pod/web --for=condition=Ready --timeout=100s >&2"
    );
    engine.exec(&format!("corten cluster load corten /pod.tar; {run_pod}")).unwrap();
    let request = "kubectl exec web -- timeout 5 wget -qO- http://web/passwd";
    assert!(eventually(|| engine.exec(request)).starts_with("root:"));

    // The outside is a server in the container, on a link that leads nowhere.
    let outside = "ip link add eth0 type bridge; ip address add 192.0.2.2/24 dev eth0; ip link set eth0 up
                   ip route add default via 192.0.2.1; httpd -p 192.0.2.2:80 -h /usr/share/doc/corten";
    engine.exec(outside).unwrap();
    engine.exec(&format!("kind create cluster; kind load image-archive /pod.tar; {run_pod}")).unwrap();
    assert_eq!(
        engine.exec("kubectl get pod web -o jsonpath={.spec.nodeName}").unwrap(),
        "kind-control-plane"
    );
    let request = "kubectl exec web -- timeout 5 wget -qO- http://192.0.2.2/LICENSE";
    assert!(eventually(|| engine.exec(request)).contains("Apache License"));
    engine.exec("kind delete cluster").unwrap();

    let packages =
        engine.exec("cd /usr/share/doc; for p in $(cut -d: -f1 corten/PACKAGES); do ls $p/copyright; done");
    let packages = packages.unwrap();
    for package in ["libc6", "nftables", "passt", "ca-certificates"] {
        assert!(packages.contains(&format!("{package}/copyright")), "{packages}");
    }

    // As `docker stop`.
    output(&mut engine.ctr("task kill cluster")).unwrap();
    eventually(|| {
        output(engine.ctr("task list").stderr(Stdio::null())).and_then(|tasks| {
            anyhow::ensure!(tasks.contains("STOPPED"), "{tasks}");
            Ok(tasks)
        })
    });
    assert_eq!(layout::names(&engine.path("volume-0/clusters")).unwrap(), [""; 0]);
}
