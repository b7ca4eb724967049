//! From a command line to objects: files, `TYPE NAME`, `TYPE/NAME` and selectors. The counterpart of upstream's
//! `resource.Builder`, with its error messages.

mod arguments;
pub mod documents;
pub mod sources;

use std::rc::Rc;

use apimachinery::labels::Selector;
use go_compat::quote;
use http::Method;
use tree::Value;

pub use arguments::split_pairs;

use self::arguments::Arguments;
use self::sources::Source;
use crate::cli::Args;
use crate::discovery::Resource;
use crate::flags::field_validation;
use crate::object::ValueExt as _;
use crate::rest::{Api, ListOptions, PatchType, Request, WriteOptions};
use crate::{Context, Error, Result, error, fail};

const EXAMPLES: &str =
    "Example resource specifications include:\n   '-f rsrc.yaml'\n   '--filename=rsrc.json'";

/// One object that the command line refers to.
#[derive(Clone, Debug)]
pub struct Item {
    /// With `--local`, only the group, version and kind are set.
    pub resource: Rc<Resource>,
    /// Empty for a resource without namespaces.
    pub namespace: String,
    pub name: String,
    /// The file or URL that the object is from, or `STDIN`; otherwise empty.
    pub source: String,
    /// Null if the object is only named, and [`Query::fetch`] is off.
    pub object: Value,
}

impl Item {
    /// Replaces the object with the server's. If its namespace does not exist, the error says so.
    pub fn fetch(&mut self, api: &Api, subresource: &str) -> Result<()> {
        let request = Request::object(Method::GET, &self.resource, &self.namespace, &self.name, subresource)?;
        self.object = api.json(request).map_err(|error| self.explain_not_found(api, error))?;
        Ok(())
    }

    /// Replaces a NotFound error with that of the namespace, if the namespace does not exist.
    pub fn explain_not_found(&self, api: &Api, error: Error) -> Error {
        if !error.is_not_found() || matches!(self.namespace.as_str(), "" | "default") {
            return error;
        }
        let namespace = api.get(&Resource::builtin("v1", "namespaces"), "", &self.namespace);
        namespace.err().filter(Error::is_not_found).unwrap_or(error)
    }

    pub fn patch(
        &self,
        api: &Api,
        patch_type: PatchType,
        patch: &Value,
        options: &WriteOptions,
    ) -> Result<Value> {
        api.patch(&self.resource, &self.namespace, &self.name, (patch_type, patch), options)
    }

    /// `deployments/web` (`Info.ObjectName`).
    pub fn plural_and_name(&self) -> String {
        match self.resource.plural.as_str() {
            "" => crate::object::qualified_name(&self.object),
            plural => format!("{plural}/{}", self.name),
        }
    }
}

/// What a command line selects, before any object is read.
pub enum Targets {
    Files(Vec<Source>),
    /// Objects by name; none is fetched yet.
    Named(Vec<Item>),
    /// The objects of these resources that [`Query::list_options`] select.
    Lists(Vec<Rc<Resource>>),
}

/// [`Query::from_flags`] fills the fields, and a command changes those that differ for it.
#[derive(Clone)]
pub struct Query<'a> {
    pub context: &'a Context,
    /// `TYPE`, `TYPE NAME…` or `TYPE/NAME…`.
    pub arguments: Vec<String>,
    pub filenames: Vec<String>,
    pub kustomize: String,
    pub recursive: bool,
    pub namespace: String,
    /// Whether an object in a file must not name another namespace.
    pub enforce_namespace: bool,
    pub all_namespaces: bool,
    pub list_options: ListOptions,
    /// `--all`.
    pub all: bool,
    /// Whether a `TYPE` without names selects all its objects, as in `get`. Off by default.
    pub type_selects_all: bool,
    pub subresource: String,
    /// Do not contact the server.
    pub local: bool,
    /// Replace objects from files with the server's. Off by default.
    pub latest: bool,
    /// Fetch the objects that are given by name. On by default.
    pub fetch: bool,
    /// Refuse more than one type. Off by default.
    pub single_type: bool,
    /// Go on after an error, and return all errors at the end. On by default.
    pub continue_on_error: bool,
    /// Require `apiVersion` and `kind` in each document, as `--validate` does.
    pub validate: bool,
}

impl<'a> Query<'a> {
    /// Reads those of these flags that the command has: `-f`, `-k`, `-R`, `-n`, `-A`, `-l`, `--field-selector`,
    /// `--all`, `--local`, `--subresource`, `--chunk-size` and `--validate`.
    pub fn from_flags(context: &'a Context, args: &Args, arguments: &[String]) -> Result<Query<'a>> {
        let (namespace, is_explicit) = context.namespace_and_origin()?;
        let all_namespaces = args.bool("all-namespaces");
        let filenames = args.list("filename");
        if filenames.iter().any(|name| name == "-") {
            context.stdin_in_use.set(true);
        }
        Ok(Query {
            context,
            arguments: arguments.to_vec(),
            filenames,
            kustomize: args.string("kustomize").to_owned(),
            recursive: args.bool("recursive"),
            namespace: if all_namespaces { String::new() } else { namespace.to_owned() },
            enforce_namespace: is_explicit && !all_namespaces,
            all_namespaces,
            list_options: ListOptions {
                label_selector: args.string("selector").trim().to_owned(),
                field_selector: args.string("field-selector").trim().to_owned(),
                chunk_size: if args.has("chunk-size") { args.int("chunk-size") } else { 500 },
            },
            all: args.bool("all"),
            type_selects_all: false,
            subresource: args.string("subresource").to_owned(),
            local: args.bool("local"),
            latest: false,
            fetch: true,
            single_type: false,
            continue_on_error: true,
            validate: matches!(field_validation(args)?, "Strict" | "Warn"),
        })
    }

    /// Whether `-f` or `-k` is given.
    pub fn has_files(&self) -> bool {
        !self.filenames.is_empty() || !self.kustomize.is_empty()
    }

    /// Whether the command line names one object or one file, so that a single result is not printed as a list.
    pub fn implies_single_item(&self) -> bool {
        match self.targets() {
            Ok(Targets::Files(sources)) => matches!(sources[..], [Source::File(_) | Source::Url(_)]),
            Ok(Targets::Named(items)) => items.len() == 1,
            _ => false,
        }
    }

    pub fn targets(&self) -> Result<Targets> {
        let sources = sources::expand(&self.filenames, &self.kustomize, self.recursive)?;
        let ListOptions { label_selector, field_selector, .. } = &self.list_options;
        let has_selector = !label_selector.is_empty() || !field_selector.is_empty();
        if self.all && has_selector {
            fail!("setting 'all' parameter but found a non empty selector. ");
        }
        if self.local && !self.arguments.is_empty() {
            fail!("you must specify resources by --filename when --local is set.\n{EXAMPLES}");
        }
        let arguments = Arguments::parse(&self.arguments)?;
        if !sources.is_empty() {
            return match arguments {
                Arguments::None => Ok(Targets::Files(sources)),
                Arguments::Pairs(_) => {
                    fail!("resource/name arguments cannot be provided when a path is specified")
                }
                _ => fail!(
                    "when paths, URLs, or stdin is provided as input, you may not specify resource arguments as well"
                ),
            };
        }
        match (arguments, self.all || has_selector) {
            (Arguments::None, true) => fail!("at least one resource must be specified to use a selector"),
            (Arguments::None, false) => fail!(
                "You must provide one or more resources by argument or filename.\n{EXAMPLES}\n   '<resource> <name>'\n   '<resource>'"
            ),
            (Arguments::Names(..), true) => fail!("name cannot be provided when a selector is specified"),
            (Arguments::Pairs(_), true) => {
                fail!("selectors and the all flag cannot be used when passing resource/name arguments")
            }
            (Arguments::Types(types), selects) => {
                if (selects || self.type_selects_all) && !self.subresource.is_empty() {
                    fail!("subresource cannot be used when bulk resources are specified");
                }
                let resources = self.resources(&types)?;
                if !selects && !self.type_selects_all {
                    fail!("resource(s) were provided, but no name was specified");
                }
                Ok(Targets::Lists(resources))
            }
            (Arguments::Names(name_of_type, names), false) => match self
                .resources(&[name_of_type])?
                .as_slice()
            {
                [resource] => self.named(names.into_iter().map(|name| (resource.clone(), name)).collect()),
                _ => fail!("you must specify only one resource"),
            },
            (Arguments::Pairs(pairs), false) => {
                let resolve = |(name_of_type, name): (String, String)| {
                    Ok((self.context.resource(&name_of_type)?, name))
                };
                self.named(pairs.into_iter().map(resolve).collect::<Result<_>>()?)
            }
        }
    }

    /// Expands categories, and drops duplicates.
    fn resources(&self, types: &[String]) -> Result<Vec<Rc<Resource>>> {
        let mut resources = Vec::new();
        for name in types {
            let mut members = self.context.discovery()?.category(name);
            if members.is_empty() {
                match self.context.resource(name) {
                    Ok(resource) => resources.push(resource),
                    // The lookup has refreshed the cache, which may have lacked the category.
                    Err(error) => {
                        members = Some(self.context.discovery()?.category(name))
                            .filter(|m| !m.is_empty())
                            .ok_or(error)?
                    }
                }
            }
            resources.extend(
                members.iter().map(|member| self.context.resource(member)).collect::<Result<Vec<_>>>()?,
            );
        }
        let mut seen = std::collections::HashSet::new();
        resources.retain(|resource| seen.insert(resource.go_kind()));
        if self.single_type && resources.len() > 1 {
            fail!("you may only specify a single resource type");
        }
        Ok(resources)
    }

    fn named(&self, pairs: Vec<(Rc<Resource>, String)>) -> Result<Targets> {
        if self.single_type && pairs.iter().any(|(resource, _)| *resource != pairs[0].0) {
            fail!("you may only specify a single resource type");
        }
        if self.namespace.is_empty() && pairs.iter().any(|(resource, _)| resource.namespaced) {
            match self.all_namespaces {
                true => fail!("a resource cannot be retrieved by name across all namespaces"),
                false => fail!("namespace may not be empty when retrieving a resource by name"),
            }
        }
        let item = |(resource, name): (Rc<Resource>, String)| Item {
            namespace: if resource.namespaced { self.namespace.clone() } else { String::new() },
            resource,
            name,
            source: String::new(),
            object: Value::Null,
        };
        Ok(Targets::Named(pairs.into_iter().map(item).collect()))
    }

    /// Calls `each` for every object, in order, and returns its errors together with those of reading.
    pub fn visit(&self, mut each: impl FnMut(Item) -> Result<()>) -> Result<()> {
        self.visit_targets(self.targets()?, &mut each)
    }

    /// The objects that could be read, and the errors of the others.
    pub fn collect(&self) -> (Vec<Item>, Result<()>) {
        let mut items = Vec::new();
        let result = self.visit(|item| {
            items.push(item);
            Ok(())
        });
        (items, result)
    }

    /// All objects, or the errors if there are any.
    pub fn items(&self) -> Result<Vec<Item>> {
        let (items, result) = self.collect();
        result.map(|()| items)
    }

    pub fn visit_targets(&self, targets: Targets, each: &mut dyn FnMut(Item) -> Result<()>) -> Result<()> {
        let mut errors = Vec::new();
        let mut handle = |item: &mut dyn FnMut() -> Result<Option<Item>>| {
            if self.continue_on_error || errors.is_empty() {
                errors.extend(item().and_then(|item| item.map_or(Ok(()), &mut *each)).err());
            }
        };
        match targets {
            Targets::Files(sources) => {
                let selector = &self.list_options.label_selector;
                let selector = Selector::parse(selector).map_err(|error| {
                    error!("the provided selector {} is not valid: {error}", quote(selector))
                })?;
                for source in sources {
                    let read =
                        source.read().map(|bytes| documents::objects(&bytes, &source.name(), self.validate));
                    for object in read.unwrap_or_else(|error| vec![Err(error)]) {
                        handle(&mut || self.file_item(object.clone()?, &source.name(), &selector));
                    }
                }
            }
            Targets::Named(items) => {
                for mut item in items {
                    handle(&mut || {
                        if self.fetch {
                            item.fetch(self.context.api()?, &self.subresource)?;
                        }
                        Ok(Some(item.clone()))
                    });
                }
            }
            Targets::Lists(resources) => {
                for resource in resources {
                    let mut each_chunk = |objects: Vec<Value>| {
                        objects.iter().for_each(|object| {
                            handle(&mut || Ok(Some(Item::of(resource.clone(), object.clone(), ""))))
                        });
                    };
                    let listed = self.context.api()?.list_chunks(
                        &resource,
                        &self.namespace,
                        &self.list_options,
                        &mut each_chunk,
                    );
                    if let Err(error) = listed {
                        handle(&mut || Err(self.explain_list_error(&resource, error.clone())));
                    }
                }
            }
        }
        Error::aggregate(errors)
    }

    /// Adds the resource and the selectors to the message of a list that the server refused (`EnhanceListError`).
    pub fn explain_list_error(&self, resource: &Resource, mut error: Error) -> Error {
        if let Error::Status(status) = &mut error
            && matches!(&*status.reason, "BadRequest" | "NotFound")
        {
            let ListOptions { label_selector, field_selector, .. } = &self.list_options;
            let subject = quote(&resource.go_resource());
            status.message = match label_selector.is_empty() && field_selector.is_empty() {
                true => format!("Unable to list {subject}: {}", status.message),
                false => format!(
                    "Unable to find {subject} that match label selector {}, field selector {}: {}",
                    quote(label_selector),
                    quote(field_selector),
                    status.message
                ),
            };
        }
        error
    }

    /// `None` if the selector does not match.
    pub fn file_item(&self, object: Value, source: &str, selector: &Selector) -> Result<Option<Item>> {
        let mut item = Item::of(self.resource_of(&object, source)?, object, source);
        if !item.resource.namespaced {
            item.namespace.clear();
            item.object.get_mut("metadata").map(|metadata| metadata.remove_field("namespace"));
        } else if item.namespace.is_empty() && !self.namespace.is_empty() {
            item.namespace.clone_from(&self.namespace);
            *item.object.at(&["metadata", "namespace"]) = self.namespace.as_str().into();
        }
        if self.latest && !self.local && !item.name.is_empty() {
            item.fetch(self.context.api()?, "")?;
        }
        if !selector.matches_object(&item.object) {
            return Ok(None);
        }
        if self.enforce_namespace && item.resource.namespaced && item.namespace != self.namespace {
            fail!(
                "the namespace from the provided object {} does not match the namespace {}. You must pass \
                 '--namespace={}' to perform this operation.",
                quote(&item.namespace),
                quote(&self.namespace),
                item.namespace
            );
        }
        Ok(Some(item))
    }

    fn resource_of(&self, object: &Value, source: &str) -> Result<Rc<Resource>> {
        let ((group, version), kind) = (object.group_version(), object.kind());
        if self.local {
            return Ok(Rc::new(Resource {
                group: group.to_owned(),
                version: version.to_owned(),
                kind: kind.to_owned(),
                namespaced: !object.namespace().is_empty(),
                ..Resource::default()
            }));
        }
        let found = self.context.find_resource(|discovery| discovery.by_kind(group, version, kind));
        found.map_err(|error| error!("unable to recognize {}: {error}", quote(source)))?.ok_or_else(|| {
            error!(
                "resource mapping not found for name: {} namespace: {} from {}: no matches for kind {} in version {}\n\
                 ensure CRDs are installed first",
                quote(object.name()),
                quote(object.namespace()),
                quote(source),
                quote(kind),
                quote(object["apiVersion"].text())
            )
        })
    }
}

impl Item {
    pub fn of(resource: Rc<Resource>, object: Value, source: &str) -> Item {
        let (namespace, name) = (object.namespace().to_owned(), object.name().to_owned());
        Item { resource, namespace, name, source: source.to_owned(), object }
    }
}
