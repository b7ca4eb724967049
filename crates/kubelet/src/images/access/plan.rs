//! The pure decision whether a pod may use an image that is already on the node.

use apimachinery::wildcard;

use crate::images::credentials::repository;
use crate::images::origins::{Grant, Record, Source};
use crate::images::with_default_tag;

/// The images for which a pod's pull credentials are verified (`imagePullCredentialsVerificationPolicy`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Verification {
    NeverVerify,
    #[default]
    NeverVerifyPreloadedImages,
    /// Repository names as written in pods, or prefixes that end in `/*`.
    NeverVerifyAllowlistedImages(Vec<String>),
    AlwaysVerify,
}

impl Verification {
    /// Parses the policy's name, which is empty for the default, and `preloadedImagesVerificationAllowlist`.
    pub fn parse(policy: &str, allowlist: Vec<String>) -> Result<Verification, String> {
        const LIST: &str = "preloadedImagesVerificationAllowlist";
        let is_pattern = |pattern: &str| match pattern.strip_suffix("/*") {
            Some(begin) => !begin.is_empty() && !begin.contains(['*', ' ']),
            None => with_default_tag(pattern).is_ok() && repository(pattern) == pattern,
        };
        if let Some(bad) = allowlist.iter().find(|pattern| !is_pattern(pattern)) {
            return Err(format!("{LIST} {bad:?}: must be a name without tag and digest, or end in /*"));
        }
        match policy {
            "NeverVerifyAllowlistedImages" => Ok(Verification::NeverVerifyAllowlistedImages(allowlist)),
            _ if !allowlist.is_empty() => {
                Err(format!("{LIST} needs the policy NeverVerifyAllowlistedImages"))
            }
            "NeverVerify" => Ok(Verification::NeverVerify),
            "" | "NeverVerifyPreloadedImages" => Ok(Verification::NeverVerifyPreloadedImages),
            "AlwaysVerify" => Ok(Verification::AlwaysVerify),
            other => Err(format!("imagePullCredentialsVerificationPolicy {other:?}: unknown policy")),
        }
    }

    fn exempts(&self, name: &str, is_preloaded: bool) -> bool {
        match self {
            Verification::NeverVerify => true,
            Verification::NeverVerifyPreloadedImages => is_preloaded,
            Verification::NeverVerifyAllowlistedImages(patterns) => {
                let name = repository(name);
                patterns.iter().any(|pattern| wildcard::covers(pattern, name))
            }
            Verification::AlwaysVerify => false,
        }
    }
}

/// A pod's request for an image, with its credentials.
#[derive(Clone, Copy)]
pub struct ImageRequest<'a> {
    pub name: &'a str,
    /// The pod's credentials for that image name.
    pub grants: &'a [Grant],
    /// Whether one of the pod's containers has used this same image. A restart then depends on neither
    /// registry nor secret.
    pub has_run: bool,
    /// False with the pull policy `Never`.
    pub may_pull: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Use,
    /// Pull the image, so that the registry decides.
    Pull,
    Refuse,
}

impl ImageRequest<'_> {
    /// The same verdict as for a missing image, so that a pod cannot find out which images other pods use.
    pub fn denied(&self) -> Verdict {
        if self.may_pull { Verdict::Pull } else { Verdict::Refuse }
    }
}

pub fn plan(policy: &Verification, record: &Record, is_imported: bool, claim: &ImageRequest<'_>) -> Verdict {
    let may_use = claim.has_run
        || record.open
        || policy.exempts(claim.name, is_imported || record.source != Source::Pulled)
        || claim.grants.iter().any(|grant| record.knows(grant));
    if may_use { Verdict::Use } else { claim.denied() }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Pull, Refuse, Use};
    use super::*;

    #[test]
    fn who_may_use_an_image() {
        let grant = |secret: &str, hash: &str| [Grant { secret: secret.into(), hash: hash.into() }];
        let (same, copied, rotated) = (grant("a", "1"), grant("b", "1"), grant("a", "2"));
        let other = grant("b", "2");
        let private = Record { grants: same.to_vec(), ..Record::default() };
        let public = Record { open: true, ..Record::default() };
        let found = Record { source: Source::Found, ..Record::default() };
        let bare = ImageRequest { name: "r.io/team/app:1", grants: &[], has_run: false, may_pull: true };
        let (usual, always) = (Verification::default(), Verification::AlwaysVerify);
        let listed = |pattern: &str| Verification::NeverVerifyAllowlistedImages(vec![pattern.to_owned()]);
        let table = [
            (usual.clone(), &private, bare, Pull),
            (usual.clone(), &private, ImageRequest { may_pull: false, ..bare }, Refuse),
            (usual.clone(), &private, ImageRequest { grants: &other, ..bare }, Pull),
            (usual.clone(), &private, ImageRequest { grants: &same, may_pull: false, ..bare }, Use),
            (usual.clone(), &private, ImageRequest { grants: &copied, ..bare }, Use),
            (usual.clone(), &private, ImageRequest { grants: &rotated, ..bare }, Use),
            (usual.clone(), &private, ImageRequest { has_run: true, ..bare }, Use),
            (usual.clone(), &public, bare, Use),
            (usual, &found, bare, Use),
            (always.clone(), &public, bare, Use),
            (always, &found, bare, Pull),
            (Verification::NeverVerify, &private, bare, Use),
            (listed("r.io/team/app"), &found, bare, Use),
            (listed("r.io/*"), &found, bare, Use),
            (listed("r.io/team"), &found, bare, Pull),
            (listed("r.io/te/*"), &found, bare, Pull),
        ];
        for (row, (policy, record, claim, expect)) in table.into_iter().enumerate() {
            assert_eq!(plan(&policy, record, false, &claim), expect, "row {row}");
        }
    }
}
