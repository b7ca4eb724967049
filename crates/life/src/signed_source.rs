//! Makes the `SOURCE` of `corten upgrade` from a program, for machines on which `corten` is a bare file.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use minisign::{KeyAlgorithm, KeyPair};

use crate::shell;

pub struct SigningKey(KeyPair);

impl SigningKey {
    pub fn generate() -> Result<SigningKey> {
        Ok(SigningKey(KeyPair::generate_unencrypted_keypair(KeyAlgorithm::Ed25519)?))
    }

    /// The value of `upgrade-key`.
    pub fn public(&self) -> String {
        self.0.pk.to_base64()
    }

    /// Writes the archive, its checksum and the signature into `directory`.
    ///
    /// The program gets `build` as a comment at its end. A machine that runs the same bytes already would not restart.
    pub fn write_source(&self, program: &Path, build: &str, directory: &Path) -> Result<()> {
        let reply =
            shell::output(Command::new(program).arg("--version"), shell::TIMEOUT)?.checked("--version")?;
        let version =
            reply.split_whitespace().nth(1).context("the program has no version")?.replace('-', "~");
        let name = format!("corten-{version}-linux-{}", oci::archive::architecture());
        let (file, trailer) = (format!("{name}.tar.gz"), format!("\n# {build}\n"));
        fs::create_dir_all(directory)?;
        let compressed =
            flate2::write::GzEncoder::new(File::create(directory.join(&file))?, flate2::Compression::fast());
        let (mut archive, mut header) = (tar::Builder::new(compressed), tar::Header::new_gnu());
        header.set_mode(0o755);
        header.set_size(program.metadata()?.len() + u64::try_from(trailer.len())?);
        let content = File::open(program)?.chain(trailer.as_bytes());
        archive.append_data(&mut header, format!("{name}/bin/corten"), content)?;
        archive.into_inner()?.finish()?;

        let checksums =
            shell::output(Command::new("sha256sum").arg(file).current_dir(directory), shell::TIMEOUT)?
                .checked("sha256sum")?;
        let signature = minisign::sign(None, &self.0.sk, checksums.as_bytes(), None, None)?;
        fs::write(directory.join("SHA256SUMS"), checksums)?;
        Ok(fs::write(directory.join("SHA256SUMS.minisig"), signature.into_string())?)
    }
}
