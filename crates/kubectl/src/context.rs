//! What a command needs from its surroundings. Each part is loaded when it is first used.

use std::cell::{Cell, OnceCell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;

use crate::cli::Args;
use crate::discovery::{Discovery, DiscoveryCache, Resource};
use crate::rest::Api;
use crate::{Result, kubeconfig};

pub struct Context {
    /// The global flags.
    pub globals: Args,
    /// The kubeconfig of the Corten cluster on this machine, if there is one.
    pub local_kubeconfig: Option<PathBuf>,
    /// Whether the command reads standard input, so that a credential plugin must not.
    pub stdin_in_use: Cell<bool>,
    pub kubeconfig: kubeconfig::State,
    api: OnceCell<Api>,
    namespace: OnceCell<(String, bool)>,
    discovery: RefCell<Option<Rc<Discovery>>>,
}

impl Context {
    pub fn new(globals: Args, local_kubeconfig: Option<PathBuf>) -> Context {
        Context {
            globals,
            local_kubeconfig,
            stdin_in_use: Cell::new(false),
            kubeconfig: kubeconfig::State::default(),
            api: OnceCell::new(),
            namespace: OnceCell::new(),
            discovery: RefCell::new(None),
        }
    }

    pub fn api(&self) -> Result<&Api> {
        if let Some(api) = self.api.get() {
            return Ok(api);
        }
        let mut api = Api::new(kubeconfig::access(self)?, &self.globals)?;
        api.compression &= !kubeconfig::disables_compression(self);
        if self.globals.bool("match-server-version") {
            api.require_same_version()?;
        }
        Ok(self.api.get_or_init(|| api))
    }

    /// How many warnings the server has sent.
    pub fn warning_count(&self) -> usize {
        self.api.get().map_or(0, Api::warning_count)
    }

    /// The namespace, and whether `--namespace` gave it.
    pub fn namespace_and_origin(&self) -> Result<(&str, bool)> {
        let (namespace, is_explicit) = match self.namespace.get() {
            Some(loaded) => loaded,
            None => {
                let loaded = kubeconfig::namespace(self)?;
                self.namespace.get_or_init(|| loaded)
            }
        };
        Ok((namespace, *is_explicit))
    }

    pub fn namespace(&self) -> Result<&str> {
        Ok(self.namespace_and_origin()?.0)
    }

    /// The server's resources, possibly from the cache.
    pub fn discovery(&self) -> Result<Rc<Discovery>> {
        if self.discovery.borrow().is_none() {
            let cached = DiscoveryCache::of(self)?.and_then(|cache| cache.load());
            self.discovery.replace(cached.map(Rc::new));
        }
        let loaded = self.discovery.borrow().clone();
        loaded.map_or_else(|| self.fresh_discovery(), Ok)
    }

    /// The server's resources, fetched during this command.
    pub fn fresh_discovery(&self) -> Result<Rc<Discovery>> {
        if let Some(fresh) = self.discovery.borrow().clone().filter(|discovery| discovery.is_fresh) {
            return Ok(fresh);
        }
        let fresh = Rc::new(Discovery::fetch(self.api()?)?);
        if let Some(cache) = DiscoveryCache::of(self)? {
            cache.store(&fresh);
        }
        self.discovery.replace(Some(fresh.clone()));
        Ok(fresh)
    }

    /// Removes the discovery cache if this command has changed a CRD or an APIService. Called at its end, when
    /// a deletion that it waited for is complete.
    pub fn remove_outdated_discovery(&self) {
        if self.api.get().is_some_and(Api::has_changed_discovery)
            && let Ok(Some(cache)) = DiscoveryCache::of(self)
        {
            cache.remove();
        }
    }

    /// Looks up a resource, and fetches discovery again if the cached one does not have it.
    pub fn find_resource(
        &self,
        find: impl Fn(&Discovery) -> Option<&Rc<Resource>>,
    ) -> Result<Option<Rc<Resource>>> {
        match find(&*self.discovery()?) {
            Some(resource) => Ok(Some(resource.clone())),
            None => Ok(find(&*self.fresh_discovery()?).cloned()),
        }
    }

    /// The resource for an argument such as `po`, `deployments.apps`, `deployments.v1.apps` or `Pod`.
    pub fn resource(&self, argument: &str) -> Result<Rc<Resource>> {
        self.find_resource(|discovery| discovery.by_argument(argument))?.ok_or_else(|| {
            let (name, group) = argument.split_once('.').unwrap_or((argument, ""));
            let place = if group.is_empty() {
                String::new()
            } else {
                format!(" in group {}", go_compat::quote(group))
            };
            crate::error!("the server doesn't have a resource type {}{place}", go_compat::quote(name))
        })
    }

    /// Runs asynchronous work to completion, on this thread.
    pub fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        crate::rest::block_on(work)
    }
}
