//! NetworkPolicy with SCTP packets, which need a kernel with that module.

use anyhow::{Result, ensure};

use super::guest::eventually;
use super::{Scenario, cluster};

const POLICY: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: sctp, namespace: default}
spec:
  podSelector: {}
  ingress:
  - from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: guestbook}}}]
    ports: [{protocol: SCTP, port: 9000}, {protocol: TCP, port: 9001}]
";

/// Perl is the one program in the guest that can open an SCTP socket, whose protocol number is 132.
const LISTEN: &str = "for (9000, 9001) { socket(my $s, AF_INET, SOCK_STREAM, 132) or die $!; \
                      bind($s, sockaddr_in($_, INADDR_ANY)) and listen($s, 100) or die $!; push @all, $s } sleep";
const CONNECT: &str = r#"socket(S, AF_INET, SOCK_STREAM, 132) or die $!; $SIG{ALRM} = sub { print "dropped"; exit }; alarm 5;
                         print connect(S, sockaddr_in($ARGV[1], inet_aton($ARGV[0]))) ? "connected" : $!"#;

/// A command that runs a script in the network of the pod with this process.
fn in_pod(process: &str, script: &str) -> String {
    format!("nsenter -n -t $(pgrep -o {process}) perl -MSocket -e '{script}'")
}

pub fn sctp(Scenario { guest, .. }: &Scenario) -> Result<()> {
    cluster::ensure_running(guest)?;
    let address =
        guest.kubectl(&["get", "pods", "-l", "app=witness", "-o", "jsonpath={.items[0].status.podIP}"])?;
    let server = in_pod("-xf 'sleep 1000000'", LISTEN);
    let pid = guest.sh(&format!("modprobe sctp; {server} </dev/null >/dev/null 2>&1 & echo $!"))?;
    let expect = |results: [&str; 2]| {
        eventually("SCTP is filtered as the policies say", || {
            let connect =
                |port: u16| guest.sh(&format!("{} {address} {port}", in_pod("-x redis-server", CONNECT)));
            let found = [connect(9000)?, connect(9001)?];
            ensure!(found == results, "the ports 9000 and 9001 are {found:?}, not {results:?}");
            Ok(())
        })
    };
    expect(["connected", "connected"])?;
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, POLICY)?;
    guest.kubectl(&["apply", "-f", &file.path().to_string_lossy()])?;
    expect(["connected", "dropped"])?;
    guest.kubectl(&["delete", "networkpolicy", "sctp"])?;
    expect(["connected", "connected"])?;
    guest.sh(&format!("kill {pid}")).map(drop)
}
