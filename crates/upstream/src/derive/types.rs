//! The API's types, from three views of them: OpenAPI, Go's structs and protobuf.
//!
//! The lines are those of `crates/api/src/tables/types.rs`, with two additions. `enum` replaces `string` for a type
//! that allows only its constants. A field that needs feature gates ends in `gate=<Name>,…`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value};

use super::{declarations, import_path, resources, strings, text};
use crate::repository::Release;
use crate::{go, proto};

const OPENAPI: &str = r"^api/openapi-spec/v3/api.*_openapi\.json$";
const GO: &str = concat!(
    r"^staging/src/k8s.io/(api/\w+/v\w+|apimachinery/pkg/(apis/meta/v\w+|types)|metrics/pkg/apis/metrics/v\w+",
    r"|(apiextensions-apiserver|kube-aggregator)/pkg/apis/\w+/v1)/[^/]*\.go$"
);
const PROTO: &str = concat!(
    r"^staging/src/k8s.io/(api/\w+/v\w+|apimachinery/pkg/apis/meta/v1|metrics/pkg/apis/metrics/v\w+",
    r"|(apiextensions-apiserver|kube-aggregator)/pkg/apis/\w+/v1)/generated\.proto$"
);
pub const INPUTS: [&str; 3] = [OPENAPI, GO, PROTO];

const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";
const EXTENSIONS: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1";

/// Packages beyond those of the OpenAPI schemas: webhooks speak the first, aggregated discovery the second.
const MORE_PACKAGES: [&str; 2] = ["io.k8s.api.admission.v1", "io.k8s.api.apidiscovery.v2"];

/// The maps are keyed by OpenAPI name.
pub struct Definitions {
    schemas: Value,
    go: go::Declarations,
    go_names: BTreeMap<String, String>,
    messages: BTreeMap<String, BTreeMap<u32, proto::Field>>,
    /// Types that OpenAPI lacks because they are inlined into others, each with the first such type by name.
    inlined: BTreeMap<String, String>,
}

impl Definitions {
    pub fn read(release: &Release) -> Result<Definitions> {
        let mut schemas = Map::new();
        for path in release.paths(OPENAPI)? {
            schemas.extend(serde_json::from_value::<Map<_, _>>(
                release.json(path)?["components"]["schemas"].take(),
            )?);
        }
        let (mut messages, mut go_names) = (BTreeMap::new(), BTreeMap::new());
        for path in release.paths(PROTO)? {
            for (name, fields) in proto::messages(release.text(path)?) {
                let go_name = format!("{}.{name}", import_path(path));
                messages.insert(from_go(&go_name), fields);
                go_names.insert(from_go(&go_name), go_name);
            }
        }
        let go = declarations(release, GO)?;
        let mut definitions =
            Definitions { schemas: schemas.into(), go, go_names, messages, inlined: BTreeMap::new() };
        definitions.inlined = definitions.find_inlined();
        Ok(definitions)
    }

    pub fn has_type(&self, name: &str) -> bool {
        self.messages.contains_key(name)
    }

    /// Whether a message is a list of strings in Go and in JSON.
    fn is_wrapped_list(&self, name: &str) -> bool {
        self.go_names.get(name).is_some_and(|name| self.go.named_string(name).is_some())
    }

    fn find_inlined(&self) -> BTreeMap<String, String> {
        let mut out = BTreeMap::new();
        for name in self.messages.keys().filter(|name| !self.schemas[name].is_null()) {
            for field in self.go_fields(name).iter().filter(|it| it.json_name.is_none()) {
                let Some((_, wire)) = self.wire(name, field) else { continue };
                let inner = resolve(&wire.kind, package(name));
                if self.schemas[&inner].is_null() {
                    out.entry(inner).or_insert_with(|| name.clone());
                }
            }
        }
        out
    }

    fn wire(&self, owner: &str, field: &go::Field) -> Option<(&u32, &proto::Field)> {
        self.messages.get(owner)?.get_key_value(&field.protobuf_tag?)
    }

    /// The schema of a type, or of the type that inlines it.
    fn schema(&self, name: &str) -> &Value {
        &self.schemas[self.inlined.get(name).map_or(name, String::as_str)]
    }

    /// The types that an API server has, and the others, such as `apps/v1beta1`. The second table continues the first.
    pub fn tables(&self) -> Result<[String; 2]> {
        let schemas = self.schemas.as_object().into_iter().flat_map(Map::keys);
        let packages = BTreeSet::from_iter(schemas.map(|name| package(name)).chain(MORE_PACKAGES));
        let names = self
            .messages
            .keys()
            .map(String::as_str)
            .filter(|name| !is_special(name) && !self.is_wrapped_list(name));
        let (served, others): (Vec<_>, Vec<_>) = names.partition(|name| packages.contains(package(name)));
        let mut strings = BTreeSet::new();
        Ok([self.table(&served, &mut strings)?, self.table(&others, &mut strings)?])
    }

    /// The table of these types, with the named strings that are not among those `written` before.
    fn table(&self, names: &[&str], written: &mut BTreeSet<String>) -> Result<String> {
        let (mut used, mut body, mut out) = (BTreeMap::new(), String::new(), String::new());
        for name in names {
            self.write_type(name, &mut body, &mut used).with_context(|| format!("type {name}"))?;
        }
        for (name, named) in used.into_iter().filter(|(name, _)| written.insert(name.clone())) {
            let keyword = if named.is_enum { "enum" } else { "string" };
            writeln!(out, "{}", format!("{keyword} {name} {}", named.constants.join(",")).trim_end())?;
        }
        Ok(out + &body)
    }

    fn write_type(
        &self,
        name: &str,
        out: &mut String,
        used: &mut BTreeMap<String, go::NamedString>,
    ) -> Result<()> {
        let schema = &self.schemas[name];
        write!(out, "type {name}")?;
        if schema["x-kubernetes-map-type"] == "atomic" {
            out.push_str(" atomic");
        }
        let kinds = self.kinds(name);
        if !kinds.is_empty() {
            write!(out, " kind={}", kinds.join(","))?;
        }
        if let Some(mut unions) = schema.get("x-kubernetes-unions").cloned() {
            unions.sort_all_objects();
            write!(out, " unions={unions}")?;
        }
        out.push('\n');
        let mut unseen = BTreeSet::from_iter(self.messages[name].keys());
        for field in self.go_fields(name) {
            unseen.retain(|tag| Some(**tag) != field.protobuf_tag);
            match (&field.json_name, self.wire(name, field)) {
                (None, None) if is_type_meta(field) => out.push_str(" meta\n"),
                (None, Some((tag, wire))) => {
                    writeln!(
                        out,
                        " inline {tag} {}",
                        relative(&resolve(&wire.kind, package(name)), package(name))
                    )?;
                }
                (Some(json), Some((tag, wire))) => {
                    writeln!(out, " {json} {tag} {}", self.words(name, field, wire, used).join(" "))?;
                }
                _ => bail!("{field:?} has no place in protobuf"),
            }
        }
        match unseen.first() {
            Some(tag) => bail!("protobuf's field {tag} was not found in Go's struct"),
            None => Ok(()),
        }
    }

    fn go_fields(&self, name: &str) -> &[go::Field] {
        let fields = self.go_names.get(name).and_then(|name| self.go.structs.get(self.go.unaliased(name)));
        fields.map(Vec::as_slice).unwrap_or_default()
    }

    /// `group/version/Kind` of a type; types that OpenAPI leaves out get theirs from their package.
    fn kinds(&self, name: &str) -> Vec<String> {
        if let Some(list) = self.schemas[name]["x-kubernetes-group-version-kind"].as_array() {
            let mut kinds = Vec::from_iter(
                list.iter().map(|it| ["group", "version", "kind"].map(|key| text(&it[key])).join("/")),
            );
            // Every group has these, and the document of each names only its own.
            kinds.retain(|kind| package(name) != META || kind.starts_with('/'));
            kinds.sort();
            return kinds;
        }
        let short = name.rsplit('.').next().unwrap_or_default();
        match name.rsplit('.').nth(1) {
            Some("v1") if package(name) == META && short.starts_with("PartialObjectMetadata") => {
                vec![format!("meta.k8s.io/v1/{short}")]
            }
            Some(version) if self.go_fields(name).iter().any(is_type_meta) => {
                vec![format!("{}/{version}/{short}", resources::group_of(package(name)))]
            }
            _ => Vec::new(),
        }
    }

    /// A field's shape, and the words that follow it.
    fn words(
        &self,
        owner: &str,
        field: &go::Field,
        wire: &proto::Field,
        used: &mut BTreeMap<String, go::NamedString>,
    ) -> Vec<String> {
        let (own, json) = (package(owner), field.json_name.as_deref().unwrap_or_default());
        let schema = &self.schema(owner)["properties"][json];
        let container = if wire.is_map {
            "{}"
        } else if wire.is_repeated {
            "[]"
        } else {
            ""
        };
        let is_wrapped = self.is_wrapped_list(&resolve(&wire.kind, own));
        let element = if is_wrapped { "[w]string".to_owned() } else { shape(&wire.kind, own) };
        let mut words = vec![format!("{container}{element}")];
        let has_option = |option: &str| field.json_options.iter().any(|it| it == option);
        let flags = [
            ("*", field.is_pointer),
            ("z", has_option("omitzero")),
            ("e", has_option("omitempty") && !has_option("omitzero")),
            ("req", strings(&self.schema(owner)["required"]).any(|it| it == json)),
        ];
        words.extend(flags.iter().filter(|(_, is_set)| *is_set).map(|(word, _)| word.to_string()));
        let go_type = self.go.unaliased(&field.base_type);
        if let Some(named) = self.go.named_string(go_type) {
            words.push(format!("go={}", relative(&from_go(go_type), own)));
            used.insert(from_go(go_type), named);
        }
        if let Some(kind) = schema["x-kubernetes-list-type"].as_str().filter(|kind| *kind != "atomic") {
            let keys = Vec::from_iter(strings(&schema["x-kubernetes-list-map-keys"])).join(",");
            words.push(format!("list={kind}:{keys}").trim_end_matches(':').to_owned());
        }
        for (word, key) in [("map", "map-type"), ("patch", "patch-strategy"), ("key", "patch-merge-key")] {
            words.extend(
                schema[format!("x-kubernetes-{key}")].as_str().map(|value| format!("{word}={value}")),
            );
        }
        words.extend(schema.get("default").map(|default| format!("default={default}")));
        if !field.gates.is_empty() {
            words.push(format!("gate={}", field.gates.join(",")));
        }
        words
    }
}

fn is_type_meta(field: &go::Field) -> bool {
    field.json_name.is_none() && field.protobuf_tag.is_none() && field.base_type.ends_with(".TypeMeta")
}

/// `k8s.io/api/core/v1.Pod` → `io.k8s.api.core.v1.Pod`
pub fn from_go(name: &str) -> String {
    format!("io.k8s.{}", name.trim_start_matches("k8s.io/").replace('/', "."))
}

fn package(name: &str) -> &str {
    name.rsplit_once('.').map_or("", |(package, _)| package)
}

/// A protobuf type as seen from a package: `.k8s.io.api.core.v1.Pod`, or `Pod` within its own.
fn resolve(kind: &str, pkg: &str) -> String {
    match kind.strip_prefix(".k8s.io.") {
        Some(name) => format!("io.k8s.{}", name.replace('_', "-")),
        None => format!("{pkg}.{kind}"),
    }
}

/// Names of the same package begin with a dot.
fn relative(name: &str, pkg: &str) -> String {
    name.strip_prefix(pkg).filter(|rest| rest.starts_with('.')).unwrap_or(name).to_owned()
}

/// Messages that are scalars in JSON, or that only the envelope uses.
fn is_special(name: &str) -> bool {
    let short = name.rsplit('.').next().unwrap_or_default();
    match package(name) {
        META => matches!(
            short,
            "Time" | "MicroTime" | "Duration" | "FieldsV1" | "Patch" | "Timestamp" | "TypeMeta"
        ),
        EXTENSIONS => matches!(
            short,
            "JSON" | "JSONSchemaPropsOrBool" | "JSONSchemaPropsOrArray" | "JSONSchemaPropsOrStringArray"
        ),
        "io.k8s.api.core.v1" => short == "List",
        _ => false,
    }
}

fn shape(kind: &str, pkg: &str) -> String {
    if matches!(kind, "string" | "bool" | "int32" | "int64" | "double" | "bytes") {
        return kind.to_owned();
    }
    let full = resolve(kind, pkg);
    let short = full.rsplit('.').next().unwrap_or_default();
    let props = || relative(&format!("{EXTENSIONS}.JSONSchemaProps"), pkg);
    match (package(&full), short) {
        ("io.k8s.apimachinery.pkg.api.resource", "Quantity") => "quantity".into(),
        ("io.k8s.apimachinery.pkg.util.intstr", "IntOrString") => "int-or-string".into(),
        ("io.k8s.apimachinery.pkg.runtime", "RawExtension") => "raw".into(),
        (META, "Time") => "time".into(),
        (META, "MicroTime") => "micro-time".into(),
        (META, "Duration") => "duration".into(),
        (META, "FieldsV1") => "fields".into(),
        (EXTENSIONS, "JSON") => "json".into(),
        (EXTENSIONS, "JSONSchemaPropsOrBool") => format!("or-bool:{}", props()),
        (EXTENSIONS, "JSONSchemaPropsOrArray") => format!("or-list:{}", props()),
        (EXTENSIONS, "JSONSchemaPropsOrStringArray") => format!("or-strings:{}", props()),
        _ => relative(&full, pkg),
    }
}
