//! Hands the classes, claims and volumes of Rancher's provisioner to Corten's, and points all other volumes out of the
//! directories that go with k3s. Pure.

use std::path::{Path, PathBuf};

use kinds::volume_binding::{
    BETA_STORAGE_PROVISIONER, PROVISIONED_BY, PROVISIONER_FINALIZER, STORAGE_PROVISIONER,
};
use kubelet::local_path::{PROVISIONER, unsupported_in_class};
use ordered::StableSort;
use tree::{Value, json};

use crate::objects::{Objects, annotation, fields, full_name, items, name, remove_field, text};
use crate::report::Report;
use crate::volumes::{FORMER_PATH, node_of, path_of, source_of};

const RANCHER: &str = "rancher.io/local-path";

/// What only the machine can tell.
pub struct Places<'a> {
    /// Whether this is a directory for a user's data that uninstalling k3s deletes.
    pub is_doomed: &'a dyn Fn(&Path) -> bool,
    /// The directory that takes the volume with this path.
    pub parent_for: &'a dyn Fn(&Path) -> PathBuf,
    /// k3s's `default-local-storage-path`, which applies to all nodes. Corten's applies to one.
    pub of_all_nodes: Option<&'a str>,
}

pub fn adopt_classes(objects: &mut Objects, report: &mut Report, places: &Places) {
    let of_all_nodes = places.of_all_nodes.filter(|_| objects.below("minions/").count() > 1);
    objects.edit("storageclasses/", |class| {
        if class["provisioner"] != RANCHER {
            return;
        }
        class["provisioner"] = PROVISIONER.into();
        if (places.is_doomed)(text(&class["parameters"]["nodePath"]).as_ref()) {
            remove_field(class, "/parameters", "nodePath");
        }
        if let Some(path) = of_all_nodes.filter(|_| class["parameters"]["nodePath"].is_null()) {
            class["parameters"]["nodePath"] = path.into();
            report.step(format!("give the StorageClass {} the nodePath {path}, for all nodes", name(class)));
        }
        let ignored = api::Read::read_exactly(&class.to_string())
            .map(|class| unsupported_in_class(&class))
            .unwrap_or_default();
        ignored.iter().for_each(|why| report.differs(format!("in the StorageClass {}, {why}", name(class))));
    });
    objects.edit("persistentvolumeclaims/", |claim| {
        for key in [STORAGE_PROVISIONER, BETA_STORAGE_PROVISIONER] {
            if annotation(claim, key) == RANCHER {
                claim["metadata"]["annotations"][key] = PROVISIONER.into();
            }
        }
    });
}

fn adopt_volume(volume: &mut Value, node: &str) {
    let here = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
    volume["spec"]["nodeAffinity"] =
        json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}});
    volume["spec"]["local"] = json!({"path": path_of(volume).to_string_lossy().into_owned()});
    remove_field(volume, "/spec", "hostPath");
    volume["metadata"]["annotations"][PROVISIONED_BY] = PROVISIONER.into();
    let others = items(&volume["metadata"]["finalizers"]).filter(|it| **it != PROVISIONER_FINALIZER).cloned();
    volume["metadata"]["finalizers"] = others.chain([PROVISIONER_FINALIZER.into()]).collect();
}

/// A directory that is copied.
struct Relocation {
    /// `None` for each node that has it.
    node: Option<String>,
    from: PathBuf,
    to: PathBuf,
}

/// With `adopts`, Rancher's volumes become Corten's. The others, such as those that a user has written for the
/// directory of a lost claim, only get a new path. Volumes that share a directory go on sharing it.
pub fn relocate_volumes(objects: &mut Objects, report: &mut Report, places: &Places, adopts: bool) {
    let is_ranchers = |volume: &Value| adopts && annotation(volume, PROVISIONED_BY) == RANCHER;
    let is_adoptable = |volume: &Value| is_ranchers(volume) && node_of(volume).is_some();
    let mut all = Vec::from_iter(objects.below("persistentvolumes/").cloned());
    all.retain(|volume| path_of(volume).is_absolute());
    all.stable_sort_by_key(|it| {
        (!is_adoptable(it), path_of(it).iter().count(), it["status"]["phase"] != "Bound")
    });
    let has_several_nodes = objects.below("minions/").count() > 1;
    let (mut copied, mut host_paths, mut left) = (Vec::<Relocation>::new(), Vec::new(), Vec::new());
    for mut volume in all {
        let (from, node) = (path_of(&volume).to_owned(), node_of(&volume).map(str::to_owned));
        let (source, own_name) = (source_of(&volume), name(&volume).to_owned());
        let here =
            || copied.iter().filter(|other| other.node.is_none() || node.is_none() || other.node == node);
        let shared = here().find_map(|other| {
            Some(PathBuf::from_iter(other.to.iter().chain(from.strip_prefix(&other.from).ok()?)))
        });
        let holds_others = here().any(|other| other.from.starts_with(&from));
        if let Some(path) = shared {
            volume["spec"][source]["path"] = path.to_string_lossy().into_owned().into();
        } else if !holds_others && (is_adoptable(&volume) || (places.is_doomed)(&from)) {
            if node.is_none() && has_several_nodes && is_ranchers(&volume) {
                report.refuse(format!(
                    "the nodes share the volume {own_name} at {}, which uninstalling k3s deletes: mount that share \
                     elsewhere, and create the PersistentVolume again",
                    from.display()
                ));
            }
            let to = (places.parent_for)(&from).join(&own_name);
            volume["spec"][source]["path"] = to.to_string_lossy().into_owned().into();
            volume["metadata"]["annotations"][FORMER_PATH] = from.to_string_lossy().into_owned().into();
            if let Some(node) = node.as_deref().filter(|_| is_ranchers(&volume)) {
                host_paths.extend((source == "hostPath").then(|| own_name.clone()));
                adopt_volume(&mut volume, node);
            }
            copied.push(Relocation { node, from, to });
        }
        left.extend(is_ranchers(&volume).then(|| own_name.clone()));
        objects.edit(&format!("persistentvolumes/{own_name}"), |stored| {
            if name(stored) == own_name {
                *stored = volume.clone();
            }
        });
    }
    report.differs_for(
        "these volumes were of the type hostPath and become local, so a pod's fsGroup applies",
        host_paths,
    );
    report.differs_for(
        "these volumes share their directory or have no single node, and nothing deletes them with their claims",
        left,
    );
}

fn find_text<'a>(value: &'a Value, is_wanted: &dyn Fn(&str) -> bool) -> Option<&'a str> {
    let mut inner = items(value).chain(fields(value).map(|(_, inner)| inner));
    value.as_str().filter(|text| is_wanted(text)).or_else(|| inner.find_map(|it| find_text(it, is_wanted)))
}

/// A provisioner of Rancher's that stays must not go on creating volumes in k3s's directory.
pub fn check_provisioners(objects: &Objects, report: &mut Report, places: &Places) {
    for map in objects.below("configmaps/").filter(|map| name(map) == "local-path-config") {
        let config: Value = serde_json::from_str(text(&map["data"]["config.json"])).unwrap_or_default();
        if let Some(path) = find_text(&config, &|path| (places.is_doomed)(path.as_ref())) {
            report.refuse(format!(
                "your local-path-provisioner creates volumes in {path}, which uninstalling k3s deletes: change that in \
                 the ConfigMap {}, or remove local-storage.yaml.skip if you have it",
                full_name(map)
            ));
        }
    }
}
