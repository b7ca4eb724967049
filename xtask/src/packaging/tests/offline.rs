//! Installs the offline archive in a container that has no network, and less than the smallest Debian: no OpenSSL, no
//! nftables and no OCI runtime.

use oci::Image;
use serde_json::json;

use super::engine::Engine;
use super::*;
use crate::packages::find;

const PACKAGES: &[&str] =
    &["base-files", "coreutils", "dash", "grep", "gzip", "libgcc-s1", "libseccomp2", "mawk", "tar"];
const PROGRAMS: &str = "sh b2sum base64 basenc cat chmod cp cut grep gzip head id ln mkdir mktemp mv od readlink rm \
                        sha256sum sha512sum sleep sync tail tar tr uname wc";
const MACHINE: &str = "test.local/machine:1";
const POD_IMAGE: &str = "test.local/busybox:1";

fn machine(program: &Program) -> Result<Image> {
    let debian = Debian::cached(program.machine, "minimal", PACKAGES)?;
    let mut files = debian.select();
    for path in PROGRAMS.split(' ').map(|name| format!("/bin/{name}")) {
        files.program(&path, &path)?;
    }
    files.program("/bin/mawk", "/bin/awk")?;
    for name in ["libgcc_s.so.1", "libm.so.6", "libseccomp.so.2"] {
        let path = format!("{}/{name}", debian.library_directory());
        files.program(&path, &path)?;
    }
    let image = Image::new(MACHINE).directory("/tmp", 0o1777).directory("/root", 0o700);
    files.add_to(
        image.file("/etc/passwd", "root:x:0:0::/root:/bin/sh\n", 0o644).command(&["sleep", "infinity"]),
    )
}

#[test]
fn a_cluster_runs_from_the_offline_archive_alone() {
    if !prerequisites::is_full_run() || !prerequisites::has_root() {
        return;
    }
    prerequisites::require_programs(&["containerd", "ctr", "runc", "busybox", "minisign"]);
    let (program, engine) = (Program::inspect(&built_program()).unwrap(), Engine::start());
    let debian = Debian::cached(program.machine, "release", debian::RELEASED).unwrap();
    let (packages, media) = (engine.path("packages"), engine.path("media"));
    write_packages(&program, Compression::Quick, &packages, |prefix| node_tools::write(&debian, prefix))
        .unwrap();
    output(command("minisign", &["-G", "-W", "-p", "key.pub", "-s", "key"]).current_dir(engine.path("")))
        .unwrap();
    seal(&packages, Some(&SigningKey::read(&engine.path("key")).unwrap())).unwrap();
    let offline = program.file_name("corten-offline", "");
    layout::copy(&packages.join(format!("{offline}.tar")), &media.join("offline.tar")).unwrap();
    Image::new(POD_IMAGE)
        .busybox(&find("busybox").unwrap())
        .unwrap()
        .write_to(&media.join("pod.tar"))
        .unwrap();
    machine(&program).unwrap().write_to(&engine.path("machine.tar")).unwrap();
    output(engine.ctr("images import").arg(engine.path("machine.tar"))).unwrap();
    engine.run(MACHINE, &json!({ "/var/lib": {} }), "media");

    let printed =
        engine.exec(&format!("tar -xf /media/offline.tar; sh {offline}/install.sh {offline}")).unwrap();
    assert_has(&printed, &["bin/nft runs the archive's", "bin/runc runs the archive's"]);
    let script = format!(
        "kubectl run web --image={POD_IMAGE} --port=80 --expose -- httpd -f -h /etc >&2
         kubectl wait pod/web --for=condition=Ready --timeout=100s >&2
         for attempt in 1 2 3 4 5 6 7 8 9; do
             kubectl exec web -- timeout 5 wget -qO- http://web/passwd && break; sleep 2
         done"
    );
    let cluster = format!(
        "CORTEN_CLUSTER_HOME=/var/lib/clusters corten cluster run --load /media/pod.tar -- sh -ec '{script}'"
    );
    assert_has(&engine.exec(&cluster).unwrap(), &["nobody:x:65534"]);

    layout::write_script(&media.join("nft"), "#!/bin/sh\necho the distribution").unwrap();
    assert_eq!(engine.exec("cp /media/nft /bin/; /usr/local/bin/nft").unwrap(), "the distribution\n");
}
