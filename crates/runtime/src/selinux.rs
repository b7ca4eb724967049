//! Chooses the SELinux labels of pods and containers.
//!
//! A pod gets the policy's labels for containers, with a level of two categories that no other pod on the node has.
//! The policy lets a container use only the files and processes of its own level.

use std::path::Path;
use std::sync::{Arc, Mutex, Weak};

use cri::v1::SeLinuxOption;
use linux::selinux::{self, ContainerLabels, Label};

use crate::error::{Error, Result};
use crate::lock;

/// Of the policy's 1,024. Other runtimes give the last two to the files of privileged containers.
const CATEGORIES: u64 = 1022;

/// A pod's labels. Its level is taken until this is dropped.
#[derive(Debug)]
pub struct PodLabels {
    pod_uid: String,
    pub labels: ContainerLabels,
}

#[derive(Default)]
pub struct Labeller {
    /// `None` if containers get no labels.
    defaults: Option<ContainerLabels>,
    pods: Mutex<Vec<Weak<PodLabels>>>,
}

impl Labeller {
    pub fn new(defaults: Option<ContainerLabels>) -> Labeller {
        Labeller { defaults, pods: Mutex::default() }
    }

    pub fn for_new_pod(
        &self,
        pod_uid: &str,
        options: Option<&SeLinuxOption>,
    ) -> Result<Option<Arc<PodLabels>>> {
        let Some(defaults) = &self.defaults else { return refuse(options).map(|()| None) };
        let pod = self.choose(defaults, pod_uid, options)?;
        check_in_policy(&pod.labels).map(|()| Some(pod))
    }

    fn choose(
        &self,
        defaults: &ContainerLabels,
        pod_uid: &str,
        options: Option<&SeLinuxOption>,
    ) -> Result<Arc<PodLabels>> {
        let mut pods = lock(&self.pods);
        pods.retain(|pod| pod.strong_count() > 0);
        let mut labels = defaults.clone();
        if !labels.process.level.is_empty() {
            let others =
                Vec::from_iter(pods.iter().filter_map(Weak::upgrade).filter(|it| it.pod_uid != pod_uid));
            let is_free = |level: &String| others.iter().all(|other| other.labels.process.level != *level);
            let level = levels(pod_uid).find(is_free);
            labels.process.level = level.ok_or_else(|| Error::failed("all SELinux levels are in use"))?;
            labels.file.level = labels.process.level.clone();
        }
        let pod = Arc::new(PodLabels { pod_uid: pod_uid.to_owned(), labels: with_options(labels, options)? });
        pods.push(Arc::downgrade(&pod));
        Ok(pod)
    }

    /// The labels in a sandbox's record. They are empty if it has started without any, and then it keeps none.
    pub fn recover(&self, pod_uid: &str, process: &str, file: &str) -> Option<Arc<PodLabels>> {
        let labels = ContainerLabels { process: Label::parse(process)?, file: Label::parse(file)? };
        let pod = Arc::new(PodLabels { pod_uid: pod_uid.to_owned(), labels });
        lock(&self.pods).push(Arc::downgrade(&pod));
        Some(pod)
    }
}

/// The pod's labels, with the fields that the container sets. containerd would draw a new level for a container that
/// sets another field, and so cut it off from the pod's volumes.
pub fn for_container(
    pod: Option<&PodLabels>,
    options: Option<&SeLinuxOption>,
) -> Result<Option<ContainerLabels>> {
    let Some(pod) = pod else { return refuse(options).map(|()| None) };
    let labels = with_options(pod.labels.clone(), options)?;
    check_in_policy(&labels).map(|()| Some(labels))
}

/// The label of image layers, which every container may read and run. Some kernels check it despite a mount's
/// `context=`.
pub fn layer_label(defaults: &ContainerLabels) -> String {
    let read_only = Label { kind: "container_ro_file_t".into(), ..defaults.file.clone() }.to_string();
    if selinux::is_valid(&read_only) { read_only } else { defaults.file.to_string() }
}

/// Gives a file, or a directory with its contents, to the container with these labels.
pub fn relabel(path: &Path, labels: Option<&ContainerLabels>) -> Result<()> {
    Ok(labels.map_or(Ok(()), |labels| selinux::relabel(path, &labels.file.to_string()))?)
}

/// All levels, from one that the UID determines. So a pod gets its level again after a reboot.
fn levels(pod_uid: &str) -> impl Iterator<Item = String> {
    const PAIRS: u64 = CATEGORIES * CATEGORIES;
    let start = pod_uid.bytes().fold(0, |hash, byte| (hash * 257 + u64::from(byte)) % PAIRS);
    let pairs = (start..start + PAIRS).map(|index| (index / CATEGORIES % CATEGORIES, index % CATEGORIES));
    pairs
        .filter(|(one, other)| one != other)
        .map(|(one, other)| format!("s0:c{},c{}", one.min(other), one.max(other)))
}

/// As upstream, the role and the type are those of the process alone.
fn with_options(mut labels: ContainerLabels, options: Option<&SeLinuxOption>) -> Result<ContainerLabels> {
    let Some(SeLinuxOption { user, role, r#type, level }) = options else { return Ok(labels) };
    let ContainerLabels { process, file } = &mut labels;
    for (field, value) in [
        (&mut process.user, user),
        (&mut file.user, user),
        (&mut process.role, role),
        (&mut process.kind, r#type),
        (&mut process.level, level),
        (&mut file.level, level),
    ] {
        if !value.is_empty() {
            field.clone_from(value);
        }
    }
    let text = process.to_string();
    if Label::parse(&text).as_ref() != Some(process) {
        return Err(Error::invalid(format!("seLinuxOptions: {text:?} is not an SELinux label")));
    }
    Ok(labels)
}

/// The OCI runtime would only say "invalid argument".
fn check_in_policy(labels: &ContainerLabels) -> Result<()> {
    match [&labels.process, &labels.file].into_iter().find(|label| !selinux::is_valid(&label.to_string())) {
        Some(label) => Err(Error::invalid(format!(
            "seLinuxOptions: the node's SELinux policy does not have the label {label}: correct the options, or \
             install the policy module that defines it"
        ))),
        None => Ok(()),
    }
}

/// Refuses options where they would be expected to confine a container that gets no label.
fn refuse(options: Option<&SeLinuxOption>) -> Result<()> {
    if options.is_some_and(|options| *options != SeLinuxOption::default()) && selinux::is_enforcing() {
        return Err(Error::invalid(
            "seLinuxOptions cannot be applied, because this pod has no SELinux labels: see `corten check` on the \
             node, and create the pod again",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn defaults(level: &str) -> ContainerLabels {
        ContainerLabels::parse(&format!("process = u:r:c_t{level}\nfile = u:o:f_t{level}")).unwrap()
    }

    fn texts(labels: &ContainerLabels) -> String {
        format!("{} {}", labels.process, labels.file)
    }

    #[test]
    fn a_level_belongs_to_one_pod_until_its_sandboxes_are_gone() {
        let (labeller, defaults) = (Labeller::default(), defaults(":s0"));
        let choose = |uid: &str| labeller.choose(&defaults, uid, None).unwrap();
        let first = texts(&choose("a").labels);
        assert_eq!(first, "u:r:c_t:s0:c0,c97 u:o:f_t:s0:c0,c97");

        // After a restart, another pod has that level.
        let other = labeller.recover("b", "u:r:c_t:s0:c0,c97", "u:o:f_t:s0:c0,c97").unwrap();
        let (sandbox, successor) = (choose("a"), choose("a"));
        assert_ne!(texts(&sandbox.labels), first);
        assert_eq!(sandbox.labels, successor.labels);
        drop(other);
        assert_eq!(texts(&choose("a").labels), first);
        assert!(labeller.recover("c", "", "").is_none());
    }

    #[test]
    fn many_pods_get_as_many_levels_of_two_categories() {
        let (labeller, defaults) = (Labeller::default(), defaults(":s0"));
        // Leading zero bytes leave the hash as it is.
        let uids = (0..300).map(|number| format!("{}{}", "\0".repeat(number % 3), number / 3));
        let pods = Vec::from_iter(uids.map(|uid| labeller.choose(&defaults, &uid, None).unwrap()));
        assert_eq!(BTreeSet::from_iter(pods.iter().map(|pod| &pod.labels.file.level)).len(), 300);
        for level in levels("").take(3000) {
            let (low, high) = level.strip_prefix("s0:c").unwrap().split_once(",c").unwrap();
            let (low, high): (u64, u64) = (low.parse().unwrap(), high.parse().unwrap());
            assert!(low < high && high < CATEGORIES, "{level}");
        }
    }

    #[test]
    fn a_policy_without_levels_gets_none() {
        assert_eq!(
            texts(&Labeller::default().choose(&defaults(""), "a", None).unwrap().labels),
            "u:r:c_t u:o:f_t"
        );
    }

    #[test]
    fn options_replace_only_the_fields_that_they_set() {
        for ([user, role, kind, level], expected) in [
            (["", "", "", ""], Some("u:r:c_t:s0:c1,c2 u:o:f_t:s0:c1,c2")),
            (["", "", "spc_t", ""], Some("u:r:spc_t:s0:c1,c2 u:o:f_t:s0:c1,c2")),
            (["x", "y", "", "s0:c5"], Some("x:y:c_t:s0:c5 x:o:f_t:s0:c5")),
            (["", "", "", "s0\",suid"], None),
            (["u:r:spc_t:s0", "", "", ""], None),
        ] {
            let options = SeLinuxOption {
                user: user.into(),
                role: role.into(),
                r#type: kind.into(),
                level: level.into(),
            };
            let labels = with_options(defaults(":s0:c1,c2"), Some(&options));
            assert_eq!(labels.ok().as_ref().map(texts).as_deref(), expected, "{options:?}");
        }
    }
}
