//! The field specs of the built-in transformers: the defaults, and what `configurations` and `crds` add.

mod crds;
mod defaults;

use std::sync::{Arc, LazyLock};

use ordered::StableSort;

use crate::Result;
use crate::field_spec::{self, FieldSpec};
use crate::fields::Fields;
use crate::order::Order;
use crate::resource::Gvk;

#[derive(Clone, Debug, Default)]
pub struct Config {
    pub name_prefix: Vec<FieldSpec>,
    pub name_suffix: Vec<FieldSpec>,
    pub namespace: Vec<FieldSpec>,
    pub common_labels: Vec<FieldSpec>,
    pub labels: Vec<FieldSpec>,
    pub template_labels: Vec<FieldSpec>,
    pub annotations: Vec<FieldSpec>,
    pub vars: Vec<FieldSpec>,
    pub images: Vec<FieldSpec>,
    pub replicas: Vec<FieldSpec>,
    /// Each kind, with the fields that have the name of such an object.
    pub name_references: Vec<(Gvk, Vec<FieldSpec>)>,
}

static DEFAULT: LazyLock<Arc<Config>> = LazyLock::new(|| Arc::new(defaults::config().sorted()));

impl Config {
    pub fn built_in() -> Arc<Config> {
        DEFAULT.clone()
    }

    fn lists(&mut self) -> [(&'static str, &mut Vec<FieldSpec>); 10] {
        [
            ("namePrefix", &mut self.name_prefix),
            ("nameSuffix", &mut self.name_suffix),
            ("namespace", &mut self.namespace),
            ("commonLabels", &mut self.common_labels),
            ("labels", &mut self.labels),
            ("templateLabels", &mut self.template_labels),
            ("commonAnnotations", &mut self.annotations),
            ("varReference", &mut self.vars),
            ("images", &mut self.images),
            ("replicas", &mut self.replicas),
        ]
    }

    pub fn read(fields: &mut Fields) -> Result<Config> {
        let mut config = Config::default();
        for (name, specs) in config.lists() {
            *specs = fields.objects(name, FieldSpec::read)?;
        }
        let reference =
            |fields: &mut Fields| Ok((Gvk::read(fields)?, fields.objects("fieldSpecs", FieldSpec::read)?));
        config.name_references = fields.objects("nameReference", reference)?;
        Ok(config.sorted())
    }

    /// The order decides which specs a merge drops, and which kind a name refers to first.
    fn sorted(mut self) -> Config {
        let order = Order::default();
        for (_, specs) in self.lists() {
            specs.stable_sort_by_cached_key(|spec| order.key(&spec.gvk));
        }
        self.name_references.stable_sort_by_cached_key(|(gvk, _)| order.key(gvk));
        self
    }

    pub fn merge(mut self, mut other: Config) -> Result<Config> {
        for ((_, own), (_, more)) in self.lists().into_iter().zip(other.lists()) {
            field_spec::merge(own, more)?;
        }
        for (gvk, more) in other.name_references {
            match self.name_references.iter_mut().find(|(own, _)| *own == gvk) {
                Some((_, own)) => field_spec::merge(own, &more)?,
                None => self.name_references.push((gvk, more)),
            }
        }
        Ok(self.sorted())
    }

    /// Like [`Config::merge`], but free while there are only the defaults.
    pub fn merge_shared(own: &mut Option<Arc<Config>>, other: Arc<Config>) -> Result<()> {
        let merged = match own.take() {
            old if old.iter().chain([&other]).all(|config| Arc::ptr_eq(config, &DEFAULT)) => other,
            old => Arc::new(
                old.map(Arc::unwrap_or_clone).unwrap_or_default().merge(Arc::unwrap_or_clone(other))?,
            ),
        };
        *own = Some(merged);
        Ok(())
    }
}
