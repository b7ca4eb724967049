//! The API's verbs on untyped objects.

use std::time::Instant;

use apimachinery::status::reason;
use http::Method;
use tree::Value;

use super::{Api, Received, Request};
use crate::Result;
use crate::cli::Args;
use crate::discovery::Resource;
use crate::flags::{DryRun, field_validation};
use crate::object::{ValueExt as _, to_json};

#[derive(Clone, Default)]
pub struct ListOptions {
    pub label_selector: String,
    pub field_selector: String,
    /// The number of objects per request; 0 for all.
    pub chunk_size: i64,
}

impl ListOptions {
    pub fn labels(selector: impl Into<String>) -> ListOptions {
        ListOptions { label_selector: selector.into(), chunk_size: 500, ..ListOptions::default() }
    }

    pub fn fields(selector: impl Into<String>) -> ListOptions {
        ListOptions { field_selector: selector.into(), ..ListOptions::labels("") }
    }

    /// Selects the object with this name.
    pub fn name(name: &str) -> ListOptions {
        let escaped = name.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
        ListOptions::fields(format!("metadata.name={escaped}"))
    }

    /// The request for the first chunk. Add `continue` for the others.
    pub fn list_request(&self, resource: &Resource, namespace: &str) -> Result<Request> {
        let request = self.selecting(resource, namespace)?;
        Ok(if self.chunk_size > 0 { request.query("limit", self.chunk_size) } else { request })
    }

    pub fn watch_request(
        &self,
        resource: &Resource,
        namespace: &str,
        resource_version: &str,
    ) -> Result<Request> {
        Ok(self
            .selecting(resource, namespace)?
            .query("resourceVersion", resource_version)
            .query("watch", true))
    }

    fn selecting(&self, resource: &Resource, namespace: &str) -> Result<Request> {
        let request = Request::collection(Method::GET, resource, namespace)?;
        Ok(request.query("labelSelector", &self.label_selector).query("fieldSelector", &self.field_selector))
    }
}

#[derive(Clone, Default)]
pub struct WriteOptions {
    /// With [`DryRun::Client`], callers send nothing. A request that is sent all the same is a server dry run.
    pub dry_run: DryRun,
    pub field_manager: String,
    /// `Strict`, `Warn`, `Ignore`, or empty for the server's default.
    pub field_validation: &'static str,
    pub subresource: String,
    /// For server-side apply.
    pub force: Option<bool>,
}

impl WriteOptions {
    /// Reads those of `--dry-run`, `--field-manager`, `--validate` and `--subresource` that the command has.
    pub fn from_flags(args: &Args) -> Result<WriteOptions> {
        Ok(WriteOptions {
            dry_run: DryRun::from_flags(args)?,
            field_manager: args.string("field-manager").to_owned(),
            field_validation: field_validation(args)?,
            subresource: args.string("subresource").to_owned(),
            force: None,
        })
    }

    pub fn add_to(&self, request: Request) -> Request {
        request
            .query("dryRun", if self.dry_run == DryRun::None { "" } else { "All" })
            .query("fieldManager", &self.field_manager)
            .query("fieldValidation", self.field_validation)
            .query("force", self.force.map(|force| force.to_string()).unwrap_or_default())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchType {
    Json,
    Merge,
    Strategic,
    Apply,
}

impl PatchType {
    pub fn content_type(self) -> &'static str {
        match self {
            PatchType::Json => "application/json-patch+json",
            PatchType::Merge => "application/merge-patch+json",
            PatchType::Strategic => "application/strategic-merge-patch+json",
            PatchType::Apply => "application/apply-patch+yaml",
        }
    }
}

/// Takes the items out of a list, and gives those without `apiVersion` and `kind` the list's.
pub fn complete_items(list: &mut Value) -> Vec<Value> {
    let (api_version, kind) = (list["apiVersion"].clone(), list.kind().trim_end_matches("List").to_owned());
    let Some(Value::Array(items)) = list.remove_field("items") else { return Vec::new() };
    let complete = |mut item: Value| {
        if item.is_object() && item.kind().is_empty() && item["apiVersion"].text().is_empty() {
            item["apiVersion"] = api_version.clone();
            item["kind"] = kind.as_str().into();
        }
        item
    };
    items.into_iter().map(complete).collect()
}

impl Api {
    pub fn get(&self, resource: &Resource, namespace: &str, name: &str) -> Result<Value> {
        self.json(Request::object(Method::GET, resource, namespace, name, "")?)
    }

    /// All selected objects of a namespace, or of all namespaces if `namespace` is empty.
    pub fn list(&self, resource: &Resource, namespace: &str, options: &ListOptions) -> Result<Vec<Value>> {
        let mut all = Vec::new();
        self.list_chunks(resource, namespace, options, &mut |items| all.extend(items))?;
        Ok(all)
    }

    /// Passes on each chunk of a list, and returns the list's resource version.
    pub fn list_chunks(
        &self,
        resource: &Resource,
        namespace: &str,
        options: &ListOptions,
        each: &mut dyn FnMut(Vec<Value>),
    ) -> Result<String> {
        let mut token = String::new();
        loop {
            let mut list = self.json(options.list_request(resource, namespace)?.query("continue", &token))?;
            each(complete_items(&mut list));
            token = list["metadata"]["continue"].text().to_owned();
            if token.is_empty() {
                return Ok(list["metadata"]["resourceVersion"].text().to_owned());
            }
        }
    }

    pub fn create(
        &self,
        resource: &Resource,
        namespace: &str,
        object: &Value,
        options: &WriteOptions,
    ) -> Result<Value> {
        self.json(options.add_to(Request::collection(Method::POST, resource, namespace)?).json(object))
    }

    /// Replaces the object that `object` names.
    pub fn replace(
        &self,
        resource: &Resource,
        namespace: &str,
        object: &Value,
        options: &WriteOptions,
    ) -> Result<Value> {
        let request = Request::object(Method::PUT, resource, namespace, object.name(), &options.subresource)?;
        self.json(options.add_to(request).json(object))
    }

    pub fn patch(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
        (patch_type, patch): (PatchType, &Value),
        options: &WriteOptions,
    ) -> Result<Value> {
        let request = Request::object(Method::PATCH, resource, namespace, name, &options.subresource)?;
        self.json(options.add_to(request).body(patch_type.content_type(), to_json(patch)))
    }

    /// `options` are `DeleteOptions`. Returns the object or a Status.
    pub fn delete(&self, resource: &Resource, namespace: &str, name: &str, options: &Value) -> Result<Value> {
        self.json(Request::object(Method::DELETE, resource, namespace, name, "")?.json(options))
    }

    /// Calls `check` with each state of an object, `None` while it does not exist, until that returns a value.
    /// Returns `None` at the deadline. The first state is always checked, and a broken watch is resumed.
    pub fn wait_until<T>(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
        deadline: Option<Instant>,
        mut check: impl FnMut(Option<&Value>) -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        let options = ListOptions::name(name);
        loop {
            let mut current = None;
            let version = self.list_chunks(resource, namespace, &options, &mut |mut items| {
                current = items.pop().or(current.take())
            })?;
            if let Some(result) = check(current.as_ref())? {
                return Ok(Some(result));
            }
            let mut watch = self.stream(options.watch_request(resource, namespace, &version)?)?;
            loop {
                match watch.next_event(deadline) {
                    Ok(Received::Event { kind, object }) => {
                        if let Some(result) = check((kind != "DELETED").then_some(&object))? {
                            return Ok(Some(result));
                        }
                    }
                    Ok(Received::TimedOut) => return Ok(None),
                    Err(error) if error.status().is_some() && !error.has_reason(reason::EXPIRED) => {
                        return Err(error);
                    }
                    Ok(Received::Closed) | Err(_) => break,
                }
            }
            // A server that closes every watch at once must not cause a busy loop.
            std::thread::sleep(std::time::Duration::from_millis(200));
            if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                return Ok(None);
            }
        }
    }
}
