//! `corten history` and `corten undo`.

use anyhow::Result;

use super::cluster::Client;
use super::inputs::{self, name};
use super::run::{Run, Size, expect};
use crate::bench::nodes::cluster::retry;

pub fn measure(run: &mut Run) -> Result<()> {
    let ((client, _cluster), changes) = (Client::real(run)?, 2000 * run.scale);
    let (among, all) = (Size::among(changes, "changes"), Size::of(changes, "changes"));
    client.create(&[inputs::namespace("busy"), inputs::config_map(("default", "settings"))])?;
    client.kubectl("label configmap/settings changed=yes")?;
    let mut maps = Vec::from_iter((0..changes / 2).map(|number| inputs::config_map(("busy", &name(number)))));
    client.create(&maps)?;
    maps.iter_mut().for_each(|map| map["data"]["key0"] = "changed".into());
    client.send("replace", &maps)?;
    let (whole, updates) = (|| client.corten("history -n busy --limit 0"), (" updated ", maps.len()));
    retry(|| expect(&whole()?, updates.0, updates.1))?;
    run.output(
        "`history` of one object",
        &among,
        || client.corten("history configmap/settings"),
        ("+    changed:", 1),
    )?;
    run.output("`history`, the newest 100", &among, || client.corten("history -n busy"), (" updated ", 100))?;
    run.output("`history --limit 0`", &all, whole, updates)?;
    run.all_rounds("`undo`", &among, |watch| {
        (0..3).try_for_each(|round| {
            let recorded = || client.corten("history configmap/settings");
            retry(|| expect(&recorded()?, " in default updated", round + 1))?;
            watch.time(|| client.corten("undo configmap/settings --yes"))?;
            expect(&client.kubectl("get configmap/settings --show-labels")?, "changed=yes", round % 2)
        })
    })
}
