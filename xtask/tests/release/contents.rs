//! Compares the images, the tar archive and the SBOM with the Debian packages that they were made from.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::Value;

use crate::Releaser;

const VALIDATE: &str = "
import sys
from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator
from license_expression import get_spdx_licensing
from packageurl import PackageURL
import json
text = open(sys.argv[1]).read()
error = JsonStrictValidator(SchemaVersion.V1_6).validate_str(text)
assert error is None, error
for component in json.loads(text)['components']:
    if 'purl' in component:
        assert PackageURL.from_string(component['purl']).to_string() == component['purl'], component
    for licence in component.get('licenses', []):
        get_spdx_licensing().parse(licence['expression'], validate=True, strict=True)
";

/// The SHA-256 and the path of each file below a directory.
fn digests(releaser: &Releaser, directory: &str) -> Vec<(String, String)> {
    let list = releaser.sh(&format!("cd {directory}; find . -type f -size +0 -exec sha256sum {{}} +"));
    Vec::from_iter(
        list.lines().filter_map(|line| line.split_once("  ./")).map(|(a, b)| (a.to_owned(), b.to_owned())),
    )
}

pub fn check(releaser: &Releaser, release: &Path, machine: &str, architecture: &str) {
    let (release, platform) = (release.display(), format!("1.2.0-linux-{architecture}"));
    let printed = releaser.sh(&format!(
        "mkdir {machine}; cd {machine}; mkdir debs debian archive
         tar --strip-components=1 -xf ../{release}/corten-debian-packages-{platform}.tar -C debs
         for deb in debs/*; do dpkg-deb -x $deb debian/$(basename $deb .deb); done
         tar --strip-components=1 -xf ../{release}/corten-{platform}.tar.gz -C archive
         for name in images cluster; do
             mkdir $name $name.saved; tar -xf ../{release}/corten-$name-{platform}.tar.gz -C $name.saved
             for layer in $name.saved/*/layer.tar; do tar -xf $layer -C $name; done
             grep -ho '\"architecture\":\"[a-z0-9]*\"' $name.saved/*.json
         done | sort -u
         tar -tf ../{release}/corten-offline-{platform}.tar | cut -d/ -f2 | tr '\\n' ' '"
    ));
    let offline = format!(
        "LICENSE SHA256SUMS SHA256SUMS.minisig THIRD-PARTY.md corten-{platform}.cdx.json corten-{platform}.tar.gz \
         corten-images-{platform}.tar.gz install.sh"
    );
    assert_eq!(printed, format!("\"architecture\":\"{architecture}\"\n {offline} "));

    let sbom_file = format!("{release}/corten-{platform}.cdx.json");
    let sbom: Value = serde_json::from_slice(&std::fs::read(releaser.path(&sbom_file)).unwrap()).unwrap();
    check_sbom(&sbom);
    if let Some(libraries) = prerequisites::variable("CORTEN_TEST_CYCLONEDX") {
        std::fs::write(releaser.path("validate.py"), VALIDATE).unwrap();
        releaser.sh(&format!("PYTHONPATH={} python3 validate.py {sbom_file}", libraries.display()));
    }

    let owners = BTreeMap::from_iter(digests(releaser, &format!("{machine}/debian")));
    for (tree, file, notices, lists, common) in [
        ("images", "corten-images", "usr/share/doc", "usr/share/doc/corten", "usr/share"),
        ("cluster", "corten-cluster", "usr/share/doc", "usr/share/doc/corten", "usr/share"),
        ("archive", "corten", "share/doc/corten/tools", "share/doc/corten/tools", "share/doc/corten/tools"),
    ] {
        let top = releaser.path(&format!("{machine}/{tree}"));
        let read = |path: String| {
            std::fs::read_to_string(top.join(&path)).unwrap_or_else(|_| panic!("{tree} lacks {path}"))
        };
        let mut packages = BTreeSet::new();
        for (digest, path) in digests(releaser, &format!("{machine}/{tree}")) {
            let is_foreign_program = !path.ends_with("/corten") && path != "pause";
            if is_foreign_program && std::fs::read(top.join(&path)).unwrap().starts_with(b"\x7fELF") {
                packages.insert(owners.get(&digest).expect(&path).split('/').next().unwrap());
            }
        }
        assert!(["nftables", "libnftables1", "libc6"].iter().all(|it| packages.contains(it)), "{packages:?}");
        assert_eq!(packages.contains("iptables"), tree != "archive");
        let in_sbom = dependencies(&sbom, &format!("{file}-{platform}.tar.gz"));
        for package in packages {
            for reference in read(format!("{notices}/{package}/copyright")).split("/common-licenses/").skip(1)
            {
                let name =
                    reference.split(|it: char| !it.is_alphanumeric() && !"-.".contains(it)).next().unwrap();
                read(format!("{common}/common-licenses/{}", name.trim_end_matches('.')));
            }
            let format = "'${source:Package}=${source:Version}'";
            let source =
                releaser.sh(&format!("dpkg-deb --show --showformat={format} {machine}/debs/{package}.deb"));
            assert!(read(format!("{lists}/SOURCES")).lines().any(|line| line == source), "{source}");
            assert!(in_sbom.iter().any(|it| it.contains(&format!("/{package}@"))), "{package}");
        }
    }

    if prerequisites::has_root() {
        // The emulator has no netlink for nftables, so the image's loader only resolves all symbols.
        releaser.sh(&format!("cp $(command -v qemu-{machine}-static) {machine}/images/qemu"));
        for program in ["/usr/local/bin/corten", "/usr/sbin/nft", "/usr/sbin/iptables"] {
            let trace = "LD_TRACE_LOADED_OBJECTS=1,LD_BIND_NOW=1,LD_WARN=1";
            let loaded = releaser.sh(&format!("chroot {machine}/images /qemu -E {trace} {program}"));
            let is_incomplete = loaded.contains("not found") || loaded.contains("undefined");
            assert!(loaded.contains("libc.so.6 => /") && !is_incomplete, "{program}: {loaded}");
        }
    }
}

fn dependencies<'a>(sbom: &'a Value, reference: &str) -> Vec<&'a str> {
    let entry =
        sbom["dependencies"].as_array().unwrap().iter().find(|it| it["ref"] == reference).expect(reference);
    Vec::from_iter(entry["dependsOn"].as_array().unwrap().iter().filter_map(Value::as_str))
}

fn check_sbom(sbom: &Value) {
    let components =
        Vec::from_iter(sbom["components"].as_array().unwrap().iter().chain([&sbom["metadata"]["component"]]));
    let find = |name: &str| components.iter().find(|it| it["name"] == name);
    for name in
        ["tokio", "ring", "corten/etcd", "jemalloc", "zstd", "sqlite", "preact", "@xterm/xterm", "libc.so.6"]
    {
        assert!(find(name).is_some(), "{name}");
    }
    // A build tool, a macro, and what only tests and xtask use.
    for name in ["cc", "serde_derive", "proptest", "minisign"] {
        assert!(find(name).is_none(), "{name}");
    }
    assert_eq!(find("tokio").unwrap()["hashes"][0]["content"].as_str().unwrap().len(), 64);
    let references = BTreeSet::from_iter(components.iter().filter_map(|it| it["bom-ref"].as_str()));
    assert_eq!(references.len(), components.len());
    assert!(references.iter().flat_map(|it| dependencies(sbom, it)).all(|it| references.contains(it)));
}
