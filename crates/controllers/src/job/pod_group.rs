//! Gives a Job a Workload and a PodGroup, if the feature gate WorkloadWithJob is on (KEP-5547).
//!
//! Only a Job that has never started gets them, and afterwards only a gang's `minCount` changes. Both have
//! upstream's names, which follow from the Job, so they are found by name.

use std::sync::Arc;

use api::meta::v1::{ObjectMeta, OwnerReference};
use api::scheduling::v1beta1::{PodGroupSpec, WorkloadReference};
use client::{Client, EventType, Kind, ListParams, Recorder, Store, key_of};
use go_compat::fnv32a;
use kinds::pod_template::safe_encode;
use serde::Serialize;
use tree::json;

use crate::context::{Context, name, namespace, uid};
use crate::error::ErrorContext;
use crate::workloads::{Job, JobSpec, PodGroup, Workload};
use crate::write_tracker::WriteTracker;
use crate::{Error, Result, owners};

/// On a Job that has a controller: the template, in that controller's Workload, for the Job's PodGroup.
const TEMPLATE_ANNOTATION: &str = "scheduling.k8s.io/group-template-name";
/// The index of Workloads by `spec.controllerRef`.
const BY_CONTROLLER_REF: &str = "controllerRef";
const MAX_NAME: usize = 253;
const MAX_TEMPLATE_NAME: usize = 63;

pub(super) struct PodGroups {
    workloads: OwnedObjects<Workload>,
    groups: OwnedObjects<PodGroup>,
}

impl PodGroups {
    pub(super) fn new(context: &Context, recorder: &Recorder) -> PodGroups {
        let workloads = OwnedObjects::<Workload>::new(context, recorder);
        workloads
            .store
            .add_index(BY_CONTROLLER_REF, |workload| controller_key(workload).into_iter().collect());
        PodGroups { workloads, groups: OwnedObjects::new(context, recorder) }
    }

    /// Creates or resizes the Job's objects. Returns the name of the PodGroup for its new pods, if there is one.
    pub(super) async fn ensure(&self, job: &Job, spec: &JobSpec, has_pods: bool) -> Result<Option<String>> {
        let pod = spec.template.typed()?.spec.unwrap_or_default();
        if pod.scheduling_group.is_some() {
            return Ok(None);
        }
        let is_new = !has_pods && !has_started(job);
        let delegated = job.metadata.annotations.as_ref().and_then(|all| all.get(TEMPLATE_ANNOTATION));
        let (workload, template_name) = match (owners::controller_of(&job.metadata), delegated) {
            (Some(_), None) => return Ok(None),
            (Some(parent), Some(template)) => {
                (self.workload_of(parent, job, is_new).await?, template.as_str())
            }
            (None, _) => {
                let desired = workload(job, spec, pod.priority_class_name.as_deref())?;
                (self.workloads.ensure(job, desired, is_new).await?, "")
            }
        };
        let Some(desired) = workload.and_then(|workload| pod_group(job, &workload, template_name)) else {
            return Ok(None);
        };
        Ok(self.groups.ensure(job, desired, is_new).await?.map(|group| name(&*group).to_owned()))
    }

    /// The Workload of the Job's controller.
    async fn workload_of(
        &self,
        parent: &OwnerReference,
        job: &Job,
        is_new: bool,
    ) -> Result<Option<Arc<Workload>>> {
        let group = parent.api_version.split_once('/').map_or("", |(group, _)| group);
        let key = [namespace(job), group, &parent.kind, &parent.name].join("/");
        let cached = self.workloads.store.by_index(BY_CONTROLLER_REF, &key).into_iter().next();
        if cached.is_none() && is_new {
            // A Job that starts without its group never gets one, so do not trust the cache.
            let all = self.workloads.client.list::<Workload>(namespace(job), &ListParams::default()).await;
            let all = all.doing(|| format!("listing the Workloads for Job {}", key_of(job)))?.items;
            if all.iter().any(|workload| controller_key(workload).as_ref() == Some(&key)) {
                return Err(Error::Behind(format!("the Workload of {} {}", parent.kind, parent.name)));
            }
        }
        Ok(cached)
    }
}

/// An object with the size of a gang.
trait HasMinCount {
    fn min_count(&mut self) -> Option<&mut i32>;
}

impl HasMinCount for Workload {
    fn min_count(&mut self) -> Option<&mut i32> {
        let template = self.spec.pod_group_templates.as_mut()?.first_mut()?;
        Some(&mut template.scheduling_policy.gang.as_mut()?.min_count)
    }
}

impl HasMinCount for PodGroup {
    fn min_count(&mut self) -> Option<&mut i32> {
        Some(&mut self.spec.scheduling_policy.gang.as_mut()?.min_count)
    }
}

/// The Jobs' objects of one kind.
struct OwnedObjects<K: Kind> {
    client: Client,
    recorder: Recorder,
    store: Store<K>,
    written: WriteTracker,
}

impl<K: Kind + Serialize + HasMinCount> OwnedObjects<K> {
    fn new(context: &Context, recorder: &Recorder) -> OwnedObjects<K> {
        let store = context.informers.get::<K>().store().clone();
        let (client, recorder) = (context.client.clone(), recorder.clone());
        OwnedObjects { client, recorder, store, written: WriteTracker::default() }
    }

    /// The Job's object of this name, with the desired `minCount`. It is created only if the Job `is_new`.
    async fn ensure(&self, job: &Job, mut desired: K, is_new: bool) -> Result<Option<Arc<K>>> {
        let (key, kind) = (key_of(&desired), K::KIND);
        if self.written.behind(&self.store, &key) {
            return Err(Error::Behind(format!("{kind} {key}")));
        }
        let stored = match self.store.get_key(&key).filter(|object| is_owned_by(&**object, job)) {
            None if !is_new => return Ok(None),
            None => self.create(job, &desired).await?,
            Some(existing) => {
                let mut resized = K::clone(&existing);
                match (resized.min_count(), desired.min_count()) {
                    (Some(count), Some(desired)) if count != desired => *count = *desired,
                    _ => return Ok(Some(existing)),
                }
                self.client.update(&resized).await.doing(|| format!("resizing {kind} {key}"))?
            }
        };
        self.written.note(&stored);
        Ok(Some(Arc::new(stored)))
    }

    async fn create(&self, job: &Job, object: &K) -> Result<K> {
        let (kind, created) = (K::KIND, self.client.create(object).await);
        let (level, reason, message) = match &created {
            Ok(_) => {
                let message = format!("Created {kind} {} for Job {}", name(object), name(job));
                (EventType::Normal, format!("{kind}Created"), message)
            }
            Err(error) => {
                let message = format!("Failed to create {kind} for Job {}: {}", name(job), error.chain());
                (EventType::Warning, format!("Failed{kind}Create"), message)
            }
        };
        self.recorder.event(job, level, &reason, message);
        created.doing(|| format!("creating {kind} {}", key_of(object)))
    }
}

fn is_owned_by<K: Kind>(object: &K, job: &Job) -> bool {
    owners::controller_of(object.metadata()).is_some_and(|owner| owner.uid == uid(job))
}

fn controller_key(workload: &Workload) -> Option<String> {
    let controller = workload.spec.controller_ref.as_ref()?;
    let group = controller.api_group.as_deref().unwrap_or_default();
    Some([namespace(workload), group, &controller.kind, &controller.name].join("/"))
}

/// Whether the status shows an earlier sync. Suspending clears `startTime`, but leaves a condition.
fn has_started(job: &Job) -> bool {
    job.status.as_ref().is_some_and(|status| {
        status.start_time.is_some()
            || [status.succeeded, status.failed].into_iter().flatten().any(|count| count != 0)
            || status.conditions.iter().flatten().any(|condition| condition.type_ == "Suspended")
    })
}

/// `prefix-suffix`, with the prefix shortened so that the name has at most `max` bytes.
fn joined_name(prefix: &str, suffix: &str, max: usize) -> String {
    let prefix = prefix.get(..max.saturating_sub(suffix.len() + 1)).unwrap_or(prefix);
    format!("{}-{suffix}", prefix.trim_end_matches('.'))
}

fn hash(text: &str) -> String {
    safe_encode(&fnv32a(text.as_bytes()).to_string())
}

fn metadata(job: &Job, name: String) -> ObjectMeta {
    ObjectMeta {
        name: Some(name),
        namespace: job.metadata.namespace.clone(),
        owner_references: Some(vec![owners::controller_ref(job)]),
        ..ObjectMeta::default()
    }
}

/// The Workload of a Job without a controller. The fields of `spec.scheduling` are those of its one template.
fn workload(job: &Job, spec: &JobSpec, priority_class: Option<&str>) -> Result<Workload> {
    let mut template = json!(spec.scheduling.clone().unwrap_or_default());
    // Unlike a Job's name, this one must be a DNS label.
    template["name"] = json!(joined_name(&name(job).replace('.', "-"), "pgt-0", MAX_TEMPLATE_NAME));
    template["priorityClassName"] = json!(priority_class);
    let gang = &template["schedulingPolicy"]["gang"];
    let min_count = gang["minCount"].as_i64().unwrap_or(spec.parallelism.unwrap_or(1).max(1).into());
    template["schedulingPolicy"] =
        if gang.is_null() { json!({"basic": {}}) } else { json!({"gang": {"minCount": min_count}}) };
    // Upstream hashes the UID as Go dumps it.
    let workload_name = joined_name(name(job), &hash(&format!("(types.UID){}", uid(job))), MAX_NAME);
    let workload = json!({"metadata": metadata(job, workload_name), "spec": {
        "controllerRef": {"apiGroup": "batch", "kind": "Job", "name": name(job)},
        "podGroupTemplates": [template],
    }});
    tree::from_value(workload).map_err(|error| Error::NotYet(format!("cannot build the Workload: {error}")))
}

/// The Job's PodGroup from the Workload's template of this name. An empty name selects the first.
fn pod_group(job: &Job, workload: &Workload, template_name: &str) -> Option<PodGroup> {
    let mut templates = workload.spec.pod_group_templates.iter().flatten();
    let template = templates.find(|template| template_name.is_empty() || template.name == template_name)?;
    let template_name = template.name.clone();
    let suffix = format!("{template_name}-{}", hash(&[name(workload), &template_name].concat()));
    let mut metadata = metadata(job, joined_name(name(workload), &suffix, MAX_NAME));
    if is_owned_by(workload, job) {
        let owner = OwnerReference {
            controller: None,
            block_owner_deletion: None,
            ..owners::controller_ref(workload)
        };
        metadata.owner_references.get_or_insert_default().push(owner);
    }
    let spec = PodGroupSpec {
        workload_ref: Some(WorkloadReference { workload_name: name(workload).to_owned(), template_name }),
        scheduling_policy: template.scheduling_policy.clone(),
        scheduling_constraints: template.scheduling_constraints.clone(),
        disruption_mode: template.disruption_mode.clone(),
        resource_claims: template.resource_claims.clone(),
        priority_class_name: template.priority_class_name.clone(),
        priority: template.priority,
        ..PodGroupSpec::default()
    };
    Some(PodGroup { metadata, spec, status: None })
}

#[cfg(test)]
mod tests {
    use apimachinery::names::{is_dns1123_label, is_dns1123_subdomain};

    use super::*;

    #[test]
    fn every_valid_job_name_gives_valid_names() {
        for job_name in ["j".to_owned(), "a.b".to_owned(), "j".repeat(63), "j.".repeat(126) + "j"] {
            let job: Job = tree::from_value(json!({"metadata": {"name": job_name, "uid": "1"}})).unwrap();
            let workload = workload(&job, &JobSpec::default(), None).unwrap();
            let group = pod_group(&job, &workload, "").unwrap();
            let template = &group.spec.workload_ref.as_ref().unwrap().template_name;
            let errors = [name(&workload), name(&group)].map(is_dns1123_subdomain).concat();
            assert_eq!([errors, is_dns1123_label(template)].concat(), [""; 0], "{job_name}");
        }
    }
}
