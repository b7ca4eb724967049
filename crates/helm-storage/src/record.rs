//! A record is JSON, compressed, in base64. A Secret adds its own base64.

use std::io::{self, Read as _, Write as _};

use apimachinery::codec::json;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};
use tree::Value;

/// In bytes, for the JSON and again for its parsed form. The 1 MiB of a Secret can decompress to 700 MiB.
const MAX_RECORD: usize = 64 << 20;
const GZIP_MAGIC: [u8; 3] = [0x1f, 0x8b, 0x08];

/// The kind of object in which Helm stores a release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Driver {
    #[default]
    #[serde(alias = "")]
    Secret,
    ConfigMap,
}

impl Driver {
    /// As in `HELM_DRIVER`.
    pub fn name(self) -> &'static str {
        match self {
            Driver::Secret => "secret",
            Driver::ConfigMap => "configmap",
        }
    }

    pub fn resource(self) -> &'static str {
        match self {
            Driver::Secret => "secrets",
            Driver::ConfigMap => "configmaps",
        }
    }
}

/// Why an object holds no record. No message quotes the record, which may contain passwords.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Error {
    #[error("it has no key \"release\"")]
    Missing,
    #[error("it is not base64")]
    Base64,
    #[error("its compressed data is damaged")]
    Compression,
    #[error("it decompresses to more than {} MiB", MAX_RECORD >> 20)]
    TooLarge,
    #[error("it is not a JSON object of at most {} MiB", MAX_RECORD >> 20)]
    Json,
}

/// The record in a Secret or ConfigMap.
pub fn decode(object: &Value, driver: Driver) -> Result<Value, Error> {
    let mut bytes = from_base64(object["data"]["release"].as_str().ok_or(Error::Missing)?.into())?;
    if driver == Driver::Secret {
        bytes = from_base64(bytes)?;
    }
    // Helm also reads a record that is not compressed.
    if bytes.starts_with(&GZIP_MAGIC) {
        let mut text = Vec::new();
        let mut reader = GzDecoder::new(bytes.as_slice()).take(MAX_RECORD as u64 + 1);
        reader.read_to_end(&mut text).map_err(|_| Error::Compression)?;
        bytes = text;
    }
    if bytes.len() > MAX_RECORD {
        return Err(Error::TooLarge);
    }
    json::parse_within(&bytes, MAX_RECORD).ok().filter(Value::is_object).ok_or(Error::Json)
}

/// Go's decoder skips line breaks, which `base64` writes when a user repairs a record.
fn from_base64(mut text: Vec<u8>) -> Result<Vec<u8>, Error> {
    STANDARD.decode(&text).or_else(|_| {
        text.retain(|byte| !b"\r\n".contains(byte));
        STANDARD.decode(&text).map_err(|_| Error::Base64)
    })
}

/// The value of the object's `data.release`.
pub fn encode(record: &Value, driver: Driver) -> io::Result<String> {
    let mut compressor = GzEncoder::new(Vec::new(), flate2::Compression::best());
    compressor.write_all(record.to_string().as_bytes())?;
    let text = STANDARD.encode(compressor.finish()?);
    Ok(if driver == Driver::Secret { STANDARD.encode(text) } else { text })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};
    use tree::json;

    use super::*;

    fn read(text: &str, driver: Driver) -> Result<Value, Error> {
        decode(&json!({"data": {"release": text}}), driver)
    }

    #[test]
    fn what_helm_reads_is_read_and_damage_is_named() {
        let mut compressor = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        compressor.write_all(&vec![b' '; MAX_RECORD + 1]).unwrap();
        let huge = compressor.finish().unwrap();
        for (text, expected) in [
            (STANDARD.encode("{}"), Ok(json!({}))),
            ("e3\r\n0=\n".into(), Ok(json!({}))),
            (String::new(), Err(Error::Json)),
            (STANDARD.encode("[]"), Err(Error::Json)),
            (STANDARD.encode("[".repeat(100_000)), Err(Error::Json)),
            ("?".into(), Err(Error::Base64)),
            (STANDARD.encode(&huge[..100]), Err(Error::Compression)),
            (STANDARD.encode(&huge), Err(Error::TooLarge)),
        ] {
            assert_eq!(read(&text, Driver::ConfigMap), expected);
            assert_eq!(read(&STANDARD.encode(text), Driver::Secret), expected);
        }
        assert_eq!(decode(&json!({}), Driver::Secret), Err(Error::Missing));
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

        #[test]
        fn a_record_is_read_as_it_was_written(notes in ".{0,40}", is_secret: bool) {
            let driver = if is_secret { Driver::Secret } else { Driver::ConfigMap };
            let record = json!({"info": {"notes": notes}});
            prop_assert_eq!(read(&encode(&record, driver).unwrap(), driver), Ok(record));
        }

        #[test]
        fn a_changed_byte_never_gives_another_record(at: prop::sample::Index, byte: u8) {
            let record = json!({"name": "web", "version": 12});
            let mut bytes = STANDARD.decode(encode(&record, Driver::ConfigMap).unwrap()).unwrap();
            *at.get_mut(&mut bytes) = byte;
            prop_assert!(read(&STANDARD.encode(bytes), Driver::ConfigMap).ok().is_none_or(|it| it == record));
        }
    }
}
