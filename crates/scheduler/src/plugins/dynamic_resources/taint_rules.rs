//! DeviceTaintRules (KEP-5055): taints that an administrator puts on the devices of drivers.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::dynamic_resources::v1::{DeviceTaint, DeviceTaintRuleSpec, ResourceSlice};
use api::meta::v1::ObjectMeta;
use serde::Deserialize;

/// A rule without its status, which only the eviction controller needs.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct DeviceTaintRule {
    metadata: ObjectMeta,
    pub spec: DeviceTaintRuleSpec,
}

api::stands_for!(DeviceTaintRule, api::dynamic_resources::v1::DeviceTaintRule);

/// Driver, pool and device. `None` selects any.
type Selector<'a> = [Option<&'a str>; 3];

/// The rules' taints by selector, so that a device costs the same however many rules there are.
pub(super) struct TaintRules<'a>(BTreeMap<Selector<'a>, Vec<&'a DeviceTaint>>);

impl<'a> TaintRules<'a> {
    /// A rule without a selector taints nothing, as the API documents.
    pub fn new(rules: &'a [Arc<DeviceTaintRule>]) -> TaintRules<'a> {
        let mut taints = BTreeMap::<_, Vec<_>>::new();
        for rule in rules {
            if let Some(it) = &rule.spec.device_selector {
                let selector = [&it.driver, &it.pool, &it.device].map(Option::as_deref);
                taints.entry(selector).or_default().push(&rule.spec.taint);
            }
        }
        TaintRules(taints)
    }

    /// The slice with the rules' taints on its devices. It is copied only if it gets any.
    pub fn apply(&self, slice: &Arc<ResourceSlice>) -> Arc<ResourceSlice> {
        let mut tainted = slice.clone();
        if self.0.is_empty() {
            return tainted;
        }
        for (index, device) in slice.spec.devices.iter().flatten().enumerate() {
            let taints = self.of([&slice.spec.driver, &slice.spec.pool.name, &device.name]);
            if !taints.is_empty()
                && let Some(devices) = &mut Arc::make_mut(&mut tainted).spec.devices
            {
                devices[index].taints.get_or_insert_default().extend(taints);
            }
        }
        tainted
    }

    fn of(&self, names: [&str; 3]) -> Vec<DeviceTaint> {
        let mut taints = Vec::new();
        for given in 0..8 {
            let selector: Selector<'_> =
                std::array::from_fn(|at| (given >> at & 1 == 1).then_some(names[at]));
            taints.extend(self.0.get(&selector).into_iter().flatten().map(|taint| DeviceTaint::clone(taint)));
        }
        taints
    }
}
