//! Go's template language over JSON values, as used by `--format '{{...}}'`.
//!
//! The syntax and control flow are in `shoal-template`. This module supplies the JSON values, the template functions of
//! Go and Docker (`json`, `join`, `printf`, ...), and the error messages.
//!
//! Invariant: as in Go, objects are printed and iterated in key order, regardless of their order in the JSON.

mod evaluate;
mod field_name;
mod functions;
mod show;
mod typed;

use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_template::Dialect;

use crate::failure::TemplateError;
use evaluate::MissingFieldPolicy;

/// A parsed template.
#[derive(Debug)]
pub(crate) struct Template(shoal_template::Template);

impl Template {
    pub(crate) fn parse(text: &str) -> Result<Self, TemplateError> {
        Ok(Self(shoal_template::Template::parse(
            text,
            Dialect::Format,
            functions::named,
        )?))
    }

    /// Renders one value. A missing field prints as `<no value>`.
    pub(crate) fn render(&self, value: &Value) -> Result<String, TemplateError> {
        evaluate::render(&self.0, value, MissingFieldPolicy::Allow)
    }

    /// Like `render`, but a field that type `T` does not have is an error.
    pub(crate) fn render_as<T: DeserializeOwned>(&self, object: &Value) -> Result<String, TemplateError> {
        evaluate::render(&self.0, object, MissingFieldPolicy::CheckType(typed::empty_field::<T>))
    }

    /// Like `render`, but a missing field is an error that lists the available fields.
    pub(crate) fn render_strict(&self, value: &Value) -> Result<String, TemplateError> {
        evaluate::render(&self.0, value, MissingFieldPolicy::Fail)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rendered(template: &str) -> String {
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
        assert_eq!(rendered("{{.Name}} {{ .Spec.Mode.Replicated.Replicas }}"), "web 3");
        assert_eq!(rendered("{{.ID}}"), "0123456789abcdef");
        assert_eq!(
            rendered("{{.Labels}} {{.Args}} {{.Ratio}} {{.On}}"),
            "map[a:1 b:2] [-c top] 0.5 true"
        );
        assert_eq!(
            rendered("{{.Missing}} {{.Missing.Deeper}} {{.Nothing}}"),
            "<no value> <no value> <no value>"
        );
        assert_eq!(
            rendered("{{json .Labels}} {{.Args | json}}"),
            r#"{"a":"1","b":"2"} ["-c","top"]"#
        );
        assert_eq!(
            rendered(r#"{{join .Args ","}} {{upper .Name}} {{title .Name}} {{len .Args}}"#),
            "-c,top WEB Web 2"
        );
        assert_eq!(
            rendered(r#"{{index .Labels "a"}} {{index .Args 1}} {{(index .Args 0)}}"#),
            "1 top -c"
        );
        assert_eq!(
            rendered(r#"{{printf "%s=%d %q %v %5s|%-5s|%03d" .Name 3 .Name .Args "a" "b" 7}}"#),
            r#"web=3 "web" [-c top]     a|b    |007"#
        );
        assert_eq!(
            rendered("{{$n := .Name}}{{range .Args}}{{$n}}{{.}};{{end}}"),
            "web-c;webtop;"
        );
        assert_eq!(
            rendered(r#"{{slice .Id 0 4}} {{truncate .Id 3}} {{println "x"}}"#),
            "0123 012 x\n"
        );
    }

    #[test]
    fn conditions_loops_and_trimming() {
        assert_eq!(
            rendered("{{if .On}}yes{{else}}no{{end}}{{if .Missing}}a{{else if eq .Name \"web\"}}b{{end}}"),
            "yesb"
        );
        assert_eq!(rendered("{{range $k, $v := .Labels}}{{$k}}={{$v}} {{end}}"), "a=1 b=2 ");
        assert_eq!(rendered("{{range .Missing}}x{{else}}none{{end}}"), "none");
        assert_eq!(rendered("{{with .Spec}}{{.Mode.Replicated.Replicas}}{{end}}"), "3");
        assert_eq!(rendered("a {{- /* note */ -}} b {{- 1 -}} c"), "ab1c");
        assert_eq!(rendered("{{if and .On (not .Missing)}}{{$.Name}}{{end}}"), "web");
        assert_eq!(
            rendered("{{if lt 1 2}}{{if ge 2 2}}{{if ne .Name `x`}}ok{{end}}{{end}}{{end}}"),
            "ok"
        );
        assert_eq!(rendered("{{$x := 1}}{{range .Args}}{{$x = 2}}{{end}}{{$x}}"), "2");
    }

    #[test]
    fn nested_templates_and_loop_control() {
        assert_eq!(
            rendered(r#"{{define "a"}}<{{.}}>{{end}}{{range .Args}}{{template "a" .}}{{break}}{{end}}"#),
            "<-c>"
        );
    }

    #[test]
    fn else_if_chains_and_pipelines_can_be_long() {
        let branches = "{{else if .Missing}}no".repeat(1000);
        assert_eq!(
            rendered(&["{{if false}}", &branches, "{{else if .On}}yes{{else}}no{{end}}"].concat()),
            "yes"
        );
        assert_eq!(
            rendered(&["{{.Name", &" | upper | lower".repeat(5000), "}}"].concat()),
            "web"
        );
    }

    #[test]
    fn a_value_after_a_pipe_fails_when_it_does_in_go() {
        assert_eq!(
            rendered("{{if false}}{{1 | .Name}}{{1 | $}}{{1 | (print)}}{{end}}ok"),
            "ok"
        );
        assert!(rendered("{{1 | .Name}}").starts_with("error: "));
        assert_eq!(
            rendered("{{if false}}{{.Name | 1}}{{end}}"),
            "error: invalid action {{.Name | 1}}"
        );
    }

    #[test]
    fn printf_truncates_strings_to_the_precision() {
        assert_eq!(rendered(r#"{{printf "%.12s" .Id}}"#), "0123456789ab");
        assert_eq!(
            rendered(r#"{{printf "%4.2s|%.9s|%.s|" "äöü" "web" "web"}}"#),
            "  äö|web||"
        );
        assert_eq!(
            rendered(r#"{{printf "%.2q %.2v %.2v" "web" "web" 123}}"#),
            r#""we" we 123"#
        );
    }

    #[test]
    fn printf_puts_the_sign_of_a_number_before_the_zeros() {
        assert_eq!(rendered(r#"{{printf "%05d|%5d|%0d" -42 -42 -42}}"#), "-0042|  -42|-42");
        assert_eq!(rendered(r#"{{printf "%06.1f|%05s" -1.5 "-42"}}"#), "-001.5|00-42");
    }

    #[test]
    fn print_separates_arguments_if_neither_is_a_string() {
        assert_eq!(rendered(r#"{{print 1 2 "a" "b" 3 true}}"#), "1 2ab3 true");
    }

    #[test]
    fn printf_width_and_precision_are_bounded() {
        assert_eq!(rendered(r#"{{printf "%.99999f" .Ratio}}"#).len(), "0.".len() + 4096);
        assert_eq!(rendered(r#"{{printf "%99999999999999999999999s" .Name}}"#).len(), 4096);
    }

    #[test]
    fn syntax_that_only_the_cli_accepts() {
        assert_eq!(
            rendered("{{gt .Ratio 0.25}} {{eq .Nothing nil}} {{print println}}"),
            "true true \n"
        );
        assert_eq!(
            rendered(r#"{{"\x41\d"}}{{/* note */-}} {{if .On}}!{{end .On}}"#),
            "x41d!"
        );
        assert_eq!(
            rendered("{{$x := 1}}{{with $x := .Missing}}{{$undefined}}{{else}}{{$x}}{{end}}"),
            "1"
        );
    }

    #[test]
    fn errors_describe_the_problem() {
        assert_eq!(rendered("{{.Name"), "error: unclosed action: {{ has no matching }}");
        assert_eq!(rendered("{{nope .Name}}"), "error: unknown function \"nope\"");
        assert_eq!(rendered("{{if .On}}"), "error: \"if\" has no matching end");
        assert_eq!(
            rendered("{{end}}"),
            "error: unexpected end where text or an action was expected"
        );
        assert_eq!(rendered("{{$x}}"), "error: undefined variable $x");
        assert_eq!(rendered("{{template \"a\"}}"), "error: template \"a\" is not defined");
        assert_eq!(rendered("{{.Name ?}}"), "error: invalid action {{.Name ?}}");
        assert_eq!(
            rendered("{{index .Args 9}}"),
            "error: index: 9 is out of range for a list of 2"
        );
        assert_eq!(
            rendered("{{join .Name}}"),
            "error: join: expected a list and a separator"
        );
        assert_eq!(rendered("{{.}} {{\"open}}"), "error: unterminated string");
        assert_eq!(
            rendered(&"{{(".repeat(9000)),
            "error: unclosed action: {{ has no matching }}"
        );
        assert_eq!(
            rendered(&format!("{{{{{}1{}}}}}", "(".repeat(900), ")".repeat(900))),
            "error: the template nests deeper than 100 levels"
        );
    }
}
