//! Warns of a CA that Corten cannot renew: an intermediate one, whose issuer's key it does not have.

use jiff::Timestamp;
use pki::plan::{expires_soon, parse_certificate};
use settings::Directory;
use settings::problems::{Problem, Problems};

const SUBJECT: &str = "CA certificate";

/// `ca` is the content of `ca.crt`, after any renewal.
pub fn report(directory: &Directory, ca: &str, now: Timestamp) {
    let problems = Problems::of(directory);
    problem(directory, ca, now).map_or_else(|| problems.clear(SUBJECT), |problem| problems.report(&problem));
}

fn problem(directory: &Directory, ca: &str, now: Timestamp) -> Option<Problem> {
    let facts = parse_certificate(ca).filter(|facts| expires_soon(facts, now))?;
    let end = Timestamp::from_second(facts.not_after).ok()?;
    let remedy = format!(
        "have its issuer sign the same key again, put that into {} on every server, and run corten certificate rotate; or \
         replace it with corten certificate rotate --ca",
        directory.authority().display()
    );
    let message = |verb| {
        format!("it {verb} on {}, and is an intermediate CA, which cannot renew itself", end.strftime("%F"))
    };
    Some(match now > end {
        true => Problem::error(SUBJECT, message("expired"), remedy),
        false => Problem::warning(SUBJECT, message("expires"), remedy),
    })
}

#[cfg(test)]
mod tests {
    use pki::issue::CertificateAuthority;
    use settings::problems::Severity;

    use super::*;

    #[test]
    fn the_last_third_of_an_intermediate_is_a_warning() {
        let at = |year: u32| format!("{year}-01-01T00:00:00Z").parse().unwrap();
        let root = CertificateAuthority::new("root", None, at(2027)).unwrap();
        let (directory, (_, ca)) =
            (Directory { root: "/d".into() }, root.successor("team", at(2027)).unwrap());
        let severities =
            [2033, 2034, 2038].map(|year| problem(&directory, &ca, at(year)).map(|it| it.severity));
        assert_eq!(severities, [None, Some(Severity::Warning), Some(Severity::Error)]);
    }
}
