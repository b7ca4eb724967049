//! Finds the functions that a server and a worker run, with breakpoints that `tracer.c` removes at the first call.

use std::collections::{BTreeSet, HashSet};
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{Function, functions};
use crate::bench::{BUSYBOX_IMAGE, Lan, sleeping_pod};
use crate::packages;
use crate::run::{command, output, step, target};

/// The traced commands. Each needs less of the program than the next.
const COMMANDS: [&str; 4] = ["runtime-monitor", "traffic", "join", "up"];
const BREAKPOINT: u8 = 0xcc;
/// Longer than the period of all frequent work.
const IDLE_TIME: Duration = Duration::from_secs(330);
const SETTLING_TIME: Duration = Duration::from_secs(5);
const WORKLOADS: &str = "xtask/src/function_order/workloads.yaml";

/// A stage, and the addresses of the functions that each of [`COMMANDS`] has run in it.
type Stage = (&'static str, Vec<BTreeSet<u64>>);

struct Tracer {
    directory: PathBuf,
    /// The address and the file offset of each function.
    entries: Vec<(u64, usize)>,
}

impl Tracer {
    /// Also writes the program `traced`.
    fn new(program: &Path, functions: &[Function], directory: &Path, traced: &Path) -> Result<Tracer> {
        let library = directory.join("tracer.so");
        let mut compile =
            command("cc", &["-shared", "-fPIC", "-O2", "xtask/src/function_order/tracer.c", "-o"]);
        output(compile.arg(&library).arg(format!("-DDIRECTORY={:?}", directory.display().to_string())))?;
        // The traffic process gets no LD_PRELOAD.
        output(command("patchelf", &["--add-needed"]).arg(library).arg("--output").arg(traced).arg(program))?;
        let sections = output(command("readelf", &["--sections", "--wide"]).arg(traced))?;
        let words = sections.split_whitespace().skip_while(|word| *word != ".text").skip(2).take(2);
        let numbers = Vec::from_iter(words.filter_map(|word| u64::from_str_radix(word, 16).ok()));
        let [address, offset] = numbers[..].try_into().context("the program has no section .text")?;
        let mut entries =
            Vec::from_iter(functions.iter().map(|it| (it.address, (it.address - address + offset) as usize)));
        let mut code = fs::read(traced)?;
        entries.dedup();
        entries.retain(|(_, offset)| code[*offset] != BREAKPOINT);
        entries.iter().for_each(|(_, offset)| code[*offset] = BREAKPOINT);
        COMMANDS.iter().try_for_each(|name| fs::write(directory.join(name), &code))?;
        Ok(Tracer { directory: directory.to_owned(), entries })
    }

    /// Runs a stage, and then sets the breakpoints again.
    fn record(&self, name: &'static str, act: impl FnOnce() -> Result<()>) -> Result<Stage> {
        step(name, act)?;
        std::thread::sleep(SETTLING_TIME);
        let called = COMMANDS.iter().map(|command| {
            let path = self.directory.join(command);
            let (code, file) = (fs::read(&path)?, File::options().write(true).open(&path)?);
            let called = self.entries.iter().filter(|(_, offset)| code[*offset] != BREAKPOINT);
            called
                .map(|&(address, offset)| file.write_all_at(&[BREAKPOINT], offset as u64).map(|()| address))
                .collect()
        });
        Ok((name, called.collect::<std::io::Result<_>>()?))
    }
}

/// Returns the text of `functions.txt`.
pub fn train(program: &Path) -> Result<String> {
    ensure!(
        std::env::consts::ARCH == "x86_64",
        "the training needs an x86-64 machine; its list serves arm64 too"
    );
    packages::install(&[packages::CLUSTER, packages::BUSYBOX, packages::PATCHELF])?;
    let all = functions(program)?;
    ensure!(!all.is_empty(), "{} has no symbols; give one of `cargo build --release`", program.display());
    let directory = tempfile::tempdir_in(target())?;
    let (traced, image) = (directory.path().join("corten"), directory.path().join("busybox.tar"));
    let tracer = Tracer::new(program, &all, directory.path(), &traced)?;
    oci::Image::new(BUSYBOX_IMAGE).busybox(&packages::find("busybox")?)?.write_to(&image)?;
    let lan = Lan::with_hosts(&traced, 2)?;
    let kubectl = |line: &str| output(&mut lan.kubectl(0, &Vec::from_iter(line.split(' ')))).map(drop);

    let start = tracer.record("start", || {
        lan.corten(0, &["up", "--detach", "--node-name=server"])?;
        let line = lan.corten(0, &["token", "create"])?;
        lan.corten(
            1,
            &Vec::from_iter(line.split_whitespace().skip(1).chain(["--detach", "--node-name=worker"])),
        )?;
        (0..2).try_for_each(|host| lan.corten(host, &["image", "import", &image.to_string_lossy()]).map(drop))
    })?;
    let pods = tracer.record("pods", || {
        let pods = (0..10).map(|index| sleeping_pod(&format!("pod-{index}")).to_string());
        fs::write(lan.path(0, "pods.json"), String::from_iter(pods))?;
        kubectl(&format!("create -f {}", lan.path(0, "pods.json")))?;
        kubectl("wait --for=condition=Ready --timeout=5m pods --all")
    })?;
    let idle = tracer.record("idle", || {
        std::thread::sleep(IDLE_TIME);
        Ok(())
    })?;
    let workloads = tracer.record("workloads", || {
        [
            &format!("apply -f {WORKLOADS}"),
            "wait --for=condition=Complete --timeout=5m job/client",
            "rollout status statefulset/data",
            "rollout restart deployment/web",
            "rollout status deployment/web",
            "logs --selector=app=agent",
            "exec deployment/web -- busybox true",
            "get all,nodes,events --all-namespaces",
            "top pods",
            "delete pods --all",
        ]
        .into_iter()
        .try_for_each(kubectl)
    })?;
    ensure!(start.1.iter().all(|called| !called.is_empty()), "not all of {COMMANDS:?} have been traced");
    Ok(list(&all, &[idle, pods, workloads, start]))
}

/// A function is in the first group that has run it. Which name of a folded function was meant is unknown.
fn list(functions: &[Function], stages: &[Stage]) -> String {
    let (mut text, mut listed) = ("# Written by `cargo xtask order`.\n".to_owned(), HashSet::new());
    for (stage, commands) in stages {
        for (command, called) in COMMANDS.iter().zip(commands) {
            let digests = functions.iter().filter(|it| called.contains(&it.address)).map(Function::digest);
            let new = BTreeSet::from_iter(digests.filter(|digest| listed.insert(digest.clone())));
            text += &format!("# {stage}: {command}\n");
            Vec::from_iter(new).chunks(128).for_each(|line| text += &format!("{}\n", line.join(" ")));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_function_is_listed_where_it_is_first_needed() {
        let all = [(1, "a"), (2, "b")]
            .map(|(address, name)| Function { address, symbol: format!("_RNvCs1_1c1{name}") });
        let text = list(&all, &[("idle", vec![[2].into()]), ("start", vec![[].into(), [1, 2].into()])]);
        let [a, b] = all.each_ref().map(Function::digest);
        let expect =
            format!("# idle: runtime-monitor\n{b}\n# start: runtime-monitor\n# start: traffic\n{a}\n");
        assert!(text.ends_with(&expect), "{text}");
    }
}
