//! `corten history` and `corten undo`: change, look, go back, and restart.

use std::process::Command;

use crate::cluster::{CORTEN, Cluster, CommandOutput, eventually, run, step};

const APP: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 0
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: good}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, nodePort: 30080}]}
---
apiVersion: v1
kind: Secret
metadata: {name: web}
stringData: {password: swordfish}
";
/// Lets the account `nobody` request any path, but no resource, as another account.
const DEPUTY: &str = "
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: deputy}
rules:
- {verbs: ['impersonate-on:serviceaccount:get'], nonResourceURLs: ['*']}
- {verbs: ['impersonate:serviceaccount'], apiGroups: [authentication.k8s.io], resources: [serviceaccounts]}
";
const IMAGE: &str = "{.spec.template.spec.containers[0].image}";

/// Runs `corten undo` on a terminal, and runs kubectl between its question and the reply.
fn undo_after(c: &Cluster, kubectl: &[&str]) -> CommandOutput {
    let (screen, go) = (c.home.join("screen"), c.home.join("go"));
    let _ = [&screen, &go].map(std::fs::remove_file);
    let script = r#"(until [ -e "$GO" ]; do sleep 0.05; done; echo y) |
        script -qefc '"$CORTEN" undo --data-dir "$D" deploy/web' "$SCREEN""#;
    let mut command = Command::new("sh");
    command.args(["-c", script]).env("CORTEN", CORTEN).envs([
        ("D", &c.dir),
        ("SCREEN", &screen),
        ("GO", &go),
    ]);
    std::thread::scope(|threads| {
        let undo = threads.spawn(|| run(&mut command, ""));
        eventually("the question", || match std::fs::read_to_string(&screen).unwrap_or_default() {
            text if text.contains("[y/N]") => Ok(()),
            text => Err(text),
        });
        c.kubectl(kubectl).ok();
        std::fs::write(&go, "").unwrap();
        undo.join().unwrap()
    })
}

#[test]
fn changes_are_listed_and_undone() {
    let Some(c) = Cluster::with(&["--disable=ingress,load-balancer"]) else { return };
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    let kubectl = |line| c.kubectl(&words(line)).ok();
    let history = |line| c.corten(&["history"], &words(line));
    let undo = |line| c.corten(&["undo"], &words(line));
    let has_image = |image: &str| assert_eq!(c.field("default", "deploy/web", IMAGE).ok().out, image);

    step("an object's history has managers and diffs, and none of the controller's writes");
    c.apply(APP);
    kubectl("set image deploy/web web=bad");
    c.until_field("default", "deploy/web", "{.status.observedGeneration}", "2");
    history("deploy/web").ok().has(&[
        "updated by kubectl-set",
        "-      - image: good",
        "+      - image: bad",
    ]);
    let page = history("deploy/web -o json").ok().json();
    assert_eq!(page["items"][0]["changed"][0], "spec.template.spec.containers[0].image");
    assert!(page["items"][1]["action"] == "created" && page["items"][2].is_null(), "{page}");
    let timeline = history("--since 30m --limit 0 --diff").ok().has(&["secret/web", "password: (hidden)"]);
    for word in ["lease/", "event/", "endpointslice/web", "swordfish", "c3dvcmRmaXNo"] {
        assert!(!timeline.out.contains(word), "{word}: {timeline}");
    }

    step("an undo needs a terminal or --yes");
    let revision = page["items"][0]["revision"].as_str().unwrap();
    let heading = format!("undo of revision {revision}");
    undo("deploy/web").fails().has(&[&heading, "+      - image: good", "nothing was written"]);
    has_image("bad");

    step("an undo that names a revision is refused once there is a newer change");
    let undo_revision = || c.corten(&["undo"], &["deploy/web", "--yes", "--revision", revision]);
    undo_revision().ok();
    has_image("good");
    undo_revision().fails().has(&["its latest change is revision", "nothing was written"]);
    has_image("good");
    undo("secret/web --yes").fails().has(&["no values of Secrets"]);
    undo("deploy/web --to 1 --yes").fails().has(&["no revision 1"]);

    step("a change after the diff stops the undo, and a new status does not");
    let (spec, status) = (r#"-p={"spec":{"minReadySeconds":7}}"#, r#"-p={"status":{"collisionCount":1}}"#);
    undo_after(&c, &["patch", "deploy/web", "--subresource=status", status]).ok();
    has_image("bad");
    undo_after(&c, &["patch", "deploy/web", spec]).fails().has(&["has changed since the diff"]);
    has_image("bad");
    kubectl("set image deploy/web web=good");

    step("one change is reverted alone, unless a later one has touched its field");
    let change = |line| {
        kubectl(line);
        history("deploy/web -o json").ok().json()["items"][0]["revision"].as_str().unwrap().to_owned()
    };
    let undo_only = |revision: &str| c.corten(&["undo"], &["deploy/web", "--yes", "--only", revision]);
    let ports = r#"patch deploy/web -p {"spec":{"template":{"spec":{"containers":[{"name":"web","ports":[{"containerPort":80}]}]}}}}"#;
    let (port, image) = (change(ports), change("set image deploy/web web=first"));
    let variable = change("set env deploy/web A=1");
    let newer_image = change("set image deploy/web web=second");
    kubectl(
        r#"patch deploy/web -p {"spec":{"template":{"spec":{"containers":[{"name":"side","image":"side"}]}}}}"#,
    );
    kubectl("set env deploy/web -c web A=2 B=1");
    kubectl("set env deploy/web -c web A=1");
    kubectl(
        r#"patch deploy/web -p {"spec":{"template":{"spec":{"containers":[{"name":"web","ports":[{"containerPort":81}]}]}}}}"#,
    );
    undo_only(&image).fails().has(&[r#"also changed spec.template.spec.containers[name="web"].image"#]);
    undo_only(&variable).fails().has(&["because revision", r#"env[name="A"]"#]);
    for revision in [newer_image, image, port] {
        undo_only(&revision).ok().has(&["alone", "restored"]);
    }
    let left =
        "{range .spec.template.spec.containers[*]}{.image} {.env[*].name} {.ports[*].containerPort},{end}";
    assert_eq!(c.field("default", "deploy/web", left).ok().out, "side  ,good A B 81,");

    step("a deleted Service comes back, with a new node port if its own is taken");
    kubectl("delete service web");
    undo("service/web --yes").ok().has(&["created again"]);
    c.until_field("default", "service/web", "{.spec.ports[0].nodePort}", "30080");
    kubectl("delete service web");
    kubectl("create service nodeport other --tcp=80 --node-port=30080");
    undo("service/web --yes").ok().has(&["created again", "new IPs and node ports"]);

    step("a user without roles reaches the history, and sees nothing");
    kubectl("create serviceaccount nobody");
    let (token, config) = (kubectl("create token nobody").out, c.home.join("nobody.conf"));
    std::fs::copy(c.kubeconfig(), &config).unwrap();
    let config = format!("--kubeconfig={}", config.display());
    c.kubectl(&[&config, "config", "set-credentials", "nobody", "--token", token.trim()]).ok();
    c.kubectl(&[&config, "config", "set-context", "--current", "--user=nobody"]).ok();
    let as_nobody = |line| run(Command::new(CORTEN).args(["history", &config]).args(words(line)), "");
    as_nobody("-n default").ok().has(&["no changes"]);
    as_nobody("deploy/web").fails().has(&["cannot watch resource"]);

    step("a viewer sees the changes without their values, also through impersonation");
    kubectl("create rolebinding viewer --clusterrole=view --serviceaccount=default:nobody");
    let raw = "get --raw=/corten/v1/history --as=system:serviceaccount:default:nobody";
    for output in [as_nobody("deploy/web").ok(), as_nobody("--diff -o json").ok(), kubectl(raw)] {
        let output = output.has(&["kubectl-set", "only to users who may update or patch"]);
        assert!(!output.out.contains("image"), "{output}");
    }

    step("impersonation that is constrained to paths does not open the history");
    c.apply(DEPUTY);
    kubectl("create clusterrolebinding deputy --clusterrole=deputy --serviceaccount=default:nobody");
    let as_deputy =
        |path| c.kubectl(&[&config, "--as=system:serviceaccount:default:other", "get", "--raw", path]);
    as_deputy("/version").ok();
    as_deputy("/corten/v1/history").fails().has(&["does not extend to the history"]);

    step("the history survives a restart");
    c.corten(&["down"], &[]).ok();
    c.up().ok();
    c.corten(&["undo"], &["deploy/web", "--yes", "--to", revision]).ok();
    has_image("bad");

    step("--history-retention 0 turns it off, and deletes it");
    c.corten(&["down"], &[]).ok();
    c.up_with(&["--history-retention=0"]).ok();
    history("deploy/web").fails().has(&["keeps no history"]);
    as_nobody("-n default").fails().has(&["keeps no history"]);
    assert!(!c.dir.join("corten.history").exists());
}
