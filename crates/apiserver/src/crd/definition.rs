//! The parsed form of a stored CRD: the names and versions that discovery and routing need. Schemas stay in
//! the stored bytes until a version is used.

use std::{
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use apiextensions::{status::is_true, structural::Compiler};
use apimachinery::{
    gvk::{self, GroupVersionKind},
    schema::{Name, Resource, Storage, Subresource},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use etcd::KeyValue;
use ordered::StableSort;
use sha2::{Digest, Sha256};
use tokio_util::sync::CancellationToken;
use tree::Value;

use super::{CompiledVersion, CustomResource, types::Types};
use crate::{meta, store_format};

const VERBS: [&str; 8] = ["delete", "deletecollection", "get", "list", "patch", "create", "update", "watch"];
const SUBRESOURCE_VERBS: [&str; 3] = ["get", "patch", "update"];

/// Source of unique tags for custom resources; 0 is reserved for built-in ones.
static TAGS: AtomicU64 = AtomicU64::new(1);

/// A CRD at one revision.
pub struct Definition {
    pub name: Box<str>,
    pub group: Box<str>,
    pub kind: Box<str>,
    pub list_kind: Box<str>,
    pub plural: Box<str>,
    pub namespaced: bool,
    /// Its names are accepted, so it is served and listed in discovery.
    pub established: bool,
    /// It is being deleted with its objects, so creates are rejected.
    pub terminating: bool,
    /// How objects are converted between versions.
    pub conversion: Conversion,
    /// In the CRD's order.
    pub versions: Vec<Version>,
    /// Index of the storage version.
    pub storage: usize,
    /// Cancelled when the CRD's spec or accepted names change. Other status changes do not cancel it.
    pub current: CancellationToken,
    spec_state: Arc<SpecState>,
    kv: Arc<KeyValue>,
}

/// The data that is shared between revisions of a CRD that differ only in status.
#[derive(Default)]
struct SpecState {
    /// Hash of the spec and the accepted names.
    sum: Vec<u8>,
    /// The tag of each version.
    tags: Vec<u64>,
    /// One per version. They are compiled together, because their schemas are mostly equal and can be shared.
    compiled: OnceLock<Vec<CompiledVersion>>,
    types: OnceLock<Types>,
}

/// `spec.conversion`
#[derive(Clone, Debug, PartialEq)]
pub enum Conversion {
    /// Only apiVersion changes.
    None,
    /// `spec.conversion.webhook`.
    Webhook(Value),
}

/// Old manifests have a newline as a placeholder for `caBundle`. It is treated as absent, so the system roots
/// are used.
fn without_blank_bundle(mut webhook: Value) -> Value {
    let bundle = webhook["clientConfig"]["caBundle"].as_str().and_then(|packed| STANDARD.decode(packed).ok());
    if bundle.is_some_and(|bundle| bundle.trim_ascii().is_empty()) {
        webhook["clientConfig"]["caBundle"] = Value::Null;
    }
    webhook
}

/// One of `spec.versions`.
pub struct Version {
    pub name: Box<str>,
    pub served: bool,
    /// The deprecation warning for clients of this version.
    pub warning: Option<String>,
    pub has_status: bool,
    pub has_scale: bool,
}

impl fmt::Debug for Definition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Definition").field(&self.name).finish()
    }
}

fn text(value: &Value, field: &str) -> Box<str> {
    value[field].as_str().unwrap_or_default().into()
}

fn names(value: &Value) -> Vec<Name> {
    // A status, or an object that upstream stored, may exceed the limit.
    let all = value.as_array().into_iter().flatten().take(kinds::apiextensions::MAX_VERSIONS_OR_NAMES);
    all.filter_map(Value::as_str).map(Name::from).collect()
}

impl Definition {
    /// Parses a stored CRD, and builds the resources of its served versions in order of preference. Returns
    /// `None` if it is unusable or its names are not accepted yet.
    ///
    /// `before` is its previous state, and `shutdown` the server's token.
    pub fn read(
        crds: &Resource,
        kv: &Arc<KeyValue>,
        before: Option<&Definition>,
        shutdown: &CancellationToken,
    ) -> Option<(Arc<Definition>, Vec<Arc<Resource>>)> {
        let object = store_format::decode_built_in(crds, &kv.value).ok()?;
        let (spec, status) = (&object["spec"], &object["status"]);
        let established = is_true(status, "Established");
        if !established && !is_true(status, "NamesAccepted") {
            return None;
        }
        let accepted = &status["acceptedNames"];
        let group = text(spec, "group");
        let all = spec["versions"].as_array()?;
        let kind = text(accepted, "kind");
        let versions: Vec<Version> =
            all.iter().map(|version| Version::read(version, all, &group, &kind)).collect();
        let sum = Sha256::digest(format!("{spec}{accepted}")).to_vec();
        let (spec_state, current) =
            match before.filter(|before| before.spec_state.sum == sum && !before.current.is_cancelled()) {
                Some(before) => (before.spec_state.clone(), before.current.clone()),
                None => {
                    let tags = all.iter().map(|_| TAGS.fetch_add(1, Ordering::Relaxed)).collect();
                    (Arc::new(SpecState { sum, tags, ..SpecState::default() }), shutdown.child_token())
                }
            };
        let definition = Arc::new(Definition {
            name: text(&object["metadata"], "name"),
            list_kind: text(accepted, "listKind"),
            plural: text(&spec["names"], "plural"),
            kind,
            namespaced: spec["scope"] == "Namespaced",
            established,
            // Upstream checks only the condition, which is cleared when the objects are gone. An object
            // created then, while another finalizer holds the CRD, would be orphaned in the store.
            terminating: is_true(status, "Terminating") || meta::is_being_deleted(&object),
            conversion: match &spec["conversion"]["strategy"] {
                Value::String(strategy) if strategy == "Webhook" => {
                    Conversion::Webhook(without_blank_bundle(spec["conversion"]["webhook"].clone()))
                }
                _ => Conversion::None,
            },
            storage: all.iter().position(|version| version["storage"] == true)?,
            spec_state,
            current,
            kv: kv.clone(),
            versions,
            group,
        });
        let mut order: Vec<usize> = (0..definition.versions.len()).collect();
        // A CRD cannot add resources to a built-in group version.
        let built_in = |name: &str| {
            api::resources()
                .iter()
                .any(|r| r.default_on && *r.group == *definition.group && *r.version == *name)
        };
        order.retain(|at| definition.versions[*at].served && !built_in(&definition.versions[*at].name));
        order.stable_sort_by(|a, b| {
            gvk::compare_versions(&definition.versions[*b].name, &definition.versions[*a].name)
        });
        let records = order.into_iter().map(|at| Arc::new(record(&definition, at, accepted))).collect();
        Some((definition, records))
    }

    /// `group/version`
    pub fn api_version(&self, version: usize) -> String {
        gvk::api_version(&self.group, &self.versions[version].name)
    }

    /// Whether both have the same spec and accepted names.
    pub fn is_as(&self, other: &Definition) -> bool {
        Arc::ptr_eq(&self.spec_state, &other.spec_state)
    }

    /// Whether both are revisions of one stored object, rather than a CRD that was recreated under the same
    /// name.
    pub fn is_same_object(&self, other: &Definition) -> bool {
        self.kv.create_revision == other.kv.create_revision
    }

    /// The revision at which this state was stored.
    pub fn revision(&self) -> i64 {
        self.kv.mod_revision
    }

    /// The index of a version, if the CRD has it.
    pub fn position(&self, version: &str) -> Option<usize> {
        self.versions.iter().position(|v| &*v.name == version)
    }

    pub fn compiled(&self, version: usize) -> &CompiledVersion {
        let all = self.spec_state.compiled.get_or_init(|| {
            let spec = self.read_again();
            let mut compiler = Compiler::default();
            let versions = spec["spec"]["versions"].as_array().into_iter().flatten();
            versions.map(|version| CompiledVersion::new(version, &mut compiler)).collect()
        });
        &all[version]
    }

    /// The types of all versions, for managed fields.
    pub fn types(&self) -> &Types {
        self.spec_state.types.get_or_init(|| Types::new(self))
    }

    /// Decodes one entry of `spec.versions` again.
    pub fn version_spec(&self, version: usize) -> Value {
        let mut object = self.read_again();
        object["spec"]["versions"].get_mut(version).map(Value::take).unwrap_or_default()
    }

    /// Decodes the stored CRD again. That succeeded when `self` was built.
    fn read_again(&self) -> Value {
        let crds = api::resource("apiextensions.k8s.io", "v1", "customresourcedefinitions");
        crds.and_then(|crds| store_format::decode_built_in(crds, &self.kv.value).ok()).unwrap_or_default()
    }
}

impl Version {
    fn read(version: &Value, all: &[Value], group: &str, kind: &str) -> Version {
        let subresources = &version["subresources"];
        Version {
            name: text(version, "name"),
            served: version["served"] == true,
            warning: (version["deprecated"] == true).then(|| warning(version, all, group, kind)),
            has_status: subresources["status"].is_object(),
            has_scale: subresources["scale"].is_object(),
        }
    }
}

/// The warning for a deprecated version: the CRD's own text, or upstream's default.
fn warning(version: &Value, all: &[Value], group: &str, kind: &str) -> String {
    if let Some(own) = version["deprecationWarning"].as_str() {
        return own.to_owned();
    }
    let name = text(version, "name");
    let better = all
        .iter()
        .filter(|other| other["served"] == true && other["deprecated"] != true)
        .filter_map(|other| other["name"].as_str())
        .filter(|other| gvk::compare_versions(&name, other).is_lt())
        .max_by(|a, b| gvk::compare_versions(a, b));
    let mut warning = format!("{group}/{name} {kind} is deprecated");
    if let Some(better) = better {
        warning += &format!("; use {group}/{better} {kind}");
    }
    warning
}

/// Builds the [`Resource`] of one version.
pub(super) fn record(definition: &Arc<Definition>, version: usize, accepted: &Value) -> Resource {
    let owned = |text: &str| Name::from(text);
    let facts = &definition.versions[version];
    let kind = GroupVersionKind {
        group: owned(&definition.group),
        version: owned(&facts.name),
        kind: owned(&definition.kind),
    };
    let sub = |name: &'static str, kind: GroupVersionKind, object| Subresource {
        name: name.into(),
        kind,
        verbs: SUBRESOURCE_VERBS.map(Name::new_static).into(),
        object,
    };
    let object = super::types::root();
    let mut subresources = Vec::new();
    if facts.has_status {
        subresources.push(sub("status", kind.clone(), Some(object)));
    }
    if facts.has_scale {
        let scale =
            GroupVersionKind { group: "autoscaling".into(), version: "v1".into(), kind: "Scale".into() };
        subresources.push(sub("scale", scale, api::object_type("autoscaling", "v1", "Scale")));
    }
    let prefix = format!("{}/{}", definition.group, definition.plural);
    // Upstream reports no hash while the storage version is not served.
    let hash = Some(&definition.versions[definition.storage]).filter(|stored| stored.served).map(|stored| {
        let hashed = Sha256::digest(format!("{}/{}/{}", kind.group, stored.name, kind.kind));
        STANDARD.encode(&hashed[..8])
    });
    let custom =
        CustomResource { definition: definition.clone(), version, tag: definition.spec_state.tags[version] };
    Resource {
        plural: owned(&definition.plural),
        singular: owned(accepted["singular"].as_str().unwrap_or_default()),
        namespaced: definition.namespaced,
        short_names: names(&accepted["shortNames"]),
        categories: names(&accepted["categories"]),
        verbs: VERBS.map(Name::new_static).into(),
        default_on: true,
        lifecycle: apimachinery::schema::Lifecycle::default(),
        object,
        list: None,
        subresources,
        storage: Some(Storage {
            prefix: prefix.into(),
            group: kind.group.clone(),
            // Never equal to a served version, so stored bytes are always decoded before they are returned.
            version: "".into(),
            object,
            converts: true,
            hash: hash.unwrap_or_default().into(),
        }),
        custom: Some(Arc::new(custom)),
        group: kind.group,
        version: kind.version,
        kind: kind.kind,
    }
}
