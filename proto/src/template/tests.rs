//! Tests of template expansion and of template errors.

use proptest::prelude::*;

use super::*;
use crate::model::Labels;

fn context() -> TaskContext {
    TaskContext {
        service_id: "sid".to_owned(),
        service_name: "web".to_owned(),
        service_labels: Labels::from([
            ("tier".to_owned(), "front".to_owned()),
            ("a.b".to_owned(), "c".to_owned()),
        ]),
        node_id: "nid".to_owned(),
        node_hostname: "host1".to_owned(),
        node_architecture: "x86_64".to_owned(),
        node_os: "linux".to_owned(),
        task_id: "tid".to_owned(),
        task_name: "web.1.tid".to_owned(),
        task_slot: "1".to_owned(),
    }
}

struct FakeLookup;

impl TaskLookup for FakeLookup {
    fn env(&self, name: &str) -> String {
        if name == "MODE" {
            "fast".to_owned()
        } else {
            String::new()
        }
    }

    fn secret(&self, target: &str) -> Result<String, TemplateError> {
        Ok(format!("<{target}>"))
    }

    fn config(&self, target: &str) -> Result<String, TemplateError> {
        Err(TemplateError::TargetNotFound {
            kind: "config",
            target: target.to_owned(),
        })
    }
}

fn expanded(text: &str) -> Result<String, TemplateError> {
    Template::parse(text, Scope::SecretOrConfig)?.expand_with_lookup(
        &context(),
        &FakeLookup,
        &mut Budget::for_secret_or_config(),
    )
}

#[test]
fn expands_actions() {
    for (text, expected) in [
        ("plain { } text", "plain { } text"),
        ("{{.Service.ID}} {{ .Service.Name }}", "sid web"),
        (
            "{{.Node.ID}}/{{.Node.Hostname}}/{{.Node.Platform}}",
            "nid/host1/{x86_64 linux}",
        ),
        ("{{.Node.Platform.OS}}-{{.Node.Platform.Architecture}}", "linux-x86_64"),
        ("{{.Task.ID}} {{.Task.Name}} {{.Task.Slot}}", "tid web.1.tid 1"),
        ("{{.Service.Labels.tier}} {{index .Service.Labels \"a.b\"}}", "front c"),
        ("{{.Service.Labels}}", "map[a.b:c tier:front]"),
        ("{{join \"-\" .Service.Name \"x\" `y`}}", "web-x-y"),
        ("{{env \"MODE\"}}{{env \"NONE\"}} {{ secret \"key\" }}", "fast <key>"),
        ("{{\"MODE\" | env}} {{ secret (env \"MODE\") }}", "fast <fast>"),
        ("a \n {{- \"b\" -}} \n c", "abc"),
        ("a{{/* }} no action */}}b", "ab"),
        ("{{if eq .Task.Slot \"0\" \"1\"}}first{{else}}other{{end}}!", "first!"),
        (
            "{{if .Service.Labels.tier}}a{{if not (index .Service.Labels \"x\")}}b{{end}}{{end}}c",
            "abc",
        ),
        (
            "{{- if ne .Service.Name \"web\"}}a{{else if env \"MODE\" -}} b {{else}}c{{end}}",
            "b ",
        ),
        ("{{and .Node.ID \"\"}}", ""),
        (
            "{{or \"\" .Node.ID (config \"x\")}} {{eq \"a\" \"b\"}} {{len .Service.Name}}",
            "nid false 3",
        ),
        (
            "{{printf \"%s-%v %q%%\" .Service.Name .Task.Slot \"a\"}} {{print \"a\" \"b\"}}",
            "web-1 \"a\"% ab",
        ),
        ("{{\"}} \\\"quoted\\\"\"}}", "}} \"quoted\""),
        (
            "{{.}}",
            "{{sid web map[a.b:c tier:front]} {nid host1 {x86_64 linux}} {tid web.1.tid 1}}",
        ),
        (
            "{{\"\\x41\\u00e9\\t|\"}}{{print 1 2 \"a\" 3}}{{println true .Task.Slot}}",
            "Aé\t|1 2a3true 1\n",
        ),
        (
            "{{printf \"%03s|%-4s|%4d|%.2s|%x|%x|%t\" .Task.Slot \"ab\" 7 \"abc\" 255 \"az\" true}}",
            "001|ab  |   7|ab|ff|617a|true",
        ),
        (
            "{{slice .Service.ID 1}}{{slice \"abcd\" 1 3}} {{lt 2 10}} {{gt \"b\" \"a\"}} {{le 2 1}} {{ge 1 1}}",
            "idbc true true false true",
        ),
        (
            "{{html \"<a&'\"}} {{js \"'=\"}} {{\"p w/ö\" | urlquery}}",
            "&lt;a&amp;&#39; \\'\\u003D p+w%2F%C3%B6",
        ),
    ] {
        assert_eq!(expanded(text).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn blocks_and_variables_behave_as_in_go() {
    for (text, expected) in [
        (
            "{{range $k, $v := .Service.Labels}}{{$k}}={{$v}};{{end}}",
            "a.b=c;tier=front;",
        ),
        ("{{range .Service.Labels}}{{.}}{{$.Task.Slot}}{{end}}", "c1front1"),
        ("{{range $v := .Service.Labels}}{{len $v}}{{else}}none{{end}}", "15"),
        (
            "{{range 3}}{{.}}{{end}}{{range 0}}x{{else}}none{{end}}{{range $i, $n := 2}}{{$i}}{{end}}",
            "012none01",
        ),
        (
            "{{range 9}}{{if eq . 1}}{{continue}}{{end}}{{if gt . 3}}{{break}}{{end}}{{.}}{{end}}",
            "023",
        ),
        (
            "{{$x := .Service}}{{$x.Name}} {{$x.Labels.tier}} {{(index $x.Labels \"a.b\")}}",
            "web front c",
        ),
        ("{{$x := 1}}{{range 3}}{{$x = .}}{{$x := 7}}{{end}}{{$x}}", "2"),
        (
            "{{$last := \"\"}}{{range $k, $_ := .Service.Labels}}{{if $last}},{{end}}{{$k}}{{$last = $k}}{{end}}",
            "a.b,tier",
        ),
        (
            "{{with .Node}}{{.Hostname}}{{with .Platform}}/{{.OS}}{{end}}{{end}}",
            "host1/linux",
        ),
        (
            "{{with env \"NONE\"}}{{.}}{{else with $m := env \"MODE\"}}{{$m}}{{.}}{{else}}x{{end}}",
            "fastfast",
        ),
        ("{{if $m := env \"MODE\"}}{{$m}}{{else}}{{len $m}}{{end}}", "fast"),
        (
            "{{define \"row\"}}[{{.Name}}{{$.ID}}]{{end}}{{template \"row\" .Service}}{{template \"row\" .Task}}",
            "[websid][web.1.tidtid]",
        ),
        (
            "{{block \"b\" .Task.Slot}}<{{.}}>{{end}}{{template \"b\"}}{{template \"b\" \"y\"}}",
            "<1><<no value>><y>",
        ),
        (
            "a\n{{- range .Service.Labels }}\n{{ . }}\n{{- end -}}\n b",
            "a\nc\nfrontb",
        ),
    ] {
        assert_eq!(expanded(text).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn expansion_is_bounded() {
    let endless = [
        "{{range 1000000000}}{{end}}",
        "{{range 1000000000}}x{{end}}",
        "{{$x := \"xx\"}}{{range 100}}{{$x = print $x $x}}{{end}}",
        "{{$x := printf \"%4000s\" \"\"}}{{range 100000}}{{if eq $x $x}}{{end}}{{end}}",
        "{{range 1000000}}{{env \"MODE\"}}{{end}}",
        "{{range 100000}}{{printf \"%4096s\" \"\"}}{{end}}",
    ];
    for text in endless {
        assert_eq!(expanded(text), Err(TemplateError::BudgetExceeded), "{text}");
    }
    let spec = Template::parse("{{range 100000}}{{end}}", Scope::Spec).unwrap();
    let mut budget = Budget::for_spec();
    let outcomes: Vec<bool> = (0..6).map(|_| spec.expand(&context(), &mut budget).is_ok()).collect();
    assert!(
        outcomes[0] && !outcomes[5],
        "all templates of a spec share one budget: {outcomes:?}"
    );

    let calls_itself = "{{define \"a\"}}{{template \"a\"}}{{end}}{{template \"a\"}}";
    assert_eq!(expanded(calls_itself), Err(TemplateError::TooDeep(150)));
    let deep = |times: usize| "{{if 1}}".repeat(times) + &"{{end}}".repeat(times);
    assert_eq!(
        (expanded(&deep(90)).as_deref(), expanded(&deep(100_000))),
        (Ok(""), Err(TemplateError::TooDeep(100)))
    );
    let chained = "{{if 0}}".to_owned() + &"{{else if 0}}".repeat(100_000) + "{{end}}";
    assert_eq!(expanded(&chained), Err(TemplateError::TooDeep(100)));
    let piped = format!("{{{{1{}}}}}", " | print".repeat(100_000));
    assert!(matches!(expanded(&piped), Err(TemplateError::Syntax(_))));
    let deepest = (0..16).fold("1".to_owned(), |inner, _| format!("({inner}{})", " | print".repeat(15)));
    let recursive =
        format!("{{{{define \"a\"}}}}{{{{{deepest}}}}}{{{{template \"a\"}}}}{{{{end}}}}{{{{template \"a\"}}}}");
    assert_eq!(
        expanded(&recursive),
        Err(TemplateError::TooDeep(150)),
        "the deepest nesting fits on the stack"
    );
    let variables: String = (0..300).map(|number| format!("{{{{$v{number} := 1}}}}")).collect();
    assert_eq!(expanded(&variables), Err(TemplateError::TooManyVariables(256)));
}

#[test]
fn errors_name_the_problem_and_the_alternatives() {
    for (text, fragment) in [
        ("{{.Task.Slot", "unclosed action '{{.Task.Slot'"),
        (
            "{{.Nope}}",
            "unknown field .Nope; the available fields are .Service.ID, ",
        ),
        ("{{.Service.Labels.a.b}}", "unknown field .Service.Labels.a.b"),
        ("{{.Service.Labels.none}}", "the service has no label 'none'"),
        (
            "{{call .Service.Labels}}",
            "unknown function 'call'; the functions available here are env, secret, config, and, ",
        ),
        ("{{if .Task.Slot}}x", "unclosed block '{{if}}': add '{{end}}'"),
        ("{{range .Service.Labels}}{{else}}", "unclosed block '{{range}}'"),
        ("{{end}}", "unexpected '{{end}}': no block is open"),
        ("{{if .Task.Slot}}{{else}}{{else}}{{end}}", "unexpected '{{else}}'"),
        (
            "{{if .Task.Slot}}{{define \"a\"}}{{end}}{{end}}",
            "unexpected '{{define}}'",
        ),
        ("{{break}}", "unexpected '{{break}}': it is only allowed inside a range"),
        ("{{$x}}", "undefined variable \"$x\""),
        ("{{if 1}}{{$x := 1}}{{end}}{{$x = 2}}", "undefined variable \"$x\""),
        ("{{template \"row\"}}", "template \"row\" not defined"),
        (
            "{{define \"a\"}}{{end}}{{define \"a\"}}{{end}}",
            "multiple definition of template \"a\"",
        ),
        ("{{range .Service.Name}}{{end}}", "range can't iterate over 'web'"),
        ("{{with .Service}}{{.Slot}}{{end}}", "unknown field .Slot"),
        ("{{range .Service.Labels}}{{.Name}}{{end}}", "unknown field .Name"),
        (
            "{{template \"a\" .Task}}{{define \"a\"}}{{.Hostname}}{{end}}",
            "unknown field .Hostname",
        ),
        (
            "{{eq \"1\" 1}}",
            "'eq' takes a string or number, and one or more values of the same type to compare it with",
        ),
        (
            "{{slice .Service.Name 2 9}}",
            "'slice' takes a string, and start and end byte offsets",
        ),
        ("{{printf \"%s\"}}", "'printf' takes a format"),
        ("{{printf \"%5f\" .Task.Slot}}", "'printf' takes a format"),
        (
            "{{env}}",
            "'env' takes the name of one of the service's environment variables",
        ),
        (
            "{{index .Service.Name \"x\"}}",
            "'index' takes .Service.Labels and a key",
        ),
        ("{{config \"x\"}}", "config target x not found"),
        ("{{}}", "invalid action '{{}}'"),
        ("{{$x := }}", "invalid action"),
        ("{{$x, $y := 1}}", "invalid action"),
        ("{{.Task.ID .Task.ID}}", "invalid action"),
    ] {
        let error = expanded(text).unwrap_err().to_string();
        assert!(error.contains(fragment), "{text}: {error}");
    }
    let error = Template::parse("{{env \"X\"}}", Scope::Spec).unwrap_err().to_string();
    assert!(
        error.starts_with("unknown function 'env'; the functions available here are and, eq, "),
        "{error}"
    );
    let deep = format!("{{{{{}}}}}", "(".repeat(100_000));
    assert!(matches!(expanded(&deep), Err(TemplateError::Syntax(_))));
}

/// Generates an expression, which may have the wrong type for its position.
fn expression() -> impl Strategy<Value = String> {
    const SIMPLE: &[&str] = &[
        ".",
        "$",
        "$x",
        ".Service",
        ".Service.Labels",
        "$.Task.ID",
        "3",
        "\"é\"",
        "true",
        "(len $x)",
        "(print . $x)",
        "(and . $x)",
        "(index $.Service.Labels \"tier\")",
        "(slice $x 1)",
        "(printf \"%3v\" .)",
        "(eq $x .)",
    ];
    const FUNCTIONS: &[&str] = &[
        "",
        "not ",
        "print ",
        "len ",
        "html ",
        "$x := ",
        "$x = ",
        "join \"-\" ",
        "lt 2 ",
    ];
    (proptest::sample::select(FUNCTIONS), proptest::sample::select(SIMPLE))
        .prop_map(|(function, operand)| format!("{function}{operand}"))
}

/// Generates properly nested blocks.
fn blocks() -> impl Strategy<Value = String> {
    let leaf = prop_oneof![
        expression().prop_map(|value| format!("{{{{{value}}}}}")),
        Just(" a ".to_owned()),
        Just("{{- /* b */ -}}".to_owned()),
        Just("{{template \"t\" .}}".to_owned()),
        Just("{{break}}".to_owned()),
    ];
    leaf.prop_recursive(4, 40, 4, |inner| {
        let bodies = proptest::collection::vec(inner, 1..4).prop_map(|bodies| bodies.concat());
        let keyword = proptest::sample::select(&["if", "with", "range", "range $x, $y :="][..]);
        (keyword, expression(), bodies.clone(), bodies).prop_map(|(keyword, value, body, other)| {
            format!("{{{{{keyword} {value}}}}}{body}{{{{else}}}}{other}{{{{end}}}}")
        })
    })
}

proptest! {
    #[test]
    fn arbitrary_text_never_panics(
        text in r#"(\{\{|\}\}|- |if |else |end|range |define |block |break|\$x|:=|=|,|\||\(|\)|printf |[ -~]|"|"%s" |\.Task|1 |é){0,40}"#
    ) {
        let _expanded_or_not = expanded(&text);
    }

    #[test]
    fn arbitrary_blocks_terminate_within_the_budget(defined in blocks(), text in blocks()) {
        let text = format!("{{{{define \"t\"}}}}{{{{$x := 1}}}}{defined}{{{{end}}}}{{{{$x := \"xyz\"}}}}{text}");
        if let Ok(text) = expanded(&text) {
            prop_assert!(text.len() <= 16 << 20);
        }
    }

    #[test]
    fn text_without_braces_is_unchanged(text in "[^{]*") {
        prop_assert_eq!(expanded(&text), Ok(text));
    }
}
