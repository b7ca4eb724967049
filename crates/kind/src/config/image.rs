//! Node images. Corten's nodes have none, so only the Kubernetes version in the tag counts.

use apimachinery::version::Release;

use super::field::{Field, Report};

/// The variable that turns an image of another version from an error into a warning.
pub const IGNORE_IMAGE: &str = "CORTEN_KIND_IGNORE_IMAGE";

/// Returns the version to emulate. One that Corten cannot serve is an error, since a job of a version matrix would pass
/// without having tested its version.
pub fn check(field: &Field, is_ignored: bool, report: &mut Report) -> Option<Release> {
    let image = Some(field.text(report)).filter(|image| !image.is_empty())?;
    let (release, oldest, newest) = (release_of(&image), Release::OLDEST, Release::BINARY);
    let served = release.filter(|release| (oldest..=newest).contains(release));
    if is_ignored || served.is_some() {
        let version = served.unwrap_or(newest);
        report
            .warnings
            .push(format!("the image {image} is not used: the nodes run Corten, as Kubernetes {version}"));
        return served.filter(|served| *served != newest);
    }
    let found = release.map_or("names no Kubernetes version".to_owned(), |it| format!("is Kubernetes {it}"));
    let remedy = format!("remove it, name an image of those, or set {IGNORE_IMAGE}=1");
    report.error(field, format!("{image} {found}, and Corten serves {oldest} and {newest}; {remedy}"));
    None
}

/// `1.36` for `kindest/node:v1.36.1@sha256:...`.
fn release_of(image: &str) -> Option<Release> {
    let tag = image.split('@').next()?.rsplit('/').next()?.split_once(':')?.1;
    Release::parse(tag.split(['-', '_']).next()?)
}
