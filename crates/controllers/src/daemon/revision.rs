//! The ControllerRevisions of a DaemonSet: the one for its current template, and the older ones.

use std::sync::Arc;

use api::apps::v1::DaemonSet;

use apimachinery::labels::Selector;
use client::Patch;
use kinds::pod_template;
use tree::json;

use super::Controller;
use crate::cached_pod::{HasLabels, Pod};
use crate::context::{name, namespace};
use crate::error::ErrorContext;
use crate::history::REVISION_HASH;
use crate::workloads::ControllerRevision;
use crate::{Error, Result, history, owners};

/// The hash with which pods of this revision are labelled.
pub(super) fn hash(revision: &ControllerRevision) -> &str {
    label(revision).unwrap_or_default()
}

/// The revision hash label of a pod or a revision.
pub(super) fn label(of: &impl HasLabels) -> Option<&str> {
    of.labels()?.get(REVISION_HASH).map(String::as_str)
}

impl Controller {
    /// Returns the revision for the current template and the other revisions, sorted. The current one is
    /// created if missing, and always gets the highest number.
    pub(super) async fn revisions(
        &self,
        ds: &DaemonSet,
        selector: &Selector,
        pods: &[Arc<Pod>],
    ) -> Result<(Arc<ControllerRevision>, Vec<Arc<ControllerRevision>>)> {
        let client = &self.control.client;
        let candidates = owners::candidates(ds, selector, &self.revisions);
        let mut found = owners::claim_all(client, ds, selector, candidates).await?;
        for revision in found.iter_mut().filter(|revision| label(&**revision).is_none()) {
            let mut labelled = ControllerRevision::clone(revision);
            let own_name = name(&labelled).to_owned();
            labelled.metadata.labels.get_or_insert_default().insert(REVISION_HASH.into(), own_name);
            let doing = || format!("labelling ControllerRevision {}", name(&labelled));
            *revision = Arc::new(client.update(&labelled).await.doing(doing)?);
        }
        history::sort(&mut found);
        let template = ds.spec.template.clone();
        let data = history::data(&template);
        let (mut current, old): (Vec<_>, Vec<_>) =
            found.into_iter().partition(|revision| history::holds(revision, &data));
        let number = history::next_number(&old);
        let Some(kept) = current.pop() else {
            let mut revision = history::of(ds, &template, data, number);
            let count = ds.status.as_ref().and_then(|status| status.collision_count);
            let hash = pod_template::hash(&template, count);
            revision.metadata.name = Some(format!("{}-{hash}", name(ds)));
            revision.metadata.labels.get_or_insert_default().insert(REVISION_HASH.into(), hash);
            return Ok((self.make(ds, revision).await?, old));
        };
        if !current.is_empty() {
            self.merge(&kept, &current, pods).await?;
        }
        if kept.revision < number {
            history::renumber(client, &kept, number).await?;
        }
        Ok((kept, old))
    }

    async fn make(&self, ds: &DaemonSet, revision: ControllerRevision) -> Result<Arc<ControllerRevision>> {
        let client = &self.control.client;
        let revision_name = name(&revision).to_owned();
        let doing = || format!("creating ControllerRevision {revision_name}");
        let taken = match client.create(&revision).await {
            Err(error) if error.is_already_exists() => error,
            made => return made.map(Arc::new).doing(doing),
        };
        let found = client.get::<ControllerRevision>(namespace(ds), &revision_name).await.doing(doing)?;
        if history::held(&revision).is_some_and(|data| history::holds(&found, &data)) {
            return Ok(Arc::new(found));
        }
        // Hash collision with another template. Increment the collision count, but only if the cached count
        // was current.
        let mut fresh = client.get::<DaemonSet>(namespace(ds), name(ds)).await.doing(doing)?;
        let count = |ds: &DaemonSet| ds.status.as_ref().and_then(|status| status.collision_count);
        if count(&fresh) != count(ds) {
            return Err(Error::Behind(format!("the collision count of DaemonSet {}", name(ds))));
        }
        let next = count(&fresh).unwrap_or_default().wrapping_add(1);
        fresh.status.get_or_insert_default().collision_count = Some(next);
        client.update_status(&fresh).await.doing(doing)?;
        Err(taken).doing(doing)
    }

    /// Merges revisions with the same template, relabelling their pods for the one that is kept.
    async fn merge(
        &self,
        kept: &ControllerRevision,
        others: &[Arc<ControllerRevision>],
        pods: &[Arc<Pod>],
    ) -> Result<()> {
        let is_of = |pod: &Pod| others.iter().any(|other| label(pod) == label(other));
        for pod in pods.iter().filter(|pod| is_of(pod)) {
            let change = Patch::Merge(json!({"metadata": {"labels": {REVISION_HASH: hash(kept)}}}));
            let patched = self.control.client.patch::<Pod>(namespace(&**pod), name(&**pod), &change).await;
            patched.doing(|| format!("labelling pod {}", name(&**pod)))?;
        }
        history::delete(&self.control.client, others).await
    }
}
