//! Builds a program so that its bytes depend only on the commit and the compilers. `cargo xtask reproduce` checks that.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::cross;
use crate::packaging::layout;
use crate::packaging::reproducible::{epoch, tool};
use crate::run::{cargo_packages, command, output, root, run, step, target};

/// The beginnings of the variables that reach the build. They find the tools and the crates, and change no code.
const INHERITED: &[&str] = &[
    "PATH",
    "HOME",
    "TMPDIR",
    "TERM",
    "RUSTUP_",
    "CARGO_HOME",
    "CARGO_BUILD_JOBS",
    "CARGO_HTTP_",
    "CARGO_NET_",
    "CARGO_REGISTR",
    "CARGO_TERM_",
    "SSL_",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
];

/// jemalloc's `configure` would read these off the build machine's CPU and kernel. Linux hands out addresses above
/// 48 bits only on request.
const JEMALLOC: [(&str, &str); 2] =
    [("JEMALLOC_SYS_WITH_LG_VADDR", "48"), ("JEMALLOC_SYS_WITH_LG_HUGEPAGE", "21")];

#[derive(Clone, Copy)]
pub struct Build<'a> {
    pub package: &'a str,
    pub profile: &'a str,
    pub triple: &'a str,
}

impl Build<'_> {
    /// Returns the program.
    pub fn run(self, checkout: &Path, target_directory: &Path) -> Result<PathBuf> {
        self.run_with(checkout, target_directory, &[])
    }

    fn run_with(
        self,
        checkout: &Path,
        target_directory: &Path,
        variables: &[(&str, &OsStr)],
    ) -> Result<PathBuf> {
        let cargo = |verb: &str| self.cargo(verb, checkout, target_directory, variables);
        let profile = if self.profile == "dev" { "debug" } else { self.profile };
        let program = target_directory.join(self.triple).join(profile).join(self.package);
        match self.package {
            "corten" => crate::function_order::build(cargo, self.profile, &program)?,
            _ => run(&mut cargo("build")?)?,
        }
        Ok(program)
    }

    fn cargo(
        self,
        verb: &str,
        checkout: &Path,
        target_directory: &Path,
        variables: &[(&str, &OsStr)],
    ) -> Result<std::process::Command> {
        let mut cargo = cross::cargo(self.triple, &[verb])?;
        cargo.envs(variables.iter().copied()).envs(JEMALLOC).env("SOURCE_DATE_EPOCH", epoch().to_string());
        remove_other_variables(&mut cargo);

        // Paths are in panic messages, assertions and debugging information. The last match wins.
        let mut paths = vec![(checkout.to_owned(), "/corten")];
        paths.extend(self.crate_directories(checkout, variables)?.into_iter().map(|it| (it, "/crates")));
        paths.push((target_directory.to_owned(), "/target"));
        // A compiler sees its working directory without symlinks.
        let with_real = |(path, name): (PathBuf, &'static str)| {
            let real = path.canonicalize().ok().filter(|real| *real != path);
            real.into_iter().chain([path]).map(move |path| (path, name))
        };
        let paths = Vec::from_iter(paths.into_iter().flat_map(with_real));
        let flags = |flag: &str| {
            Vec::from_iter(paths.iter().map(|(from, to)| format!("{flag}={}={to}", from.display())))
        };
        let (mut rust_flags, c_flags) = (flags("--remap-path-prefix"), flags("-ffile-prefix-map"));
        ensure!(
            !c_flags.iter().any(|flag| flag.contains(char::is_whitespace)),
            "C compilers cannot be told of a path with a space; build in another directory than {}",
            checkout.display()
        );
        rust_flags.push(standard_library_flag()?);
        // Both are added to the flags of `.cargo/config.toml`.
        cargo.arg("--config").arg(format!(
            "target.{}.rustflags={}",
            self.triple,
            serde_json::to_string(&rust_flags)?
        ));
        cargo.env("TARGET_CFLAGS", c_flags.join(" ")).env("HOST_CFLAGS", c_flags.join(" "));

        cargo.args(["--profile", self.profile, "-p", self.package, "--target-dir"]).arg(target_directory);
        cargo.env("CARGO_INCREMENTAL", "0").current_dir(checkout);
        Ok(cargo)
    }

    /// Where cargo keeps the dependencies' sources. That differs by user, and by mirror.
    fn crate_directories(self, checkout: &Path, variables: &[(&str, &OsStr)]) -> Result<BTreeSet<PathBuf>> {
        let mut cargo = command("cargo", &[]);
        let packages =
            cargo_packages(cargo.envs(variables.iter().copied()).current_dir(checkout), self.triple)?;
        let dependencies = packages.iter().filter(|it| !it["source"].is_null());
        let directory = |package: &Value| {
            Some(Path::new(package["manifest_path"].as_str()?).ancestors().nth(2)?.to_owned())
        };
        Ok(dependencies.filter_map(directory).collect())
    }

    /// Builds the repository's `HEAD` in two clones, one after the other, and copies the programs to `results`.
    fn twice(self, repository: &Path, results: &Path) -> Result<[PathBuf; 2]> {
        // Outside the repository, or cargo would read its configuration besides the clone's.
        let work = tempfile::TempDir::with_prefix("reproduce-")?;
        let home = std::env::var_os("CARGO_HOME")
            .map(PathBuf::from)
            .or_else(|| Some(std::env::home_dir()?.join(".cargo")));
        let other_home = work.path().join("another-cargo-home");
        std::os::unix::fs::symlink(home.context("finding cargo's home")?, &other_home)?;
        let jobs = (std::thread::available_parallelism()?.get() + 1).to_string();
        let changes = [("CARGO_HOME", other_home.as_os_str()), ("CARGO_BUILD_JOBS", jobs.as_ref())];
        let commit = output(command("git", &["rev-parse", "HEAD"]).current_dir(repository))?;
        let build = |name: &str, checkout: &str, target_directory: &str, variables: &[(&str, &OsStr)]| {
            let (checkout, target_directory) =
                (work.path().join(checkout), work.path().join(target_directory));
            output(
                command("git", &["clone", "--quiet", "--shared", "--no-checkout"])
                    .arg(repository)
                    .arg(&checkout),
            )?;
            output(command("git", &["checkout", "--quiet", commit.trim()]).current_dir(&checkout))?;
            let program = step(&format!("the {name} build"), || {
                self.run_with(&checkout, &target_directory, variables)
            })?;
            layout::copy(&program, &results.join(name))?;
            std::fs::remove_dir_all(target_directory)?;
            anyhow::Ok(results.join(name))
        };
        Ok([
            build("first", "a", "a/target/reproducible", &[])?,
            build("second", "some/longer/path", "output", &changes)?,
        ])
    }
}

/// Keeps what `cargo` sets itself, and [`INHERITED`]. `RUSTFLAGS`, `CFLAGS` and the like would change the program.
fn remove_other_variables(cargo: &mut Command) {
    let own = BTreeSet::from_iter(cargo.get_envs().map(|(name, _)| name.to_owned()));
    for (name, _) in std::env::vars_os().filter(|(name, _)| !own.contains(name)) {
        let upper_case = name.to_string_lossy().to_uppercase();
        if !INHERITED.iter().any(|start| upper_case.starts_with(start)) {
            cargo.env_remove(name);
        }
    }
}

/// If `rust-src` is installed, the compiler names its files instead of those that it was built from.
fn standard_library_flag() -> Result<String> {
    let (sysroot, version) =
        (output(&mut command("rustc", &["--print=sysroot"]))?, output(&mut command("rustc", &["-vV"]))?);
    let commit = version
        .lines()
        .find_map(|line| line.strip_prefix("commit-hash: "))
        .context("rustc names no commit")?;
    Ok(format!("--remap-path-prefix={}/lib/rustlib/src/rust=/rustc/{commit}", sysroot.trim()))
}

pub fn require_committed(checkout: &Path) -> Result<()> {
    let changes = output(command("git", &["status", "--porcelain"]).current_dir(checkout))?;
    ensure!(
        changes.is_empty(),
        "a release is built from a commit; commit or remove these changes:\n{changes}"
    );
    Ok(())
}

/// `cargo xtask reproduce`.
pub fn reproduce(args: &[String]) -> Result<()> {
    let host = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let mut build = Build { package: "corten", profile: "release", triple: &host };
    for pair in args.chunks(2) {
        match (pair[0].as_str(), pair.get(1)) {
            ("--profile", Some(value)) => build.profile = value,
            ("--target", Some(value)) => build.triple = value,
            ("--package", Some(value)) => build.package = value,
            _ => bail!("cargo xtask reproduce takes --profile NAME, --target TRIPLE and --package NAME"),
        }
    }
    let programs = build.twice(&root(), &target().join("reproduce"))?;
    run(tool("sha256sum", &[]).args(&programs))?;
    run(tool("cmp", &[]).args(&programs)).context("the two builds differ; diffoscope shows how")?;
    println!("the two builds are identical");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A crate with each way in which a path or the time gets into Corten.
    const FILES: &[(&str, &str)] = &[
        (
            "Cargo.toml",
            "[package]\nname = 'probe'\nedition = '2024'\n[dependencies]\nhex = '0.4'\n[build-dependencies]\ncc = '1'\n\
             [profile.dev.build-override]\ndebug = false\n",
        ),
        (
            "build.rs",
            r#"fn main() {
                let out = std::path::PathBuf::from(std::env::var("OUT_DIR").unwrap());
                std::fs::write(out.join("generated.rs"), "fn generated() -> &'static str { file!() }").unwrap();
                std::fs::write(out.join("stamp.c"), "const char stamp[] = __FILE__ __DATE__ __TIME__;").unwrap();
                cc::Build::new().file(out.join("stamp.c")).compile("stamp");
            }"#,
        ),
        (
            "src/main.rs",
            r#"include!(concat!(env!("OUT_DIR"), "/generated.rs"));
            unsafe extern "C" { safe static stamp: u8; }
            fn main() {
                let page = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml"));
                println!("{} {} {stamp} {:?}", generated(), page.len(), hex::decode(page));
            }"#,
        ),
    ];

    #[test]
    fn two_builds_in_different_places_are_identical() {
        let [repository, results] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        FILES.iter().for_each(|(name, text)| layout::write(&repository.path().join(name), text).unwrap());
        let script = "cargo generate-lockfile --offline && git init --quiet && git add . &&
                      git -c user.name=test -c user.email=test@example.com commit --quiet --no-gpg-sign -m test";
        output(command("sh", &["-c", script]).current_dir(&repository)).unwrap();
        require_committed(repository.path()).unwrap();
        layout::write(&repository.path().join("src/main.rs"), "not committed").unwrap();
        assert!(require_committed(repository.path()).unwrap_err().to_string().contains("src/main.rs"));

        let triple = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
        let build = Build { package: "probe", profile: "dev", triple: &triple };
        let [first, second] = build.twice(repository.path(), results.path()).unwrap();
        assert!(output(&mut Command::new(&first)).unwrap().starts_with("/target/"));
        output(command("cmp", &[]).args([first, second])).unwrap();
    }
}
