//! Walks the tree of kustomizations, and runs each one's steps in upstream's order.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tree::{Text, Value};

use crate::budget::Budget;
use crate::config::Config;
use crate::field_spec::FieldSpec;
use crate::fields::Fields;
use crate::generators::Generator;
use crate::git::Repository;
use crate::kustomization::{Kustomization, Step};
use crate::loader::{Loader, is_url};
use crate::order::Order;
use crate::origin::Origin;
use crate::resource::{self, Gvk, Resource};
use crate::schema::Schemas;
use crate::transformers::{Environment, Transformer};
use crate::vars::{self, Var};
use crate::{Context as _, Host, LocalFiles, Options, Result, VERSION, documents, plugins, references};

/// Builds the kustomization in a directory, or at the URL of a git repository.
pub fn build(target: &str, options: &Options, host: &dyn Host) -> Result<Vec<Value>> {
    let budget = Budget::default();
    let start = Loader::new(host, &budget, options.allows_files_outside_root);
    start.enter(target).and_then(|loader| build_root(&loader, options)).within(|| target)
}

fn build_root(loader: &Loader, options: &Options) -> Result<Vec<Value>> {
    let mut kustomization = Kustomization::load(loader)?;
    let (order, build_metadata) =
        (kustomization.order.take(), std::mem::take(&mut kustomization.build_metadata));
    let (schemas, mut accumulator) = (SchemaSlot::default(), Accumulator::default());
    schemas.load(&kustomization, loader, true)?;
    let level =
        Level { loader, schemas: &schemas, origin: (!build_metadata.is_empty()).then(Origin::default) };
    level.run(kustomization, &mut accumulator)?;

    let Accumulator { mut resources, config, vars } = accumulator;
    let config = config.unwrap_or_default();
    Transformer::Hash.apply(&mut resources, level.environment())?;
    references::update(&mut resources, &config.name_references)?;
    vars::expand_all(&vars, &mut resources, &config.vars, loader)?;
    resources.retain(|resource| !resource.is_local_config());
    resources.iter_mut().for_each(|resource| resource.refresh(schemas.get()));
    resource::refuse_duplicates(&resources)?;
    order
        .unwrap_or_else(|| if options.keeps_order { Order::Fifo } else { Order::default() })
        .sort(&mut resources);
    if options.adds_managed_by_label || build_metadata.iter().any(|option| option == "managedByLabel") {
        let label = [("app.kubernetes.io/managed-by".into(), format!("kustomize-{VERSION}").into())];
        let specs = vec![FieldSpec::new(Gvk::default(), "metadata/labels", true)];
        Transformer::Entries(ordered::btree_map(label), specs).apply(&mut resources, level.environment())?;
    }
    let output = |resource: Resource| {
        let id = resource.id.clone();
        resource.into_output(&build_metadata).within(|| id)
    };
    resources.into_iter().map(output).collect()
}

/// The local directories that a kustomization includes, directly or not. They are canonical.
///
/// This fails only if they cannot be told or it includes itself, and so also succeeds for most kustomizations that
/// do not build.
pub fn directories_in_use(directory: &Path) -> Result<BTreeSet<PathBuf>> {
    let budget = Budget::default();
    let start = Loader::new(&LocalFiles, &budget, false);
    let own = directory.canonicalize().ok();
    let (mut found, mut queue) = (BTreeSet::new(), vec![directory.to_owned()]);
    while let Some(directory) = queue.pop() {
        let loader = start.enter(&directory.to_string_lossy())?;
        let Kustomization {
            resources,
            components,
            generator_plugins,
            transformer_plugins,
            validator_plugins,
            ..
        } = Kustomization::load(&loader)?;
        for entry in
            [resources, components, generator_plugins, transformer_plugins, validator_plugins].concat()
        {
            match loader.root.join(entry.as_str()).canonicalize() {
                Ok(path) if Some(&path) == own.as_ref() => fail!("{entry}: it includes itself"),
                Ok(path) if path.is_dir() && found.insert(path.clone()) => queue.push(path),
                Err(error) if entry.starts_with("..") => fail!("{entry}: {error}"),
                _ => {}
            }
        }
    }
    Ok(found)
}

/// The first `openapi` that a build meets applies from then on.
#[derive(Default)]
struct SchemaSlot {
    built_in: Schemas,
    custom: OnceCell<Schemas>,
}

impl SchemaSlot {
    fn get(&self) -> &Schemas {
        self.custom.get().unwrap_or(&self.built_in)
    }

    fn load(&self, kustomization: &Kustomization, loader: &Loader, is_root: bool) -> Result<()> {
        if let Some(path) = &kustomization.openapi_path {
            let schemas = loader.parse_settings(path, |document| Ok(Schemas::custom(document, is_root)))?;
            self.custom.get_or_init(|| schemas);
        }
        Ok(())
    }
}

/// What a kustomization passes to the one that includes it.
#[derive(Default)]
struct Accumulator {
    resources: Vec<Resource>,
    /// `None` until a kustomization has added its own.
    config: Option<Arc<Config>>,
    vars: BTreeMap<Text, Var>,
}

impl Accumulator {
    fn add_config(&mut self, config: Option<Arc<Config>>) -> Result<()> {
        config.map_or(Ok(()), |config| Config::merge_shared(&mut self.config, config))
    }

    fn add_var(&mut self, var: Var) -> Result<()> {
        match self.vars.insert(var.name.clone(), var) {
            Some(var) => fail!("var {} is defined twice", var.name),
            None => Ok(()),
        }
    }
}

/// One kustomization's directory.
struct Level<'a> {
    loader: &'a Loader<'a>,
    schemas: &'a SchemaSlot,
    /// `None` without `buildMetadata`.
    origin: Option<Origin>,
}

impl Level<'_> {
    fn environment(&self) -> Environment<'_> {
        Environment { loader: self.loader, schemas: self.schemas.get() }
    }

    fn origin_of(&self, entry: &str) -> Option<Origin> {
        self.origin.as_ref().map(|origin| origin.join(entry))
    }

    fn run(&self, kustomization: Kustomization, accumulator: &mut Accumulator) -> Result<()> {
        let file = self.origin_of(kustomization.file_name);
        let built_in = |plugin: &str| file.as_ref().map(|file| file.of_plugin(plugin, "", ""));
        let plugin_origin = |it: &Resource| {
            it.origin.as_ref().map(|file| file.of_plugin(&it.id.gvk.kind, &it.id.name, it.namespace()))
        };

        self.add_resources(&kustomization.resources, accumulator)?;
        self.add_config(&kustomization, accumulator)?;
        for generator in &kustomization.generators {
            self.generate(
                generator,
                built_in(&format!("{}Generator", generator.kind)),
                &mut accumulator.resources,
            )?;
        }
        for plugin in self.plugins(&kustomization.generator_plugins, &file).within(|| "generators")? {
            if let Some(account) = plugins::iam_service_account(&plugin).within(|| &plugin.id)? {
                let account = Resource::new(account, self.schemas.get());
                accumulator.resources.push(Resource { origin: plugin_origin(&plugin), ..account });
                continue;
            }
            let generator = plugins::generator(&plugin).within(|| &plugin.id)?;
            self.generate(&generator, plugin_origin(&plugin), &mut accumulator.resources)?;
        }
        for entry in &kustomization.components {
            self.include(entry, true, accumulator).within(|| entry)?;
            // Upstream merges the result into an empty accumulator, which may drop field specs.
            let config = accumulator.config.take();
            accumulator.add_config(config).within(|| entry)?;
        }
        let (resources, config) =
            (&mut accumulator.resources, accumulator.config.clone().unwrap_or_default());
        for Step { field, plugin, transformer } in kustomization.changes.into_steps(&config)? {
            self.transform(&[transformer], built_in(plugin), resources).within(|| field)?;
        }
        for plugin in self.plugins(&kustomization.transformer_plugins, &file).within(|| "transformers")? {
            let transformers = plugins::transformer(&plugin, self.loader);
            transformers
                .and_then(|all| self.transform(&all, plugin_origin(&plugin), resources))
                .within(|| &plugin.id)?;
        }
        for plugin in self.plugins(&kustomization.validator_plugins, &file).within(|| "validators")? {
            self.validate(&plugin, resources).within(|| &plugin.id)?;
        }
        for var in kustomization.vars {
            var.bind(&mut accumulator.resources)?;
            accumulator.add_var(var)?;
        }
        Ok(())
    }

    /// A component changes the accumulator of the kustomization that names it. A base gets an empty one.
    fn include(&self, entry: &str, is_component: bool, accumulator: &mut Accumulator) -> Result<()> {
        let loader = self.loader.enter(entry)?;
        let kustomization = Kustomization::load(&loader)?;
        match (kustomization.is_component, is_component) {
            (true, false) => fail!("it is a Component: list it under components"),
            (false, true) => fail!("it is not a Component: list it under resources"),
            _ => {}
        }
        self.schemas.load(&kustomization, &loader, false)?;
        Level { loader: &loader, schemas: self.schemas, origin: self.origin_of(entry) }
            .run(kustomization, accumulator)
    }

    fn add_resources(&self, entries: &[Text], accumulator: &mut Accumulator) -> Result<()> {
        if entries.is_empty() {
            return Ok(());
        }
        let mut ids: HashSet<_> = accumulator.resources.iter().map(|resource| resource.id.clone()).collect();
        for entry in entries {
            let Accumulator { resources, config, vars } = self.load_entry(entry)?;
            if let Some(resource) = resources.iter().find(|resource| !ids.insert(resource.id.clone())) {
                fail!("{entry}: {} is already defined", resource.id);
            }
            accumulator.resources.extend(resources);
            accumulator.add_config(config).within(|| entry)?;
            vars.into_values().try_for_each(|var| accumulator.add_var(var)).within(|| entry)?;
        }
        Ok(())
    }

    fn load_entry(&self, entry: &str) -> Result<Accumulator> {
        let mut accumulator = Accumulator::default();
        let mut file_error = None;
        if is_url(entry) || !self.loader.is_directory(entry) {
            match self.loader.parse(entry, |text| self.parse_resources(text, self.origin_of(entry))) {
                Ok(resources) => return Ok(Accumulator { resources, ..accumulator }),
                Err(error)
                    if is_url(entry)
                        && self.loader.host.allows_remote()
                        && Repository::parse(entry).is_some() =>
                {
                    file_error = Some(error);
                }
                Err(error) => return Err(error),
            }
        }
        let place =
            || file_error.map_or_else(|| entry.to_owned(), |error| format!("{error}; as a repository"));
        self.include(entry, false, &mut accumulator).within(place)?;
        Ok(accumulator)
    }

    fn parse_resources(&self, text: &str, origin: Option<Origin>) -> Result<Vec<Resource>> {
        let objects = documents::objects(text, self.loader.budget)?.into_iter();
        Ok(objects
            .map(|node| Resource { origin: origin.clone(), ..Resource::new(node, self.schemas.get()) })
            .collect())
    }

    fn add_config(&self, kustomization: &Kustomization, accumulator: &mut Accumulator) -> Result<()> {
        if kustomization.configurations.is_empty() && kustomization.crds.is_empty() {
            return accumulator.add_config(Some(Config::built_in()));
        }
        let mut own = Config::default();
        for name in &kustomization.configurations {
            own =
                self.loader.parse_settings(name, |value| own.merge(Fields::strict(value, Config::read)?))?;
        }
        for name in &kustomization.crds {
            own = self
                .loader
                .parse_settings(name, |value| own.merge(Config::from_crds(value, self.loader.budget)?))?;
        }
        let config = Config::clone(&Config::built_in()).merge(own).within(|| "configurations")?;
        accumulator.add_config(Some(Arc::new(config))).within(|| "configurations")
    }

    /// The plugins' configurations: first the inline ones, then those of files and directories.
    fn plugins(&self, entries: &[Text], file: &Option<Origin>) -> Result<Vec<Resource>> {
        let is_inline = |entry: &Text| entry.contains('\n') || entry.trim_start().starts_with('{');
        let (inline, paths): (Vec<Text>, Vec<Text>) = entries.iter().cloned().partition(is_inline);
        let mut accumulator = Accumulator::default();
        for text in inline {
            accumulator.resources.extend(self.parse_resources(&text, file.clone())?);
        }
        self.add_resources(&paths, &mut accumulator)?;
        Ok(accumulator.resources)
    }

    fn generate(
        &self,
        generator: &Generator,
        origin: Option<Origin>,
        resources: &mut Vec<Resource>,
    ) -> Result<()> {
        let schemas = self.schemas.get();
        let generated = generator.generate(self.loader, schemas);
        let absorbed =
            generated.and_then(|new| generator.absorb(Resource { origin, ..new }, resources, schemas));
        absorbed.within(|| format!("generating the {} {}", generator.kind, generator.name))
    }

    fn transform(
        &self,
        transformers: &[Transformer],
        origin: Option<Origin>,
        resources: &mut Vec<Resource>,
    ) -> Result<()> {
        transformers.iter().try_for_each(|transformer| transformer.apply(resources, self.environment()))?;
        if let Some(origin) = origin {
            self.loader.budget.spend(resources.len() * size_of::<Origin>() * 4)?;
            resources.iter_mut().for_each(|resource| resource.transformations.push(origin.clone()));
        }
        Ok(())
    }

    /// A validator may only add the label `validated-by`.
    fn validate(&self, plugin: &Resource, resources: &mut Vec<Resource>) -> Result<()> {
        let contents = |resources: &[Resource]| -> Result<Vec<Value>> {
            let content = |resource: &Resource| {
                let mut labels = resource.strings("labels");
                labels.remove("validated-by");
                let mut copy = resource.clone();
                copy.metadata_mut()?.set_strings("labels", labels);
                copy.node.to_value()
            };
            resources.iter().map(content).collect()
        };
        let before = contents(resources)?;
        self.transform(&plugins::transformer(plugin, self.loader)?, None, resources)?;
        if contents(resources)? != before {
            fail!("a validator must not change the objects");
        }
        Ok(())
    }
}
