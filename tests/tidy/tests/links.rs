//! Checks that every relative link in a Markdown file points at an existing file and heading.

#![expect(clippy::unwrap_used, reason = "a rule that cannot be checked has failed")]

use std::fs;
use std::path::{Path, PathBuf};

fn markdown_files(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy();
        if path.is_dir() && name != "target" && name != "node_modules" && !name.starts_with('.') {
            markdown_files(&path, found);
        } else if name.ends_with(".md") {
            found.push(path);
        }
    }
}

/// The lines outside fenced code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    text.split("```").step_by(2).flat_map(str::lines)
}

/// The targets of inline links, except those in code and those with a URL scheme.
fn relative_links(text: &str) -> Vec<&str> {
    let outside_code = prose(text).flat_map(|line| line.split('`').step_by(2));
    let targets = outside_code.flat_map(|part| part.split("](").skip(1)).filter_map(|rest| rest.split(')').next());
    targets.filter(|target| !target.contains(':')).collect()
}

/// The anchor that GitHub generates for each heading.
fn anchors(text: &str) -> Vec<String> {
    let anchor = |heading: &str| {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|letter| letter.is_alphanumeric() || matches!(letter, '-' | '_')).collect()
    };
    prose(text).filter(|line| line.starts_with('#')).map(anchor).collect()
}

fn resolves(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.parent().unwrap().join(file) };
    if anchor.is_empty() {
        return target.exists();
    }
    fs::read_to_string(target).is_ok_and(|text| anchors(&text).iter().any(|found| found == anchor))
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

#[test]
fn relative_links_resolve() {
    let mut pages = Vec::new();
    markdown_files(root(), &mut pages);
    assert!(pages.len() > 20, "only {} pages were found", pages.len());
    let mut broken = Vec::new();
    for page in &pages {
        let text = fs::read_to_string(page).unwrap();
        let links = relative_links(&text).into_iter().filter(|link| !resolves(page, link));
        broken.extend(links.map(|link| format!("{}: {link}", page.strip_prefix(root()).unwrap().display())));
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn broken_links_are_detected() {
    let text = "# A `b`, c\n[`x`](a.md#b) `[y](code)` [z](https://example.com)\n```\n# comment\n[w](fenced)\n```\n";
    assert_eq!(relative_links(text), ["a.md#b"]);
    assert_eq!(anchors(text), ["a-b-c"]);
    let readme = root().join("README.md");
    assert!(resolves(&readme, "#shoal") && resolves(&readme, "LICENSE"));
    assert!(!resolves(&readme, "#no-such-heading") && !resolves(&readme, "no-such-page.md"));
}
