//! Upstream's paths below `/var/lib/kubelet`, and mount propagation, on a machine whose mounts are private.

use super::cluster::{IMAGE, busybox_archive, eventually, step};
use super::isolated_machine::Switch;

/// It starts before the link and the shared mount exist, as under an earlier release.
const OLD: &str = r"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: old}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: c
    image: IMAGE
    command: [sh, -c, 'echo disk > /disk/f; echo memory > /memory/f; echo claim > /data/f; exec sleep 100000']
    volumeMounts:
    - {name: disk, mountPath: /disk}
    - {name: memory, mountPath: /memory}
    - {name: memory, mountPath: /part, subPath: part}
    - {name: data, mountPath: /data}
  volumes:
  - {name: disk, emptyDir: {}}
  - {name: memory, emptyDir: {medium: Memory}}
  - {name: data, persistentVolumeClaim: {claimName: data}}
";

/// The volumes of a CSI driver's manifest.
const DRIVER: &str = r"
apiVersion: v1
kind: Pod
metadata: {name: driver}
spec:
  containers:
  - name: c
    image: IMAGE
    command: [sleep, '100000']
    securityContext: {privileged: true}
    volumeMounts:
    - {name: pods, mountPath: /var/lib/kubelet/pods, mountPropagation: Bidirectional}
    - {name: plugins, mountPath: /var/lib/kubelet/plugins, mountPropagation: Bidirectional}
    - {name: registry, mountPath: /registration}
    - {name: data, mountPath: /data}
  volumes:
  - {name: pods, hostPath: {path: /var/lib/kubelet/pods, type: Directory}}
  - {name: plugins, hostPath: {path: /var/lib/kubelet/plugins, type: DirectoryOrCreate}}
  - {name: registry, hostPath: {path: /var/lib/kubelet/plugins_registry, type: DirectoryOrCreate}}
  - {name: data, persistentVolumeClaim: {claimName: data}}
";

#[test]
fn drivers_find_the_kubelet_at_upstreams_paths() {
    let Some(switch) = Switch::new() else { return };
    let machine = switch.boot(1);
    let kubectl = |words: &str| machine.sh(&format!("corten kubectl {words}"));
    let start_pod = |name: &str, manifest: &str| {
        std::fs::write(machine.path("manifest.yaml"), manifest.replace("IMAGE", IMAGE)).unwrap();
        // The default ServiceAccount may not exist yet.
        eventually("the manifest is applied", || kubectl("apply -f manifest.yaml").done());
        eventually("the pod runs", || {
            kubectl(&format!("exec {name} -- cat /data/f || corten kubectl events")).is("claim")
        });
    };
    let mounts =
        || machine.sh("cut -d' ' -f5 /proc/self/mountinfo | grep '^/var/lib/.*kubelet' | sort").ok().out;
    let containers = || kubectl("get pod old -o jsonpath={..containerID}{..restartCount}").ok().out;
    busybox_archive(IMAGE, &machine.path("busybox.tar"));
    machine
        .sh("mkdir -p /var/lib/corten/images /var/lib/kubelet; mv busybox.tar /var/lib/corten/images
             ln -s /var/lib/corten/admin.conf /etc/kubernetes; echo theirs > /var/lib/kubelet/config.yaml")
        .ok();

    step("another kubelet's directory is left alone");
    machine.sh("corten up --detach; corten status 2>&1").has(&["holds /var/lib/kubelet/config.yaml"]);
    start_pod("old", OLD);
    machine.sh("ls /var/lib/kubelet").is("config.yaml").unwrap();
    eventually("its status is complete", || kubectl("get pod old -o jsonpath={..ready}").is("true"));
    let (before, old_mounts) = (containers(), mounts());
    let uid = kubectl("get pod old -o jsonpath={.metadata.uid}").ok().out;
    let volumes = format!("/var/lib/kubelet/pods/{uid}/volumes/kubernetes.io~empty-dir");

    step("once it is gone, the running pod's volumes are at upstream's path, and each is mounted once");
    machine.sh("corten stop; rm /var/lib/kubelet/config.yaml; mount --make-rprivate /").ok();
    for _ in 0..2 {
        let printed = machine.sh("corten up --detach; corten status 2>&1; corten stop").ok().out;
        assert!(!printed.contains("/var/lib/kubelet"), "{printed}");
        assert_eq!(mounts(), format!("/var/lib/corten/kubelet\n{old_mounts}"));
    }
    machine
        .sh(&format!("corten up --detach >&2; cat {volumes}/disk/f {volumes}/memory/f"))
        .is("disk\nmemory")
        .unwrap();

    step("a driver's mounts reach the machine");
    start_pod("driver", DRIVER);
    let staged = "/var/lib/kubelet/plugins/kubernetes.io/csi/d/1/globalmount";
    let script = format!(
        "mkdir -p {staged} {volumes}/disk/in; mount -t tmpfs staged {staged}; echo staged > {staged}/f
         mount --bind {staged} {volumes}/disk/in; cat {volumes}/memory/f"
    );
    kubectl(&format!("exec driver -- sh -ec '{script}'")).is("memory").unwrap();
    machine.sh(&format!("cat {staged}/f {volumes}/disk/in/f")).is("staged\nstaged").unwrap();
    assert_eq!(containers(), before);
    kubectl("exec old -- cat /disk/f /memory/f").is("disk\nmemory").unwrap();
    kubectl("logs old").ok();
    machine.sh(&format!("test -d /var/log/pods/default_old_{uid}")).ok();

    step("a node may do what drivers need");
    let as_node = "--as=system:node:node-1 --as-group=system:nodes";
    for action in [
        "create csinodes",
        "patch csinodes/node-1",
        "watch csidrivers",
        "patch persistentvolumeclaims/data --subresource=status",
        "create serviceaccounts/default --subresource=token",
        "patch nodes/node-1 --subresource=status",
    ] {
        kubectl(&format!("auth can-i {action} {as_node}")).ok();
    }
    kubectl(&format!("label node node-1 topology.kubernetes.io/zone=a topology.d.example/node=1 {as_node}"))
        .ok();
    kubectl(&format!(
        "delete --raw '/apis/resource.k8s.io/v1/resourceslices?fieldSelector=spec.nodeName=node-1' {as_node}"
    ))
    .ok();

    step("the old pod's directory is removed, and not what was mounted in it");
    kubectl("delete pod old").ok();
    eventually("it is gone", || machine.sh(&format!("test ! -e /var/lib/kubelet/pods/{uid}")).done());
    machine.sh(&format!("cat {staged}/f")).is("staged").unwrap();

    step("a purge undoes it all, and deletes nothing through a mount that is busy");
    let busy = "/var/lib/kubelet/plugins/kubernetes.io/csi/d/2/globalmount";
    machine
        .sh(&format!(
            "mkdir -p share {busy}; echo kept > share/f; mount --bind share {busy}; exec 3< {busy}/f
             corten down --purge-all --grace-period 0"
        ))
        .ok()
        .has(&["is busy or does not respond"]);
    machine.sh("test ! -L /var/lib/kubelet; test ! -e /var/lib/corten; cat share/f").is("kept").unwrap();
    assert_eq!(mounts(), "");
}
