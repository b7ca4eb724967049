//! Follows the DeviceTaintRules, and reports in each one's status how far its evictions have come.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::Resource;
use api::dynamic_resources::v1::ResourceClaim;
use api::meta::v1::Condition;
use client::{Event, Informer, Patch};
use ordered::CollectOrdered;
use tree::json;

use super::plan::{NO_EXECUTE, allocated, eviction, newest};
use super::rule::{DRY_RUN, IN_PROGRESS, Rule, RuleCounts, condition};
use super::{BY_POOL, Controller, NAME, users};
use crate::context::{Context, name, uid};
use crate::error::ErrorContext;
use crate::{Result, conditions};

/// The shortest time between two reports on one generation of a rule.
pub(super) const PERIOD: Duration = Duration::from_secs(10);

/// `context` waits only for the rules.
pub(super) fn start(context: &Context, rules: &Informer<Rule>, controller: Arc<Controller>) {
    rules.store().add_index(BY_POOL, |rule| rule.key().into_iter().collect());
    let this = controller.clone();
    rules.add_handler(move |event| {
        let rule = event.object();
        match event {
            Event::Updated { old, new } if old.spec == new.spec => return,
            Event::Updated { old, .. } => this.look_at_selected(old),
            Event::Deleted(_) => drop(this.state().evicted_by_rule.remove(name(&**rule))),
            Event::Added(_) => {}
        }
        this.rule_queue.add(name(&**rule).to_owned());
        this.look_at_selected(rule);
    });
    let queue = controller.rule_queue.clone();
    context.work("device-taint-eviction-controller-rules", &queue, 1, move |rule| {
        let controller = controller.clone();
        async move { controller.sync_rule(rule).await }
    });
}

impl Controller {
    /// The claims with devices in the pools that a rule may select.
    fn claims_near(&self, rule: &Rule) -> Vec<Arc<ResourceClaim>> {
        self.claims.by_index_any(BY_POOL, rule.pools(|| self.claims.index_values(BY_POOL)).into_iter())
    }

    fn look_at_selected(&self, rule: &Rule) {
        if rule.spec.taint.effect == NO_EXECUTE {
            self.claims_near(rule).iter().for_each(|claim| self.look_at_users(claim));
        }
    }

    async fn sync_rule(&self, rule: String) -> Result<()> {
        // The counts need the other informers too.
        if !self.context.wait_for_sync().await {
            return Ok(());
        }
        let Some(rule) = self.rules.get("", &rule) else { return Ok(()) };
        let before = conditions::find(&rule.status.conditions, IN_PROGRESS);
        if let Some(before) = before.filter(|before| before.observed_generation == rule.metadata.generation)
            && let Ok(age) =
                Duration::try_from(self.context.clock.now().duration_since(before.last_transition_time.0))
            && age < PERIOD
        {
            self.rule_queue.add_after(name(&*rule).to_owned(), PERIOD - age);
            return Ok(());
        }
        let now = self.context.now();
        let desired = condition(&rule, self.count(&rule), now.clone());
        if before.is_some_and(|before| desired == Condition { last_transition_time: now, ..before.clone() }) {
            return Ok(());
        }
        let object = json!({"apiVersion": Rule::API_VERSION, "kind": Rule::KIND,
            "metadata": {"name": name(&*rule), "uid": uid(&*rule)}, "status": {"conditions": [desired]}});
        let patch = Patch::Apply { object, field_manager: NAME.into(), force: true };
        match self.client.patch_without_response::<Rule>("", name(&*rule), &patch, "status").await {
            Err(error) if error.is_not_found() => Ok(()),
            result => result.doing(|| format!("writing the status of DeviceTaintRule {}", name(&*rule))),
        }
    }

    fn count(&self, rule: &Rule) -> RuleCounts {
        let evicted_pods = self.state().evicted_by_rule.get(name(rule)).copied().unwrap_or_default();
        let mut counts = RuleCounts { evicted_pods, ..RuleCounts::default() };
        if ![NO_EXECUTE, DRY_RUN].contains(&&*rule.spec.taint.effect) {
            return counts;
        }
        let mut evicting = rule.clone();
        evicting.spec.taint.effect = NO_EXECUTE.into();
        let (evicting, claims) = (Arc::new(evicting), self.claims_near(rule));
        let mut pending: BTreeSet<_> = claims.iter().flat_map(|claim| users(claim)).collect_set();
        pending.retain(|key| {
            let pod = self.pods.get_key(key).filter(|pod| self.is_evictable(key, pod));
            let claim = |name: &str| self.claims.get(&key.namespace, name);
            pod.is_some_and(|pod| eviction(&pod, claim, |_| Vec::new(), |_| vec![evicting.clone()]).is_some())
        });
        counts.pending_pods = pending.len();
        counts.namespaces = pending.iter().map(|key| &key.namespace).collect_set().len();
        if rule.spec.taint.effect == DRY_RUN {
            let used = claims.iter().flat_map(|claim| allocated(claim));
            counts.allocated_devices =
                used.filter(|it| rule.selects(&it.driver, &it.pool, &it.device)).count();
            counts.published_devices = self.count_published(rule);
        }
        counts
    }

    fn count_published(&self, rule: &Rule) -> usize {
        let pools = rule.pools(|| self.slices.index_values(BY_POOL));
        let slices = pools.iter().flat_map(|pool| newest(self.slices.by_index(BY_POOL, pool)));
        let selected = slices.map(|slice| {
            let devices = slice.spec.devices.iter().flatten();
            devices
                .filter(|device| rule.selects(&slice.spec.driver, &slice.spec.pool.name, &device.name))
                .count()
        });
        selected.sum()
    }
}
