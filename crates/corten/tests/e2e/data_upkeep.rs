//! Scheduled backups with their retention and their problems, and the volumes of a node that is removed.

use std::path::PathBuf;

use crate::cluster::{Cluster, CommandOutput, eventually, step};

/// A node that never reports, with a volume as its provisioner would have created it.
const LOST_NODE: &str = r#"
apiVersion: v1
kind: Node
metadata: {name: lost, labels: {kubernetes.io/hostname: lost}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: pvc-1, annotations: {pv.kubernetes.io/provisioned-by: corten.dev/local-path}}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Gi}
  storageClassName: local-path
  local: {path: /volumes/pvc-1}
  nodeAffinity:
    required:
      nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [lost]}]}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: records}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, volumeName: pvc-1}
"#;

/// Waits until `status`, `why` and the metric show this problem.
fn shows(c: &Cluster, reason: &str, text: &str) {
    let node = c
        .words("default", "nodes -l node-role.kubernetes.io/control-plane", "{.items[*].metadata.name}")
        .remove(0);
    let sample = format!("corten_backup_problem{{reason=\"{reason}\"}} 1");
    let until = |what, run: &dyn Fn() -> CommandOutput, part: &str| {
        eventually(what, || Some(run()).filter(|output| output.out.contains(part)).ok_or_else(run));
    };
    until("status shows it", &|| c.corten(&["status"], &[]), text);
    until("why shows it", &|| c.corten(&["why"], &[]), text);
    until(
        "the metric shows it",
        &|| c.kubectl(&["get", "--raw", &format!("/api/v1/nodes/{node}/proxy/metrics")]),
        &sample,
    );
}

#[test]
fn backups_run_on_schedule_and_their_problems_show() {
    if !prerequisites::has_builtin_store() {
        return;
    }
    let Some(c) = Cluster::prepare(&[]) else { return };
    let password = c.home.join("password");
    let repository = format!("--backup-repository={}/backups", c.home.display());
    let settings = [
        repository.as_str(),
        &format!("--backup-password-file={}", password.display()),
        "--backup-retention=1",
    ];
    let ids = |is_scheduled: bool| {
        let listing = c.corten(&["backup", "ls"], &["-o", "json"]).done()?.json();
        let backups =
            listing["backups"].as_array().unwrap().iter().filter(|it| it["scheduled"] == is_scheduled);
        Ok::<_, CommandOutput>(Vec::from_iter(backups.map(|it| it["id"].as_str().unwrap().to_owned())))
    };

    step("a server without the password says so, and a backup by hand that fails shows");
    c.up_with(&[&settings[..], &["--backup-schedule=@every 3s"]].concat()).ok();
    c.corten(&["backup", "create"], &[]).fails();
    shows(&c, "failed", "no complete backup is recorded");
    c.corten(&["status"], &[]).has(&["this server cannot make them", "none yet; the next is due"]);

    step("scheduled backups replace each other, and leave one that was made by hand");
    let other_file = c.home.join("other");
    std::fs::write(&other_file, "secret").unwrap();
    c.corten(&["backup", "create", "--password-file", other_file.to_str().unwrap()], &[]).ok();
    std::fs::rename(other_file, &password).unwrap();
    let scheduled = || ids(true).map_err(|failed| failed.to_string());
    let first = eventually("a scheduled backup", || scheduled()?.pop().ok_or("none".to_owned()));
    eventually("it is deleted", || if scheduled()?.contains(&first) { Err(first.clone()) } else { Ok(()) });
    assert_eq!(eventually("a listing", || ids(false)).len(), 1);
    let status = c.corten(&["status"], &["-o", "json"]).json();
    assert_eq!(status["backups"]["last"]["outcome"], "complete", "{status}");

    step("a backup without the volume of a node that is down is partial");
    c.apply(LOST_NODE);
    c.until_field("default", "pvc/records", "{.status.phase}", "Bound");
    shows(&c, "partial", "is partial: default/records (pvc-1)");

    step("node remove names that volume, and volume ls and why say how to get it back");
    let restore = "corten volume move default/records --to NODE --from-backup";
    c.corten(&["volume", "ls"], &[]).ok().has(&["NodeDown"]);
    c.corten(&["node", "remove"], &["lost"]).ok().has(&["default/records, 1Gi, in /volumes/pvc-1", restore]);
    c.corten(&["volume", "ls"], &[]).ok().has(&["NodeRemoved", restore]);
    c.corten(&["why"], &["pvc/records"]).fails().has(&[restore]);

    step("a scheduled backup that fails shows");
    std::fs::write(&password, "wrong").unwrap();
    shows(&c, "failed", "the password is wrong");

    step("the schedule finds a flipped bit");
    let entries = |folder: PathBuf| std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let packs = entries(c.home.join("backups/data")).flat_map(entries);
    let pack = packs.max_by_key(|pack| pack.metadata().unwrap().len()).unwrap();
    let flip = || {
        let mut content = std::fs::read(&pack).unwrap();
        content[20] ^= 1;
        std::fs::write(&pack, content).unwrap();
    };
    flip();
    let record = ["-n", "kube-system", "configmap", "corten-backups"];
    let a_month_passes = || {
        let mut status = c.corten(&["status"], &["-o", "json"]).json()["backups"].take();
        status["verifiedUntil"] = "2020-01-01T00:00:00Z".into();
        let patch = serde_json::json!({"data": {"record.json": status.to_string()}}).to_string();
        c.kubectl(&[&["patch"], &record[..], &["-p", &patch]].concat()).ok();
        status
    };
    a_month_passes();
    std::fs::write(&password, "secret").unwrap();
    eventually("it has", || Some(a_month_passes()).filter(|it| it["failedVerify"].is_object()).ok_or("no"));
    shows(&c, "verify", "is damaged");
    flip();

    step("without the schedule nothing is due, and the repository is whole");
    c.corten(&["down"], &[]).ok();
    c.up_with(&["--backup-schedule="]).ok();
    eventually("the record has no schedule", || {
        let status = c.corten(&["status"], &["-o", "json"]).json();
        if status["backups"]["schedule"].is_null() { Ok(()) } else { Err(status) }
    });
    c.corten(&["backup", "verify"], &[]).ok().has(&["2 complete"]);
}
