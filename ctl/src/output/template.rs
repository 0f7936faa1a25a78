//! Go's template language over JSON values: what `--format '{{...}}'` is written in.
//!
//! The syntax and control flow are in `shoal-template`. This module supplies the JSON values, the functions that Go
//! and Docker give to templates (`json`, `join`, `printf`, ...), and the error messages.
//! Invariant: objects are printed and walked in the order of their keys, as Go does, whatever their order in the JSON.

mod evaluate;
mod functions;
mod show;
mod typed;

use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_template::{Dialect, Error};

use evaluate::Missing;

/// A parsed template.
#[derive(Debug)]
pub(crate) struct Template(shoal_template::Template);

/// Why a template cannot be parsed, or does not fit the value.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TemplateError {
    #[error("an action is opened with {{{{ and not closed with }}}}")]
    Unclosed,
    #[error("a string is not closed")]
    OpenString,
    #[error("invalid action {{{{{0}}}}}")]
    Syntax(String),
    #[error("unexpected {0} where text or an action was expected")]
    Unexpected(&'static str),
    #[error("{0:?} is not closed with an end")]
    MissingEnd(&'static str),
    #[error("there is no function {0:?}")]
    Function(String),
    #[error("template {0:?} is not defined")]
    UnknownTemplate(String),
    #[error("template {0:?} is defined twice")]
    DefinedTwice(String),
    #[error("there is no variable {0}")]
    Variable(String),
    #[error("there is no field .{name}; the fields are {known}")]
    Field { name: String, known: String },
    #[error("{function}: {reason}")]
    Argument { function: &'static str, reason: String },
    #[error("the template nests deeper than {0} levels")]
    Depth(usize),
}

impl From<Error> for TemplateError {
    fn from(error: Error) -> Self {
        match error {
            Error::Unclosed { in_string: true, .. } => Self::OpenString,
            Error::Unclosed { .. } => Self::Unclosed,
            Error::Syntax { action } => Self::Syntax(action),
            Error::ExpressionTooDeep { limit, .. } | Error::TooDeep(limit) => Self::Depth(limit),
            Error::MissingEnd(keyword) => Self::MissingEnd(keyword),
            Error::Misplaced { keyword, .. } => Self::Unexpected(keyword),
            Error::UnknownFunction(name) => Self::Function(name),
            Error::UnknownVariable(name) => Self::Variable(format!("${name}")),
            Error::UnknownTemplate(name) => Self::UnknownTemplate(name),
            Error::DefinedTwice(name) => Self::DefinedTwice(name),
        }
    }
}

impl Template {
    pub(crate) fn parse(text: &str) -> Result<Self, TemplateError> {
        Ok(Self(shoal_template::Template::parse(text, Dialect::Format, functions::named)?))
    }

    /// The text for one value; a field that the value has not is `<no value>`.
    pub(crate) fn render(&self, value: &Value) -> Result<String, TemplateError> {
        evaluate::render(&self.0, value, Missing::Passes)
    }

    /// As `render`, for an object of a known type: a field that the type has not is an error.
    pub(crate) fn render_as<T: DeserializeOwned>(&self, object: &Value) -> Result<String, TemplateError> {
        evaluate::render(&self.0, object, Missing::PassesWhere(typed::empty_field::<T>))
    }

    /// As `render`, but a field that the value has not is an error that names those it has.
    pub(crate) fn render_strict(&self, value: &Value) -> Result<String, TemplateError> {
        evaluate::render(&self.0, value, Missing::Fails)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn shown(template: &str) -> String {
        let value = json!({
            "Name": "web",
            "Id": "0123456789abcdef",
            "Labels": {"b": "2", "a": "1"},
            "Args": ["-c", "top"],
            "Spec": {"Mode": {"Replicated": {"Replicas": 3}}},
            "Ratio": 0.5,
            "Nothing": null,
            "On": true,
        });
        match Template::parse(template).and_then(|template| template.render(&value)) {
            Ok(text) => text,
            Err(error) => format!("error: {error}"),
        }
    }

    #[test]
    fn fields_variables_and_pipes() {
        assert_eq!(shown("{{.Name}} {{ .Spec.Mode.Replicated.Replicas }}"), "web 3");
        assert_eq!(shown("{{.ID}}"), "0123456789abcdef");
        assert_eq!(shown("{{.Labels}} {{.Args}} {{.Ratio}} {{.On}}"), "map[a:1 b:2] [-c top] 0.5 true");
        assert_eq!(shown("{{.Missing}} {{.Missing.Deeper}} {{.Nothing}}"), "<no value> <no value> <no value>");
        assert_eq!(shown("{{json .Labels}} {{.Args | json}}"), r#"{"a":"1","b":"2"} ["-c","top"]"#);
        assert_eq!(shown(r#"{{join .Args ","}} {{upper .Name}} {{title .Name}} {{len .Args}}"#), "-c,top WEB Web 2");
        assert_eq!(shown(r#"{{index .Labels "a"}} {{index .Args 1}} {{(index .Args 0)}}"#), "1 top -c");
        assert_eq!(
            shown(r#"{{printf "%s=%d %q %v %5s|%-5s|%03d" .Name 3 .Name .Args "a" "b" 7}}"#),
            r#"web=3 "web" [-c top]     a|b    |007"#
        );
        assert_eq!(shown("{{$n := .Name}}{{range .Args}}{{$n}}{{.}};{{end}}"), "web-c;webtop;");
        assert_eq!(shown(r#"{{slice .Id 0 4}} {{truncate .Id 3}} {{println "x"}}"#), "0123 012 x\n");
    }

    #[test]
    fn conditions_loops_and_trimming() {
        assert_eq!(shown("{{if .On}}yes{{else}}no{{end}}{{if .Missing}}a{{else if eq .Name \"web\"}}b{{end}}"), "yesb");
        assert_eq!(shown("{{range $k, $v := .Labels}}{{$k}}={{$v}} {{end}}"), "a=1 b=2 ");
        assert_eq!(shown("{{range .Missing}}x{{else}}none{{end}}"), "none");
        assert_eq!(shown("{{with .Spec}}{{.Mode.Replicated.Replicas}}{{end}}"), "3");
        assert_eq!(shown("a {{- /* note */ -}} b {{- 1 -}} c"), "ab1c");
        assert_eq!(shown("{{if and .On (not .Missing)}}{{$.Name}}{{end}}"), "web");
        assert_eq!(shown("{{if lt 1 2}}{{if ge 2 2}}{{if ne .Name `x`}}ok{{end}}{{end}}{{end}}"), "ok");
        assert_eq!(shown("{{$x := 1}}{{range .Args}}{{$x = 2}}{{end}}{{$x}}"), "2");
    }

    #[test]
    fn nested_templates_and_loop_control() {
        assert_eq!(shown(r#"{{define "a"}}<{{.}}>{{end}}{{range .Args}}{{template "a" .}}{{break}}{{end}}"#), "<-c>");
    }

    #[test]
    fn syntax_that_only_the_cli_accepts() {
        assert_eq!(shown("{{gt .Ratio 0.25}} {{eq .Nothing nil}} {{print println}}"), "true true \n");
        assert_eq!(shown(r#"{{"\x41\d"}}{{/* note */-}} {{if .On}}!{{end .On}}"#), "x41d!");
        assert_eq!(shown("{{$x := 1}}{{with $x := .Missing}}{{$undefined}}{{else}}{{$x}}{{end}}"), "1");
    }

    #[test]
    fn mistakes_are_named() {
        assert_eq!(shown("{{.Name"), "error: an action is opened with {{ and not closed with }}");
        assert_eq!(shown("{{nope .Name}}"), "error: there is no function \"nope\"");
        assert_eq!(shown("{{if .On}}"), "error: \"if\" is not closed with an end");
        assert_eq!(shown("{{end}}"), "error: unexpected end where text or an action was expected");
        assert_eq!(shown("{{$x}}"), "error: there is no variable $x");
        assert_eq!(shown("{{template \"a\"}}"), "error: template \"a\" is not defined");
        assert_eq!(shown("{{.Name ?}}"), "error: invalid action {{.Name ?}}");
        assert_eq!(shown("{{index .Args 9}}"), "error: index: 9 is outside a list of 2");
        assert_eq!(shown("{{join .Name}}"), "error: join: wants a list and a separator");
        assert_eq!(shown("{{.}} {{\"open}}"), "error: a string is not closed");
        assert_eq!(shown(&"{{(".repeat(9000)), "error: an action is opened with {{ and not closed with }}");
        assert_eq!(
            shown(&format!("{{{{{}1{}}}}}", "(".repeat(900), ")".repeat(900))),
            "error: the template nests deeper than 100 levels"
        );
    }
}
