//! The form in which settings are saved in `cluster.json`, and sent to a server that joins.

use serde::{Deserialize as _, Serialize};
use serde_json::Value;

use super::{Settings, migration};

/// The format that is written. Earlier ones are migrated when they are read.
pub const FORMAT: u32 = 3;

#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error(
        "has format {}, and this corten knows formats 1 to {FORMAT}",
        .0.map_or_else(|| "unknown".to_owned(), |format| format.to_string())
    )]
    UnknownFormat(Option<u64>),
    #[error(transparent)]
    Damaged(#[from] serde_json::Error),
}

/// The format of a document, if it is one that [`decode`] migrates.
pub(crate) fn earlier_format(document: &Value) -> Option<u64> {
    document["format"].as_u64().filter(|format| (1..FORMAT.into()).contains(format))
}

pub fn decode(document: &Value) -> Result<Settings, DecodeError> {
    let settings = match document["format"].as_u64() {
        Some(format) if format == u64::from(FORMAT) => Settings::deserialize(document)?,
        _ if earlier_format(document).is_some() => migration::to_format_3(document)?,
        format => return Err(DecodeError::UnknownFormat(format)),
    };
    Ok(migration::with_later_settings(settings))
}

pub fn parse(text: &[u8]) -> Result<Settings, DecodeError> {
    decode(&serde_json::from_slice(text)?)
}

/// The settings with their format, and without the secrets.
pub fn encode(settings: &Settings) -> impl Serialize {
    #[derive(Serialize)]
    struct Document<'a> {
        format: u32,
        #[serde(flatten)]
        settings: &'a Settings,
    }
    Document { format: FORMAT, settings }
}
