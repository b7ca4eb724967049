//! The command line of `cargo xtask upstream`.

use anyhow::{Context, Result, bail};
use upstream::facts::{Facts, Version};
use upstream::repository::Repository;
use upstream::{SERVED, checklist, derive, root, tables};

const HELP: &str = "\
cargo xtask upstream                       write the tables from the committed facts
cargo xtask upstream VERSION [OPTION...]   also record the facts of a release, and print what has changed

  VERSION              1.37 for its newest release, or a tag such as v1.37.0-rc.1
  --repository SOURCE  a clone of Kubernetes, or a URL to fetch the tags from [default: GitHub's]
  --since VERSION      compare with these recorded facts [default: those of the version before]";

const GITHUB: &str = "https://github.com/kubernetes/kubernetes";

fn main() -> Result<()> {
    let (mut version, mut source, mut since) = (None, GITHUB.to_owned(), None);
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        let mut value = || args.next().with_context(|| format!("{arg} needs a value"));
        match arg.as_str() {
            "--repository" => source = value()?,
            "--since" => since = Some(value()?.parse()?),
            "--help" | "-h" => {
                println!("{HELP}");
                return Ok(());
            }
            _ if version.is_none() && !arg.starts_with('-') => version = Some(arg),
            _ => bail!("unexpected argument {arg}\n\n{HELP}"),
        }
    }
    if let Some(version) = version {
        follow(&Repository::open(&source, &root().join("target/upstream.git"))?, &version, since)?;
    }
    for (path, content) in tables::of(&Facts::read(SERVED)?)? {
        // An unchanged file keeps its time, so that nothing is rebuilt.
        if std::fs::read(root().join(path)).ok().as_ref() != Some(&content) {
            std::fs::write(root().join(path), content).with_context(|| format!("writing {path}"))?;
            eprintln!("wrote {path}");
        }
    }
    Ok(())
}

fn follow(repository: &Repository, version: &str, since: Option<Version>) -> Result<()> {
    let new = derive::facts(&repository.read(&repository.resolve(version)?, derive::is_input)?)?;
    let since = since.or_else(|| new.version.previous().filter(|it| it.directory().exists()));
    let old = since.map(Facts::read).transpose()?;
    new.write()?;
    eprintln!("recorded {} in upstream/{}", new.tag, new.version);
    let Some(old) = old else {
        eprintln!("there are no facts of the version before, so there is no checklist");
        return Ok(());
    };
    print!("{}", checklist::render(&old, &new, &repository.changed_lines(&old.tag, &new.tag)?));
    Ok(())
}
