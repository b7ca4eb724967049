//! The parts of a CRD version that are compiled on its first use.

use std::fmt;

use apiextensions::{
    expressions::Rules,
    structural::{Compiler, Structural, defaults::prune_defaults},
};
use apimachinery::jsonpath::JsonPath;
use tree::Value;

use super::{columns::Columns, scale::Paths};

/// A compiled CRD version.
pub struct CompiledVersion {
    /// The object's schema, without its metadata.
    pub structural: Structural,
    pub rules: Rules,
    pub columns: Columns,
    /// `selectableFields`: each field selector name, with the path of its value.
    pub selectable: Vec<(Box<str>, JsonPath)>,
    pub scale: Option<Paths>,
}

impl fmt::Debug for CompiledVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Compiled").finish_non_exhaustive()
    }
}

impl CompiledVersion {
    /// Compiles one entry of `spec.versions`.
    pub(super) fn new(version: &Value, compiler: &mut Compiler) -> CompiledVersion {
        let schema = version["schema"].get("openAPIV3Schema");
        // A non-structural schema, which old CRDs may have, cannot be relied on.
        let mut structural = schema
            .and_then(|schema| compiler.compile(schema).ok())
            .unwrap_or_else(|| Structural { preserve_unknown: true, ..Structural::default() });
        prune_defaults(&mut structural, super::metadata_type());
        let paths = version["selectableFields"].as_array().into_iter().flatten();
        let selectable = paths.filter_map(|field| {
            let path = field["jsonPath"].as_str()?;
            Some((path.trim_start_matches('.').into(), JsonPath::parse(path).ok()?))
        });
        CompiledVersion {
            rules: Rules::compile(&structural),
            structural,
            columns: Columns::new(&version["additionalPrinterColumns"]),
            selectable: selectable.collect(),
            scale: Paths::new(&version["subresources"]["scale"]),
        }
    }
}
