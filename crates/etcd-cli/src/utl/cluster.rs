//! The membership of the cluster that a snapshot is restored into. Each member is restored separately and
//! must compute the same IDs, so they are derived from the members' URLs and the token, as in upstream.

use std::collections::{BTreeMap, BTreeSet};

use etcd::{Member, validate_member_url};
use ordered::{CollectOrdered, StableSort};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Cluster {
    pub id: u64,
    /// Sorted by ID.
    pub members: Vec<Member>,
}

/// Parses `--initial-cluster`, and checks that it has `name` with the URLs `advertised`.
///
/// # Errors
/// Upstream's message for the invalid flag.
pub(super) fn parse(initial: &str, token: &str, name: &str, advertised: &str) -> Result<Cluster, String> {
    let advertised = advertised.split(',').map(validate_member_url).collect::<Result<BTreeSet<_>, _>>()?;
    let mut members: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for pair in initial.split(',').filter(|pair| !pair.is_empty()) {
        let (name, at) = pair.split_once('=').unwrap_or((pair, ""));
        members.entry(name).or_default().push(validate_member_url(at)?);
    }
    let Some(urls) = members.get(name) else {
        return Err(format!("couldn't find local name {name:?} in the initial cluster configuration"));
    };
    let urls: BTreeSet<_> = urls.iter().cloned().collect_set();
    let list = |urls: &mut dyn Iterator<Item = &String>| {
        urls.map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",")
    };
    let plain = advertised.iter().cloned().collect::<Vec<_>>().join(",");
    if urls.difference(&advertised).next().is_some() {
        let missing = list(&mut urls.difference(&advertised));
        return Err(format!(
            "--initial-cluster has {missing} but missing from --initial-advertise-peer-urls={plain}"
        ));
    }
    if advertised.difference(&urls).next().is_some() {
        let (missing, all) =
            (advertised.difference(&urls).cloned().collect::<Vec<_>>(), list(&mut advertised.iter()));
        return Err(format!(
            "--initial-advertise-peer-urls has {} but missing from --initial-cluster={all}",
            missing.join(",")
        ));
    }
    let mut seen = BTreeSet::new();
    if !members.values().flatten().all(|url| seen.insert(url)) {
        return Err(format!("initial cluster {initial} has duplicate url"));
    }
    let mut members: Vec<_> = members.into_iter().map(|(name, urls)| member(name, urls, token)).collect();
    members.stable_sort_by_key(|member| member.id);
    let ids: Vec<u8> = members.iter().flat_map(|member| member.id.to_be_bytes()).collect();
    Ok(Cluster { id: id(&ids), members })
}

fn member(name: &str, mut urls: Vec<String>, token: &str) -> Member {
    urls.sort();
    let id = id([urls.concat().as_str(), token].concat().as_bytes());
    Member { id, name: name.into(), peer_urls: urls, ..Member::default() }
}

/// The first eight bytes of the SHA-1, which has no security role here.
fn id(of: &[u8]) -> u64 {
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, of);
    hash.as_ref().first_chunk().copied().map(u64::from_be_bytes).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ids that upstream's etcd gives for the same flags.
    #[test]
    fn ids_are_upstreams() {
        let initial = "default=http://127.0.0.1:41791";
        let cluster = parse(initial, "etcd-cluster", "default", "http://127.0.0.1:41791").expect("sound");
        assert_eq!(cluster.members[0].id, 12_484_759_374_333_307_994);
        assert_eq!(cluster.id, 819_155_139_047_312_517);
    }

    #[test]
    fn faults() {
        let check = |initial: &str, name: &str, advertised: &str, expected: &str| {
            let error = parse(initial, "", name, advertised).expect_err(expected);
            assert_eq!(error, expected);
        };
        let (one, two) = ("http://h:1", "http://h:2");
        check(
            "a=http://h:1",
            "b",
            one,
            "couldn't find local name \"b\" in the initial cluster configuration",
        );
        check(
            "a=http://h:1,a=http://h:2",
            "a",
            one,
            "--initial-cluster has a=http://h:2 but missing from --initial-advertise-peer-urls=http://h:1",
        );
        check(
            "a=http://h:1",
            "a",
            "http://h:1,http://h:2",
            "--initial-advertise-peer-urls has http://h:2 but missing from --initial-cluster=a=http://h:1,a=http://h:2",
        );
        check(
            "a=http://h:2,b=http://h:2",
            "a",
            two,
            "initial cluster a=http://h:2,b=http://h:2 has duplicate url",
        );
        check("a=ftp://h:1", "a", one, "URL scheme must be http, https, unix, or unixs: ftp://h:1");
        check("a=http://h", "a", one, "URL address does not have the form \"host:port\": http://h");
        check("a=http://h:1/x", "a", one, "URL must not contain a path: http://h:1/x");
    }
}
