//! Create and update for every stored kind, in the order of upstream's `registry/generic/registry/store.go`.
//! Deletion is in [`super::deletion`].
//!
//! Kind-specific behavior comes from crate `kinds` (pure rules) and from [`super::hooks`] (rules that need
//! storage).

use std::{sync::Arc, time::Duration};

use apimachinery::{
    field::{self, Path},
    managed_fields, names,
    schema::ResourceRef,
    status::Status,
};
use bytes::Bytes;
use etcd::{KeyValue, Watch};
use tree::Value;

use super::{existing_object::ExistingObject, hooks, privileged_containers, validation};
use crate::admission::{
    self, image_policy_webhook, namespace_auto_provision, namespace_lifecycle,
    policy::conversions::Conversions,
};
use crate::admission_attributes::{AdmissionAttributes, Operation, Options};
use crate::options::WriteOptions;
use crate::state::scope::Scope;
use crate::storage::{self, WriteCache};
use crate::{boxed_future, conversion, crd, meta, strategy};

/// How many generated names are tried before giving up (KEP-4420).
const NAME_ATTEMPTS: usize = 8;
/// How often a write without a deadline is retried after a conflict.
const MAX_CONFLICT_RETRIES: usize = 100;
/// Name length limit in bytes, for kinds that have none. A name must fit into its own URL, and into the
/// continue token of a list URL.
const LONGEST_NAME: usize = 4096;

/// How long a pod creation waits for the default service account of a new namespace.
const ACCOUNT_WAIT: Duration = Duration::from_secs(1);

/// Computes the new state of an object from the current one.
pub type Change<'a> = &'a (dyn Fn(Option<&Value>) -> Result<Value, Status> + Sync);

/// How a write's managed fields are computed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Owners {
    /// By the registry: the manager that changed a field owns it.
    Recorded,
    /// By the apply, so the object already has them.
    Given,
}

/// The result of a write.
pub enum Outcome {
    /// The object as it is stored now.
    Stored(Arc<KeyValue>),
    /// The object as it would be stored (dry run), or as it last was (deleted).
    Object(Value),
    /// The Status of a deletion, binding or eviction that returns no object.
    Done(Box<Status>),
}

impl Scope<'_> {
    fn invalid(&self, name: &str, errors: &[field::Error]) -> Status {
        // Upstream's errors name the storage group, whichever group serves the kind.
        let group = self.resource.storage.as_ref().map_or(&*self.resource.group, |at| &*at.group);
        Status::invalid(group, &self.resource.kind, name, errors)
    }

    fn attributes<'b>(
        &'b self,
        operation: Operation,
        old: Option<&'b Value>,
        options: Options<'b>,
    ) -> AdmissionAttributes<'b> {
        AdmissionAttributes {
            operation,
            user: self.user,
            group: &self.resource.group,
            version: &self.resource.version,
            kind: self.kind,
            resource: &self.resource.plural,
            subresource: self.subresource,
            namespace: self.namespace,
            name: self.name,
            old,
            dry_run: options.dry_run(),
            options,
        }
    }

    /// Mutating admission, in upstream's place: after decoding and defaulting, before validation.
    pub async fn admit(
        &self,
        operation: Operation,
        object: &mut Value,
        old: Option<&Value>,
        options: Options<'_>,
    ) -> Result<(), Status> {
        let attributes = self.attributes(operation, old, options);
        let chain = &self.server.admission;
        let era = self.server.storage.era();
        if chain.has(namespace_auto_provision::NAME) {
            boxed_future(|| namespace_auto_provision::provide(self, &attributes, object)).await?;
        }
        if self.is_early(&attributes, object) && chain.has(admission::service_account::NAME) {
            let _ = tokio::time::timeout(ACCOUNT_WAIT, self.account(&attributes, object)).await;
        }
        let owners = object["metadata"]["managedFields"].clone();
        let mut rounds = admission::reinvocation::Rounds::default();
        let mut watch = chain.begin(admission::Step::Admit, operation);
        loop {
            self.view(&Conversions::default(), |view| {
                chain.mutate_with(view, &attributes, object, &mut watch)
            })?;
            if chain.has(admission::policy::mutating::NAME) {
                let result =
                    admission::policy::conversions::mutate(self, &attributes, object, &mut rounds).await;
                watch.lap(admission::policy::mutating::NAME, result)?;
            }
            let result = admission::webhook::mutate(self, &attributes, object, &mut rounds).await;
            watch.lap(admission::webhook::MUTATING, result)?;
            chain.conclude(&attributes, object, &mut watch)?;
            if !rounds.begin_second() {
                self.restore_corrupted_managed_fields(object, owners);
                return self.server.storage.check_rules_readable(era);
            }
        }
    }

    fn is_early(&self, a: &AdmissionAttributes<'_>, object: &Value) -> bool {
        self.view(&Conversions::default(), |view| admission::service_account::is_early(view, a, object))
    }

    /// Waits for the default service account, for a pod that is created before it.
    async fn account(&self, a: &AdmissionAttributes<'_>, object: &Value) {
        let store = self.server.storage.store();
        let accounts = api::resource("", "v1", "serviceaccounts");
        let range = accounts.and_then(|accounts| storage::range(accounts, a.namespace, Some("default")).ok());
        let Some(range) = range else { return };
        let mut changes = store.watch(Watch::new(range).start_revision(store.revision() + 1));
        while self.is_early(a, object) && matches!(changes.next().await, Some(Ok(_))) {}
    }

    /// Validating admission, right before the store.
    pub async fn check(
        &self,
        operation: Operation,
        object: &Value,
        old: Option<&Value>,
        options: Options<'_>,
    ) -> Result<admission::QuotaGuard<'_>, Status> {
        let attributes = AdmissionAttributes {
            name: if self.name.is_empty() { meta::name(object) } else { self.name },
            ..self.attributes(operation, old, options)
        };
        let era = self.server.storage.era();
        let conversions = admission::policy::conversions::prefetch(self, &attributes, object).await;
        let chain = &self.server.admission;
        let mut watch = chain.begin(admission::Step::Validate, operation);
        let images = chain.place(image_policy_webhook::NAME);
        if let Some(at) = images {
            self.view(&conversions, |view| chain.validate_with(..at, view, &attributes, object, &mut watch))?;
            let result = boxed_future(|| image_policy_webhook::validate(self, &attributes, object)).await;
            watch.lap(image_policy_webhook::NAME, result)?;
        }
        let rest = images.unwrap_or(0)..;
        self.view(&conversions, |view| chain.validate_with(rest, view, &attributes, object, &mut watch))?;
        watch.lap(
            admission::webhook::VALIDATING,
            admission::webhook::validate(self, &attributes, object).await,
        )?;
        // Checked last, since any step above may be the first to find an object that cannot be decrypted. So
        // may the quota plugin.
        self.server.storage.check_rules_readable(era)?;
        let charged =
            watch.lap(admission::resource_quota::NAME, chain.charge(self, &attributes, object).await)?;
        self.server.storage.check_rules_readable(era).map(|()| charged)
    }

    /// The equivalent resources in other versions and groups.
    pub fn equivalents(&self) -> Vec<admission::matching::EquivalentResource> {
        let (of, subresource) = (self.resource, self.subresource);
        if crd::of(of).is_some() {
            let all = self.server.catalog.all();
            return admission::matching::equivalents(all.iter().map(|r| &**r), of, subresource);
        }
        admission::matching::equivalents(self.server.served.iter(), of, subresource)
    }

    /// Builds the view through which admission reads other objects.
    pub(crate) fn view<T>(
        &self,
        conversions: &Conversions,
        look: impl FnOnce(&admission::View<'_>) -> T,
    ) -> T {
        let stored = |group: &str, plural: &str| {
            api::resources().iter().find(|r| r.group == group && r.plural == plural && r.storage.is_some())
        };
        // Owners and parameters may be custom objects.
        let any = |group: &str, plural: &str| {
            let found = stored(group, plural).map(ResourceRef::from);
            found.or_else(|| self.server.catalog.preferred(group, plural))
        };
        // Reading anything but the object's own namespace is a dependency.
        let elsewhere = |group: &str, plural: &str| {
            self.warnings.depend();
            stored(group, plural)
        };
        let storage = &self.server.storage;
        look(&admission::View {
            get: &|group, plural, namespace, name| {
                self.warnings.depend();
                storage.read(&*any(group, plural)?, namespace, name).ok().flatten()
            },
            kept: &|group, plural, namespace, name| storage.kept(elsewhere(group, plural)?, namespace, name),
            list: &|group, plural, namespace| {
                elsewhere(group, plural).map(|r| storage.cached_all(r, namespace)).unwrap_or_default()
            },
            pods: &|namespace| {
                elsewhere("", "pods").map(|r| storage.read_all(r, namespace)).unwrap_or_default()
            },
            phase: &|name| storage.field(stored("", "namespaces")?, "", name, "status.phase").ok().flatten(),
            labels: &|group, plural, namespace, name| {
                let own = plural == "namespaces" && name == self.namespace;
                let resource = if own { stored(group, plural) } else { elsewhere(group, plural) };
                storage.labels(resource?, namespace, name)
            },
            may: &|attributes| {
                self.warnings.depend();
                self.server.authorizer.decide(self.user, attributes).is_allowed()
            },
            warn: &|text| self.warnings.add(text),
            entropy: &*self.server.entropy,
            configuration: self.server.admission.configuration(),
            gates: &self.server.gates,
            judged: &self.server.metrics.pod_security,
            policies: admission::policy::PolicyContext {
                policies: &self.server.admission.policies,
                storage: Some(storage),
                metrics: Some(&self.server.metrics.policies),
                resource: Some(self.resource),
                kind: &|group, version, kind| {
                    let found = api::resources().by_kind(group, version, kind).map(ResourceRef::from);
                    found.or_else(|| self.server.catalog.by_kind(group, version, kind))
                },
                equivalents: &|| self.equivalents(),
                conversions,
                decide: &|user, attributes| self.server.authorizer.decide(user, attributes),
                matched: &|| self.warnings.depend(),
                annotate: &|key, value| {
                    // Even if this request is not audited: the same apply may be when it comes through
                    // impersonation.
                    if self.server.auditor.is_some() {
                        self.warnings.depend();
                    }
                    if let Some(trail) = self.trail {
                        trail.annotate(key, value);
                    }
                },
            },
        })
    }

    fn deduplicate_owners(&self, object: &mut Value, after_admission: bool) {
        // Upstream checks a patched object only after admission.
        if let Some(warning) = meta::deduplicate_owners(object, after_admission || self.verb == "patch") {
            self.warnings.add(warning);
        }
    }

    fn check_privileged(&self, object: &Value, errors: &mut field::ErrorList) {
        if !self.server.settings.allow_privileged && self.subresource != "status" {
            privileged_containers::check(self.resource, object, errors);
        }
    }

    /// Creates an object. `object` is decoded, defaulted and in the resource's version.
    pub async fn create(&self, object: Value, options: &WriteOptions) -> Result<Outcome, Status> {
        self.create_as(object, None, options, Owners::Recorded).await
    }

    /// `name` is the name in the URL, if an update creates the object.
    async fn create_as(
        &self,
        mut object: Value,
        name: Option<&str>,
        options: &WriteOptions,
        owners: Owners,
    ) -> Result<Outcome, Status> {
        self.check_definition(meta::name(&object))?;
        meta::wipe_system_fields(&mut object);
        let namespace = if self.resource.namespaced { self.namespace } else { "" };
        meta::match_namespace(&mut object, namespace)?;
        self.deduplicate_owners(&mut object, false);
        // Before the strategy runs, so that the fields it sets have no owner, as upstream.
        if owners == Owners::Recorded {
            self.manage_fields(None, &mut object, options);
        }
        self.admit(Operation::Create, &mut object, None, options.into()).await?;
        // Check again: controllers act in the namespace that an object names, wherever it is stored.
        meta::match_namespace(&mut object, namespace)?;
        if let Some(name) = name {
            meta::match_name(&object, name)?;
        }
        self.deduplicate_owners(&mut object, true);
        let generates = meta::name(&object).is_empty() && !meta::text(&object, "generateName").is_empty();
        let mut attempts = if generates { NAME_ATTEMPTS } else { 1 };
        loop {
            attempts -= 1;
            let copy = if attempts > 0 { object.clone() } else { std::mem::take(&mut object) };
            match self.insert(copy, generates, options, owners).await {
                Err(status) if attempts > 0 && status.is_already_exists() => {}
                done => return done,
            }
        }
    }

    /// Rejects a create if the CRD is terminating, or was deleted after the request started.
    fn check_definition(&self, name: &str) -> Result<(), Status> {
        let Some(custom) = crd::of(self.resource) else { return Ok(()) };
        let (group, plural) = (&self.resource.group, &self.resource.plural);
        let now = self.server.catalog.defined(group, plural);
        if now.is_some_and(|now| !now.terminating && now.is_same_object(&custom.definition)) {
            return Ok(());
        }
        let why = "create not allowed while custom resource definition is terminating";
        Err(Status::forbidden(group, plural, name, why))
    }

    /// Checks the namespace again. It may have been emptied and removed while the request waited, as for a
    /// webhook, and the object would then be orphaned forever. Returns the key and revision of the namespace
    /// that was checked.
    fn check_namespace(
        &self,
        object: &Value,
        options: &WriteOptions,
    ) -> Result<Option<(Bytes, i64)>, Status> {
        let is_held = self.resource.namespaced && self.server.admission.has(namespace_lifecycle::NAME);
        let Some(namespaces) = api::resource("", "v1", "namespaces").filter(|_| is_held) else {
            return Ok(None);
        };
        let seen = self.server.storage.store().get(&storage::key(namespaces, "", self.namespace)?);
        let attributes = self.attributes(Operation::Create, None, options.into());
        self.view(&Conversions::default(), |view| {
            namespace_lifecycle::check_namespace(view, &attributes, object)
        })?;
        Ok(seen.map(|kv| (kv.key.clone(), kv.mod_revision)))
    }

    /// Removes an object, and the keys that were created with it. One that is being deleted stays: the namespace
    /// controller has found it, and waits for its finalizers.
    async fn undo_create(&self, mut kv: Arc<KeyValue>, beside: Vec<Bytes>) -> Result<(), Status> {
        let storage = &self.server.storage;
        while let Err(Some(newer)) =
            storage.delete_with(self.resource, kv.key.clone(), kv.mod_revision, beside.clone()).await?
            && newer.create_revision == kv.create_revision
            && !storage.decode(self.resource, &newer).is_ok_and(|object| meta::is_being_deleted(&object))
        {
            kv = newer;
        }
        Ok(())
    }

    /// Runs [`Scope::insert_once`], and retries if a concurrent write took what was reserved.
    async fn insert(
        &self,
        object: Value,
        generated: bool,
        options: &WriteOptions,
        owners: Owners,
    ) -> Result<Outcome, Status> {
        let hooks = hooks(self.resource);
        if hooks.reserves {
            for _ in 0..MAX_CONFLICT_RETRIES {
                if let Some(done) =
                    self.insert_once(object.clone(), generated, options, owners, hooks).await?
                {
                    return Ok(done);
                }
            }
        } else if let Some(done) = self.insert_once(object, generated, options, owners, hooks).await? {
            return Ok(done);
        }
        Err(self
            .conflict("the IPs or ports that it needs keep being allocated concurrently; please try again"))
    }

    /// The part of a create that is retried with another generated name. Returns `None` if what was reserved
    /// has been taken.
    async fn insert_once(
        &self,
        mut object: Value,
        generated: bool,
        options: &WriteOptions,
        owners: Owners,
        hooks: &super::Hooks,
    ) -> Result<Option<Outcome>, Status> {
        meta::fill_system_fields(&mut object, self.server.clock.now(), &*self.server.entropy);
        if generated {
            let base = meta::text(&object, "generateName");
            let name = names::generate_name(base, &*self.server.entropy);
            meta::set(&mut object, "name", Some(name.into()));
        }
        conversion::agree(&self.resource.group, &self.resource.kind, &mut object);
        for warning in (strategy::of(self.resource).warnings_as_given)(&object) {
            self.warnings.add(warning);
        }
        let prepare = |object: &mut Value| {
            strategy::prepare_for_create(self.resource, &self.server.gates, object, &self.now())
        };
        prepare(&mut object)?;
        let mut reservation = None;
        if let Some(begin_write) = hooks.begin_write {
            reservation = begin_write(self, &mut object, None, options.dry_run)?;
            prepare(&mut object)?;
        }
        let mut errors = (hooks.faults)(self, &object, None);
        let mut faults = validation::validate_create(self.resource, self.server, &object);
        let found = WriteCache { passed: faults.passed.take(), ..WriteCache::default() };
        errors.extend(faults);
        self.check_privileged(&object, &mut errors);
        if errors.is_empty() && meta::name(&object).len() > LONGEST_NAME {
            errors.push(field::Error::too_long(&Path::new("metadata.name"), LONGEST_NAME));
        }
        if !errors.is_empty() {
            return Err(self.invalid(meta::name(&object), &errors));
        }
        validation::warnings_of_create(
            self.resource,
            self.subresource,
            &self.server.gates,
            &object,
            self.warnings,
        );
        let _charged = self.check(Operation::Create, &object, None, options.into()).await?;
        if !options.dry_run
            && meta::text(&object, "resourceVersion").parse().is_ok_and(|version: u64| version != 0)
        {
            // Upstream's store refuses it with a plain error.
            let why = "resourceVersion should not be set on objects to be created";
            return Err(Status::failure(500, "", why));
        }
        let name = meta::name(&object).to_owned();
        let key = storage::key(self.resource, self.namespace, &name)?;
        let exists = |existing: Option<&Arc<KeyValue>>| {
            let (group, plural) = (&self.resource.group, &self.resource.plural);
            let mut status = if generated {
                Status::generate_name_conflict(group, plural, &name, 1)
            } else {
                Status::already_exists(group, plural, &name)
            };
            let existing = existing.and_then(|kv| self.server.storage.decode(self.resource, kv).ok());
            if existing.is_some_and(|o| meta::is_being_deleted(&o)) {
                status.message = format!("object is being deleted: {}", status.message);
            }
            status
        };
        if options.dry_run {
            return match self.server.storage.store().get(&key) {
                Some(existing) => Err(exists(Some(&existing))),
                None => self.as_if_stored(object).await.map(Some),
            };
        }
        let beside =
            reservation.as_ref().map(|r| (hooks.extra_write_operations)(self, &object, r)).transpose()?;
        let beside = beside.unwrap_or_default();
        let needs = !beside.create.is_empty();
        let value = self.encode(&mut object, None).await?;
        // The namespace's deletion may not be durable yet, so the write requires an unchanged namespace. Only
        // twice, so that a frequently written namespace cannot block creates. The third write is checked
        // afterwards. So the namespace controller need not wait before it deletes the content.
        let mut careful = 0..2;
        let written = loop {
            // Check after the last webhook call: an object stored after the cleanup would reappear under the
            // next CRD of this name.
            self.check_definition(&name)?;
            let unchanged = self.check_namespace(&object, options)?.filter(|_| careful.next().is_some());
            let (is_last, guarded) =
                (unchanged.is_none(), storage::ExtraOperations { unchanged, ..beside.clone() });
            match self.store((&key, 0), &mut object, value.clone(), guarded, owners).await? {
                Err(None) if !is_last => {}
                Ok(kv) if is_last && let Err(refusal) = self.check_namespace(&object, options) => {
                    let created = beside.create.into_iter().map(|(key, _)| key).collect();
                    boxed_future(|| self.undo_create(kv, created)).await?;
                    return Err(refusal);
                }
                written => break written,
            }
        };
        match written {
            Ok(kv) => {
                self.note_written(&kv, object, None, found);
                if let Some(reservation) = reservation {
                    reservation.commit();
                }
                Ok(Some(self.stored(kv).await?))
            }
            Err(None) if needs => Ok(None),
            Err(existing) => Err(exists(existing.as_ref())),
        }
    }

    /// Updates an object. `change` computes the new state from the old one, and runs again after each
    /// conflict. The boolean tells whether the object was created.
    ///
    /// `change` gets `None` if the object does not exist and the kind allows create on update. It must then
    /// return the whole object.
    pub async fn update(
        &self,
        options: &WriteOptions,
        change: Change<'_>,
    ) -> Result<(Outcome, bool), Status> {
        self.update_as(options, change, Owners::Recorded).await
    }

    /// Like [`Scope::update`], for an apply: `change` has already set the managed fields, and a missing
    /// object is created.
    pub async fn apply(&self, options: &WriteOptions, change: Change<'_>) -> Result<(Outcome, bool), Status> {
        self.update_as(options, change, Owners::Given).await
    }

    async fn update_as(
        &self,
        options: &WriteOptions,
        change: Change<'_>,
        owners: Owners,
    ) -> Result<(Outcome, bool), Status> {
        let key = storage::key(self.resource, self.namespace, self.name)?;
        let (mut creations, mut second_looks) = (0..MAX_CONFLICT_RETRIES, 0..1);
        for _ in 0..self.races() {
            let Some(kv) = self.server.storage.store().get(&key) else {
                let creates = owners == Owners::Given || strategy::allow_create_on_update(self.resource);
                if !creates || !self.subresource.is_empty() {
                    return Err(self.not_found());
                }
                let mut object = change(None)?;
                self.check_uid(&key, &object, "")?;
                meta::set(&mut object, "resourceVersion", None);
                self.server.authorize_create(self)?;
                match self.create_as(object, Some(self.name), options, owners).await {
                    // A concurrent create won, so retry as an update.
                    Err(status) if status.is_already_exists() && creations.next().is_some() => continue,
                    done => return done.map(|outcome| (outcome, true)),
                }
            };
            let old = self.old(&kv).await?;
            let new = match owners == Owners::Given && crd::needs_webhook(self.resource) {
                true => boxed_future(|| self.apply_converting(&old.object, change)).await?,
                false => change(Some(&old.object))?,
            };
            let is_overtaken = || {
                self.server.storage.store().get(&key).is_none_or(|now| now.mod_revision != kv.mod_revision)
            };
            match self.replace(&key, &kv, old, new, options, owners).await {
                Ok(Some(outcome)) => return Ok((outcome, false)),
                Ok(None) => {}
                // A concurrent write of this same object may have taken the quota or node port that is
                // missing. Retry once, as upstream, but not after a server error, which may have written.
                Err(status) if status.code < 500 && is_overtaken() && second_looks.next().is_some() => {}
                Err(status) => return Err(status),
            }
        }
        Err(self.conflict("the object is being modified too often; please apply your changes again"))
    }

    /// The limit on retries after conflicts. Only one of many concurrent writes wins each round, so a
    /// client's write retries until its deadline.
    pub(super) fn races(&self) -> usize {
        if self.deadline.is_some() { usize::MAX } else { MAX_CONFLICT_RETRIES }
    }

    /// Updates an object on the server's own behalf, as for a binding or a disruption budget. Strategy and
    /// admission are skipped; the caller is responsible for both.
    pub async fn put(&self, dry_run: bool, change: Change<'_>) -> Result<(), Status> {
        let key = storage::key(self.resource, self.namespace, self.name)?;
        for _ in 0..self.races() {
            let Some(kv) = self.server.storage.store().get(&key) else { return Err(self.not_found()) };
            if self.amend(&kv, dry_run, change).await?.is_some() {
                return Ok(());
            }
        }
        Err(self.conflict("the object is being modified too often; please try again"))
    }

    /// One attempt to replace `old` with `new`; `None` on a conflict.
    async fn replace(
        &self,
        key: &Bytes,
        kv: &Arc<KeyValue>,
        ExistingObject { object: old, stored }: ExistingObject,
        mut new: Value,
        options: &WriteOptions,
        owners: Owners,
    ) -> Result<Option<Outcome>, Status> {
        self.check_uid(key, &new, meta::text(&old, "uid"))?;
        let given = meta::resource_version(&new)?;
        if given == 0 {
            if !strategy::allow_unconditional_update(self.resource) {
                let path = Path::new("metadata");
                let error = field::Error::invalid(
                    &path.child("resourceVersion"),
                    0,
                    "must be specified for an update",
                );
                let (group, plural) = (&self.resource.group, &self.resource.plural);
                return Err(Status::invalid(group, plural, self.name, &[error]));
            }
            let version = old["metadata"]["resourceVersion"].clone();
            meta::set(&mut new, "resourceVersion", Some(version));
        } else if given != kv.mod_revision.unsigned_abs() {
            return Err(Status::modified(&self.resource.group, &self.resource.plural, self.name));
        }
        let namespace = if self.resource.namespaced { self.namespace } else { "" };
        meta::match_namespace(&mut new, namespace)?;
        self.deduplicate_owners(&mut new, false);
        // Before the strategy runs, as in a create.
        if owners == Owners::Recorded && crd::needs_webhook(self.resource) {
            new = boxed_future(|| self.manage_converting(&old, new, options)).await;
        } else if owners == Owners::Recorded {
            self.manage_fields(Some(&old), &mut new, options);
        }
        self.admit(Operation::Update, &mut new, Some(&old), options.into()).await?;
        meta::match_namespace(&mut new, namespace)?;
        // Admission may have substituted an older copy.
        if ![0, kv.mod_revision.unsigned_abs()].contains(&meta::resource_version(&new)?) {
            return Err(Status::modified(&self.resource.group, &self.resource.plural, self.name));
        }
        self.deduplicate_owners(&mut new, true);
        conversion::agree(&self.resource.group, &self.resource.kind, &mut new);
        let hooks = hooks(self.resource);
        self.prepare_update(&mut new, &old);
        let mut reservation = None;
        if let (Some(begin_write), "") = (hooks.begin_write, self.subresource) {
            reservation = begin_write(self, &mut new, Some(&old), options.dry_run)?;
            self.prepare_update(&mut new, &old);
        }
        let mut errors = (hooks.faults)(self, &new, Some(&old));
        let kind = (self.resource, self.subresource);
        let WriteCache { passed, warned, .. } = self.server.storage.known(self.resource, kv);
        let mut faults = validation::validate_update(kind, self.server, &new, &old, passed, self.warnings);
        let passed = faults.passed.take();
        errors.extend(faults);
        self.check_privileged(&new, &mut errors);
        if !errors.is_empty() {
            return Err(self.invalid(meta::name(&new), &errors));
        }
        let warned =
            validation::warnings_of_update(kind, &self.server.gates, &new, &old, warned, self.warnings);
        let found = WriteCache { passed, warned, applied: None };
        if managed_fields::equal_but_for_times(&new, &old) {
            meta::set(&mut new, "managedFields", old["metadata"].get("managedFields").cloned());
        }
        let _charged = self.check(Operation::Update, &new, Some(&old), options.into()).await?;
        self.check_lost_renewals(kv, &old, Some(&new))?;
        if meta::deletes_itself(&new, &old) && (hooks.may_delete_on_update)(&new) {
            if !options.dry_run {
                let beside = (hooks.extra_delete_keys)(self.server, &old);
                match self
                    .server
                    .storage
                    .delete_with(self.resource, key.clone(), kv.mod_revision, beside)
                    .await?
                {
                    Ok(_) => self.gone(hooks, &old),
                    // It is already deleted, which was the goal.
                    Err(None) => {}
                    Err(Some(_)) => return Ok(None),
                }
            }
            return Ok(Some(Outcome::Object(new)));
        }
        if options.dry_run {
            return match new == stored {
                true => self.stored(kv.clone()).await.map(Some),
                false => self.as_if_stored(new).await.map(Some),
            };
        }
        // A write that replaces an outdated encryption must last.
        let is_renewal = self.is_lease_renewal(&new, &old) && !self.server.storage.is_stale(kv);
        let value = self.encode(&mut new, Some((kv, &stored))).await?;
        if value == kv.value && !self.server.storage.is_stale(kv) {
            // Nothing changed: no new revision.
            if let Some(reservation) = reservation {
                reservation.commit();
            }
            let unchanged = self.server.storage.store().get(key);
            return match unchanged.filter(|now| now.mod_revision == kv.mod_revision) {
                Some(kv) => Ok(Some(self.stored(kv).await?)),
                None => Ok(None),
            };
        }
        let beside =
            reservation.as_ref().map(|r| (hooks.extra_write_operations)(self, &new, r)).transpose()?;
        let beside = beside.unwrap_or_default();
        let written = match is_renewal {
            true => self.server.storage.renew(self.resource, key.clone(), value, kv.mod_revision).await?,
            false => self.store((key, kv.mod_revision), &mut new, value, beside, owners).await?,
        };
        match written {
            Ok(written) => {
                self.note_written(&written, new, Some(kv), found);
                if let Some(reservation) = reservation {
                    reservation.commit();
                }
                Ok(Some(self.stored(written).await?))
            }
            Err(_) => Ok(None),
        }
    }

    /// Calls [`storage::Storage::put_with`]. If the store rejects the object as too large, retries without
    /// managed fields, except for an apply, which needs them.
    async fn store(
        &self,
        (key, revision): (&Bytes, i64),
        object: &mut Value,
        mut value: Bytes,
        beside: storage::ExtraOperations,
        owners: Owners,
    ) -> Result<Result<Arc<KeyValue>, Option<Arc<KeyValue>>>, Status> {
        let storage = &self.server.storage;
        loop {
            match storage.put_with(self.resource, key.clone(), value, revision, beside.clone()).await {
                Err(status)
                    if owners == Owners::Recorded
                        && storage::is_too_large(&status)
                        && meta::of(object).remove("managedFields").is_some() => {}
                written => return written,
            }
            value = self.encode(object, None).await?;
        }
    }

    /// The outcome for a stored object, converted to the resource's version.
    pub(super) async fn stored(&self, kv: Arc<KeyValue>) -> Result<Outcome, Status> {
        self.server.in_version(self.resource, kv).await.map(Outcome::Stored)
    }

    /// The result of a dry run: the object as it would be read back, with the defaults and conversions of a
    /// read.
    async fn as_if_stored(&self, mut object: Value) -> Result<Outcome, Status> {
        let version = object["metadata"].get("resourceVersion").cloned();
        let value = self.encode(&mut object, None).await?;
        let kv = Arc::new(KeyValue { value, ..KeyValue::default() });
        let kv = self.server.in_version(self.resource, kv).await?;
        let mut read = self.server.storage.decode(self.resource, &kv)?;
        meta::set(&mut read, "resourceVersion", version);
        Ok(Outcome::Object(read))
    }

    /// Treats the UID in a PUT as a precondition. In a patch it is an ordinary immutable field.
    fn check_uid(&self, key: &Bytes, new: &Value, stored: &str) -> Result<(), Status> {
        let uid = meta::text(new, "uid");
        if self.verb == "patch" || uid.is_empty() || uid == stored {
            return Ok(());
        }
        Err(self.conflict(format_args!(
            "StorageError: invalid object, Code: 4, Key: {}, ResourceVersion: 0, AdditionalErrorMsg: Precondition \
             failed: UID in precondition: {uid}, UID in object meta: {stored}",
            String::from_utf8_lossy(key)
        )))
    }

    /// Encodes an object, and checks that it can be read back. Deletions bypass this, so that any stored
    /// object can be deleted.
    async fn encode(
        &self,
        object: &mut Value,
        replaced: Option<storage::ReplacedRevision<'_>>,
    ) -> Result<bytes::Bytes, Status> {
        let value = self.server.encode(self.resource, object, replaced).await?;
        storage::check_readable(self.resource, object, value.len()).map(|()| value)
    }

    /// The time of this write, in RFC 3339.
    fn now(&self) -> String {
        apimachinery::time::format(self.server.clock.now())
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        meta::keep_system_fields(new, old);
        let now = self.now();
        let (kind, gates) = ((self.resource, self.subresource), &self.server.gates);
        strategy::prepare_for_update(kind, gates, new, old, &now);
    }
}
