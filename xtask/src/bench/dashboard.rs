//! `cargo xtask bench dashboard`: the page's size and speed in a headless Chromium, with up to 50,000 pods.

use anyhow::Result;

use super::testbed::{self, Testbed};
use crate::run::{command, run as execute, step};
use crate::{packages, web};

pub fn run(words: &[String]) -> Result<()> {
    let program = super::program_or_build("dashboard", words)?;
    step("packages", || packages::install(&[packages::CLUSTER, packages::BROWSER]))?;
    step("npm packages", web::install_tools)?;
    let bed = Testbed::new(program.clone())?;
    let mut node = command("node", &[]);
    node.arg(web::directory().join("test/browser/bench.js")).env("NO_PROXY", "*").envs([
        ("CORTEN", program),
        ("CHROMIUM", packages::find("chromium-headless-shell")?),
        ("KUBECONFIG", bed.path("admin.conf")),
    ]);
    let measured = bed.up().and_then(|_| execute(&mut node));
    println!("{}", testbed::machine()?);
    measured.and(bed.clear())
}
