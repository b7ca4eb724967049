//! Asks every member how far it is: for `corten status`, and before a promotion or a removal.

use anyhow::{Result, anyhow};
use etcd::Member;
use etcd::raft::{ClientTls, DiskFault, PeerReport, probe};
use machine::configs::membership::MemberConfig;
use ordered::StableSort;
use serde::Serialize;
use settings::Directory;
use settings::problems::Problem;

use super::peer_tls;

pub const NO_MAJORITY_REMEDY: &str = "start the other servers; if all have new addresses, run corten restart \
    --server ADDRESS with one of them; if they are lost for good, see corten recover --help";

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Server {
    #[serde(skip)]
    pub id: u64,
    /// Its node's name; its address until it has started once.
    pub name: String,
    pub peer_url: String,
    pub voter: bool,
    pub leader: bool,
    pub witness: bool,
    /// How many log entries it is behind the most advanced member; `None` if it does not respond.
    pub lag: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_fault: Option<DiskFault>,
}

impl Server {
    /// Whether it responds, and can write its log.
    pub fn is_working(&self) -> bool {
        self.lag.is_some() && self.disk_fault.is_none()
    }
}

fn describe(fault: DiskFault) -> &'static str {
    match fault {
        DiskFault::Full => "full",
        DiskFault::Stalled => "stalled",
    }
}

impl std::fmt::Display for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let role = match self {
            Server { leader: true, .. } => "leader",
            Server { voter: true, .. } => "voter",
            _ => "learner",
        };
        let lag = self.lag.map_or("does not respond".to_owned(), |lag| format!("{lag} entries behind"));
        let witness = if self.witness { ", witness" } else { "" };
        write!(f, "{} ({}): {role}{witness}, {lag}", self.name, host(&self.peer_url))?;
        self.disk_fault.map_or(Ok(()), |fault| write!(f, ", its disk is {}", describe(fault)))
    }
}

pub async fn survey(members: &[Member], tls: &ClientTls) -> Vec<Server> {
    let ask = async |member: &Member| probe(member.peer_urls.first()?, Some(tls)).await.ok();
    combine(members, &futures::future::join_all(members.iter().map(ask)).await)
}

/// The members that this machine's running member knows; empty if the store is not replicated.
pub async fn of_local_member(directory: &Directory, config: Option<&MemberConfig>) -> Result<Vec<Server>> {
    let Some(config) = config else { return Ok(Vec::new()) };
    let (tls, url) = (peer_tls::client_of_running_member(directory)?, &config.peer_url);
    let mut own =
        probe(url, Some(&tls)).await.map_err(|error| anyhow!("asking the store at {url}: {error}"))?;
    // The list has its old URL until a majority has recorded the new one.
    for member in own.members.iter_mut().filter(|member| member.id == own.member_id) {
        member.peer_urls = vec![url.clone()];
    }
    Ok(survey(&own.members, &tls).await)
}

/// `reports` are in the order of `members`.
fn combine(members: &[Member], reports: &[Option<PeerReport>]) -> Vec<Server> {
    // Another member may have taken over the address.
    let reports: Vec<Option<&PeerReport>> = members
        .iter()
        .zip(reports)
        .map(|(member, report)| report.as_ref().filter(|report| report.member_id == member.id))
        .collect();
    let newest = reports.iter().flatten().map(|report| report.applied_index).max().unwrap_or(0);
    let server = |(member, report): (&Member, Option<&PeerReport>)| {
        let peer_url = member.peer_urls.first().cloned().unwrap_or_default();
        Server {
            id: member.id,
            name: if member.is_started() { member.name.clone() } else { host(&peer_url).to_owned() },
            voter: !member.is_learner,
            leader: report.is_some_and(|report| report.leader == member.id && report.disk_fault.is_none()),
            witness: member.is_started() && member.client_urls.is_empty(),
            lag: report.map(|report| newest - report.applied_index),
            disk_fault: report.and_then(|report| report.disk_fault),
            peer_url,
        }
    };
    let mut servers: Vec<Server> = members.iter().zip(reports).map(server).collect();
    servers.stable_sort_by(|one, other| one.name.cmp(&other.name));
    servers
}

fn host(url: &str) -> &str {
    let authority = url.trim_start_matches("https://");
    authority.rsplit_once(':').map_or(authority, |(host, _)| host)
}

/// How many more voters can fail before the cluster stops; negative if it has no majority.
pub fn spare_voters<'a>(servers: impl IntoIterator<Item = &'a Server>) -> i64 {
    let voters = servers.into_iter().filter(|server| server.voter);
    let (all, alive) =
        voters.fold((0, 0), |(all, alive), server| (all + 1, alive + i64::from(server.is_working())));
    alive - (all / 2 + 1)
}

/// What is wrong with this set of servers, if anything.
pub fn problem(servers: &[Server]) -> Option<Problem> {
    let down = Vec::from_iter(servers.iter().filter(|it| it.lag.is_none()).map(|it| it.name.as_str()));
    let disk = |it: &Server| Some(format!("the disk of {} is {}", it.name, describe(it.disk_fault?)));
    let silent = (!down.is_empty()).then(|| format!("no response from {}", down.join(", ")));
    let causes = Vec::from_iter(servers.iter().filter_map(disk).chain(silent)).join("; ");
    let spare = spare_voters(servers);
    let disk_remedy = servers.iter().find_map(|server| server.disk_fault).map(|fault| match fault {
        DiskFault::Full => "free space on that disk; the server then catches up by itself",
        DiskFault::Stalled => "see that machine's kernel log; the server catches up when its disk responds",
    });
    let no_failover = if spare == 0 { "; one more failure stops the cluster" } else { "" };
    match servers.len() {
        0 | 1 => None,
        _ if spare < 0 => Some(Problem::error(
            "servers",
            format!("the cluster has no majority, so nothing can change; {causes}"),
            disk_remedy.unwrap_or(NO_MAJORITY_REMEDY),
        )),
        _ if !causes.is_empty() => Some(Problem::warning(
            "servers",
            format!("{causes}{no_failover}"),
            disk_remedy.unwrap_or("start it, or take it out with corten node remove NAME"),
        )),
        2 => Some(Problem::warning(
            "servers",
            "two servers give no failover",
            "join a third, or a witness: corten token create --control-plane",
        )),
        _ => None,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// One server per letter: `V` a voter, `F` one with a full disk, `L` a learner, `S` a learner that lags;
    /// lower case if it is down.
    pub fn servers(letters: &str) -> Vec<Server> {
        let server = |(id, letter): (u64, char)| Server {
            id,
            name: format!("s{id}"),
            peer_url: String::new(),
            voter: "VvF".contains(letter),
            disk_fault: (letter == 'F').then_some(DiskFault::Full),
            leader: id == 1,
            witness: false,
            lag: letter.is_uppercase().then_some(if letter == 'S' { 1_000_000 } else { 0 }),
        };
        (1..).zip(letters.chars()).map(server).collect()
    }

    #[test]
    fn only_voters_that_respond_count() {
        for (letters, expected) in
            [("V", 0), ("VL", 0), ("VV", 0), ("VVV", 1), ("VVv", 0), ("VvvL", -1), ("VVVVV", 2)]
        {
            assert_eq!(spare_voters(&servers(letters)), expected, "{letters}");
        }
    }

    #[test]
    fn a_cluster_without_failover_says_so() {
        for (letters, expected) in [
            ("V", ""),
            ("VVV", ""),
            ("VL", "two servers give no failover"),
            ("VVv", "no response from s3; one more failure stops the cluster"),
            ("VFV", "the disk of s2 is full; one more failure stops the cluster"),
            (
                "VFv",
                "the cluster has no majority, so nothing can change; the disk of s2 is full; no response from s3",
            ),
            ("VVVVv", "no response from s5"),
            ("Vvv", "the cluster has no majority, so nothing can change; no response from s2, s3"),
        ] {
            assert_eq!(
                problem(&servers(letters)).map(|problem| problem.message).unwrap_or_default(),
                expected
            );
        }
    }

    #[test]
    fn a_response_from_another_member_does_not_count() {
        let member = |id: u64, name: &str| Member {
            id,
            name: name.into(),
            peer_urls: vec![format!("https://10.0.0.{id}:2380")],
            ..Member::default()
        };
        let report = |member_id, applied_index| {
            Some(PeerReport {
                cluster_id: 1,
                members: vec![],
                member_id,
                leader: 1,
                applied_index,
                disk_fault: None,
            })
        };
        let found = combine(
            &[member(1, "a"), member(2, "b"), member(3, "")],
            &[report(1, 9), report(2, 7), report(8, 99)],
        );
        let summary: Vec<_> =
            found.iter().map(|server| (server.name.as_str(), server.leader, server.lag)).collect();
        assert_eq!(summary, [("10.0.0.3", false, None), ("a", true, Some(0)), ("b", false, Some(2))]);
    }
}
