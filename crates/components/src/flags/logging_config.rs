//! The `logging` section of a component's configuration file.

use std::path::Path;

use anyhow::{Result, bail};
use process::logging::Format;
use serde::Deserialize;
use tree::Value;

use super::component_config::is_set;
use super::warnings::warn;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct LoggingConfig {
    format: Option<String>,
    verbosity: Option<u32>,
    /// Any value is met, since lines are not buffered.
    #[serde(rename = "flushFrequency")]
    _flush_frequency: Option<Value>,
    vmodule: Option<Value>,
    options: Option<Value>,
}

impl LoggingConfig {
    /// Reads only this section, before there is a log. Errors are left to the reading of the whole file.
    pub fn of_file(path: &Path) -> LoggingConfig {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        let all = apimachinery::codec::yaml::settings(&text).ok();
        all.and_then(|all| tree::from_value(all.get("logging")?.clone()).ok()).unwrap_or_default()
    }

    pub fn format(&self) -> Format {
        if self.format.as_deref() == Some("json") { Format::Json } else { Format::Text }
    }

    pub fn verbosity(&self) -> u8 {
        u8::try_from(self.verbosity.unwrap_or_default()).unwrap_or(u8::MAX)
    }

    pub fn check(&self) -> Result<()> {
        if let Some(other) = self.format.as_deref().filter(|name| !["", "text", "json"].contains(name)) {
            bail!("logging.format {other:?}: give text or json");
        }
        if self.options.as_ref().is_some_and(is_set) {
            bail!("logging.options is not supported: all lines go to standard error, without a buffer");
        }
        if self.vmodule.as_ref().is_some_and(is_set) {
            warn("logging.vmodule has no effect: logging.verbosity applies to all modules");
        }
        Ok(())
    }

    /// For a component inside `up`.
    pub fn warn_of_shared_log(&self) {
        if self.format() != Format::Text || self.verbosity() != 0 {
            warn("logging has no effect: all components share one log; use -v");
        }
    }
}
