//! `cargo xtask bench backup`: backups and restores beside restic, and the pause of a pod in a backup and a move.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use serde_json::json;
use sha2::{Digest as _, Sha512};

use super::servers::lan::{Lan, address};
use super::testbed;
use super::traffic::median;
use super::usage::{Cost, MEMORY, WALL, cost};
use crate::packages;
use crate::run::{command, output, remove_directory, step};

const IMAGE: &str = "bench.local/busybox:1";
const DIRECTORIES: usize = 100;
const FILES_PER_DIRECTORY: usize = 1000;
const ROUNDS: usize = 3;

/// While `/shared/write` exists, this appends to every file of one directory. It notes the time after each.
const WRITER: &str = "trap exit TERM; while :; do for file in /data/0/*; do
  if [ -e /shared/write ]; then echo >> $file; else usleep 100000; fi
  read now idle < /proc/uptime; echo $now >> /shared/ticks; usleep 1000
done; done";

struct Bench {
    lan: Lan,
    program: PathBuf,
    work: tempfile::TempDir,
}

pub fn run(words: &[String]) -> Result<()> {
    let program = super::program_or_build("backup", words)?;
    step("packages", || {
        packages::install(&[packages::BUILTIN_RUNTIME, packages::BUSYBOX, packages::TIME, packages::RESTIC])
    })?;
    let bench = Bench { lan: Lan::new(&program)?, program, work: tempfile::tempdir()? };
    let volume = step("two nodes and a pod", || bench.start())?;
    step("100,000 files", || fill(&volume))?;
    print!("{}", output(&mut command("restic", &["version"]))?);
    println!("| measure | Corten | peer | ratio |\n| --- | --- | --- | --- |");
    let first_backup = bench.compare_backups(&volume)?;
    bench.compare_restores()?;
    bench.measure_pauses(first_backup)?;
    println!("{}", testbed::machine()?);
    Ok(())
}

/// Half of the bytes are in files of 1 MiB, and the others in files of up to 21 KiB. Every other file is text.
fn fill(volume: &Path) -> Result<()> {
    for directory in 0..DIRECTORIES {
        fs::create_dir(volume.join(directory.to_string()))?;
        for file in 0..FILES_PER_DIRECTORY {
            let name = format!("{directory}/{file}");
            let size = if file % 100 == directory { 1 << 20 } else { (file * 7919 + directory) % 22_400 };
            let block = |number: usize| Sha512::digest(format!("{name} {number}"));
            let random = |length: usize| Vec::from_iter((0..).flat_map(block).take(length));
            let content =
                if file % 2 == 0 { random(size) } else { hex::encode(random(size / 2)).into_bytes() };
            fs::write(volume.join(name), content)?;
        }
    }
    Ok(())
}

/// Prints the medians of turns, and returns Corten's wall time. `measure` gets 0 for Corten and 1 for restic.
fn compare(what: &str, measure: impl Fn(usize) -> Result<Cost>) -> Result<f64> {
    let mut costs = [Vec::new(), Vec::new()];
    for side in (0..2).cycle().take(2 * ROUNDS) {
        output(&mut command("sync", &[]))?;
        costs[side].push(measure(side)?);
    }
    let medians =
        |index: usize| costs.each_ref().map(|it| median(it.iter().map(|cost| cost[index]).collect()));
    for (index, unit) in [WALL, MEMORY] {
        let [ours, peer] = medians(index);
        println!("| {what}: {unit} | {ours:.0} | restic: {peer:.0} | {:.2} |", ours / peer);
    }
    Ok(medians(WALL.0)[0])
}

impl Bench {
    fn path(&self, name: &str) -> String {
        self.work.path().join(name).display().to_string()
    }

    fn kubectl(&self, args: &[&str]) -> Result<String> {
        output(&mut self.lan.kubectl(0, args))
    }

    /// `corten backup` on the server.
    fn corten(&self, args: &[&str]) -> Command {
        let mut corten = self.lan.on(0, &self.program);
        corten.arg("backup").args(args).args(["--repository", &self.path("corten")]);
        corten.env("CORTEN_DATA_DIR", self.lan.path(0, "")).env("CORTEN_BACKUP_PASSWORD", "secret");
        corten
    }

    fn restic(&self, args: &[&str]) -> Command {
        let mut restic = command("restic", &["--quiet", "--repo", &self.path("restic")]);
        restic.args(["--cache-dir", &self.path("cache")]).args(args).env("RESTIC_PASSWORD", "secret");
        restic
    }

    /// Returns the directory of the pod's volume, which is on the server.
    fn start(&self) -> Result<PathBuf> {
        let (lan, archive) = (&self.lan, self.path("busybox.tar"));
        oci::Image::new(IMAGE).busybox(&packages::find("busybox")?)?.write_to(Path::new(&archive))?;
        lan.corten(0, &["up", "--detach", "--node-name=n0", "--node-ip", &address(0)])?;
        lan.corten(0, &["image", "import", &archive])?;
        fs::create_dir(self.path("shared"))?;
        let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}});
        let mounts = ["data", "shared"].map(|name| json!({"name": name, "mountPath": format!("/{name}")}));
        let pod = json!({
            "containers": [{"name": "writer", "image": IMAGE, "command": ["sh", "-c", WRITER], "volumeMounts": mounts}],
            "volumes": [
                {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
                {"name": "shared", "hostPath": {"path": self.path("shared")}},
            ],
        });
        let object = |kind, spec| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "data", "namespace": "bench"}, "spec": spec});
        fs::write(
            self.path("pod.json"),
            format!("{}{}", object("PersistentVolumeClaim", claim), object("Pod", pod)),
        )?;
        self.kubectl(&["create", "namespace", "bench"])?;
        self.kubectl(&["wait", "-nbench", "--for=create", "serviceaccount/default"])?;
        self.kubectl(&["create", "-f", &self.path("pod.json")])?;
        self.wait_for_pod()?;
        let join = lan.corten(0, &["token", "create"])?;
        lan.corten(
            1,
            &Vec::from_iter(join.split_whitespace().skip(1).chain(["--detach", "--node-name=n1"])),
        )?;
        lan.corten(1, &["image", "import", &archive])?;
        Ok(self.kubectl(&["get", "pv", "-o", "jsonpath={.items[0].spec['local', 'hostPath'].path}"])?.into())
    }

    fn wait_for_pod(&self) -> Result<()> {
        self.kubectl(&["wait", "-nbench", "--for=condition=Ready", "pod/data"]).map(drop)
    }

    /// Returns the milliseconds of Corten's first backup.
    fn compare_backups(&self, volume: &Path) -> Result<f64> {
        let back_up = |side| match side {
            0 => cost(&self.corten(&["create"])),
            _ => cost(self.restic(&["backup"]).arg(volume)),
        };
        let first = compare("first backup", |side| {
            remove_directory(Path::new(&self.path(["corten", "restic"][side])))?;
            if side == 1 {
                output(&mut self.restic(&["init"]))?;
            }
            back_up(side)
        })?;
        compare("repeated backup", back_up)?;
        Ok(first)
    }

    fn compare_restores(&self) -> Result<()> {
        let target = self.path("restored");
        compare("restore", |side| {
            if side == 1 {
                let restored = cost(&self.restic(&["restore", "latest", "--target", &target]))?;
                return remove_directory(Path::new(&target)).map(|()| restored);
            }
            self.kubectl(&["delete", "namespace", "bench"])?;
            self.kubectl(&["wait", "--for=delete", "pv", "--all", "--timeout=5m"])?;
            let restored = cost(&self.corten(&["restore", "--namespace=bench"]))?;
            self.wait_for_pod().map(|()| restored)
        })
        .map(drop)
    }

    /// The longest time in which the pod did not run, and the wall time of the action; both in milliseconds.
    fn pause(&self, action: &mut Command) -> Result<(f64, f64)> {
        let second = std::time::Duration::from_secs(1);
        fs::write(self.path("shared/ticks"), "")?;
        std::thread::sleep(second);
        let start = Instant::now();
        output(action.stdin(Stdio::null()))?;
        let wall = start.elapsed().as_secs_f64() * 1e3;
        self.wait_for_pod()?;
        std::thread::sleep(second);
        let text = fs::read_to_string(self.path("shared/ticks"))?;
        let ticks = Vec::from_iter(text.lines().filter_map(|line| line.parse::<f64>().ok()));
        if ticks.len() < 2 {
            bail!("the pod has not run");
        }
        let longest = ticks.windows(2).map(|pair| pair[1] - pair[0]).reduce(f64::max).context("no ticks")?;
        Ok((longest * 1e3, wall))
    }

    fn measure_pauses(&self, first_backup: f64) -> Result<()> {
        fs::write(self.path("shared/write"), "")?;
        let print = |what: &str, pauses: Vec<f64>, copy: f64| {
            let pause = median(pauses);
            println!("| pause in a {what}, ms | {pause:.0} | full copy: {copy:.0} | {:.3} |", pause / copy);
        };
        let backups = (0..ROUNDS).map(|_| Ok(self.pause(&mut self.corten(&["create"]))?.0));
        print("backup", backups.collect::<Result<_>>()?, first_backup);
        let moves = ["n1", "n0"].into_iter().cycle().take(ROUNDS).map(|node| {
            let mut corten = self.lan.on(0, &self.program);
            corten.args(["volume", "move", "bench/data", "--to", node, "--data-dir", &self.lan.path(0, "")]);
            self.pause(&mut corten)
        });
        let (pauses, walls): (Vec<f64>, Vec<f64>) = moves.collect::<Result<_>>()?;
        print("move", pauses, median(walls));
        Ok(())
    }
}
