//! `-o custom-columns`: a table with a JSONPath for each column.

use tree::Value;

use crate::error::path_error;
use crate::formats::go_print;
use crate::formats::jsonpath::{JsonPathTemplate, relaxed_expression};
use crate::output::escape_terminal;
use crate::table_writer::TableWriter;
use crate::{Result, error, fail};

const FILE_FORMAT: &str =
    "Expected format is one line of space separated headers, one line of space separated column specs.";

pub struct CustomColumns {
    /// `None` once it is written, or if it is not wanted.
    header: Option<String>,
    paths: Vec<JsonPathTemplate>,
}

impl CustomColumns {
    /// Parses `HEADER:PATH,HEADER:PATH`.
    pub fn from_list(list: &str, with_header: bool) -> Result<CustomColumns> {
        let columns = list.split(',').map(|column| {
            let malformed =
                || error!("unexpected custom-columns spec: {column}, expected <header>:<json-path-expr>");
            column.split_once(':').ok_or_else(malformed)
        });
        let (headers, paths): (Vec<_>, Vec<_>) = columns.collect::<Result<_>>()?;
        CustomColumns::new(with_header.then_some(headers), &paths)
    }

    /// Reads a line of headers and a line of paths. As upstream, `--no-headers` does not apply.
    pub fn from_file(path: &str) -> Result<CustomColumns> {
        let text = std::fs::read_to_string(path).map_err(|cause| {
            error!("error reading template {path}, {}\n", path_error("open", path, &cause))
        })?;
        let mut lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let Some(headers) = lines.next() else {
            fail!("invalid template, missing header line. {FILE_FORMAT}")
        };
        let Some(paths) = lines.next() else { fail!("invalid template, missing spec line. {FILE_FORMAT}") };
        if headers.len() != paths.len() {
            fail!(
                "number of headers ({}) and field specifications ({}) don't match",
                headers.len(),
                paths.len()
            );
        }
        CustomColumns::new(Some(headers), &paths)
    }

    fn new(headers: Option<Vec<&str>>, paths: &[&str]) -> Result<CustomColumns> {
        let paths = paths.iter().map(|path| JsonPathTemplate::parse(&relaxed_expression(path)?, true));
        Ok(CustomColumns {
            header: headers.map(|headers| headers.join("\t")),
            paths: paths.collect::<Result<_>>()?,
        })
    }

    /// Writes the header, the first time.
    pub fn write_header(&mut self, writer: &mut TableWriter) {
        if let Some(header) = self.header.take() {
            writer.write_line(&header);
        }
    }

    pub fn write_row(&mut self, object: &Value, writer: &mut TableWriter) -> Result<()> {
        self.write_header(writer);
        writer.write_line(&self.row(object)?);
        Ok(())
    }

    fn row(&self, object: &Value) -> Result<String> {
        let cell = |path: &JsonPathTemplate| {
            let values: Vec<String> = path.find(object)?.iter().flatten().map(go_print::to_string).collect();
            Ok(if values.is_empty() {
                "<none>".to_owned()
            } else {
                escape_terminal(&values.join(",")).into_owned()
            })
        };
        Ok(self.paths.iter().map(cell).collect::<Result<Vec<_>>>()?.join("\t"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_join_values_and_escape_them() {
        let columns = CustomColumns::from_list("A:a[*],B:{.b},C:.c,D:d", true).unwrap();
        let object = tree::json!({"a": [1, "\x1b"], "b": {"k": "v"}, "d": null});
        assert_eq!(columns.header.as_deref(), Some("A\tB\tC\tD"));
        assert_eq!(columns.row(&object).unwrap(), "1,^[\tmap[k:v]\t<none>\t<nil>");
    }
}
