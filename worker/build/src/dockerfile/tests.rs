//! Tests of the Dockerfile parser.

use super::*;
use crate::error::ErrorKind;

fn instructions(body: &str) -> Vec<Instruction> {
    parse(&format!("FROM base\n{body}"))
        .unwrap()
        .stages
        .remove(0)
        .instructions
}

fn shell(text: &str) -> Kind {
    Kind::Run(Command::Shell(text.to_owned()))
}

#[test]
fn continued_lines_are_joined_without_comments_and_blank_lines() {
    for newline in ["\n", "\r\n", "\r\r\n"] {
        let parsed =
            instructions(&"# comment\n  run a \\  \n  # b\n\n  c # d\nRUN [\"e\", \\\n\"f\"]\n".replace('\n', newline));
        assert_eq!((parsed[0].line, parsed[0].text.as_str()), (3, "RUN a   c # d"));
        assert_eq!(parsed[0].kind, shell("a   c # d"));
        assert_eq!(
            (parsed[1].line, &parsed[1].kind),
            (7, &Kind::Run(Command::Exec(vec!["e".into(), "f".into()])))
        );
    }
    assert_eq!(instructions("RUN [ -e a ] \\")[0].kind, shell("[ -e a ]"));
}

#[test]
fn directives_choose_the_escape_character_and_only_the_standard_frontend() {
    let file = parse("\u{feff}# syntax = docker/dockerfile:1.7-labs\n#escape=`\nFROM a\nRUN b\\ `\n c").unwrap();
    assert_eq!(
        (file.escape, &file.stages[0].instructions[0].kind),
        ('`', &shell("b\\  c"))
    );
    assert_eq!(parse("# comment\n# escape=`\nFROM a").unwrap().escape, '\\');
    parse("#syntax=docker.io/docker/dockerfile:1\nFROM a").unwrap();
    let error = parse("#escape=\\\n#syntax=example.com/docker/dockerfile:1\nFROM a").unwrap_err();
    assert_eq!((error.kind, error.line), (ErrorKind::Unsupported, Some(2)));
}

#[test]
fn heredocs_are_found_anywhere_outside_quotes() {
    let parsed = instructions("RUN cat <<A >a && cat 3<< 'B'\n# kept \\\nA\n$b\nB\nCOPY <<-C d /e/\n\tc\n\tC\nUSER u");
    assert_eq!(parsed[0].kind, shell("cat <<A >a && cat 3<< 'B'"));
    assert_eq!(with_heredocs("", &parsed[0].heredocs), "\n# kept \\\nA\n$b\nB");
    assert_eq!(
        parsed[0]
            .heredocs
            .iter()
            .map(|heredoc| heredoc.expands)
            .collect::<Vec<_>>(),
        [true, false]
    );
    let Kind::Copy { sources, .. } = &parsed[1].kind else {
        panic!("expected COPY")
    };
    let [Source::Heredoc(heredoc), Source::Word(word)] = sources.as_slice() else {
        panic!("{sources:?}")
    };
    assert_eq!(
        (heredoc.name.as_str(), heredoc.content().as_str(), word.as_str()),
        ("C", "c\n", "d")
    );
    assert_eq!(parsed[2].line, 10);

    for command in [
        "echo '<<A' \"a <<B\"",
        "echo $((1 << 2)) $((1<<n)) $(( (a + 1) << n ))",
        "cat <<<a",
    ] {
        assert_eq!(instructions(&format!("RUN {command}"))[0].kind, shell(command));
    }
}

#[test]
fn an_excluded_name_may_contain_quotes() {
    let parsed = instructions(r#"COPY --exclude="it's.txt" --exclude='a"b' --exclude=c\'d --exclude="*.md" . ."#);
    let scope = Scope::new('\\', &[].into(), &[], &crate::budget::Budget::default());
    let patterns: Vec<String> = parsed[0]
        .flag_values("exclude")
        .map(|value| scope.expand(value).unwrap())
        .collect();
    assert_eq!(patterns, ["it's.txt", "a\"b", "c'd", "*.md"]);
}

#[test]
fn flag_values_may_be_quoted() {
    let parsed =
        instructions("RUN --mount=target=\"/a b\"\t--network='none' c --d\nHEALTHCHECK --timeout=\"1s\" CMD e");
    assert_eq!(
        (parsed[0].flag("mount"), parsed[0].flag("network")),
        (Some("target=/a b"), Some("none"))
    );
    assert_eq!(
        (&parsed[0].kind, parsed[1].flag("timeout")),
        (&shell("c --d"), Some("1s"))
    );
}

#[test]
fn triggers_are_stored_as_written_and_an_entrypoint_can_be_removed() {
    let parsed = instructions("onbuild run <<A\nb\nA\nENTRYPOINT [ ]");
    assert_eq!(parsed[0].kind, Kind::Config(Setting::Onbuild("run <<A\nb\nA".into())));
    assert_eq!(
        parsed[1].kind,
        Kind::Config(Setting::Entrypoint(Command::Exec(Vec::new())))
    );
}

#[test]
fn errors_name_the_line() {
    for (text, line, reason) in [
        ("FROM a\n\nRUNN b", Some(3), "unknown instruction: RUNN"),
        ("ARG a\nRUN b", Some(2), "no build stage"),
        ("FROM a\nCOPY b", Some(2), "at least two arguments"),
        ("FROM a\nRUN \\\n --form=b c", Some(2), "unknown flag: --form"),
        ("FROM a\nCOPY --from b c", Some(2), "missing a value on flag: --from"),
        ("FROM a\nCOPY --link --link b c", Some(2), "duplicate flag"),
        ("FROM a\nRUN --mount=target=\"/b c", Some(2), "close an open quote"),
        ("FROM a\nRUN <<A\nb", Some(2), "unterminated heredoc A"),
        (
            "FROM a\nONBUILD FROM b",
            Some(2),
            "FROM isn't allowed as an ONBUILD trigger",
        ),
        ("FROM a\nONBUILD WALK", Some(2), "unknown instruction: WALK"),
        (
            "FROM a\nCMD [\"a\", 80]",
            Some(2),
            "dockerfile parse error on line 2: when using JSON array syntax",
        ),
        (
            "FROM a\nRUN --network=none [\"a\", null]",
            Some(2),
            "put null in quotes",
        ),
        ("FROM a\nHEALTHCHECK CMD [[\"a\"]]", Some(2), "strings only"),
        ("FROM a\nVOLUME [1]", Some(2), "strings only"),
        ("FROM a AS 1", Some(1), "invalid name for build stage"),
        ("FROM a\n\u{1b}[2J", Some(2), "unknown instruction: \\u{1b}[2J"),
        ("# escape=x\nFROM a", Some(1), "invalid escape"),
        ("# only a comment", None, "has no stage"),
        ("F\0R\0", None, "NUL character"),
        (" \n", None, "cannot be empty"),
    ] {
        let error = parse(text).unwrap_err();
        assert!(
            error.message.contains(reason) && error.line == line,
            "{text:?}: {error:?}"
        );
    }
}
