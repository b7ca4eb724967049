//! Hands the classes, claims and volumes of Rancher's provisioner to Corten's. Pure.

use kinds::volume_binding::{
    BETA_STORAGE_PROVISIONER, PROVISIONED_BY, PROVISIONER_FINALIZER, STORAGE_PROVISIONER,
};
use kubelet::local_path::{PROVISIONER, unsupported_in_class};
use tree::{Value, json};

use crate::objects::{Objects, annotation, items, name, remove_field, text};
use crate::report::Report;
use crate::volumes::{FORMER_PATH, node_of};

const RANCHER: &str = "rancher.io/local-path";

fn adopt_volume(volume: &mut Value, new_path: impl Fn(&str, &str) -> String) -> Option<()> {
    let spec = &volume["spec"];
    let old = spec["local"]["path"].as_str().or(spec["hostPath"]["path"].as_str())?.to_owned();
    let here = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node_of(volume)?]});
    volume["spec"]["nodeAffinity"] =
        json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}});
    volume["spec"]["local"] = json!({"path": new_path(name(volume), &old)});
    remove_field(volume, "/spec", "hostPath");
    volume["metadata"]["annotations"][PROVISIONED_BY] = PROVISIONER.into();
    volume["metadata"]["annotations"][FORMER_PATH] = old.into();
    let others = items(&volume["metadata"]["finalizers"]).filter(|it| **it != PROVISIONER_FINALIZER).cloned();
    volume["metadata"]["finalizers"] = others.chain([PROVISIONER_FINALIZER.into()]).collect();
    Some(())
}

pub fn adopt(objects: &mut Objects, report: &mut Report, new_path: impl Fn(&str, &str) -> String) {
    objects.edit("storageclasses/", |class| {
        if class["provisioner"] == RANCHER {
            class["provisioner"] = PROVISIONER.into();
            let ignored =
                tree::from_value(class.clone()).map(|class| unsupported_in_class(&class)).unwrap_or_default();
            ignored
                .iter()
                .for_each(|why| report.differs(format!("in the StorageClass {}, {why}", name(class))));
        }
    });
    objects.edit("persistentvolumeclaims/", |claim| {
        for key in [STORAGE_PROVISIONER, BETA_STORAGE_PROVISIONER] {
            if annotation(claim, key) == RANCHER {
                claim["metadata"]["annotations"][key] = PROVISIONER.into();
            }
        }
    });
    let (mut host_paths, mut left) = (Vec::new(), Vec::new());
    objects.edit("persistentvolumes/", |volume| {
        if annotation(volume, PROVISIONED_BY) == RANCHER {
            let was_host_path = !text(&volume["spec"]["hostPath"]["path"]).is_empty();
            match adopt_volume(volume, &new_path) {
                Some(()) => host_paths.extend(was_host_path.then(|| name(volume).to_owned())),
                None => left.push(name(volume).to_owned()),
            }
        }
    });
    report.differs_for(
        "these volumes were of the type hostPath and become local, so a pod's fsGroup applies",
        host_paths,
    );
    report.differs_for(
        "these volumes belong to no single node, and nothing deletes them with their claims",
        left,
    );
}
