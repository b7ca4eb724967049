//! Decides which certificates must be reissued: a pure function of the existing certificate, the desired one
//! and the time.

use std::net::IpAddr;

use jiff::Timestamp;
use x509_parser::extensions::SubjectAlternativeName;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::issue::{BACKDATE_SECONDS, Subject};

/// The start of 2026. A clock that shows an earlier time is certainly wrong.
const EARLIEST_PLAUSIBLE_TIME: i64 = 1_767_225_600;

/// Why a certificate must be reissued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewalReason {
    Missing,
    /// The file is not a certificate, or the current CA has not signed it.
    Unusable,
    /// Less than a third of its lifetime is left.
    Old,
    /// It is not valid yet: the clock has been set back.
    Early,
    /// Its lifetime is longer than the configured one.
    Long,
    /// Its DNS names or IP addresses differ from the desired ones.
    Names,
}

/// The fields of a certificate that renewal depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    pub not_before: i64,
    pub not_after: i64,
    pub names: Vec<String>,
    pub addresses: Vec<IpAddr>,
}

/// Parses the first certificate in `pem`.
pub fn parse_certificate(pem: &str) -> Option<CertificateInfo> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).ok()?;
    let (_, certificate) = X509Certificate::from_der(&pem.contents).ok()?;
    Some(CertificateInfo::of(&certificate))
}

impl CertificateInfo {
    pub(crate) fn of(certificate: &X509Certificate<'_>) -> CertificateInfo {
        let alternatives = certificate.subject_alternative_name().ok().flatten();
        let (names, addresses) = alternatives.map(|all| named(all.value)).unwrap_or_default();
        CertificateInfo {
            not_before: certificate.validity().not_before.timestamp(),
            not_after: certificate.validity().not_after.timestamp(),
            names,
            addresses,
        }
    }
}

fn named(all: &SubjectAlternativeName<'_>) -> (Vec<String>, Vec<IpAddr>) {
    let (mut names, mut addresses) = (Vec::new(), Vec::new());
    for name in &all.general_names {
        match name {
            GeneralName::DNSName(dns) => names.push((*dns).to_owned()),
            GeneralName::IPAddress(bytes) => addresses.extend(address(bytes)),
            _ => {}
        }
    }
    (names, addresses)
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

/// Whether a certificate must be issued, and why. `pem` is the file's content if it exists, `signed` is
/// whether the current CA has signed it, and `validity` is the lifetime of a new one in seconds.
pub fn renewal_reason(
    pem: Option<&str>,
    signed: bool,
    subject: &Subject,
    validity: i64,
    now: Timestamp,
) -> Option<RenewalReason> {
    let Some(pem) = pem else { return Some(RenewalReason::Missing) };
    let Some(facts) = parse_certificate(pem) else { return Some(RenewalReason::Unusable) };
    if !signed {
        return Some(RenewalReason::Unusable);
    }
    if expires_soon(&facts, now) {
        return Some(RenewalReason::Old);
    }
    if is_not_yet_valid(&facts, now) {
        return Some(RenewalReason::Early);
    }
    if life(&facts) > validity {
        return Some(RenewalReason::Long);
    }
    let named = same(&subject.names, &facts.names) && same(&subject.addresses, &facts.addresses);
    (!named).then_some(RenewalReason::Names)
}

fn same<T: PartialEq>(some: &[T], others: &[T]) -> bool {
    some.iter().all(|one| others.contains(one)) && others.iter().all(|other| some.contains(other))
}

/// Whether less than a third of the certificate's lifetime is left.
pub fn expires_soon(facts: &CertificateInfo, now: Timestamp) -> bool {
    facts.not_after - now.as_second() < life(facts) / 3
}

/// Whether the certificate is not valid yet, by a plausible clock. Reissuing on a machine that boots in 1970
/// would produce certificates that are expired once its clock is set.
pub fn is_not_yet_valid(facts: &CertificateInfo, now: Timestamp) -> bool {
    (EARLIEST_PLAUSIBLE_TIME..facts.not_before).contains(&now.as_second())
}

/// The certificate's lifetime in seconds, without the backdating.
fn life(facts: &CertificateInfo) -> i64 {
    (facts.not_after - facts.not_before - BACKDATE_SECONDS).max(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::issue::{CA_DAYS, CertificateAuthority, LEAF_DAYS};

    const YEAR: i64 = LEAF_DAYS * 86_400;

    fn at(days: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + days * 86_400).unwrap()
    }

    #[test]
    fn renewal_comes_when_a_third_is_left() {
        let authority = CertificateAuthority::new("kubernetes", None, at(0)).unwrap();
        let subject =
            Subject::server("kube-apiserver", vec!["kubernetes".into()], vec!["10.96.0.1".parse().unwrap()]);
        let pair = authority.sign(&subject, at(0)).unwrap();
        let check = |day: i64, expect: Option<RenewalReason>| {
            let got = renewal_reason(Some(&pair.certificate), true, &subject, YEAR, at(day));
            assert_eq!(got, expect, "day {day}");
        };
        check(0, None);
        check(LEAF_DAYS * 2 / 3 - 1, None);
        check(LEAF_DAYS * 2 / 3 + 1, Some(RenewalReason::Old));
        check(LEAF_DAYS + 1, Some(RenewalReason::Old));
        let facts = parse_certificate(&authority.pair.certificate).unwrap();
        assert!(!expires_soon(&facts, at(CA_DAYS * 2 / 3 - 1)));
        assert!(expires_soon(&facts, at(CA_DAYS * 2 / 3 + 1)));
    }

    #[test]
    fn renewal_comes_when_the_clock_was_ahead() {
        let authority = CertificateAuthority::new("kubernetes", None, at(0)).unwrap();
        let subject = Subject::client("a", &[]);
        let pair = authority.sign(&subject, at(0)).unwrap();
        let on = |day| renewal_reason(Some(&pair.certificate), true, &subject, YEAR, at(day));
        assert_eq!(
            (on(0), on(-1), on(-LEAF_DAYS)),
            (None, Some(RenewalReason::Early), Some(RenewalReason::Early))
        );
        assert_eq!(
            renewal_reason(Some(&pair.certificate), true, &subject, YEAR, Timestamp::UNIX_EPOCH),
            None
        );
        assert!(is_not_yet_valid(&parse_certificate(&authority.pair.certificate).unwrap(), at(-1)));
    }

    #[test]
    fn nothing_begins_before_1970() {
        let authority = CertificateAuthority::new("kubernetes", None, Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(parse_certificate(&authority.pair.certificate).unwrap().not_before, 0);
    }

    #[test]
    fn other_reasons() {
        let authority = CertificateAuthority::new("kubernetes", None, at(0)).unwrap();
        let mut subject = Subject::server("kube-apiserver", vec!["kubernetes".into()], vec![]);
        let pair = authority.sign(&subject, at(0)).unwrap();
        let pem = Some(pair.certificate.as_str());
        assert_eq!(renewal_reason(None, false, &subject, YEAR, at(0)), Some(RenewalReason::Missing));
        assert_eq!(renewal_reason(Some("junk"), true, &subject, YEAR, at(0)), Some(RenewalReason::Unusable));
        assert_eq!(renewal_reason(pem, false, &subject, YEAR, at(0)), Some(RenewalReason::Unusable));
        assert_eq!(renewal_reason(pem, true, &subject, YEAR - 1, at(0)), Some(RenewalReason::Long));
        subject.addresses.push("192.0.2.7".parse().unwrap());
        assert_eq!(renewal_reason(pem, true, &subject, YEAR, at(0)), Some(RenewalReason::Names));
        let without_names = Subject::server("kube-apiserver", vec![], vec![]);
        assert_eq!(renewal_reason(pem, true, &without_names, YEAR, at(0)), Some(RenewalReason::Names));
        // A certificate that is valid for only seconds is also renewed in time, despite the backdating.
        let brief = authority.sign_for(&Subject::client("a", &[]), at(0), 30).unwrap();
        let after = |seconds| {
            let now = Timestamp::from_second(at(0).as_second() + seconds).unwrap();
            renewal_reason(Some(&brief.certificate), true, &Subject::client("a", &[]), 30, now)
        };
        assert_eq!((after(0), after(20), after(21)), (None, None, Some(RenewalReason::Old)));
    }

    #[test]
    fn a_renewed_authority_still_vouches_for_what_it_signed() {
        let first = CertificateAuthority::new("kubernetes", None, at(0)).unwrap();
        let leaf = first.sign(&Subject::client("admin", &["system:masters"]), at(0)).unwrap();
        let renewed = CertificateAuthority::new("kubernetes", Some(&first.pair.key), at(3000)).unwrap();
        assert_ne!(first.pair.certificate, renewed.pair.certificate);
        assert!(crate::store::signed_by(&leaf.certificate, &renewed.pair.certificate));
        let other = CertificateAuthority::new("kubernetes", None, at(0)).unwrap();
        assert!(!crate::store::signed_by(&leaf.certificate, &other.pair.certificate));
    }
}
