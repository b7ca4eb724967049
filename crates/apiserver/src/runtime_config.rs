//! Decides which built-in resources are served: the stable versions, as modified by `--runtime-config`
//! (upstream's `apiserver/pkg/server/resourceconfig`).

use apimachinery::{gvk, schema::Resource, version::Release};
use go_compat::parse_bool;
use ordered::StableSort;

use api::feature_gates::Gates;

/// Resources that exist only while a feature is on, whatever their version (upstream's
/// `registry/*/rest/storage_*.go`).
const GATED: [(&str, &str, &str); 8] = [
    ("certificates.k8s.io", "clustertrustbundles", "ClusterTrustBundle"),
    ("certificates.k8s.io", "podcertificaterequests", "PodCertificateRequest"),
    ("lifecycle.k8s.io", "evictionrequests", "EvictionRequestAPI"),
    ("lifecycle.k8s.io", "evictions", "EvictionRequestAPI"),
    ("scheduling.k8s.io", "compositepodgroups", "CompositePodGroup"),
    ("scheduling.k8s.io", "podgroups", "GenericWorkload"),
    ("scheduling.k8s.io", "workloads", "GenericWorkload"),
    ("storagemigration.k8s.io", "storageversionmigrations", "StorageVersionMigrator"),
];

/// Features that need a resource, as `(feature, group, version, plural)`. Without the resource, upstream's
/// server starts, but never becomes ready or runs no Job.
const NEEDED: [(&str, &str, &str, &str); 3] = [
    ("CoordinatedLeaderElection", "coordination.k8s.io", "v1beta1", "leasecandidates"),
    ("StorageVersionAPI", "internal.apiserver.k8s.io", "v1alpha1", "storageversions"),
    ("WorkloadWithJob", "scheduling.k8s.io", "v1beta1", "podgroups"),
];

/// Versions that upstream knows but that have no resources, by group. Flags from older releases still name
/// them, to no effect.
const EMPTY: [(&str, &[&str]); 18] = [
    ("admission.k8s.io", &["v1", "v1beta1"]),
    ("apiextensions.k8s.io", &["v1beta1"]),
    ("apiregistration.k8s.io", &["v1beta1"]),
    ("apps", &["v1beta1", "v1beta2"]),
    ("authentication.k8s.io", &["v1alpha1", "v1beta1"]),
    ("authorization.k8s.io", &["v1beta1"]),
    ("batch", &["v1beta1"]),
    ("certificates.k8s.io", &["v1alpha1"]),
    ("discovery.k8s.io", &["v1beta1"]),
    ("events.k8s.io", &["v1beta1"]),
    ("extensions", &["v1beta1"]),
    ("flowcontrol.apiserver.k8s.io", &["v1beta1", "v1beta2", "v1beta3"]),
    ("imagepolicy.k8s.io", &["v1alpha1"]),
    ("networking.k8s.io", &["v1beta1"]),
    ("node.k8s.io", &["v1alpha1", "v1beta1"]),
    ("policy", &["v1beta1"]),
    ("rbac.authorization.k8s.io", &["v1alpha1", "v1beta1"]),
    ("storage.k8s.io", &["v1alpha1", "v1beta1"]),
];

/// A key, and a predicate for the versions that it covers.
type Class = (&'static str, fn(&str) -> bool);

/// Keys that cover many versions, in the order in which they are applied.
const CLASSES: [Class; 4] = [
    ("api/all", |_| true),
    ("api/ga", |version| !version.contains("alpha") && !version.contains("beta")),
    ("api/beta", |version| version.contains("beta")),
    ("api/alpha", |version| version.contains("alpha")),
];

/// An invalid `--runtime-config`. Messages follow upstream where it has one.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum Error {
    #[error("runtime-config invalid key {0}")]
    Key(String),
    #[error("invalid value {0}={1}")]
    ClassValue(String, String),
    #[error("invalid value of {0}: {1}, err: strconv.ParseBool: parsing {1:?}: invalid syntax")]
    Value(String, String),
    #[error("unknown api groups {0}")]
    Group(String),
    #[error("group version {0} that has not been registered")]
    Version(String),
    #[error("invalid key {0}: group/version/resource and resource is always lowercase plural, not {1:?}")]
    Resource(String, String),
    #[error("invalid key with only api/all=false")]
    Nothing,
    #[error("feature gate {0} needs a resource that is disabled: add {1}=true")]
    Needed(&'static str, String),
    #[error("feature gate {0} needs a resource that the emulated version {1} does not have")]
    Emulated(&'static str, Release),
}

/// The set of served resources, stored as overrides of the defaults. There are usually none.
#[derive(Clone, Debug)]
pub struct ServedResources {
    /// The emulated version.
    pub release: Release,
    except: Vec<(&'static Resource, bool)>,
}

impl Default for ServedResources {
    fn default() -> Self {
        Self { release: Release::BINARY, except: Vec::new() }
    }
}

impl ServedResources {
    /// Parses `api/beta=true,group/version=false,group/version/resource=true`; `=true` is optional. The core
    /// group's version is `/v1`, `v1` or `api/v1`. `api/legacy` has no effect.
    ///
    /// # Errors
    /// The first invalid key or value, or a disabled resource that a feature needs.
    pub fn parse(text: &str, gates: &Gates) -> Result<Self, Error> {
        let pairs: Vec<(&str, &str)> = text
            .split(',')
            .map(str::trim)
            .filter(|pair| !pair.is_empty())
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
            .map(|(key, value)| (key.trim(), value.trim()))
            .collect();
        if let [("api/all", "false")] = pairs[..] {
            return Err(Error::Nothing);
        }
        let mut rules: Vec<Rule<'_>> = Vec::new();
        for (class, matches) in CLASSES {
            if let Some((key, value)) = pairs.iter().rfind(|(key, _)| *key == class) {
                let on = match *value {
                    "true" => true,
                    "false" => false,
                    other => return Err(Error::ClassValue(key.to_string(), other.to_owned())),
                };
                rules.push(Rule { of: RuleScope::Class(matches), on });
            }
        }
        let mut exact: Vec<Rule<'_>> = Vec::new();
        for (key, value) in &pairs {
            if *key != "api/legacy" && !CLASSES.iter().any(|(class, _)| class == key) {
                exact.push(Rule::parse(key, value)?);
            }
        }
        // A key for a single resource takes precedence.
        exact.stable_sort_by_key(|rule| matches!(rule.of, RuleScope::Resource(..)));
        rules.extend(exact);
        let mut served = Self { release: gates.release(), except: Vec::new() };
        for resource in api::resources() {
            let mut on = resource.default_on;
            for rule in rules.iter().filter(|rule| rule.matches(resource)) {
                on = rule.on;
            }
            let gate = GATED.iter().find(|(g, r, _)| *g == resource.group && *r == resource.plural);
            on &= gate.is_none_or(|(.., gate)| gates.enabled(gate));
            on &= resource.lifecycle.introduced.is_none_or(|since| since <= gates.release());
            if on != resource.default_on {
                served.except.push((resource, on));
            }
        }
        for (gate, group, version, plural) in NEEDED {
            let resource = api::resource(group, version, plural);
            if gates.enabled(gate) && !resource.is_some_and(|resource| served.has(resource)) {
                return Err(match resource.and_then(|resource| resource.lifecycle.introduced) {
                    Some(since) if since > served.release => Error::Emulated(gate, served.release),
                    _ => Error::Needed(gate, format!("{group}/{version}/{plural}")),
                });
            }
        }
        Ok(served)
    }

    /// Whether a resource is served.
    pub fn has(&self, resource: &Resource) -> bool {
        let found = self.except.iter().find(|(other, _)| std::ptr::eq(*other, resource));
        found.map_or(resource.default_on, |(_, on)| *on)
    }

    /// Every built-in resource that is served, in the order of discovery.
    pub fn iter(&self) -> impl Iterator<Item = &'static Resource> + '_ {
        api::resources().iter().filter(|resource| self.has(resource))
    }
}

struct Rule<'a> {
    of: RuleScope<'a>,
    on: bool,
}

enum RuleScope<'a> {
    Class(fn(&str) -> bool),
    Version(&'a str, &'a str),
    Resource(&'a str, &'a str, &'a str),
}

impl<'a> Rule<'a> {
    fn parse(key: &'a str, value: &str) -> Result<Self, Error> {
        let parts: Vec<&str> = key.split('/').collect();
        let (group, version, resource) = match parts[..] {
            // Upstream applies the key to the whole version, even if a resource follows.
            ["v1", ..] | ["api", "v1", ..] => ("", "v1", None),
            [group, version] => (group, version, None),
            [group, version, resource] => (group, version, Some(resource)),
            _ => return Err(Error::Key(key.to_owned())),
        };
        let empty = EMPTY.iter().find(|(other, _)| *other == group).map(|(_, versions)| *versions);
        if empty.is_none() && !api::resources().iter().any(|r| r.group == group) {
            return Err(Error::Group(group.to_owned()));
        }
        let is_empty = empty.is_some_and(|versions| versions.contains(&version));
        if !is_empty && !api::resources().iter().any(|r| r.group == group && r.version == version) {
            return Err(Error::Version(gvk::api_version(group, version)));
        }
        let on = match value {
            "" => true,
            text => parse_bool(text).ok_or_else(|| Error::Value(key.to_owned(), text.to_owned()))?,
        };
        let of = match resource {
            None => RuleScope::Version(group, version),
            Some(name) if name.to_lowercase() != name => {
                return Err(Error::Resource(key.to_owned(), name.to_owned()));
            }
            Some(name) => RuleScope::Resource(group, version, name),
        };
        Ok(Self { of, on })
    }

    fn matches(&self, r: &Resource) -> bool {
        match self.of {
            RuleScope::Class(matches) => matches(&r.version),
            RuleScope::Version(group, version) => r.group == group && r.version == version,
            RuleScope::Resource(group, version, plural) => {
                r.group == group && r.version == version && r.plural == plural
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_get_pod_groups_only_where_those_are_served() {
        let parse = |text, release| {
            let gates =
                Gates::emulating(release).changed_by("GenericWorkload=true,WorkloadWithJob=true").unwrap();
            ServedResources::parse(text, &gates).err()
        };
        let (version, gate) = ("scheduling.k8s.io/v1beta1", "WorkloadWithJob");
        assert_eq!(parse(version, Release::BINARY), None);
        assert_eq!(parse("", Release::BINARY), Some(Error::Needed(gate, format!("{version}/podgroups"))));
        assert_eq!(parse(version, Release::OLDEST), Some(Error::Emulated(gate, Release::OLDEST)));
    }

    #[test]
    fn runtime_config() {
        const OFF: &str =
            "ClusterTrustBundle=false,ClusterTrustBundleProjection=false,PodCertificateRequest=false";
        let table = [
            ("", "", Ok("v1")),
            ("api/beta=true", OFF, Ok("v1")),
            ("api/beta=true", "", Ok("v1 v1beta1")),
            ("api/all=true,api/beta=false", "", Ok("v1")),
            ("certificates.k8s.io/v1alpha1=true", "", Ok("v1")),
            ("certificates.k8s.io/v1beta1", "", Ok("v1 v1beta1")),
            ("certificates.k8s.io/v1=false", "", Ok("")),
            ("certificates.k8s.io/v1beta1/podcertificaterequests=true", OFF, Ok("v1")),
            ("certificates.k8s.io/v1beta1/clustertrustbundles=true", "", Ok("v1 v1beta1")),
            (
                "certificates.k8s.io/v1beta1/clustertrustbundles=false,certificates.k8s.io/v1beta1=true",
                "PodCertificateRequest=false",
                Ok("v1"),
            ),
            ("/v1=false", "", Ok("v1")),
            ("api/v1,v1=true,api/legacy=false", "", Ok("v1")),
            (
                "batch/v1beta1=true,extensions/v1beta1/ingresses=false,imagepolicy.k8s.io/v1alpha1",
                "",
                Ok("v1"),
            ),
            ("extensions/v1", "", Err("group version extensions/v1 that has not been registered")),
            ("api/all=false", "", Err("invalid key with only api/all=false")),
            ("api/alpha=true", "StorageVersionAPI=true", Ok("v1")),
            (
                "api/beta=true",
                "StorageVersionAPI=true",
                Err(
                    "feature gate StorageVersionAPI needs a resource that is disabled: add internal.apiserver.k8s.io/v1alpha1/storageversions=true",
                ),
            ),
            ("api/beta=1", "", Err("invalid value api/beta=1")),
            ("nonsense", "", Err("runtime-config invalid key nonsense")),
            ("nonsense/v1=true", "", Err("unknown api groups nonsense")),
            ("apps/v9", "", Err("group version apps/v9 that has not been registered")),
            (
                "apps/v1/Pods",
                "",
                Err(
                    "invalid key apps/v1/Pods: group/version/resource and resource is always lowercase plural, not \"Pods\"",
                ),
            ),
        ];
        for (text, gates, expect) in table {
            let gates = Gates::parse(gates).unwrap();
            let got = ServedResources::parse(text, &gates).map_err(|e| e.to_string()).map(|served| {
                let mut versions: Vec<&str> = Vec::new();
                for r in served.iter().filter(|r| r.group == "certificates.k8s.io") {
                    if !versions.contains(&&*r.version) {
                        versions.push(&r.version);
                    }
                }
                versions.join(" ")
            });
            assert_eq!(got, expect.map(str::to_owned).map_err(str::to_owned), "{text} {gates:?}");
        }
    }
}
