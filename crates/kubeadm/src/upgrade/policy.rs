//! Which versions may follow which: upstream's version skew policy, and no return to an older Corten. Pure.

use anyhow::{Context, Result, ensure};
use apimachinery::version::UPSTREAM;
use semver::Version;

use super::survey::{API_SERVER, KUBELET, Survey};
use crate::config::{BUILD_MARK, Cluster};
use crate::preflight::Failure;

/// How many minor versions a kubelet may be behind the API server.
const MAX_KUBELET_SKEW: u64 = 3;

/// The Kubernetes version in a tag.
fn kubernetes_version(tag: &str) -> Option<Version> {
    tag.strip_prefix('v').unwrap_or(tag).split(['_', '+']).next()?.parse().ok()
}

/// Corten's version in a [build](crate::Host::build).
fn corten_version(build: &str) -> Option<Version> {
    build.rsplit_once('.')?.0.parse().ok()
}

/// The version to upgrade to. `cluster` has the one that was last applied.
pub fn target(cluster: &Cluster, given: Option<&str>) -> Result<String> {
    let name = given.map_or(UPSTREAM.to_owned(), |given| format!("v{}", given.trim_start_matches('v')));
    let parse = |name: &str| {
        kubernetes_version(name).with_context(|| format!("{name:?} is not a version such as {UPSTREAM}"))
    };
    let (target, own, current) = (parse(&name)?, parse(UPSTREAM)?, parse(&cluster.kubernetes_version)?);
    ensure!(
        !cluster.has_local_images() || name == UPSTREAM,
        "this program is Kubernetes {UPSTREAM}; for {name}, run the release of Corten that is"
    );
    ensure!(
        (target.major, target.minor) <= (own.major, own.minor),
        "{name} is newer than this program, which is Kubernetes {UPSTREAM}"
    );
    ensure!(
        target.major == current.major && target.minor.abs_diff(current.minor) <= 1,
        "the cluster is at {}, and cannot skip a minor version on its way to {name}",
        cluster.kubernetes_version
    );
    Ok(name)
}

/// The checks that the user may skip. `cluster` has the version to upgrade to.
pub fn check(survey: &Survey, cluster: &Cluster) -> Vec<Failure> {
    let mut failures = Vec::new();
    let mut fail = |name: &str, message: String| failures.push((name.to_owned(), message));
    if !survey.unready.is_empty() {
        fail(
            "ControlPlaneNodesReady",
            format!("these control planes are not Ready: {}", survey.unready.join(", ")),
        );
    }
    let Some(target) = kubernetes_version(&cluster.kubernetes_version) else { return failures };
    for (component, allowed) in [(API_SERVER, 1), (KUBELET, MAX_KUBELET_SKEW)] {
        for it in survey.of(component) {
            if kubernetes_version(&it.version).is_some_and(|version| version.minor + allowed < target.minor) {
                fail(
                    "VersionSkew",
                    format!(
                        "the {component} of {} is {}, too old for v{target}; upgrade it first",
                        it.node, it.version
                    ),
                );
            }
        }
    }
    let running =
        survey.instances.iter().filter_map(|it| corten_version(it.version.split_once(BUILD_MARK)?.1));
    if let Some((newest, own)) =
        running.max().zip(corten_version(&cluster.build)).filter(|(newest, own)| newest > own)
    {
        fail(
            "Downgrade",
            format!("the cluster runs Corten {newest}, whose data this version, {own}, may not open"),
        );
    }
    failures
}

#[cfg(test)]
mod tests {
    use super::super::survey::Instance;
    use super::*;

    /// This program's version, some minor versions later.
    fn later(minors: i64) -> String {
        format!("v1.{}.0", kubernetes_version(UPSTREAM).unwrap().minor.strict_add_signed(minors))
    }

    #[test]
    fn the_target_is_this_program_or_a_neighbour_in_a_registry() {
        let (sample, _) = crate::config::tests::sample();
        for (repository, current, given, expect) in [
            ("corten.local", later(-1), None, UPSTREAM),
            ("corten.local", later(0), Some(UPSTREAM[1..].to_owned()), UPSTREAM),
            ("corten.local", later(0), Some(later(-1)), "run the release"),
            ("corten.local", later(-2), None, "cannot skip"),
            ("r.test", later(-2), Some(later(-1)), &*later(-1)),
            ("r.test", later(0), Some(later(-2)), "cannot skip"),
            ("r.test", later(0), Some(later(1)), "newer than this program"),
            ("r.test", later(0), Some("latest".into()), "is not a version"),
        ] {
            let cluster = Cluster {
                image_repository: repository.into(),
                kubernetes_version: current,
                ..sample.clone()
            };
            let result = target(&cluster, given.as_deref()).unwrap_or_else(|error| format!("error: {error}"));
            assert!(
                result.contains(expect) && result.starts_with('v') == expect.starts_with('v'),
                "{given:?}: {result}"
            );
        }
    }

    #[test]
    fn old_components_and_a_newer_corten_fail_the_checks() {
        let cluster = Cluster { build: "0.4.0.abc".into(), ..crate::config::tests::sample().0 };
        for (component, version, expect) in [
            (KUBELET, later(-3), None),
            (KUBELET, later(-4), Some("VersionSkew")),
            (API_SERVER, format!("{}_corten0.4.0.def", later(-1)), None),
            (API_SERVER, later(-2), Some("VersionSkew")),
            ("etcd", "3.6.8-0_corten0.10.0.def".into(), Some("Downgrade")),
        ] {
            let instance = Instance { component: component.into(), node: "one".into(), version };
            let failures = check(&Survey { instances: vec![instance], unready: Vec::new() }, &cluster);
            assert_eq!(failures.first().map(|(name, _)| name.as_str()), expect, "{failures:?}");
        }
        let unready = Survey { unready: vec!["one".into()], ..Survey::default() };
        assert_eq!(check(&unready, &cluster)[0].0, "ControlPlaneNodesReady");
    }
}
