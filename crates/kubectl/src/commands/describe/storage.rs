//! Describes PersistentVolumes, their claims, and the kinds of `storage.k8s.io`.

use tree::Value;

use super::description::{ANNOTATIONS, CREATED, Description, INLINE_ANNOTATIONS, LABELS, NAME, NAMESPACE};
use super::values::join;
use super::volumes::{self, Owner};
use crate::object::ValueExt as _;

const FINALIZERS: &str = "Finalizers:\t{metadata.finalizers:list}";
const ACCESS_MODES: [(&str, &str); 4] = [
    ("ReadWriteOnce", "RWO"),
    ("ReadOnlyMany", "ROX"),
    ("ReadWriteMany", "RWX"),
    ("ReadWriteOncePod", "RWOP"),
];

pub const VOLUME_ATTRIBUTES_CLASS: &[&str] =
    &[NAME, INLINE_ANNOTATIONS, "DriverName:\t{driverName}", "Parameters:\t{parameters:pairs}"];

pub fn persistent_volume(out: &mut Description, volume: &Value) {
    let spec = &volume["spec"];
    out.lines(volume, &[NAME, LABELS, ANNOTATIONS, FINALIZERS]);
    class_and_status(out, volume);
    out.line(
        &spec["claimRef"],
        if spec["claimRef"].is_null() { "Claim:\t" } else { "Claim:\t{namespace}/{name}" },
    );
    out.line(spec, "Reclaim Policy:\t{persistentVolumeReclaimPolicy}");
    out.push(format_args!("Access Modes:\t{}", access_modes(&spec["accessModes"])));
    out.lines(spec, &["VolumeMode:\t{volumeMode?}", "Capacity:\t{capacity.storage|0}"]);
    match spec["nodeAffinity"].get("required") {
        Some(required) => {
            out.push("Node Affinity:\t\n  Required Terms:\t");
            terms(out, "    ", &required["nodeSelectorTerms"], "matchExpressions");
        }
        None => out.push("Node Affinity:\t<none>"),
    }
    out.lines(volume, &["Message:\t{status.message}", "Source:"]);
    volumes::source(out, spec, Owner::PersistentVolume);
}

/// `users` are the names of its pods.
pub fn claim(out: &mut Description, claim: &Value, users: Vec<&str>) {
    out.lines(claim, &[NAME, NAMESPACE]);
    class_and_status(out, claim);
    out.lines(claim, &["Volume:\t{spec.volumeName}", LABELS, ANNOTATIONS, FINALIZERS]);
    claim_details(out, "", claim);
    out.column("Used By", users);
    out.table(
        &claim["status"]["conditions"],
        "Conditions:\n  Type\tStatus\tLastProbeTime\tLastTransitionTime\tReason\tMessage\n  \
         ----\t------\t-----------------\t------------------\t------\t-------",
        "  {type} \t{status} \t{lastProbeTime:time} \t{lastTransitionTime:time} \t{reason} \t{message}",
    );
}

/// The part that a claim shares with the template of an ephemeral volume.
pub fn claim_details(out: &mut Description, indent: &str, claim: &Value) {
    let (mut capacity, mut modes) = (String::new(), String::new());
    if !claim["spec"]["volumeName"].text().is_empty() {
        capacity = out.filled(claim, "{status.capacity.storage|0}");
        modes = access_modes(&claim["status"]["accessModes"]);
    }
    out.push(format_args!("{indent}Capacity:\t{capacity}\n{indent}Access Modes:\t{modes}"));
    out.indented(indent, claim, "VolumeMode:\t{spec.volumeMode?}");
    if let Some(source) = claim["spec"].get("dataSource") {
        out.push(format_args!("{indent}DataSource:"));
        typed_reference(out, indent, source);
    }
}

pub fn typed_reference(out: &mut Description, indent: &str, reference: &Value) {
    if !reference["apiGroup"].is_null() {
        out.indented(indent, reference, "  APIGroup:\t{apiGroup}");
    }
    out.indented(indent, reference, "  Kind:\t{kind}");
    out.indented(indent, reference, "  Name:\t{name}");
}

/// Of a volume or a claim. The beta annotation takes precedence over the field.
pub fn class_name(object: &Value) -> &str {
    let annotation = object["metadata"]["annotations"].get("volume.beta.kubernetes.io/storage-class");
    annotation.unwrap_or(&object["spec"]["storageClassName"]).text()
}

fn class_and_status(out: &mut Description, object: &Value) {
    out.push(format_args!("StorageClass:\t{}", class_name(object)));
    match object["metadata"].get("deletionTimestamp") {
        Some(time) => out.line(time, "Status:\tTerminating (lasts {:age})"),
        None => out.line(object, "Status:\t{status.phase}"),
    }
}

fn access_modes(modes: &Value) -> String {
    let present = ACCESS_MODES.iter().filter(|(name, _)| modes.items().iter().any(|mode| mode == *name));
    join(present.map(|(_, abbreviation)| abbreviation), ",")
}

/// Node selector terms, or topology terms, whose requirements have no operator.
fn terms(out: &mut Description, indent: &str, terms: &Value, field: &str) {
    for (index, term) in terms.items().iter().enumerate() {
        let requirements = term[field].items().iter().map(|requirement| {
            let operator = requirement["operator"].as_str().unwrap_or("in").to_lowercase();
            format!("{} {operator}{}", requirement["key"].text(), out.filled(requirement, " [{values:, ?}]"))
        });
        out.column(&format!("{indent}Term {index}"), requirements.collect::<Vec<_>>());
    }
}

pub fn storage_class(out: &mut Description, class: &Value) {
    let is_default =
        ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"]
            .iter()
            .any(|key| class["metadata"]["annotations"][*key] == "true");
    out.lines(
        class,
        &[
            NAME,
            if is_default { "IsDefaultClass:\tYes" } else { "IsDefaultClass:\tNo" },
            INLINE_ANNOTATIONS,
            "Provisioner:\t{provisioner}",
            "Parameters:\t{parameters:pairs}",
            "AllowVolumeExpansion:\t{allowVolumeExpansion:Bool|<unset>}",
            if class["mountOptions"].items().is_empty() { "MountOptions:\t<none>" } else { "MountOptions:" },
        ],
    );
    out.rows(&class["mountOptions"], "  {}");
    out.lines(class, &["ReclaimPolicy:\t{reclaimPolicy?}", "VolumeBindingMode:\t{volumeBindingMode?}"]);
    if !class["allowedTopologies"].items().is_empty() {
        out.push("AllowedTopologies:\t");
        terms(out, "  ", &class["allowedTopologies"], "matchLabelExpressions");
    }
}

pub fn csi_node(out: &mut Description, node: &Value) {
    out.lines(node, &[NAME, LABELS, ANNOTATIONS, CREATED, "Spec:"]);
    let drivers = node["spec"]["drivers"].items();
    if !drivers.is_empty() {
        out.push("  Drivers:");
    }
    for driver in drivers {
        out.lines(
            driver,
            &[
                "    {name}:",
                "      Node ID:\t{nodeID}",
                "      Allocatables:\n        Count:\t{allocatable.count?}",
                "      Topology Keys:\t{topologyKeys:list?}",
            ],
        );
    }
}
