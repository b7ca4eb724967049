//! Warns about overlapping file paths within one volume.

use std::rc::Rc;

use apimachinery::field::cut;
use tree::Value;

use crate::check::{items, present, text};
use crate::strategy::MAX_WARNINGS;

/// A path and its source, which is empty if all paths have the same source.
struct Target<'a> {
    path: &'a str,
    source: Rc<str>,
}

impl<'a> Target<'a> {
    fn new(path: &'a str, source: impl Into<Rc<str>>) -> Target<'a> {
        Target { path: path.trim_end_matches('/'), source: source.into() }
    }

    /// The `items` of a ConfigMap, a Secret or the downward API.
    fn all(of: &'a Value, source: &str) -> Vec<Target<'a>> {
        let source: Rc<str> = source.into();
        items(of, "items").iter().map(|item| Target::new(text(item, "path"), source.clone())).collect()
    }

    fn shown(&self) -> String {
        match &*self.source {
            "" => format!("\"{}\"", self.path),
            source => format!("\"{}\" ({source})", self.path),
        }
    }

    /// Whether this path equals the other or is under it.
    fn is_within(&self, other: &Target<'_>) -> bool {
        self.path.strip_prefix(other.path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

/// The indices of up to `most` overlapping pairs, in list order, each with the later index first.
fn overlapping(targets: &[Target<'_>], most: usize) -> Vec<(usize, usize)> {
    // In this order, the paths under a path directly follow it.
    let mut sorted: Vec<usize> = (0..targets.len()).filter(|at| !targets[*at].path.is_empty()).collect();
    sorted.sort_by(|a, b| targets[*a].path.split('/').cmp(targets[*b].path.split('/')));
    let pairs = sorted.iter().enumerate().flat_map(|(place, &above)| {
        let below = sorted[place + 1..].iter().take_while(move |at| targets[**at].is_within(&targets[above]));
        below.map(move |&at| (at.max(above), at.min(above)))
    });
    let mut pairs: Vec<(usize, usize)> = pairs.take(most).collect();
    pairs.sort_unstable();
    pairs
}

/// A warning for every pair.
pub fn overlapping_paths(volumes: &[Value]) -> Vec<String> {
    let mut warnings = Vec::new();
    for volume in volumes {
        let name = text(volume, "name");
        let mut pairs = |what: &str, targets: Vec<Target<'_>>| {
            for (later, earlier) in overlapping(&targets, MAX_WARNINGS.saturating_sub(warnings.len())) {
                let [later, earlier] = [later, earlier].map(|at| targets[at].shown());
                warnings.push(cut(&format_args!(
                    "volume \"{name}\" ({what}): overlapping paths: {later} with {earlier}"
                )));
            }
        };
        if let Some(source) = present(volume, "configMap") {
            pairs(&format!("ConfigMap \"{}\"", text(source, "name")), Target::all(source, ""));
        }
        if let Some(source) = present(volume, "secret") {
            pairs(&format!("Secret \"{}\"", text(source, "secretName")), Target::all(source, ""));
        }
        if let Some(source) = present(volume, "downwardAPI") {
            pairs("DownwardAPI", Target::all(source, ""));
        }
        if let Some(projected) = present(volume, "projected") {
            let sources = items(projected, "sources");
            pairs("Projected", sources.iter().flat_map(projected_targets).collect());
            let empty =
                |source: &&Value| source.as_object().is_none_or(|source| source.values().all(Value::is_null));
            for _ in sources.iter().filter(empty) {
                warnings.push(format!("volume \"{name}\" (Projected) has no sources provided"));
            }
        }
    }
    warnings
}

fn projected_targets(source: &Value) -> Vec<Target<'_>> {
    for (kind, what) in [("configMap", "ConfigMap"), ("secret", "Secret")] {
        if let Some(source) = present(source, kind).filter(|source| !items(source, "items").is_empty()) {
            return Target::all(source, &format!("{what} \"{}\"", text(source, "name")));
        }
    }
    if let Some(source) = present(source, "downwardAPI").filter(|source| !items(source, "items").is_empty()) {
        return Target::all(source, "DownwardAPI");
    }
    if let Some(token) = present(source, "serviceAccountToken") {
        return vec![Target::new(text(token, "path"), "ServiceAccountToken")];
    }
    if let Some(bundle) = present(source, "clusterTrustBundle") {
        let name = present(bundle, "name").or_else(|| present(bundle, "signerName"));
        let what = format!("ClusterTrustBundle \"{}\"", name.and_then(Value::as_str).unwrap_or_default());
        return vec![Target::new(text(bundle, "path"), what)];
    }
    let Some(certificate) = present(source, "podCertificate") else { return Vec::new() };
    [("certificateChainPath", "chain"), ("keyPath", "key"), ("credentialBundlePath", "credential bundle")]
        .into_iter()
        .filter(|(field, _)| !text(certificate, field).is_empty())
        .map(|(field, what)| Target::new(text(certificate, field), format!("PodCertificate {what}")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    #[test]
    fn overlaps() {
        let check = |volume: Value, expect: &[&str]| assert_eq!(overlapping_paths(&[volume]), expect);
        let map = |paths: &[&str]| {
            let items: tree::List = paths.iter().map(|path| json!({"key": "k", "path": path})).collect();
            json!({"name": "v", "configMap": {"name": "m", "items": items}})
        };
        check(map(&["a", "b/c", "b/d", "bc"]), &[]);
        check(map(&["a/b", "a"]), &["volume \"v\" (ConfigMap \"m\"): overlapping paths: \"a\" with \"a/b\""]);
        // As a string, `-` sorts before `/`, and so between the two paths.
        check(
            map(&["a", "a-b", "a/b"]),
            &["volume \"v\" (ConfigMap \"m\"): overlapping paths: \"a/b\" with \"a\""],
        );
        assert_eq!(overlapping_paths(&[map(&["a"; 100])]).len(), MAX_WARNINGS);
        check(map(&["a/", "a"]), &["volume \"v\" (ConfigMap \"m\"): overlapping paths: \"a\" with \"a\""]);
        check(
            json!({"name": "v", "projected": {"sources": [
            {"secret": {"name": "s", "items": [{"key": "k", "path": "a/b"}]}}, {"serviceAccountToken": {"path": "a"}}, {}]}}),
            &[
                "volume \"v\" (Projected): overlapping paths: \"a\" (ServiceAccountToken) with \"a/b\" (Secret \"s\")",
                "volume \"v\" (Projected) has no sources provided",
            ],
        );
    }
}
