//! Reads indexes, manifests and image configurations, in OCI's and Docker's formats, and picks a platform.

use std::collections::BTreeMap;
use std::fmt;

use crate::json::{self, decode_fields};
use crate::{Digest, Error, ImageConfig, Result};

/// The size of an index, a manifest or a configuration.
pub(crate) const MAX_DOCUMENT_BYTES: u64 = 8 << 20;
/// This many layers fit into the options of an overlay mount. Docker builds at most 127.
pub(crate) const MAX_LAYERS: usize = 180;
/// How deep indexes may be nested.
pub(crate) const MAX_NESTING: usize = 8;
pub(crate) const ACCEPT: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json, */*";

/// A pointer to a blob or a manifest.
#[derive(Debug, Clone)]
pub struct Descriptor {
    pub media_type: String,
    pub digest: Digest,
    pub size: u64,
    pub platform: Option<Platform>,
    pub annotations: BTreeMap<String, String>,
}

#[derive(Default)]
struct DescriptorFields {
    media_type: String,
    digest: String,
    size: u64,
    platform: Option<Platform>,
    annotations: BTreeMap<String, String>,
}

decode_fields!(DescriptorFields {
    "mediaType" => media_type,
    "digest" => digest,
    "size" => size,
    "platform" => platform,
    "annotations" => annotations,
});

impl DescriptorFields {
    fn check(self) -> Result<Descriptor> {
        let DescriptorFields { media_type, digest, size, platform, annotations } = self;
        let digest = digest.parse().map_err(|error: Error| error.context("invalid manifest"))?;
        Ok(Descriptor { media_type, digest, size, platform, annotations })
    }
}

impl Descriptor {
    fn is_layer(&self) -> bool {
        ["application/vnd.oci.image.layer.", "application/vnd.docker.image.rootfs."]
            .iter()
            .any(|prefix| self.media_type.starts_with(prefix))
    }

    /// Fails unless `bytes` are the document that this points to.
    pub(crate) fn verify(&self, bytes: &[u8]) -> Result<()> {
        self.digest.verify(Digest::of(bytes), "digest")?;
        if bytes.len() as u64 != self.size {
            return Err(Error::Content(format!(
                "{} has {} bytes, not {}",
                self.digest,
                bytes.len(),
                self.size
            )));
        }
        Ok(())
    }
}

#[derive(Debug)]
pub enum Document {
    Index(Vec<Descriptor>),
    Manifest(Manifest),
}

#[derive(Debug)]
pub struct Manifest {
    pub config: Box<Descriptor>,
    pub layers: Vec<Descriptor>,
}

#[derive(Default)]
struct DocumentFields {
    schema_version: u64,
    manifests: Option<Vec<DescriptorFields>>,
    config: Option<DescriptorFields>,
    layers: Option<Vec<DescriptorFields>>,
}

decode_fields!(DocumentFields {
    "schemaVersion" => schema_version,
    "manifests" => manifests,
    "config" => config,
    "layers" => layers,
});

impl Document {
    /// The content decides the kind, because no digest covers a `Content-Type` header.
    pub fn parse(bytes: &[u8]) -> Result<Document> {
        let invalid = |why: &dyn fmt::Display| Error::Content(format!("invalid manifest: {why}"));
        let fields: DocumentFields = json::parse(bytes).map_err(|error| invalid(&error))?;
        // containerd does not ask for the version.
        if !matches!(fields.schema_version, 0 | 2) {
            let version = fields.schema_version;
            return Err(invalid(&format!(
                "schema {version} is not supported; push the image again with a current tool"
            )));
        }
        let check = |all: Vec<DescriptorFields>| -> Result<Vec<_>> {
            all.into_iter().map(DescriptorFields::check).collect()
        };
        match (fields.manifests, fields.config, fields.layers) {
            (Some(manifests), None, None) => check(manifests).map(Document::Index),
            (None, Some(config), layers) => {
                let mut layers = check(layers.unwrap_or_default())?;
                // As containerd does, skip what is attached to an image's layers, such as an attestation.
                if layers.iter().any(Descriptor::is_layer) {
                    layers.retain(Descriptor::is_layer);
                }
                Ok(Document::Manifest(Manifest { config: Box::new(config.check()?), layers }))
            }
            _ => Err(invalid(&"it must have either manifests, or a configuration and layers")),
        }
    }
}

impl Manifest {
    /// Refuses artifacts that are not images, such as Helm charts, and encrypted layers.
    pub fn check_media_types(&self) -> Result<()> {
        const CONFIGS: [&str; 4] = [
            "application/vnd.oci.image.config.v1+json",
            "application/vnd.docker.container.image.v1+json",
            "application/octet-stream",
            "",
        ];
        let is_supported = |layer: &Descriptor| layer.is_layer() && !layer.media_type.ends_with("+encrypted");
        let config = Some(&*self.config).filter(|config| !CONFIGS.contains(&config.media_type.as_str()));
        match config.or_else(|| self.layers.iter().find(|layer| !is_supported(layer))) {
            Some(blob) => {
                Err(Error::Content(format!("the media type {:?} is not supported", blob.media_type)))
            }
            None => Ok(()),
        }
    }
}

/// An image's configuration file.
#[derive(Debug)]
pub struct ConfigFile {
    pub id: Digest,
    pub text: String,
    pub config: ImageConfig,
    /// The digests of the uncompressed layers, from the bottom up.
    pub diff_ids: Vec<Digest>,
}

#[derive(Default)]
struct ConfigFields {
    os: String,
    config: ImageConfig,
    rootfs: RootfsFields,
}

#[derive(Default)]
struct RootfsFields {
    diff_ids: Vec<String>,
}

decode_fields!(ConfigFields { "os" => os, "config" => config, "rootfs" => rootfs });
decode_fields!(RootfsFields { "diff_ids" => diff_ids });

impl ConfigFile {
    /// `layers` is their number in the manifest.
    pub fn parse(bytes: Vec<u8>, layers: usize) -> Result<ConfigFile> {
        let invalid = |why: &dyn fmt::Display| Error::Content(format!("invalid image configuration: {why}"));
        let text = String::from_utf8(bytes).map_err(|error| invalid(&error))?;
        let ConfigFields { os, config, rootfs } =
            json::parse(text.as_bytes()).map_err(|error| invalid(&error))?;
        if os.eq_ignore_ascii_case("windows") {
            return Err(Error::NotFound(
                "no match for platform in manifest: the image is for Windows".into(),
            ));
        }
        if rootfs.diff_ids.len() != layers {
            return Err(invalid(&format!(
                "it lists {} layers, and the manifest {layers}",
                rootfs.diff_ids.len()
            )));
        }
        if layers > MAX_LAYERS {
            return Err(Error::Limit(format!(
                "the image has {layers} layers, and the limit is {MAX_LAYERS}"
            )));
        }
        let diff_ids: Result<_> = rootfs.diff_ids.iter().map(|digest| digest.parse()).collect();
        let diff_ids = diff_ids.map_err(|error| invalid(&error))?;
        Ok(ConfigFile { id: Digest::of(text.as_bytes()), text, config, diff_ids })
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Platform {
    pub os: String,
    pub architecture: String,
    pub variant: String,
}

decode_fields!(Platform { "os" => os, "architecture" => architecture, "variant" => variant });

impl Platform {
    /// This machine. As with containerd, that is the base level of its architecture.
    pub fn host() -> Platform {
        let architecture = match std::env::consts::ARCH {
            "powerpc64" => "ppc64le",
            "loongarch64" => "loong64",
            "x86" => "386",
            other => other,
        };
        Platform { os: "linux".into(), architecture: architecture.into(), variant: String::new() }
    }

    /// The architecture and the variant in their usual spelling.
    fn normalized(&self) -> (&str, &str) {
        let variant = self.variant.trim_start_matches('v');
        match (self.architecture.as_str(), variant) {
            ("amd64" | "x86_64" | "x86-64", "" | "1") => ("amd64", ""),
            ("arm64" | "aarch64", "" | "8" | "8.0") => ("arm64", ""),
            ("i386", _) => ("386", ""),
            ("armhf", _) | ("arm", "") => ("arm", "7"),
            ("armel", _) => ("arm", "6"),
            other => other,
        }
    }

    /// The entry of an index that suits this platform best. Entries without a platform come last.
    pub fn select<'a>(&self, index: &'a [Descriptor]) -> Result<&'a Descriptor> {
        const ARM: [(&str, &str); 5] =
            [("arm64", ""), ("arm", "8"), ("arm", "7"), ("arm", "6"), ("arm", "5")];
        let own = self.normalized();
        let runs = match ARM.iter().position(|level| *level == own) {
            Some(level) => ARM[level..].to_vec(),
            None if own.0 == "amd64" => vec![own, ("386", "")],
            None => vec![own],
        };
        let rank = |entry: &Descriptor| {
            let Some(Platform { os, architecture, variant }) = &entry.platform else {
                return Some(runs.len());
            };
            let (architecture, variant) = (architecture.to_lowercase(), variant.to_lowercase());
            let offered = Platform { architecture, variant, ..Platform::default() };
            let level = runs.iter().position(|level| *level == offered.normalized());
            level.filter(|_| os.is_empty() || os.eq_ignore_ascii_case(&self.os))
        };
        let best = index.iter().filter_map(|entry| Some((rank(entry)?, entry))).min_by_key(|(rank, _)| *rank);
        best.map(|(_, entry)| entry).ok_or_else(|| {
            Error::NotFound(format!("no match for platform in manifest: {}/{} not found", self.os, own.0))
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn platform(text: &str) -> Option<Platform> {
        let mut parts = text.split('/').map(str::to_owned);
        Some(Platform {
            os: parts.next()?,
            architecture: parts.next()?,
            variant: parts.next().unwrap_or_default(),
        })
    }

    #[test]
    fn the_closest_platform_is_selected() {
        for (host, offered, expect) in [
            ("linux/amd64", "windows/amd64 linux/386 linux/amd64/v3 linux/amd64 linux/amd64/v1", Some(3)),
            ("linux/amd64", "none linux/386", Some(1)),
            ("linux/amd64", "linux/386 /AMD64/V1", Some(1)),
            ("linux/amd64", "unknown/unknown none", Some(1)),
            ("linux/amd64", "linux/arm64 linux/amd64/v2", None),
            ("linux/aarch64", "linux/arm/v7 linux/arm64/v8", Some(1)),
            ("linux/arm64", "linux/arm/v6 linux/arm linux/arm64/v9", Some(1)),
            ("linux/arm/v6", "linux/arm/v7 linux/arm64 linux/arm/v5", Some(2)),
        ] {
            let entry = |(size, text)| Descriptor {
                media_type: String::new(),
                digest: Digest::of(b""),
                size,
                platform: platform(text),
                annotations: BTreeMap::new(),
            };
            let index: Vec<_> = (0..).zip(offered.split(' ')).map(entry).collect();
            assert_eq!(
                platform(host).unwrap().select(&index).ok().map(|entry| entry.size),
                expect,
                "{offered}"
            );
        }
    }

    #[test]
    fn what_is_not_an_image_is_refused() {
        let blob = |kind: &str| json!({"mediaType": kind, "digest": Digest::of(b""), "size": 0});
        let encrypted = blob("application/vnd.oci.image.layer.v1.tar+gzip+encrypted");
        for (document, expect) in [
            (json!({"schemaVersion": 1, "fsLayers": []}), "schema 1 is not supported"),
            (json!({"schemaVersion": 2, "manifests": [], "config": blob("")}), "either"),
            (
                json!({"schemaVersion": 2, "config": {"digest": "sha256:../x", "size": 1}}),
                "not a SHA-256 digest",
            ),
            (json!({"schemaVersion": 2, "config": blob("application/vnd.cncf.helm.config.v1+json")}), "helm"),
            (json!({"schemaVersion": 2, "config": blob(""), "layers": [encrypted]}), "+encrypted"),
        ] {
            let checked = Document::parse(document.to_string().as_bytes()).and_then(|parsed| match parsed {
                Document::Manifest(manifest) => manifest.check_media_types(),
                Document::Index(_) => Ok(()),
            });
            assert!(checked.as_ref().is_err_and(|error| error.to_string().contains(expect)), "{checked:?}");
        }
    }

    #[test]
    fn configurations_are_read_and_checked() {
        let parse = |diff_ids: usize, layers| {
            let config =
                json!({"Env": null, "Cmd": ["sh"], "Volumes": {"/data": {}}, "StopSignal": "SIGINT"});
            let file = json!({"config": config, "rootfs": {"diff_ids": vec![Digest::of(b""); diff_ids]}});
            ConfigFile::parse(file.to_string().into_bytes(), layers).map_err(|error| error.to_string())
        };
        let expect = ImageConfig {
            cmd: vec!["sh".into()],
            volumes: ["/data".into()].into(),
            stop_signal: "SIGINT".into(),
            ..ImageConfig::default()
        };
        assert_eq!(parse(1, 1).unwrap().config, expect);
        assert!(parse(1, 2).unwrap_err().contains("lists 1 layers"));
        assert!(parse(181, 181).unwrap_err().contains("the limit is 180"));
    }
}
