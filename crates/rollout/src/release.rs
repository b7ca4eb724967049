//! A release as its signed `SHA256SUMS` describes it. Everything that an upgrade trusts comes from here.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use minisign_verify::{PublicKey, Signature};
use semver::Version;

pub const CHECKSUMS: &str = "SHA256SUMS";
pub const SIGNATURE: &str = "SHA256SUMS.minisig";
pub const INSTALLER: &str = "install.sh";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Archive,
    Deb,
    Rpm,
}

#[derive(Debug)]
pub struct Release {
    pub version: Version,
    /// The SHA-256 of each file, in hex.
    digests: BTreeMap<String, String>,
}

impl Release {
    /// `keys` are this machine's `upgrade-key`, and `running` is its version.
    ///
    /// # Errors
    /// Also for an older version: its signature is valid, but it may have holes that are closed now.
    pub fn verify(checksums: &str, signature: &str, keys: &[String], running: &str) -> Result<Release> {
        ensure!(
            !keys.is_empty(),
            "this machine trusts no key for upgrades: put `upgrade-key: KEY` into its configuration file"
        );
        let signature =
            Signature::decode(signature).map_err(|_| anyhow!("{SIGNATURE} is not a minisign signature"))?;
        let mut keys = keys.iter().filter_map(|key| PublicKey::from_base64(key).ok());
        // Like minisign, this accepts the legacy format, in which the text is signed and not its hash.
        ensure!(
            keys.any(|key| key.verify(checksums.as_bytes(), &signature, true).is_ok()),
            "{CHECKSUMS} is not signed by this machine's upgrade-key, or was changed after it was signed"
        );
        let release = Release::parse(checksums)?;
        ensure!(
            release.version.cmp_precedence(&Version::parse(running)?).is_ge(),
            "{} is older than the running {running}, and an upgrade never installs an older version",
            release.version
        );
        Ok(release)
    }

    fn parse(checksums: &str) -> Result<Release> {
        let entry = |line: &str| {
            let (digest, name) = line.split_once(' ')?;
            let name = name.strip_prefix([' ', '*'])?;
            // The names become paths.
            let is_plain = name.chars().all(|it| it.is_ascii_alphanumeric() || "._+~-".contains(it));
            is_plain.then(|| (name.to_owned(), digest.to_ascii_lowercase()))
        };
        let digests = ordered::btree_map(checksums.lines().filter_map(entry));
        let version = |name: &String| {
            let (version, _) =
                name.strip_prefix("corten-")?.strip_suffix(".tar.gz")?.rsplit_once("-linux-")?;
            Version::parse(&version.replace('~', "-")).ok()
        };
        let mut versions = Vec::from_iter(digests.keys().filter_map(version));
        versions.dedup();
        match versions.as_slice() {
            [version] => Ok(Release { version: version.clone(), digests }),
            [] => bail!("{CHECKSUMS} lists no archive corten-VERSION-linux-ARCHITECTURE.tar.gz"),
            _ => bail!("{CHECKSUMS} lists several versions; keep one in a directory"),
        }
    }

    /// The name that `cargo xtask package` gives this package. `machine` is `x86_64` or `aarch64`.
    pub fn package(&self, format: Format, machine: &str) -> String {
        let version = self.version.to_string().replace('-', "~");
        let architecture = match machine {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        match format {
            Format::Archive => format!("corten-{version}-linux-{architecture}.tar.gz"),
            Format::Deb => format!("corten_{version}_{architecture}.deb"),
            Format::Rpm => format!("corten-{version}-1.{machine}.rpm"),
        }
    }

    pub fn lists(&self, name: &str) -> bool {
        self.digests.contains_key(name)
    }

    /// Checks the file of this name in `folder`.
    pub fn check_file(&self, folder: &Path, name: &str) -> Result<()> {
        let expected = self.digests.get(name).with_context(|| format!("{CHECKSUMS} does not list {name}"))?;
        let actual = sha256(&folder.join(name))?;
        ensure!(actual == *expected, "{name} does not match its signed checksum");
        Ok(())
    }
}

pub(super) fn sha256(path: &Path) -> Result<String> {
    let read = || {
        let (mut file, mut buffer) = (std::fs::File::open(path)?, vec![0; 1 << 16]);
        let mut digest = ring::digest::Context::new(&ring::digest::SHA256);
        loop {
            match file.read(&mut buffer)? {
                0 => return std::io::Result::Ok(hex::encode(digest.finish())),
                count => digest.update(&buffer[..count]),
            }
        }
    };
    read().with_context(|| format!("reading {}", path.display()))
}

#[cfg(test)]
mod tests {
    use minisign::{KeyAlgorithm, KeyPair};

    use super::*;

    /// That of an empty file.
    const DIGEST: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    fn checksums(names: &str) -> String {
        names.split(' ').map(|name| format!("{DIGEST}  {name}\r\n")).collect()
    }

    fn sign(key: &KeyPair, text: &str) -> String {
        minisign::sign(None, &key.sk, text.as_bytes(), None, None).unwrap().into_string()
    }

    #[test]
    fn only_a_release_that_a_trusted_key_has_signed_and_that_is_not_older_is_accepted() {
        let [own, other] =
            [(); 2].map(|()| KeyPair::generate_unencrypted_keypair(KeyAlgorithm::Ed25519).unwrap());
        let keys = [other.pk.to_base64(), own.pk.to_base64()];
        let outcome = |text: &str, signature: &str, keys: &[String]| {
            let result = Release::verify(text, signature, keys, "1.10.0");
            result.map_or_else(|error| error.to_string(), |release| format!("ok {}", release.version))
        };
        for (names, expect) in [
            ("corten-1.10.0-linux-amd64.tar.gz corten-etcd-9.0.0-linux-amd64.tar.gz", "ok 1.10.0"),
            ("corten-1.11.0~rc.1-linux-amd64.tar.gz corten-1.11.0~rc.1-linux-arm64.tar.gz", "ok 1.11.0-rc.1"),
            ("corten-1.9.0-linux-amd64.tar.gz", "older than the running 1.10.0"),
            ("corten-1.10.0~rc.1-linux-amd64.tar.gz", "older than the running 1.10.0"),
            ("corten-1.11.0-linux-amd64.tar.gz corten-1.9.0-linux-arm64.tar.gz", "several versions"),
            ("corten-2.0.0-linux-/../amd64.tar.gz install.sh", "lists no archive"),
        ] {
            let text = checksums(names);
            assert!(outcome(&text, &sign(&own, &text), &keys).contains(expect), "{names}");
        }
        let text = checksums("corten-2.0.0-linux-amd64.tar.gz");
        let signature = sign(&own, &text);
        assert!(outcome(&text, &signature, &[]).contains("trusts no key"));
        assert!(outcome(&text, &signature, &keys[..1]).contains("not signed by"));
        assert!(outcome(&text, "<html>", &keys).contains("not a minisign signature"));
        for position in 0..text.len() {
            let mut changed = text.clone().into_bytes();
            changed[position] ^= 1;
            assert!(
                outcome(&String::from_utf8(changed).unwrap(), &signature, &keys).contains("not signed by")
            );
        }
    }

    #[test]
    fn a_signature_in_the_legacy_format_is_accepted() {
        // From `minisign -S -l`.
        let keys = ["RWSEpC9bTjHRuXAe5I8U5l09uksEP1Yt16ncIfmzCoNb0fGTbRwmsMT2".to_owned()];
        let signature = "untrusted comment: c\n\
            RWSEpC9bTjHRuWUKhS0M2aG/K88hhWyAXpJbKaiib3sTYNmyi/RX3WeNdC03vkeCjojExYcu+Gv9xD9Bz2Gau5E7T1GRpjQ6DwI=\n\
            trusted comment: t\n\
            G8JaLJOh7YA51k5KJo1wcdbR5F/3SuILh4qqzAV+CjnpbceFr7MXf7RKPBV9CCN/8kRwr8QVhy7wvEBt7f5eBg==\n";
        let text = checksums("corten-2.0.0-linux-amd64.tar.gz");
        let verify = |text: &str, signature: &str| Release::verify(text, signature, &keys, "1.0.0");
        verify(&text, signature).unwrap();
        assert!(verify(&text.replace("2.0.0", "3.0.0"), signature).is_err());
        assert!(verify(&text, &signature.replace("comment: t", "comment: u")).is_err());
    }

    #[test]
    fn no_list_of_checksums_leads_out_of_its_folder() {
        let (mut below, mut accepted) = (super::super::simulation::random(1), 0);
        for _ in 0..2000 {
            let mut text = checksums("corten-1.2.0~rc.1-linux-arm64.tar.gz install.sh");
            for _ in 0..below(4) {
                let position = text.floor_char_boundary(below(text.len()));
                text.insert_str(position, ["/", "../", "\n", " ", "*", "\0", "é", "-linux-", "+"][below(9)]);
            }
            let Ok(release) = Release::parse(&text) else { continue };
            let mut names =
                release.digests.keys().cloned().chain([release.package(Format::Archive, "aarch64")]);
            assert!(!names.any(|name| name.contains(['/', '\0'])), "{text:?}");
            accepted += 1;
        }
        assert!((1..2000).contains(&accepted));
    }

    #[test]
    fn each_machine_finds_and_checks_its_own_package() {
        let release = Release::parse(&checksums("corten-1.2.0~rc.1-linux-arm64.tar.gz a b")).unwrap();
        assert!(release.lists(&release.package(Format::Archive, "aarch64")));
        assert_eq!(release.package(Format::Deb, "x86_64"), "corten_1.2.0~rc.1_amd64.deb");
        assert_eq!(release.package(Format::Rpm, "aarch64"), "corten-1.2.0~rc.1-1.aarch64.rpm");
        let folder = tempfile::tempdir().unwrap();
        for (name, content, is_valid) in [("a", "", true), ("b", "x", false), ("c", "", false)] {
            std::fs::write(folder.path().join(name), content).unwrap();
            assert_eq!(release.check_file(folder.path(), name).is_ok(), is_valid, "{name}");
        }
    }
}
