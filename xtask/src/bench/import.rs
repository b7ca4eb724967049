//! `cargo xtask bench import`: the import of a k3s with 10,000 objects until its node is Ready, against a restart with
//! them.

use std::path::Path;

use anyhow::{Result, ensure};

use crate::packages;
use crate::run::{command, output, step};

const ROUNDS: usize = 5;
const K3S: &str = include_str!("../../../crates/corten/tests/e2e/import/k3s.sh");

/// An import disables the machine's k3s, so this gets a machine of its own: `/etc`, `/run`, `/var` and the network.
const MACHINE: &str = r#"
mkdir upper work lib log bin; ln -s "$1" bin/corten; PATH=$PWD/bin:$PATH
mount -t overlay overlay -o "lowerdir=/etc,upperdir=$PWD/upper,workdir=$PWD/work" /etc
rm -rf /etc/rancher /etc/corten /etc/systemd /etc/init.d/k3s*
mount -t tmpfs tmpfs /run; mount --bind lib /var/lib; mount --bind log /var/log; mount --make-rshared /
hostname bench; ip link set lo up; ip link add eth0 type veth peer name peer; ip link set peer up
ip address add 192.168.77.1/24 dev eth0; ip link set eth0 up; ip route add default via 192.168.77.254
"#;

/// Half are ConfigMaps and half encrypted Secrets, of 1 KiB each. Prints `NAME NANOSECONDS` for each start.
const MEASURE: &str = r#"
start_k3s "$2"
data=$(head -c 768 /dev/urandom | base64 -w0)
for part in 1 2 3 4; do
    for number in $(seq 1250); do for kind in ConfigMap Secret; do
        echo "{\"apiVersion\": \"v1\", \"kind\": \"$kind\", \"metadata\": {\"name\": \"o-$part-$number\"}, \"data\": {\"a\": \"$data\"}}"
    done; done | corten kubectl --kubeconfig old.conf create -f - > /dev/null &
    creators="$creators $!"
done
wait $creators; kill_k3s
trap 'corten down --purge-all --yes > /dev/null' EXIT
timed() { name=$1; shift; begin=$(date +%s%N); "$@" >&2; echo "$name $(($(date +%s%N) - begin))"; }
for round in $(seq "$3"); do
    corten down --purge-all --yes > /dev/null; sync
    timed import corten import k3s
    test "$(corten kubectl --kubeconfig old.conf get configmaps,secrets -o name | grep -c /o-)" = 10000
    corten stop > /dev/null; sync
    timed restart corten up --detach
done
"#;

fn median_seconds(printed: &str, name: &str) -> Result<f64> {
    let mut all: Vec<f64> =
        printed.lines().filter_map(|line| line.strip_prefix(name)?.trim().parse().ok()).collect();
    ensure!(all.len() == ROUNDS, "expected {ROUNDS} times for {name}: {printed}");
    all.sort_by(f64::total_cmp);
    Ok(all[ROUNDS / 2] / 1e9)
}

pub fn run(words: &[String]) -> Result<()> {
    let program = std::path::absolute(super::program_or_build("import", words)?)?;
    step("packages", || packages::install(&[packages::BUILTIN_RUNTIME, packages::IMPORT]))?;
    let kubeadm = step("upstream's programs", packages::conda::kubeadm)?;
    let home = tempfile::tempdir()?;
    let script = [MACHINE, K3S, MEASURE].concat();
    let mut machine =
        command("unshare", &["-mnupf", "--kill-child", "--mount-proc", "bash", "-ec", &script, "bench"]);
    machine.arg(program).arg(Path::new(&kubeadm).with_file_name("kube-apiserver")).arg(ROUNDS.to_string());
    let printed = step("imports and restarts", || output(machine.current_dir(home.path())))?;
    let (import, restart) = (median_seconds(&printed, "import")?, median_seconds(&printed, "restart")?);
    println!("| 10,000 objects until the node is Ready | median of {ROUNDS} |\n| --- | --- |");
    println!("| `corten import k3s` | {import:.2} s |\n| `corten up` after `corten stop` | {restart:.2} s |");
    println!("| ratio | {:.1} |\n\n{}", import / restart, super::testbed::machine()?);
    Ok(())
}
