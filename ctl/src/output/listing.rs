//! A list of objects that can be printed as a table, as JSON lines, with a template, or as IDs only.
//!
//! This module implements `--format` and `--quiet` for lists. A row maps Docker's placeholder names (`ID`, `Name`, ...)
//! to text, so the same rows serve all four formats.

use serde_json::{Map, Value};
use shoal_console::escape;
use shoal_console::table::{aligned, aligned_verbatim};

use super::template::Template;
use crate::failure::TemplateError;

/// One column of a list: the placeholder and the header above it.
pub(crate) type Column = (&'static str, &'static str);

/// The rows of a list, the columns of its default table, and the headers of all other template placeholders.
#[derive(Debug)]
pub(crate) struct Listing {
    /// The columns of the default table, in order.
    pub(crate) table: Vec<Column>,
    /// Placeholders that are available only in templates.
    pub(crate) extra_columns: Vec<Column>,
    /// The placeholder that `--quiet` prints.
    pub(crate) identifier: &'static str,
    pub(crate) rows: Vec<Row>,
}

/// One object of a list.
#[derive(Clone, Debug, Default)]
pub(crate) struct Row(Map<String, Value>);

/// How a list is printed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Style {
    Table,
    TableTemplate(String),
    Json,
    Template(String),
    Quiet,
}

impl Style {
    /// Interprets `--format` and `--quiet`. As in Docker, an explicit format takes precedence.
    pub(crate) fn new(format: Option<&str>, quiet: bool) -> Self {
        match format {
            None | Some("" | "table") if quiet => Self::Quiet,
            None | Some("" | "table") => Self::Table,
            Some("json") => Self::Json,
            Some(format) => match format.strip_prefix("table ") {
                Some(template) => Self::TableTemplate(template.to_owned()),
                None => Self::Template(format.to_owned()),
            },
        }
    }

    /// Returns whether the rows are laid out in columns.
    pub(crate) fn is_table(&self) -> bool {
        matches!(self, Self::Table | Self::TableTemplate(_))
    }
}

impl Row {
    pub(crate) fn with(mut self, placeholder: &str, text: impl Into<String>) -> Self {
        self.0.insert(placeholder.to_owned(), Value::String(text.into()));
        self
    }

    /// Adds a boolean field, which templates can test.
    pub(crate) fn with_flag(mut self, placeholder: &str, value: bool) -> Self {
        self.0.insert(placeholder.to_owned(), Value::Bool(value));
        self
    }

    pub(crate) fn with_number(mut self, placeholder: &str, value: i64) -> Self {
        self.0.insert(placeholder.to_owned(), value.into());
        self
    }

    /// Adds a list, for JSON and for templates that range over it.
    pub(crate) fn with_list(mut self, placeholder: &str, values: Vec<Value>) -> Self {
        self.0.insert(placeholder.to_owned(), values.into());
        self
    }

    fn text(&self, placeholder: &str) -> String {
        match self.0.get(placeholder) {
            Some(Value::Bool(flag)) => flag.to_string(),
            Some(Value::Number(number)) => number.to_string(),
            value => value.and_then(Value::as_str).unwrap_or_default().to_owned(),
        }
    }
}

impl Listing {
    /// Renders the list as newline-terminated text.
    pub(crate) fn render(&self, style: &Style) -> Result<String, TemplateError> {
        match style {
            Style::Table => Ok(self.default_table()),
            Style::TableTemplate(template) => self.template_table(&unescaped(template)),
            Style::Json => {
                let json_line = |row: &Row| escape::text(&format!("{}\n", sorted_json(row)));
                Ok(self.rows.iter().map(json_line).collect())
            }
            Style::Template(template) => {
                let template = Template::parse(&unescaped(template))?;
                let mut text = String::new();
                for row in &self.rows {
                    text.push_str(&template.render_strict(&Value::Object(row.0.clone()))?);
                    text.push('\n');
                }
                Ok(text)
            }
            Style::Quiet => {
                let identifier_line = |row: &Row| escape::line(&row.text(self.identifier)) + "\n";
                Ok(self.rows.iter().map(identifier_line).collect())
            }
        }
    }

    fn default_table(&self) -> String {
        let headers = self.table.iter().map(|(_, header)| (*header).to_owned()).collect();
        let mut lines: Vec<Vec<String>> = vec![headers];
        for row in &self.rows {
            let cells = self.table.iter().map(|(placeholder, _)| row.text(placeholder));
            lines.push(cells.collect());
        }
        aligned(&lines)
    }

    /// Renders a table whose columns are the tab-separated parts of a template. The header row is the template applied
    /// to the headers.
    fn template_table(&self, template: &str) -> Result<String, TemplateError> {
        let template = Template::parse(template)?;
        let headers: Map<String, Value> = (self.table.iter().chain(&self.extra_columns))
            .map(|(placeholder, header)| ((*placeholder).to_owned(), Value::String((*header).to_owned())))
            .collect();
        let mut lines = vec![template.render_strict(&Value::Object(headers))?];
        for row in &self.rows {
            lines.push(template.render_strict(&escape::strings(Value::Object(row.0.clone())))?);
        }
        let cells = |line: &String| line.split('\t').map(str::to_owned).collect();
        Ok(aligned_verbatim(&lines.iter().map(cells).collect::<Vec<_>>()))
    }
}

/// Converts a row to JSON with its keys in alphabetical order, as Docker prints it.
fn sorted_json(row: &Row) -> Value {
    let mut pairs: Vec<_> = row.0.iter().map(|(key, value)| (key.clone(), value.clone())).collect();
    pairs.sort_by(|left, right| left.0.cmp(&right.0));
    Value::Object(pairs.into_iter().collect())
}

/// Expands `\t` and `\n`, so that they work in a single-quoted shell argument.
fn unescaped(template: &str) -> String {
    template.replace("\\t", "\t").replace("\\n", "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing() -> Listing {
        Listing {
            table: vec![("ID", "ID"), ("Name", "NAME")],
            extra_columns: vec![("Mode", "MODE")],
            identifier: "ID",
            rows: vec![
                Row::default()
                    .with("Name", "web")
                    .with("ID", "abc")
                    .with("Mode", "global"),
            ],
        }
    }

    fn rendered(format: Option<&str>, quiet: bool) -> String {
        listing().render(&Style::new(format, quiet)).unwrap()
    }

    #[test]
    fn one_list_prints_in_every_style() {
        assert_eq!(rendered(None, false), "ID        NAME\nabc       web\n");
        assert_eq!(rendered(None, true), "abc\n");
        assert_eq!(
            rendered(Some("json"), true),
            "{\"ID\":\"abc\",\"Mode\":\"global\",\"Name\":\"web\"}\n"
        );
        assert_eq!(rendered(Some("{{.Name}}: {{.Mode}}"), false), "web: global\n");
        assert_eq!(
            rendered(Some(r"table {{.Name}}\t{{.Mode}}"), false),
            "NAME      MODE\nweb       global\n"
        );
    }

    #[test]
    fn unknown_placeholder_error_lists_the_valid_ones() {
        let message = listing()
            .render(&Style::new(Some("{{.Nmae}}"), false))
            .unwrap_err()
            .to_string();
        assert_eq!(message, "unknown field .Nmae; the fields are Name, ID, Mode");
    }
}
