//! The real apt and dnf install from the repositories, into root directories of their own.

use crate::Releaser;

/// A machine that has Corten's dependencies, and no other source. `site` is the release's output.
const APT: &str = r#"
rm -rf apt; mkdir -p apt/etc/apt/apt.conf.d apt/etc/apt/preferences.d apt/var/lib/dpkg apt/var/cache/apt apt/var/log/apt
printf 'Package: base\nStatus: install ok installed\nVersion: 1\nArchitecture: all\nMaintainer: m\nDescription: d\n%s\n' \
    'Provides: libc6 (= 2.34), libgcc-s1, runc, nftables' >apt/var/lib/dpkg/status
echo "deb [signed-by=$PWD/${KEY:-site/corten.asc}] copy:$PWD/site/apt stable main" >apt/etc/apt/sources.list
echo "Dir \"$PWD/apt\"; Dir::State::status \"$PWD/apt/var/lib/dpkg/status\";
      DPkg::Options { \"--root=$PWD/apt\"; \"--log=/dev/null\"; \"--force-script-chrootless\"; };" >apt.conf
export APT_CONFIG=$PWD/apt.conf
apt-get update --error-on=any >/dev/null
apt-get install --yes "corten${VERSION:+=$VERSION}" >/dev/null
apt/usr/bin/corten
"#;

const DNF: &str = r#"
rm -rf dnf; mkdir -p dnf/etc/yum.repos.d; echo "[main]" >dnf/dnf.conf
cat >dnf/etc/yum.repos.d/corten.repo <<END
[corten]
name=Corten
baseurl=file://$PWD/site/rpm
gpgcheck=1
repo_gpgcheck=1
gpgkey=file://$PWD/${KEY:-site/corten.asc}
END
rpm --root "$PWD/dnf" --install --nodeps base/RPMS/noarch/*.rpm
dnf --installroot "$PWD/dnf" --releasever 1 --config dnf/dnf.conf --noplugins --assumeyes \
    --setopt reposdir="$PWD/dnf/etc/yum.repos.d" --setopt tsflags=noscripts install "corten${VERSION:+-$VERSION}" >/dev/null
dnf/usr/bin/corten
"#;

const BASE_RPM: &str = r#"
printf '%s\n' 'Name: base' 'Version: 1' 'Release: 1' 'Summary: s' 'License: l' 'BuildArch: noarch' \
    'Provides: glibc = 2.34, libgcc_s.so.1()(64bit), runc, nftables, /bin/sh' %description %files >base.spec
rpmbuild --define "_topdir $PWD/base" --define "_dbpath $PWD/base/db" -bb base.spec
"#;

#[test]
fn apt_and_dnf_install_every_version_and_nothing_that_was_changed() {
    if !prerequisites::has_root() {
        return;
    }
    prerequisites::require_programs(&["apt-get", "dnf"]);
    let releaser = Releaser::new();
    let release = |version: &str, flags: &str, more: &str| {
        let program = releaser.compile(std::env::consts::ARCH, version, flags);
        format!("$RELEASE {program} --output $PWD/site {more}")
    };
    let same_packages = "--debian-packages $PWD/site/1.9.0";
    releaser
        .sh(&format!("export SOURCE_DATE_EPOCH=1700000000; {}; cp -a site first", release("1.9.0", "", "")));
    releaser.sh(&release("1.10.0-rc.1", "", same_packages));
    releaser
        .sh("diff -r first/1.9.0 site/1.9.0; cmp first/rpm/*.rpm site/rpm/corten-1.9.0-*; cp -a site second");
    releaser.sh(BASE_RPM);
    for manager in [APT, DNF] {
        assert_eq!(releaser.sh(manager).lines().last(), Some("corten 1.10.0-rc.1"));
        assert_eq!(releaser.sh(&format!("VERSION=1.9.0{manager}")).lines().last(), Some("corten 1.9.0"));
    }

    releaser.create_openpgp_key("other@example.com");
    releaser.sh("gpg --armor --export other@example.com >other.asc");
    let flip = |file: &str| format!("printf X | dd of=$(echo {file}) bs=1 seek=1000 conv=notrunc");
    // With a signed index of its own, only the signature in the package tells.
    let unsigned_rpm = "cp site/1.10*/*.rpm site/rpm/; createrepo_c site/rpm
                        gpg --yes --armor -u releases@example.com --detach-sign site/rpm/repodata/repomd.xml";
    for (manager, change, message) in [
        (APT, "KEY=other.asc", "is not signed"),
        (APT, &flip("site/apt/pool/main/*1.10*"), "Hash Sum mismatch"),
        (APT, "cp -r first/apt/dists/stable/main site/apt/dists/stable/", "Failed to fetch"),
        (APT, "sed -i s/Label:/label:/ site/apt/dists/stable/*Release", "BADSIG"),
        (DNF, "KEY=other.asc", "GPG signature verification error"),
        (DNF, &flip("site/rpm/*1.10*"), "incorrect checksum"),
        (DNF, "cp first/rpm/repodata/*primary* site/rpm/repodata/*primary*", "hecksum"),
        (DNF, "echo >>site/rpm/repodata/repomd.xml", "GPG signature verification error"),
        (DNF, unsigned_rpm, "GPG check FAILED"),
    ] {
        releaser.assert_fails(&format!("{change}{manager}"), message);
        assert!(!releaser.path(if manager == APT { "apt" } else { "dnf" }).join("usr/bin/corten").exists());
        releaser.sh("rm -r site; cp -a second site");
    }

    releaser.assert_fails(&release("1.9.0", "-O2", same_packages), "has other files of this version");
    releaser.sh("diff -r second site");
    for change in [&flip("site/1.9.0/*.deb"), &flip("site/1.9.0/*offline*.tar"), "rm site/1.9.0/*.rpm"] {
        releaser.sh(&format!("cp -a second/1.9.0 site; mkdir site/.release-cut; {change}"));
        releaser
            .assert_fails(&release("1.11.0", "", same_packages), "1.9.0 is not as this key has signed it");
        releaser.sh("diff -r second/apt site/apt; test ! -e site/.release-cut");
    }
}
