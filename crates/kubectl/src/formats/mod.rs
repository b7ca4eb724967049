//! Output formats other than JSON, YAML and names.

pub mod go_template;
pub mod jsonpath;
pub mod kyaml;

pub use apimachinery::go_print;
use tree::Value;

use self::go_template::GoTemplate;
use self::jsonpath::JsonPathTemplate;
use crate::cli::Args;
use crate::error::path_error;
use crate::{Result, error, fail};

/// A format that `-o` selects: a Go template, a JSONPath template or KYAML.
pub enum ExtraFormat {
    GoTemplate(GoTemplate),
    JsonPath(JsonPathTemplate),
    JsonPathAsJson(JsonPathTemplate),
    Kyaml,
}

/// The name of the format in `-o NAME=ARGUMENT` or `-o NAME --template=ARGUMENT`, and the argument.
pub fn split_output<'a>(output: &'a str, args: &'a Args) -> (&'a str, &'a str) {
    match args.string("template") {
        "" => output.split_once('=').unwrap_or((output, "")),
        template => (output, template),
    }
}

impl ExtraFormat {
    /// `None` if `output`, the value of `-o`, names no such format.
    pub fn from_flags(output: &str, args: &Args) -> Result<Option<ExtraFormat>> {
        let (name, argument) = split_output(output, args);
        let is_file = match name {
            "go-template" | "template" | "jsonpath" | "jsonpath-as-json" => false,
            "go-template-file" | "templatefile" | "jsonpath-file" => true,
            _ => return Ok(output.eq_ignore_ascii_case("kyaml").then_some(ExtraFormat::Kyaml)),
        };
        if argument.is_empty() {
            fail!("template format specified but no template given");
        }
        let text = if is_file { read_template(argument)? } else { argument.to_owned() };
        let allow_missing_keys = args.bool("allow-missing-template-keys");
        let jsonpath = || {
            JsonPathTemplate::parse(&text, allow_missing_keys)
                .map_err(|cause| error!("error parsing jsonpath {text}, {cause}"))
        };
        Ok(Some(match name {
            "jsonpath" | "jsonpath-file" => ExtraFormat::JsonPath(jsonpath()?),
            "jsonpath-as-json" => ExtraFormat::JsonPathAsJson(jsonpath()?),
            _ => ExtraFormat::GoTemplate(
                GoTemplate::parse(&text, allow_missing_keys)
                    .map_err(|cause| error!("error parsing template {text}, {cause}"))?,
            ),
        }))
    }

    /// Whether `managedFields` are left out unless `--show-managed-fields` is given.
    pub fn omits_managed_fields(&self) -> bool {
        matches!(self, ExtraFormat::Kyaml)
    }

    pub fn render(&self, object: &Value) -> Result<String> {
        match self {
            ExtraFormat::GoTemplate(template) => template.execute(object),
            ExtraFormat::JsonPath(template) => template.execute(object),
            ExtraFormat::JsonPathAsJson(template) => template.execute_as_json(object),
            ExtraFormat::Kyaml => Ok(kyaml::to_string(object)),
        }
    }
}

fn read_template(path: &str) -> Result<String> {
    let bytes = std::fs::read(path)
        .map_err(|cause| error!("error reading --template {path}, {}", path_error("open", path, &cause)))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
