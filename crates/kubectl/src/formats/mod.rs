//! Output formats other than JSON, YAML and names.

use tree::Value;

use crate::cli::Args;
use crate::{Result, fail};

/// A format that `-o` selects: a Go template, a JSONPath template or KYAML.
pub struct ExtraFormat;

impl ExtraFormat {
    /// `None` if `output`, the value of `-o`, names no such format.
    pub fn from_flags(_output: &str, _args: &Args) -> Result<Option<ExtraFormat>> {
        Ok(None)
    }

    /// Whether `managedFields` are left out unless `--show-managed-fields` is given.
    pub fn omits_managed_fields(&self) -> bool {
        false
    }

    pub fn render(&self, _object: &Value) -> Result<String> {
        fail!("templates are not supported")
    }
}
