//! Every file must follow every rule or opt out with a reason, and no type may grow too large.

use shoal_tidy::{RULES, Source, object_sizes, workspace_sources};

/// The most lines of code that a type may have in its `impl` blocks. A reader must know them all to change its state.
const OBJECT_LINES_MAX: usize = 1_500;

/// Types that are larger, each with a size that it must not exceed. Split one when your work touches it.
const LARGE_OBJECTS: &[(&str, usize)] = &[("sim::World", 3_100)];

#[test]
fn every_file_follows_every_rule() {
    let sources = workspace_sources();
    assert!(sources.len() > 20, "only {} files were found", sources.len());
    let mut violations = Vec::new();
    for source in sources.iter().filter(|source| !source.path.starts_with("tests/tidy")) {
        for rule in RULES.iter().filter(|rule| !source.is_exempt_from(rule.name)) {
            let found = (rule.check)(source);
            violations.extend(
                found
                    .into_iter()
                    .map(|what| format!("{}: {what} [{}]", source.path.display(), rule.name)),
            );
        }
    }
    assert!(
        violations.is_empty(),
        "{} violations:\n{}",
        violations.len(),
        violations.join("\n")
    );
}

#[test]
fn no_object_is_too_large() {
    let sizes = object_sizes(&workspace_sources());
    let limit = |name: &str| {
        LARGE_OBJECTS
            .iter()
            .find(|(large, _)| *large == name)
            .map_or(OBJECT_LINES_MAX, |it| it.1)
    };
    let too_large: Vec<_> = sizes.iter().filter(|(name, lines)| **lines > limit(name)).collect();
    assert!(
        too_large.is_empty(),
        "split these types into parts that own their state: {too_large:?}"
    );
    for (name, _) in LARGE_OBJECTS {
        assert!(
            sizes.get(*name) > Some(&OBJECT_LINES_MAX),
            "{name} is no longer large; remove it from the list"
        );
    }
}

#[test]
fn an_object_is_measured_across_files_without_comments() {
    let source = |path: &str, text: &str| Source {
        path: path.into(),
        text: text.to_owned(),
    };
    let sizes = object_sizes(&[
        source(
            "a/src/one.rs",
            "impl<'a> Big<'a> {\n    /// Doc.\n    fn f() {\n\n    }\n}\nfn free() {\n}\n",
        ),
        source(
            "a/src/two.rs",
            "impl super::Big<'_> {\n    fn g() {}\n}\nimpl Drop for Big<'_> {\n    fn h() {}\n}\n",
        ),
        source("b/src/lib.rs", "impl Big {\n    fn f() {}\n}\n"),
    ]);
    assert_eq!(
        Vec::from_iter(sizes),
        [("a::Big".to_owned(), 4), ("b::Big".to_owned(), 1)]
    );
}
