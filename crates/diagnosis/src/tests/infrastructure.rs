//! Causes outside a workload: the Ingress, volumes, mounts, registries and the node's DNS.

use tree::{Value, json};

use super::server::Recorded;
use super::{check, overview};
use crate::Cause::*;
use crate::Report;
use crate::fields::Fields;

fn set(state: &mut Recorded, object: &str, path: &str, value: Value) {
    *path.split('.').fold(state.object(object), |value, name| &mut value[name]) = value;
}

fn with_event(mut state: Recorded, object: &str, reason: &str, message: &str) -> Recorded {
    let (name, object) = (format!("event-{}", state.objects.len()), state.object(object).clone());
    let (namespace, uid) =
        if object.kind() == "Node" { ("default", object.name()) } else { (object.namespace(), object.uid()) };
    let time = state.now.to_string();
    state
        .with(json!({"apiVersion": "v1", "kind": "Event", "metadata": {"namespace": namespace, "name": name},
        "involvedObject": {"uid": uid}, "reason": reason, "message": message, "lastTimestamp": time}))
}

fn with_backups(state: Recorded) -> Recorded {
    let metadata = json!({"namespace": "kube-system", "name": "corten-backups"});
    let data = json!({"record.json": crate::backup_record::tests::GOLDEN});
    state.with(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}))
}

/// The part of the overview that is about one object.
fn in_overview(state: &Recorded, object: &str) -> Report {
    let mut report = overview(state, &[]);
    report.problems.retain(|problem| problem.object.to_string() == object);
    report
}

#[test]
fn an_overview_names_an_ingress_without_a_ready_backend() {
    let mut state = Recorded::broken();
    check(&in_overview(&state, "deployment/crash"), &[CrashLoop], &["requests to ingress/front fail"]);
    state.objects.retain(|object| !object.name().starts_with("crash-"));
    set(&mut state, "shop deployment/crash", "spec.replicas", json!(0));
    check(&in_overview(&state, "ingress/front"), &[NoEndpoints], &["scale --replicas=1 deployment/crash"]);
}

#[test]
fn an_ingress_has_the_errors_of_its_status_and_not_those_of_old_events() {
    let mut state = Recorded::broken();
    set(&mut state, "shop service/crash", "spec.type", "ExternalName".into());
    set(&mut state, "shop ingress/front", "metadata.annotations", json!({"a.test/waf": "on"}));
    let refusal = |key| {
        format!("the annotation {key} is not supported; the Ingress responds with 503 until that is fixed")
    };
    let external = "the Service crash is an ExternalName, which an administrator can allow with --ingress-external-names";
    for (reason, message) in [
        ("UnsupportedAnnotation", refusal("a.test/waf").as_str()),
        ("UnsupportedAnnotation", &refusal("a.test/removed")),
        ("UnsupportedAnnotation", "the annotation a.test/waf is not supported, and has no effect"),
        ("InvalidBackend", external),
    ] {
        state = with_event(state, "shop ingress/front", reason, message);
    }
    check(&state.why("shop ingress/front"), &[], &[]);
    let status =
        |error: &str| json!([{"ip": "192.0.2.1", "ports": [{"error": format!("corten.dev/{error}")}]}]);
    for (error, part) in [
        ("UnsupportedAnnotation", "kubectl -n shop annotate ingress/front a.test/waf-"),
        ("InvalidBackend", "# on a server\n    corten config set ingress-external-names=true"),
        ("InvalidPath", "describe ingress/front"),
    ] {
        set(&mut state, "shop ingress/front", "status.loadBalancer.ingress", status(error));
        check(&in_overview(&state, "ingress/front"), &[IngressError], &[part]);
    }
    set(&mut state, "shop ingress/typos", "status.loadBalancer.ingress", status("InvalidBackend"));
    check(&state.why("shop ingress/typos"), &[PortMismatch, MissingService, MissingSecret], &[]);
}

#[test]
fn a_claim_that_is_lost_in_a_move_gets_the_command_that_finishes_it() {
    let (mut state, claim) = (Recorded::drained(), "shop pvc/data-keep-0");
    set(&mut state, claim, "status.phase", "Lost".into());
    for (annotations, part) in [
        (json!({}), "restore the PersistentVolume"),
        (
            json!({"corten.dev/moving-to": "b"}),
            "# on a server\n    corten volume move shop/data-keep-0 --to b\n",
        ),
        (
            json!({"corten.dev/moving-to": "b", "corten.dev/moving-from-backup": "true"}),
            "--to b --from-backup\n",
        ),
    ] {
        set(&mut state, claim, "metadata.annotations", annotations);
        check(&state.why(claim), &[UnboundClaim], &[part]);
    }
}

#[test]
fn a_volume_ties_its_pod_to_a_node_that_is_down_full_or_gone() {
    let mut state = Recorded::drained();
    let conditions =
        |ready: &str| json!([{"type": "Ready", "status": ready}, {"type": "DiskPressure", "status": "True"}]);
    set(&mut state, "node/node1", "status.conditions", conditions("True"));
    check(
        &state.why("shop pod/keep-0"),
        &[VolumeFull],
        &["node1, whose disk is full", "move shop/data-keep-0 --to NODE\n"],
    );
    set(&mut state, "node/node1", "status.conditions", conditions("Unknown"));
    check(
        &state.why("shop pod/keep-0"),
        &[VolumeStranded],
        &["→ pvc/data-keep-0", "# on node1\n    corten why"],
    );
    state.objects.retain(|object| object.name() != "node1");
    for object in ["shop statefulset/keep", "shop pvc/data-keep-0", "pv/pvc-"] {
        check(
            &state.why(object),
            &[VolumeStranded],
            &["claim data-keep-0 is on the node node1, which is no longer"],
        );
    }
    check(&in_overview(&state, "pvc/data-keep-0"), &[], &[]);
    let restore = "corten volume move shop/data-keep-0 --to NODE --from-backup";
    check(&state.why("pv/pvc-"), &[VolumeStranded], &[restore, "# on a server\n    corten token create"]);
    let parts = ["is from 2026-03-01T03:00:00Z", &format!("# on a server\n    {restore}")];
    check(&with_backups(state.clone()).why("pv/pvc-"), &[VolumeStranded], &parts);
    // A zone may get a node again.
    let zone = json!([{"matchExpressions": [{"key": "topology.kubernetes.io/zone", "operator": "In", "values": ["a"]}]}]);
    set(&mut state, "pv/pvc-", "spec.nodeAffinity.required.nodeSelectorTerms", zone);
    check(&state.why("shop pvc/data-keep-0"), &[], &[]);
    set(&mut state, "shop pvc/data-keep-0", "status.phase", "Pending".into());
    set(&mut state, "shop pvc/data-keep-0", "spec.volumeName", "".into());
    check(&state.why("shop pod/keep-0"), &[UnboundClaim], &["volume.kubernetes.io/selected-node-"]);
}

#[test]
fn a_full_volume_is_the_cause_of_a_crash() {
    let mut state = Recorded::broken();
    let measure = |state: &mut Recorded, free: i64, inodes: i64| {
        let volume = json!({"pvcRef": {"namespace": "shop", "name": "data-keep-0"}, "capacityBytes": 1 << 30,
            "availableBytes": free, "usedBytes": 9, "inodes": 100, "inodesFree": inodes});
        set(state, "node/node1", "summary", json!({"pods": [{"volume": [volume]}]}));
    };
    measure(&mut state, 1 << 29, 1);
    check(&state.why("shop pod/keep-0"), &[], &[]);
    measure(&mut state, 1 << 29, 0);
    check(&state.why("shop pvc/data-keep-0"), &[VolumeFull], &["all 100 inodes", "# on node1"]);
    measure(&mut state, 5 << 20, 1);
    let mut crashed = state.object("shop pod/crash-").at("status").clone();
    crashed["containerStatuses"][0]["name"] =
        state.object("shop pod/keep-0")["spec"]["containers"][0]["name"].clone();
    set(&mut state, "shop pod/keep-0", "status", crashed);
    check(
        &in_overview(&state, "statefulset/keep"),
        &[VolumeFull],
        &["the disk under", "5 of 1024 MiB", "exit code 3", "corten volume move"],
    );
    let mut at_quota = state.clone();
    at_quota.object("node/node1")["summary"]["pods"][0]["volume"][0]["usedBytes"] = json!(1019 << 20);
    check(
        &at_quota.why("shop pod/keep-0"),
        &[VolumeFull],
        &["patch pvc/data-keep-0", r#"{"storage":"2Gi"}"#],
    );
    set(&mut state, "pv/pvc-", "spec.local", Value::Null);
    set(&mut state, "storageclass/local-path", "allowVolumeExpansion", json!(true));
    check(&state.why("shop pod/keep-0"), &[VolumeFull], &[r#"{"storage":"2Gi"}"#]);
    state.forbidden = vec!["proxy"];
    check(&state.why("shop pod/keep-0"), &[CrashLoop], &[]);
}

#[test]
fn a_volume_beyond_its_size_is_a_warning_until_it_is_expanded() {
    let message = "the volume uses 3Gi, more than its size of 1Gi, and no quota limits it";
    let mut state = with_event(Recorded::broken(), "shop pvc/data-keep-0", "VolumeSizeExceeded", message);
    let parts = ["warning:", "uses 3Gi of 1Gi", r#"{"storage":"6Gi"}"#];
    check(&in_overview(&state, "pvc/data-keep-0"), &[VolumeOverSize], &parts);
    set(&mut state, "shop pvc/data-keep-0", "status.capacity.storage", "6Gi".into());
    check(&state.why("shop pvc/data-keep-0"), &[], &[]);
}

#[test]
fn the_overview_of_the_cluster_has_its_backups() {
    let mut state = with_backups(Recorded::broken());
    let parts = ["the password is wrong", "# on s1\n    corten backup create --repository '/mnt/my backups'"];
    check(&in_overview(&state, "configmap/corten-backups"), &[BackupFailed, BackupRetention], &parts);
    state.forbidden = vec!["configmaps"];
    check(&in_overview(&state, "configmap/corten-backups"), &[], &[]);
}

#[test]
fn a_failed_mount_is_not_blamed_on_the_command() {
    let host = || json!({"name": "f", "hostPath": {"path": "/a b"}});
    let runc = r#"error mounting "/a b" to rootfs at "/etc/group": mount src=/a b: not a directory: unknown"#;
    let crun = "mount `/x` to `etc/group`: Not a directory";
    for (volume, sub_path, message, cause, part) in [
        (host(), "", runc, VolumeMount, "rmdir '/a b' && cp FILE '/a b'"),
        (host(), "", crun, VolumeMount, "the volume f cannot be mounted at /etc/group"),
        (json!({"name": "f"}), "key", crun, VolumeMount, "correct the subPath key"),
        (json!({"name": "f"}), "", crun, VolumeMount, "name it in subPath"),
        (host(), "", "mkdir `/etc/group`: Read-only file system", VolumeMount, "outside the read-only one"),
        (host(), "", "executable file `/etc/group` not found", CannotStart, "correct the command"),
    ] {
        let mut state = Recorded::broken();
        let pod = state.object("shop pod/no-program");
        pod["spec"]["volumes"] = json!([volume]);
        pod["spec"]["containers"][0]["volumeMounts"] =
            json!([{"name": "f", "mountPath": "/etc/group", "subPath": sub_path}]);
        pod["status"]["containerStatuses"][0]["state"] =
            json!({"terminated": {"reason": "StartError", "exitCode": 128, "message": message}});
        check(&state.why("shop pod/no-program"), &[cause], &[part]);
    }
    for (message, part) in [
        ("hostPath type check failed: /d is not a directory", "mkdir -p /d"),
        ("finding volume v: the disk at /mnt/ssd is not mounted: mount it", "mount /mnt/ssd"),
        ("mount.nfs is missing on the node (mount -t nfs -- nas:/e /p)", "apt-get install nfs-common"),
        ("mount failed: mount -t nfs -o ro -- nas:/e /p: access denied", "showmount -e nas"),
        ("driver name d.test not found in the list of registered CSI drivers", "CSI driver d.test"),
        ("something else", "describe pod/no-path"),
    ] {
        let mut state = with_event(Recorded::broken(), "shop pod/no-path", "FailedMount", message);
        check(&state.why("shop pod/no-path"), &[VolumeMount], &[part]);
    }
}

fn failed_pull(object: &str, error: &str) -> Recorded {
    let mut state = Recorded::broken();
    let pod = state.object(object);
    pod["spec"]["containers"][0]["image"] = "app".into();
    pod["spec"]["containers"][0]["imagePullPolicy"] = "Always".into();
    let message = format!("failed to resolve reference \"docker.io/library/app:latest\": {error}");
    pod["status"]["containerStatuses"][0]["state"] =
        json!({"waiting": {"reason": "ErrImagePull", "message": message}});
    state
}

#[test]
fn the_host_that_fails_a_pull_is_named() {
    let request = |host: &str, error: &str| {
        format!("failed to do request: Head \"{host}/v2/library/app/manifests/latest\": {error}")
    };
    let hub = |error: &str| request("https://registry-1.docker.io", error);
    let then_hub =
        |mirror: &str| format!("{mirror}; the next host: {}", hub("dial tcp: failed to lookup address"));
    let down = request("http://m.test:5000", "dial tcp m.test:5000: Connection refused");
    let absent = "http://m.test/v2/library/app/manifests/latest: not found";
    for (error, cause, part) in [
        (hub("dial tcp: failed to lookup address"), ImageRegistry, "getent hosts registry-1.docker.io"),
        (hub("tls: x509: invalid peer certificate: UnknownIssuer"), ImageRegistry, "tls.ca_file"),
        (hub("tls: x509: invalid peer certificate: certificate expired"), ImageRegistry, "clock"),
        (then_hub(&down), ImageMirror, "curl -v http://m.test:5000/v2/"),
        (down.clone(), ImageMirror, "the mirror m.test:5000 of docker.io fails"),
        (then_hub(absent), ImageMirror, "does not have app"),
        (
            then_hub("unexpected status from https://m.test/v2/a: 401 Unauthorized"),
            ImageMirror,
            "with the key m.test",
        ),
        (
            then_hub(&request("https://m.test", "tls: server gave HTTP response to HTTPS client")),
            ImageMirror,
            "http://m.test",
        ),
        (
            format!("{absent}; the next host: https://registry-1.docker.io/v2/a: not found"),
            ImageName,
            "does not exist",
        ),
        ("writing a layer: No space left on device".to_owned(), ImagePull, "free disk space"),
    ] {
        check(&failed_pull("shop pod/image-name", &error).why("shop pod/image-name"), &[cause], &[part]);
    }
}

#[test]
fn an_image_on_the_node_that_is_pulled_anyway() {
    let imported = "dial tcp: refused; the image was imported on this node, but imagePullPolicy is Always";
    let mut report = failed_pull("shop pod/image-name", imported).why("shop pod/image-name");
    report.add_kubectl_flags(&["--context=c".to_owned()]);
    let parts =
        ["kubectl --context=c -n shop patch pod/image-name", "| kubectl --context=c replace --force -f -"];
    check(&report, &[ImagePullPolicy], &parts);
    for (error, holder, cause, part) in [
        ("not found", "node1", ImagePullPolicy, "patch deployment/crash -p"),
        ("dial tcp: refused", "node1", ImageRegistry, "node1 has a copy"),
        ("not found", "node2", ImageName, "the image is on node2"),
    ] {
        let mut state = failed_pull("shop pod/crash-", error);
        let mut node = state.object("node/node1").clone();
        node["metadata"]["name"] = holder.into();
        node["status"]["images"] = json!([{"names": ["docker.io/library/app:latest"]}]);
        let pod = format!("shop pod/{}", state.object("shop pod/crash-").name());
        check(&state.with(node).why(&pod), &[cause], &[part]);
    }
}

#[test]
fn a_search_domain_with_a_wildcard_is_a_warning_about_its_node() {
    let message =
        "the search domain home.test resolves every name to 192.0.2.9, so new pods do not search it";
    let state = with_event(Recorded::broken(), "node/node1", "WildcardSearchDomain", message);
    check(&in_overview(&state, "node/node1"), &[SearchDomain], &["warning:", "names in home.test in full"]);
}
