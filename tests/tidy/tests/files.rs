//! Every file must follow every rule or opt out with a reason.

use shoal_tidy::{RULES, workspace_sources};

#[test]
fn every_file_follows_every_rule() {
    let sources = workspace_sources();
    assert!(sources.len() > 20, "only {} files were found", sources.len());
    let mut violations = Vec::new();
    for source in sources.iter().filter(|source| !source.path.starts_with("tests/tidy")) {
        for rule in RULES.iter().filter(|rule| !source.is_exempt_from(rule.name)) {
            let found = (rule.check)(source);
            violations
                .extend(found.into_iter().map(|what| format!("{}: {what} [{}]", source.path.display(), rule.name)));
        }
    }
    assert!(violations.is_empty(), "{} violations:\n{}", violations.len(), violations.join("\n"));
}
