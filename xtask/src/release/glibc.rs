//! The oldest glibc on which a release runs.

use std::path::Path;

use anyhow::{Result, ensure};

use crate::packaging::reproducible::tool;
use crate::run::output;

/// That of RHEL 9. `docs/install.md` states it.
pub const OLDEST: &str = "2.34";

/// Refuses a program that needs a newer glibc. `name` is for the error.
pub fn check(program: &Path, name: &str) -> Result<()> {
    let versions = output(tool("readelf", &["--version-info", "--wide"]).arg(program))?;
    let missing = missing_in_oldest(&versions);
    ensure!(
        missing.is_empty(),
        "{name} needs {}, but a release must run with glibc {OLDEST}. Build on Debian 12, and do not link with \
         -z pack-relative-relocs",
        missing.join(", ")
    );
    Ok(())
}

/// Those of the needed versions in `readelf`'s output that [`OLDEST`] lacks. Newer releases also define names
/// without a number, such as `GLIBC_ABI_DT_RELR`.
fn missing_in_oldest(versions: &str) -> Vec<&str> {
    let numbers = |version: &str| version.split('.').map(|it| it.parse().ok()).collect::<Option<Vec<u32>>>();
    let needed = versions.lines().filter_map(|line| line.split_once("Name: ")?.1.split(' ').next());
    let is_missing = |version: &str| numbers(version).is_none_or(|it| Some(it) > numbers(OLDEST));
    needed.filter(|name| name.strip_prefix("GLIBC_").is_some_and(is_missing)).collect()
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;
    use crate::packaging::tests::{built_program, eventually};
    use crate::run::root;

    #[test]
    fn versions_are_compared_as_numbers() {
        let line = |name| format!("  0x0010:   Name: {name}  Flags: none  Version: 2\n");
        let names =
            ["GLIBC_2.4", "GLIBC_2.3.4", "GLIBC_2.34", "GLIBC_2.35", "GLIBC_ABI_DT_RELR", "GCC_4.2.0"];
        assert_eq!(missing_in_oldest(&names.map(line).concat()), ["GLIBC_2.35", "GLIBC_ABI_DT_RELR"]);
    }

    #[test]
    fn the_manual_states_the_oldest_version() {
        let manual = std::fs::read_to_string(root().join("docs/install.md")).unwrap();
        assert!(manual.contains(&format!("glibc {OLDEST} or later")));
    }

    #[test]
    fn the_program_runs_on_the_oldest_version() {
        let Some(prefix) = prerequisites::variable("CORTEN_TEST_GLIBC") else { return };
        let (prefix, machine, program) = (Path::new(&prefix), std::env::consts::ARCH, built_program());
        if check(&program, "corten").is_err() && check(Path::new("/usr/bin/env"), "env").is_err() {
            return prerequisites::skip_unsupported("a distribution that can build a release");
        }
        let glibc = prefix.join(format!("{machine}-conda-linux-gnu/sysroot/lib64"));
        let libraries = std::env::join_paths([&glibc, &prefix.join("lib")]).unwrap();
        let loader = glibc.join(Path::new(crate::packaging::loader(machine)).file_name().unwrap());
        let start = |args: &[&str]| {
            let mut command = Command::new(&loader);
            command.arg("--library-path").arg(&libraries).arg(&program).args(args).env("LD_BIND_NOW", "1");
            command
        };
        let version = output(Command::new(&loader).arg("--version")).unwrap();
        assert!(version.contains(&format!("version {OLDEST}.")), "{version}");
        let loaded = output(start(&[]).env("LD_TRACE_LOADED_OBJECTS", "1")).unwrap();
        let from_machine = |line: &&str| line.contains('/') && !line.contains(prefix.to_str().unwrap());
        assert_eq!(loaded.lines().find(from_machine), None);

        // Threads, files, sockets and the resolver.
        let data = tempfile::tempdir().unwrap();
        let listeners = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let [client, peer] = listeners.map(|listener| listener.local_addr().unwrap().port());
        let mut etcd = start(&["etcd", "--data-dir=store"]);
        etcd.args(["listen", "advertise"].map(|it| format!("--{it}-client-urls=http://127.0.0.1:{client}")));
        etcd.arg(format!("--listen-peer-urls=http://127.0.0.1:{peer}"));
        let mut etcd = etcd.current_dir(&data).stderr(Stdio::null()).spawn().unwrap();
        let endpoint = format!("--endpoints=localhost:{client}");
        let etcdctl = |args: &[&str]| output(start(&["etcdctl", &endpoint]).args(args));
        let value = std::panic::catch_unwind(|| {
            eventually(|| etcdctl(&["put", "a", "b"]).and_then(|_| etcdctl(&["get", "a"])))
        });
        etcd.kill().unwrap();
        etcd.wait().unwrap();
        assert_eq!(value.unwrap(), "a\nb\n");
    }
}
