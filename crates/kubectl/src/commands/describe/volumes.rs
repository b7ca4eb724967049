//! Describes the sources of pod volumes and of PersistentVolumes.

use tree::Value;

use super::description::Description;
use super::storage;
use super::values::{MAX_ANNOTATION_LENGTH, annotations, join, or_none, pairs, quantity, shorten};
use crate::object::ValueExt as _;

const FS_TYPE: &str = "FSType:\t{fsType}";
const READ_ONLY: &str = "ReadOnly:\t{readOnly|false}";
const OPTIONAL: &str = "Optional:\t{optional|false}";
const PATH: &str = "Path:\t{path}";
const VOLUME_ID: &str = "VolumeID:\t{volumeID}";
const PARTITION: &str = "Partition:\t{partition|0}";
/// Stands for a line that differs between pods and PersistentVolumes; see [`secret_reference`].
const SECRET_REFERENCE: &str = "SecretRef";
/// Starts a template that applies only to PersistentVolumes.
const PERSISTENT_ONLY: char = '*';

/// The field of each source, its type, and the lines that follow.
#[rustfmt::skip]
const SOURCES: &[(&str, &str, &[&str])] = &[
    ("awsElasticBlockStore", "AWSElasticBlockStore (a Persistent Disk resource in AWS)",
        &[VOLUME_ID, FS_TYPE, PARTITION, READ_ONLY]),
    ("azureDisk", "AzureDisk (an Azure Data Disk mount on the host and bind mount to the pod)",
        &["DiskName:\t{diskName}", "DiskURI:\t{diskURI}", "Kind: \t{kind}", FS_TYPE,
          "CachingMode:\t{cachingMode}", READ_ONLY]),
    ("azureFile", "AzureFile (an Azure File Service mount on the host and bind mount to the pod)",
        &["SecretName:\t{secretName}", "*SecretNamespace:\t{secretNamespace}", "ShareName:\t{shareName}",
          READ_ONLY]),
    ("cephfs", "CephFS (a CephFS mount on the host that shares a pod's lifetime)",
        &["Monitors:\t{monitors:list}", PATH, "User:\t{user}", "SecretFile:\t{secretFile}", SECRET_REFERENCE,
          READ_ONLY]),
    ("cinder", "Cinder (a Persistent Disk resource in OpenStack)",
        &[VOLUME_ID, FS_TYPE, READ_ONLY, SECRET_REFERENCE]),
    ("configMap", "ConfigMap (a volume populated by a ConfigMap)", &["Name:\t{name}", OPTIONAL]),
    ("csi", "CSI (a Container Storage Interface (CSI) volume source)",
        &["Driver:\t{driver}", FS_TYPE, "*VolumeHandle:\t{volumeHandle}", READ_ONLY]),
    ("downwardAPI", "DownwardAPI (a volume populated by information about the pod)", &["Items:"]),
    ("emptyDir", "EmptyDir (a temporary directory that shares a pod's lifetime)", &["Medium:\t{medium}"]),
    ("ephemeral",
        "EphemeralVolume (an inline specification for a volume that gets created and deleted with the pod)", &[]),
    ("fc", "FC (a Fibre Channel disk)",
        &["TargetWWNs:\t{targetWWNs:, }", "LUN:\t{lun|<none>}", FS_TYPE, READ_ONLY]),
    ("flexVolume",
        "FlexVolume (a generic volume resource that is provisioned/attached using an exec based plugin)",
        &["Driver:\t{driver}", FS_TYPE, SECRET_REFERENCE, READ_ONLY, "Options:\t{options:map}"]),
    ("flocker", "Flocker (a Flocker volume mounted by the Flocker agent)",
        &["DatasetName:\t{datasetName}", "DatasetUUID:\t{datasetUUID}"]),
    ("gcePersistentDisk", "GCEPersistentDisk (a Persistent Disk resource in Google Compute Engine)",
        &["PDName:\t{pdName}", FS_TYPE, PARTITION, READ_ONLY]),
    ("gitRepo", "GitRepo (a volume that is pulled from git when the pod is created)",
        &["Repository:\t{repository}", "Revision:\t{revision}"]),
    ("glusterfs", "Glusterfs (a Glusterfs mount on the host that shares a pod's lifetime)",
        &["EndpointsName:\t{endpoints}", "*EndpointsNamespace:\t{endpointsNamespace|<unset>}", PATH, READ_ONLY]),
    ("hostPath", "HostPath (bare host directory volume)", &[PATH, "HostPathType:\t{type|<none>}"]),
    ("image", "Image (a container image or OCI artifact)",
        &["Reference:\t{reference}", "PullPolicy:\t{pullPolicy}"]),
    ("iscsi",
        "ISCSI (an ISCSI Disk resource that is attached to a kubelet's host machine and then exposed to the pod)",
        &["TargetPortal:\t{targetPortal}", "IQN:\t{iqn}", "Lun:\t{lun|0}", "ISCSIInterface\t{iscsiInterface}",
          FS_TYPE, READ_ONLY, "Portals:\t{portals:list}", "DiscoveryCHAPAuth:\t{chapAuthDiscovery|false}",
          "SessionCHAPAuth:\t{chapAuthSession|false}", SECRET_REFERENCE, "InitiatorName:\t{initiatorName|<none>}"]),
    ("local", "LocalVolume (a persistent volume backed by local storage on a node)", &[PATH]),
    ("nfs", "NFS (an NFS mount that lasts the lifetime of a pod)", &["Server:\t{server}", PATH, READ_ONLY]),
    ("persistentVolumeClaim",
        "PersistentVolumeClaim (a reference to a PersistentVolumeClaim in the same namespace)",
        &["ClaimName:\t{claimName}", READ_ONLY]),
    ("photonPersistentDisk", "PhotonPersistentDisk (a Persistent Disk resource in photon platform)",
        &["PdID:\t{pdID}", FS_TYPE]),
    ("portworxVolume", "PortworxVolume (a Portworx Volume resource)", &[VOLUME_ID]),
    ("projected", "Projected (a volume that contains injected data from multiple sources)", &[]),
    ("quobyte", "Quobyte (a Quobyte mount on the host that shares a pod's lifetime)",
        &["Registry:\t{registry}", "Volume:\t{volume}", READ_ONLY]),
    ("rbd", "RBD (a Rados Block Device mount on the host that shares a pod's lifetime)",
        &["CephMonitors:\t{monitors:list}", "RBDImage:\t{image}", FS_TYPE, "RBDPool:\t{pool}",
          "RadosUser:\t{user}", "Keyring:\t{keyring}", SECRET_REFERENCE, READ_ONLY]),
    ("scaleIO", "ScaleIO (a persistent volume backed by a block device in ScaleIO)",
        &["Gateway:\t{gateway}", "System:\t{system}", "Protection Domain:\t{protectionDomain}",
          "Storage Pool:\t{storagePool}", "Storage Mode:\t{storageMode}", "VolumeName:\t{volumeName}",
          "*SecretName:\t{secretRef.name}", "*SecretNamespace:\t{secretRef.namespace}", FS_TYPE, READ_ONLY]),
    ("secret", "Secret (a volume populated by a Secret)", &["SecretName:\t{secretName}", OPTIONAL]),
    ("storageos", "StorageOS (a StorageOS Persistent Disk resource)",
        &["VolumeName:\t{volumeName}", "VolumeNamespace:\t{volumeNamespace}", FS_TYPE, READ_ONLY]),
    ("vsphereVolume", "vSphereVolume (a Persistent Disk resource in vSphere)",
        &["VolumePath:\t{volumePath}", FS_TYPE, "StoragePolicyName:\t{storagePolicyName}"]),
];

const PROJECTIONS: [(&str, &[&str]); 4] = [
    ("secret", &["SecretName:\t{name}", OPTIONAL]),
    ("downwardAPI", &["DownwardAPI:\ttrue"]),
    ("configMap", &["ConfigMapName:\t{name}", OPTIONAL]),
    ("serviceAccountToken", &["TokenExpirationSeconds:\t{expirationSeconds}"]),
];

const INDENT: &str = "    ";

#[derive(Clone, Copy, PartialEq)]
pub enum Owner {
    Pod,
    PersistentVolume,
}

pub fn of_pod(out: &mut Description, indent: &str, volumes: &Value) {
    out.push(format_args!("{indent}Volumes:{}", if volumes.items().is_empty() { "\t<none>" } else { "" }));
    for volume in volumes.items() {
        out.line(volume, if indent.is_empty() { "  {name}:" } else { "   {name}:" });
        source(out, volume, Owner::Pod);
    }
}

/// Describes the source that is set in `volume`, which is a pod's volume or the spec of a PersistentVolume.
pub fn source(out: &mut Description, volume: &Value, owner: Owner) {
    let Some(&(field, title, templates)) = SOURCES.iter().find(|(field, ..)| volume[*field].is_object())
    else {
        return out.push("  <unknown>");
    };
    let source = &volume[field];
    out.push(format_args!("{INDENT}Type:\t{title}"));
    for &template in templates {
        match template.strip_prefix(PERSISTENT_ONLY) {
            Some(_) if owner == Owner::Pod => {}
            Some(template) => out.indented(INDENT, source, template),
            None if template == SECRET_REFERENCE => secret_reference(out, &source["secretRef"], owner),
            None => out.indented(INDENT, source, template),
        }
    }
    match field {
        "csi" => csi_attributes(out, &source["volumeAttributes"]),
        "downwardAPI" => {
            for item in source["items"].items() {
                out.lines(
                    item,
                    &[
                        "      {fieldRef.fieldPath?} -> {path}",
                        "      {resourceFieldRef.resource?} -> {path}",
                    ],
                );
            }
        }
        "emptyDir" if quantity(&source["sizeLimit"]).sign() > 0 => {
            out.line(source, "    SizeLimit:\t{sizeLimit}")
        }
        "emptyDir" => out.push("    SizeLimit:\t<unset>"),
        "ephemeral" => claim_template(out, &source["volumeClaimTemplate"]),
        "projected" => projections(out, &source["sources"]),
        _ => {}
    }
}

/// Upstream prints the Go value of the reference.
fn secret_reference(out: &mut Description, reference: &Value, owner: Owner) {
    let shown = match owner {
        _ if reference.is_null() => "nil".to_owned(),
        Owner::Pod => format!("&LocalObjectReference{{{}}}", out.filled(reference, "Name:{name},")),
        Owner::PersistentVolume => {
            format!("&SecretReference{{{}}}", out.filled(reference, "Name:{name},Namespace:{namespace},"))
        }
    };
    out.push(format_args!("{INDENT}SecretRef:\t{shown}"));
}

fn csi_attributes(out: &mut Description, attributes: &Value) {
    let shown = pairs(attributes).map(|pair| format!("{INDENT}{}", shorten(&pair, MAX_ANNOTATION_LENGTH)));
    out.push(format_args!("{INDENT}VolumeAttributes:\t{}", or_none(join(shown, "\n        \t"))));
}

fn projections(out: &mut Description, sources: &Value) {
    for source in sources.items() {
        let known = PROJECTIONS.iter().find_map(|(field, templates)| Some((source.get(*field)?, *templates)));
        if let Some((projection, templates)) = known {
            templates.iter().for_each(|template| out.indented(INDENT, projection, template));
        }
    }
}

/// Upstream indents the values of labels and annotations here as well as their titles.
fn claim_template(out: &mut Description, claim: &Value) {
    out.push(format_args!("{INDENT}StorageClass:\t{}", storage::class_name(claim)));
    out.indented(INDENT, claim, "Volume:\t{spec.volumeName}");
    let labels = or_none(join(pairs(&claim["metadata"]["labels"]), "\n        \t    "));
    out.push(format_args!("{INDENT}Labels:\t{INDENT}{labels}"));
    out.push(format_args!(
        "{INDENT}Annotations:\t{}",
        annotations(&claim["metadata"]["annotations"], INDENT)
    ));
    storage::claim_details(out, INDENT, claim);
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::super::description::written;
    use super::*;

    #[test]
    fn persistent_volumes_show_more_than_pod_volumes() {
        let file = json!({"azureFile": {"secretName": "s", "secretNamespace": "n"}});
        let cinder = json!({"cinder": {"secretRef": {"name": "s"}}});
        for (volume, owner, expected) in [
            (&file, Owner::Pod, "SecretName:\ts\n    ShareName:"),
            (&file, Owner::PersistentVolume, "SecretName:\ts\n    SecretNamespace:\tn\n"),
            (&cinder, Owner::Pod, "\t&LocalObjectReference{Name:s,}\n"),
            (&cinder, Owner::PersistentVolume, "\t&SecretReference{Name:s,Namespace:,}\n"),
            (&json!({"future": {}}), Owner::Pod, "  <unknown>\n"),
        ] {
            let text = written(|out| source(out, volume, owner));
            assert!(text.contains(expected), "{text}");
        }
    }
}
