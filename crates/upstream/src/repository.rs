//! Reads releases from upstream's git repository, without a work tree.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::facts::Version;

pub struct Repository {
    directory: PathBuf,
    /// Where tags are fetched from. `None` for the user's own clone, which is only read.
    url: Option<String>,
}

/// Some files of one tag.
#[derive(Default)]
pub struct Release {
    pub tag: String,
    pub files: BTreeMap<String, Vec<u8>>,
}

impl Repository {
    /// `source` is a clone or a URL. What is fetched is kept in `cache`.
    pub fn open(source: &str, cache: &Path) -> Result<Repository> {
        if Path::new(source).is_dir() {
            return Ok(Repository { directory: source.into(), url: None });
        }
        std::fs::create_dir_all(cache).with_context(|| format!("creating {}", cache.display()))?;
        let repository = Repository { directory: cache.to_owned(), url: Some(source.to_owned()) };
        repository.git(&["init", "--quiet", "--bare"], "").map(|_| repository)
    }

    /// The tag itself, or the newest one of a version such as `1.37`.
    pub fn resolve(&self, version: &str) -> Result<String> {
        let minor: Version = version.parse()?;
        let name = format!("v{}", version.trim_start_matches('v'));
        let pattern = if name == format!("v{minor}") { format!("{name}.*") } else { name };
        // The setting puts pre-releases before their release.
        let list = ["-c", "versionsort.suffix=-", "ls-remote", "--tags", "--refs", "--sort=-version:refname"];
        let source = self.url.as_deref().unwrap_or(".");
        let tags = String::from_utf8(self.git(&[&list[..], &["--", source, &pattern]].concat(), "")?)?;
        let newest = tags.lines().find_map(|line| Some(line.split_once("refs/tags/")?.1.to_owned()));
        newest.with_context(|| format!("the repository has no tag {pattern}"))
    }

    pub fn read(&self, tag: &str, is_needed: impl Fn(&str) -> bool) -> Result<Release> {
        let listing = ["ls-tree", "-r", "-z", "--full-tree", "--name-only", &self.fetch(tag)?];
        let listing = String::from_utf8(self.git(&listing, "")?)?;
        let paths = Vec::from_iter(listing.split('\0').filter(|path| is_needed(path)));
        let requests = String::from_iter(paths.iter().map(|path| format!("refs/tags/{tag}:{path}\n")));
        let output = self.git(&["cat-file", "--batch=%(objectsize)"], &requests)?;
        let (mut rest, mut files) = (&output[..], BTreeMap::new());
        for path in paths {
            let content = take_object(&mut rest).with_context(|| format!("the repository lacks {path}"))?;
            files.insert(path.to_owned(), content.to_vec());
        }
        Ok(Release { tag: tag.to_owned(), files })
    }

    /// Each Go or protobuf file that differs, with the number of lines added and removed.
    pub fn changed_lines(&self, old: &str, new: &str) -> Result<Vec<(String, usize)>> {
        let (old, new) = (self.fetch(old)?, self.fetch(new)?);
        let paths = [":/*.go", ":/*.proto", ":/!vendor", ":/!*_test.go", ":/!*.pb.go", ":/!*generated*"];
        let diff = [&["diff-tree", "-r", "-z", "--numstat", &old, &new, "--"][..], &paths].concat();
        let parse = |line: &str| {
            let [added, removed, path] = line.splitn(3, '\t').collect::<Vec<_>>()[..] else { return None };
            Some((path.to_owned(), added.parse::<usize>().ok()? + removed.parse::<usize>().ok()?))
        };
        Ok(String::from_utf8(self.git(&diff, "")?)?.split('\0').filter_map(parse).collect())
    }

    /// Returns the tag's reference.
    fn fetch(&self, tag: &str) -> Result<String> {
        let reference = format!("refs/tags/{tag}");
        if let Some(url) = &self.url {
            self.git(&["fetch", "--quiet", "--depth=1", "--", url, &format!("{reference}:{reference}")], "")?;
        }
        Ok(reference)
    }

    fn git(&self, args: &[&str], input: &str) -> Result<Vec<u8>> {
        let mut git = Command::new("git");
        git.current_dir(&self.directory).args(args);
        let mut child = git.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("starting git")?;
        let mut stdin = child.stdin.take().context("git has no input")?;
        let output = std::thread::scope(|scope| {
            // git replies while it reads. If it stops early, its status says why.
            scope.spawn(move || stdin.write_all(input.as_bytes()));
            child.wait_with_output()
        })?;
        ensure!(output.status.success(), "git {} has failed in {}", args.join(" "), self.directory.display());
        Ok(output.stdout)
    }
}

/// `git cat-file --batch` writes a line with the size, the content, and a line break.
fn take_object<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let header = rest.split_off(..=rest.iter().position(|byte| *byte == b'\n')?)?;
    let size: usize = str::from_utf8(header).ok()?.trim_end().parse().ok()?;
    rest.split_off(..=size)?.get(..size)
}

impl Release {
    pub fn text(&self, path: &str) -> Result<&str> {
        let bytes = self.files.get(path).with_context(|| format!("{} has no {path}", self.tag))?;
        str::from_utf8(bytes).with_context(|| format!("reading {path}"))
    }

    pub fn json(&self, path: &str) -> Result<Value> {
        serde_json::from_str(self.text(path)?).with_context(|| format!("parsing {path}"))
    }

    pub fn yaml(&self, path: &str) -> Result<Value> {
        let value = apimachinery::codec::yaml::parse_file(self.text(path)?, 0);
        Ok(serde_json::to_value(value.with_context(|| format!("parsing {path}"))?)?)
    }

    /// The paths that a regular expression matches, in order. It is an error if there are none, since upstream has
    /// then moved the files.
    pub fn paths(&self, pattern: &str) -> Result<Vec<&str>> {
        let expression = regex::Regex::new(pattern)?;
        let paths =
            Vec::from_iter(self.files.keys().map(String::as_str).filter(|it| expression.is_match(it)));
        ensure!(!paths.is_empty(), "{} has no file that matches {pattern}", self.tag);
        Ok(paths)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clone_and_a_url_give_the_same_releases() {
        let (origin, cache) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let script = "git init --quiet; mkdir pkg; : >pkg/empty.go; echo notes >README
            for tag in v1.7.0-rc.1 v1.7.0 v1.7.9 v1.7.10 v1.8.0-alpha.1 v1.8.0-rc.0 v1.9.0-rc.0 v1.9.0 v1.70.0; do
                echo $tag | tee -a pkg/a_test.go >>'pkg/a b.go'; git add .
                git -c user.name=test -c user.email=test@example.com commit --quiet --no-gpg-sign -m $tag
                git tag --no-sign $tag
            done";
        assert!(Command::new("sh").args(["-ec", script]).current_dir(&origin).status().unwrap().success());
        for source in [origin.path().display().to_string(), format!("file://{}", origin.path().display())] {
            let repository = Repository::open(&source, cache.path()).unwrap();
            for (version, tag) in
                [("1.7", "v1.7.10"), ("v1.8", "v1.8.0-rc.0"), ("1.9", "v1.9.0"), ("1.7.0", "v1.7.0")]
            {
                assert_eq!(repository.resolve(version).unwrap(), tag);
            }
            assert_eq!(
                repository.resolve("1.6").unwrap_err().to_string(),
                "the repository has no tag v1.6.*"
            );

            let release = repository.read("v1.7.0", |path| path.ends_with(".go")).unwrap();
            assert_eq!(release.text("pkg/a b.go").unwrap(), "v1.7.0-rc.1\nv1.7.0\n");
            assert_eq!(release.text("pkg/empty.go").unwrap(), "");
            assert_eq!(release.text("README").unwrap_err().to_string(), "v1.7.0 has no README");
            assert!(release.paths("^cmd/").is_err());
            assert_eq!(
                repository.changed_lines("v1.7.0", "v1.7.10").unwrap(),
                [("pkg/a b.go".to_owned(), 2)]
            );
        }
    }
}
