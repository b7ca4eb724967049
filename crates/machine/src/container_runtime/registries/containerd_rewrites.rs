//! `rewrite` for containerd, which has it only in k3s's build. Ignoring a rule would pull from another repository
//! than the user meant, so each is either expressed as the mirror's path or refused.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use cri::containerd::Hosts;

/// Turns each rewrite that puts one prefix before all names into the mirror's path.
pub fn replace_rewrites(hosts: &mut BTreeMap<String, Hosts>) -> Result<()> {
    for mirror in hosts.values_mut().flat_map(|hosts| &mut hosts.mirrors) {
        let rules = Vec::from_iter(std::mem::take(&mut mirror.rewrites));
        let prefix = match &rules[..] {
            [] => continue,
            [(pattern, replacement)] => prefix_of(pattern, replacement),
            _ => None,
        };
        let Some(prefix) = prefix else {
            bail!(
                "registries.yaml: rewrite for {}: containerd can only put a prefix before all names, as with \
                 \"^(.*)$\": \"PREFIX/$1\"; for other rules, use --runtime builtin",
                mirror.url
            );
        };
        let root = if mirror.override_path || mirror.url.ends_with("/v2") { "" } else { "/v2" };
        (mirror.url, mirror.override_path) = (format!("{}{root}/{prefix}", mirror.url), true);
    }
    Ok(())
}

fn prefix_of<'a>(pattern: &str, replacement: &'a str) -> Option<&'a str> {
    let prefix = match pattern.replace(['^', '$'], "").as_str() {
        "(.*)" | "(.+)" => replacement.strip_suffix("/$1").or(replacement.strip_suffix("/${1}"))?,
        _ if pattern == "^" => replacement.strip_suffix('/')?,
        _ => return None,
    };
    // This also rules out anchors in the wrong place, further groups, and what is no name.
    let rewritten = image_store::Rewrites::new([(pattern, replacement)]).ok()?.apply("a/b").ok()?;
    (rewritten == format!("{prefix}/a/b")).then_some(prefix)
}
