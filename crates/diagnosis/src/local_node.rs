//! Why the node on this machine is cut off from its cluster. The API cannot tell, so the caller observes the machine.

use std::net::IpAddr;

use jiff::Timestamp;

use crate::report::{Cause, ObjectRef, Problem, Report};
use crate::resource::NODES;

const HERE: &str = "this machine";
const NEW_TOKEN: &str = "`corten token create` on a server prints the URL and a token";

/// What a machine knows of its own node.
#[derive(Clone, Debug, Default)]
pub struct LocalNode {
    pub name: String,
    /// ` --data-dir D`, quoted for a shell; empty for the default.
    pub data_dir_flag: String,
    pub is_running: bool,
    /// The error with which Corten last exited.
    pub exit_error: Option<String>,
    /// The node IP, if the machine no longer has it.
    pub lost_ip: Option<IpAddr>,
    /// When the node's client certificate expires.
    pub certificate_end: Option<Timestamp>,
    /// A worker's requests for its own Node, the server in use first.
    pub servers: Vec<ServerResponse>,
    pub now: Timestamp,
}

#[derive(Clone, Debug)]
pub struct ServerResponse {
    pub url: String,
    /// The HTTP status, or the error with its causes.
    pub result: Result<u16, String>,
}

impl LocalNode {
    /// Whether a server has accepted the node's request.
    fn is_connected(&self) -> bool {
        self.servers.iter().any(|server| server.result == Ok(200))
    }

    pub fn diagnose(&self) -> Report {
        let problems = [self.stopped(), self.moved(), self.cut_off()].into_iter().flatten().collect();
        let mut report = Report { problems, ..Report::default() };
        report.make_printable();
        report
    }

    fn problem(&self, cause: Cause, summary: impl Into<String>) -> Problem {
        Problem::new(cause, ObjectRef::new(&NODES, "", &self.name), "is this machine", summary)
    }

    /// `FLAG` in the template stands for the data directory's.
    fn corten(&self, problem: Problem, template: &str) -> Problem {
        problem.host_command(HERE, &template.replace(" FLAG", &self.data_dir_flag), &[])
    }

    fn join_again(&self, problem: Problem, fix: &str) -> Problem {
        let problem = problem.fix(format!("{fix}; {NEW_TOKEN}"));
        self.corten(problem, "corten down FLAG && corten join URL --token TOKEN --detach FLAG")
    }

    fn stopped(&self) -> Option<Problem> {
        let problem = self.problem(Cause::NodeNotReady, "Corten is not running on this machine");
        let problem = match &self.exit_error {
            _ if self.is_running => return None,
            Some(error) => problem.detail(error).fix("correct the error with which it exited, and start it"),
            None => problem.fix("start it"),
        };
        Some(self.corten(problem, "corten restart FLAG"))
    }

    fn moved(&self) -> Option<Problem> {
        let summary = format!("the machine no longer has its node IP {}", self.lost_ip?);
        let fix = "give it that address back, or move the node to another of its addresses";
        let problem = self.problem(Cause::NodeNotReady, summary).fix(fix);
        Some(self.corten(problem, "corten restart --node-ip ADDRESS FLAG"))
    }

    fn cut_off(&self) -> Option<Problem> {
        if self.is_connected() {
            return None;
        }
        // A server that responds knows more than one that is down.
        let main = self.servers.iter().min_by_key(|server| match &server.result {
            Ok(_) => 0,
            Err(error) if error.contains("certificate") => 1,
            Err(_) => 2,
        })?;
        let mut problem = match (self.certificate_end.filter(|end| *end < self.now), &main.result) {
            // A node renews an expired certificate by itself, once it runs and reaches a server.
            (Some(_), Ok(401 | 403)) if !self.is_running => return None,
            (Some(end), Ok(401 | 403)) => {
                let problem =
                    self.problem(Cause::NodeRejected, format!("the node's certificate expired at {end}"));
                let problem = problem.detail(format!("the clock here says {}", self.clock()));
                self.join_again(
                    problem,
                    "if that is right, and the node has not renewed it within a minute, join it again",
                )
            }
            (_, Ok(status)) => self.refused(&main.url, *status),
            (_, Err(error)) if error.contains("invalid peer certificate") => self.untrusted(&main.url, error),
            (_, Err(error)) if error.contains("fatal alert") => self.refused(&main.url, 401),
            (_, Err(error)) => self.unreachable(&main.url, error),
        };
        for ServerResponse { url, result } in &self.servers {
            let result = result.as_ref().map_or_else(String::clone, |status| format!("status {status}"));
            problem = problem.detail(format!("{url}: {result}"));
        }
        Some(problem)
    }

    fn clock(&self) -> String {
        self.now.strftime("%Y-%m-%d %H:%M UTC").to_string()
    }

    fn refused(&self, url: &str, status: u16) -> Problem {
        match status {
            404 => {
                let problem = self.problem(Cause::NodeRejected, "the cluster has no Node for this machine");
                self.corten(problem.fix("restart it, so that it registers"), "corten restart FLAG")
            }
            401 | 403 => {
                let problem =
                    self.problem(Cause::NodeRejected, format!("{url} refuses the node's certificate"));
                let problem =
                    problem.detail("the node was removed from the cluster, or the server's clock is wrong");
                self.join_again(problem, "join the node again")
            }
            _ => self
                .problem(Cause::ServerUnreachable, format!("the server {url} cannot serve the node"))
                .fix("see what the server reports")
                .host_command("that server", "corten status", &[]),
        }
    }

    fn untrusted(&self, url: &str, error: &str) -> Problem {
        let error = error.to_lowercase().replace(' ', "");
        if error.contains("expired") || error.contains("notvalidyet") {
            let summary = format!("the certificate of {url} is not valid at {}, the time here", self.clock());
            return self
                .problem(Cause::ServerUntrusted, summary)
                .fix("set this machine's clock; if it is right, set the server's, and restart Corten there")
                .host_command(HERE, "timedatectl set-ntp true", &[]);
        }
        let problem = self
            .problem(Cause::ServerUntrusted, format!("{url} is not a server of the cluster that this node joined"))
            .detail("its certificate is from another CA: the cluster was created anew, or restored with an earlier CA, or another machine has the address")
            .detail("if it is a new cluster, the join refuses: restore the old one, or delete this node and its volumes with corten down --purge")
            .fix(format!("join again, which keeps this node's volumes; {NEW_TOKEN}"));
        self.corten(problem, "corten stop FLAG && corten join URL --token TOKEN --detach FLAG")
    }

    fn unreachable(&self, url: &str, error: &str) -> Problem {
        let authority = url.trim_start_matches("https://").trim_end_matches('/');
        let (host, port) =
            authority.rsplit_once(':').filter(|it| !it.1.ends_with(']')).unwrap_or((authority, "443"));
        let (host, error) = (host.trim_matches(['[', ']']), error.to_lowercase());
        let problem = |cause: &str| {
            self.problem(Cause::ServerUnreachable, format!("the node cannot reach the server {url}: {cause}"))
        };
        if error.contains("refused") {
            problem("the connection is refused")
                .fix(format!("start Corten there; if it runs, open port {port} in the firewall"))
                .host_command(host, "corten status || corten restart", &[])
        } else if error.contains("lookup") {
            problem("its name does not resolve")
                .fix("correct this machine's name servers, or the name's record")
                .host_command(HERE, "getent hosts {}", &[host])
        } else if error.contains("network is unreachable") {
            problem("this machine has no route to it").fix("bring up this machine's network").host_command(
                HERE,
                "ip route",
                &[],
            )
        } else {
            problem("it does not respond")
                .fix(format!(
                    "check that it is on, still has this address, and has port {port} open in its firewall"
                ))
                .host_command(host, "corten check", &[])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(results: &[Result<u16, &str>]) -> LocalNode {
        let response = |(index, result): (usize, &Result<u16, &str>)| ServerResponse {
            url: format!("https://192.0.2.{}:6443", index + 1),
            result: result.map_err(str::to_owned),
        };
        LocalNode {
            name: "worker".to_owned(),
            data_dir_flag: " --data-dir /d".to_owned(),
            is_running: true,
            servers: results.iter().enumerate().map(response).collect(),
            now: "2030-01-01T00:00:00Z".parse().unwrap(),
            ..LocalNode::default()
        }
    }

    #[test]
    fn each_way_to_be_cut_off_has_its_cause() {
        use Cause::*;
        let refused = Err("connecting to 192.0.2.1:6443: Connection refused (os error 111)");
        let expired = LocalNode { certificate_end: Some(Timestamp::UNIX_EPOCH), ..node(&[Ok(401)]) };
        let moved = LocalNode { lost_ip: Some([192, 0, 2, 9].into()), ..node(&[Ok(200)]) };
        let stopped = LocalNode { is_running: false, exit_error: Some("a\x1b[2J".into()), ..node(&[]) };
        for (node, cause, part) in [
            (node(&[refused]), ServerUnreachable, "# on 192.0.2.1\n    corten status || corten restart"),
            (node(&[Err("no response within 5 s")]), ServerUnreachable, "port 6443 open"),
            (node(&[Err("failed to lookup address")]), ServerUnreachable, "getent hosts 192.0.2.1"),
            (node(&[refused, Ok(503)]), ServerUnreachable, "192.0.2.2:6443 cannot serve"),
            (node(&[refused, Err("invalid peer certificate: BadSignature")]), ServerUntrusted, "another CA"),
            (
                node(&[Err("invalid peer certificate")]),
                ServerUntrusted,
                "corten stop --data-dir /d && corten join",
            ),
            (
                node(&[Err("invalid peer certificate: certificate not valid yet")]),
                ServerUntrusted,
                "2030-01-01",
            ),
            (node(&[Ok(401)]), NodeRejected, "corten down --data-dir /d && corten join URL"),
            (node(&[Ok(404)]), NodeRejected, "corten restart --data-dir /d"),
            (LocalNode { is_running: false, ..expired.clone() }, NodeNotReady, "corten restart"),
            (
                LocalNode { servers: node(&[refused]).servers, ..expired.clone() },
                ServerUnreachable,
                "is refused",
            ),
            (expired, NodeRejected, "expired at 1970"),
            (moved, NodeNotReady, "no longer has its node IP 192.0.2.9"),
            (stopped, NodeNotReady, "a\\u{1b}[2J"),
        ] {
            crate::tests::check(&node.diagnose(), &[cause], &[part]);
        }
        crate::tests::check(&node(&[refused, Ok(200)]).diagnose(), &[], &[]);
    }
}
