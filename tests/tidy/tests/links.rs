//! Checks that every relative link in a Markdown file, and every page that a source file names, exists with its
//! heading, that the managers advise only commands that have a page, that the indexes link to every page, and that
//! the tutorial stays short.

use std::fs;
use std::path::{Path, PathBuf};

/// The kinds of files whose comments and messages can name a page.
const SOURCE_EXTENSIONS: &[&str] = &["rs", "js", "sh", "py", "c", "h", "proto", "toml", "yml", "service"];

/// A path in the test data of `.dockerignore` patterns.
const NOT_A_PAGE: &str = "docs/a.md";

/// About half an hour of reading. The rest of the manual has no limit.
const TUTORIAL_WORDS_MAX: usize = 6_000;

/// The files below `directory` that have one of `extensions`, without build output and hidden directories.
fn files(directory: &Path, extensions: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy();
        let extension = path.extension().unwrap_or_default();
        if path.is_dir() && name != "target" && name != "node_modules" && !name.starts_with('.') {
            found.extend(files(&path, extensions));
        } else if path.is_file() && extensions.iter().any(|wanted| extension == *wanted) {
            found.push(path);
        }
    }
    found
}

/// The lines outside fenced code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    text.split("```").step_by(2).flat_map(str::lines)
}

/// The targets of inline links, except those in code and those with a URL scheme.
fn relative_links(text: &str) -> Vec<&str> {
    let outside_code = prose(text).flat_map(|line| line.split('`').step_by(2));
    let targets = outside_code
        .flat_map(|part| part.split("](").skip(1))
        .filter_map(|rest| rest.split(')').next());
    targets.filter(|target| !target.contains(':')).collect()
}

/// The pages of the manual and the internals that `text` names, as paths from the root, with their anchors.
fn named_pages(text: &str) -> Vec<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && !"/.#-_".contains(letter));
    let paths = words.map(|word| word.trim_matches(['.', '/']));
    paths
        .filter(|path| path.starts_with("docs/") && path.contains(".md") && *path != NOT_A_PAGE)
        .collect()
}

/// The anchor that GitHub generates for each heading.
fn anchors(text: &str) -> Vec<String> {
    let anchor = |heading: &str| {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title
            .chars()
            .filter(|letter| letter.is_alphanumeric() || matches!(letter, '-' | '_'))
            .collect()
    };
    prose(text).filter(|line| line.starts_with('#')).map(anchor).collect()
}

fn resolves(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() {
        page.to_owned()
    } else {
        page.parent().unwrap().join(file)
    };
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
    let pages = files(root(), &["md"]);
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
fn pages_named_in_source_files_exist() {
    let readme = root().join("README.md");
    let mut checked = 0;
    let mut missing = Vec::new();
    for source in files(root(), SOURCE_EXTENSIONS) {
        let text = fs::read_to_string(&source).unwrap();
        for page in named_pages(&text) {
            checked += 1;
            if !resolves(&readme, page) {
                missing.push(format!("{}: {page}", source.strip_prefix(root()).unwrap().display()));
            }
        }
    }
    assert!(checked > 20, "only {checked} names of pages were found");
    assert!(missing.is_empty(), "missing pages:\n{}", missing.join("\n"));
}

/// The reference has a page for each command, which is generated from the client's help.
#[test]
fn commands_in_the_advice_of_managers_exist() {
    let mut checked = 0;
    let mut missing = Vec::new();
    for source in files(&root().join("manager/core/src"), &["rs"]) {
        let text = fs::read_to_string(&source).unwrap();
        for rest in text.split("`shoal ").skip(1) {
            let command: String = rest.chars().take_while(char::is_ascii_lowercase).collect();
            checked += 1;
            let page = root().join(format!("docs/reference/commands/{command}.md"));
            if !command.is_empty() && !page.exists() {
                missing.push(format!("{}: {command}", source.strip_prefix(root()).unwrap().display()));
            }
        }
    }
    assert!(checked > 100, "only {checked} commands were found");
    assert!(missing.is_empty(), "missing commands:\n{}", missing.join("\n"));
}

#[test]
fn each_index_links_to_all_of_its_pages() {
    for name in ["docs/SUMMARY.md", "docs/internals/README.md"] {
        let index = root().join(name);
        let directory = index.parent().unwrap();
        let text = fs::read_to_string(&index).unwrap();
        let links = relative_links(&text);
        for page in files(directory, &["md"]).into_iter().filter(|page| *page != index) {
            let page = page.strip_prefix(directory).unwrap().to_str().unwrap();
            assert!(links.contains(&page), "{name} does not link to {page}");
        }
    }
}

/// Counts the words outside code blocks and comment lines. The marks of headings, lists and tables are not words.
fn prose_words(text: &str) -> usize {
    let lines = prose(text).filter(|line| !line.trim_start().starts_with("<!--"));
    let words = lines.flat_map(str::split_whitespace);
    words.filter(|word| word.contains(char::is_alphanumeric)).count()
}

#[test]
fn the_tutorial_is_short() {
    assert_eq!(prose_words("# One\n<!-- no -->\n```sh\nno\n```\n- two `three`\n"), 3);
    let mut words = 0;
    for page in files(&root().join("docs"), &["md"]) {
        if page.starts_with(root().join("docs/tutorial")) {
            words += prose_words(&fs::read_to_string(page).unwrap());
        }
    }
    assert!(
        words <= TUTORIAL_WORDS_MAX,
        "the tutorial has {words} words of prose, and may have {TUTORIAL_WORDS_MAX}; move a topic to a guide"
    );
}

#[test]
fn broken_links_are_detected() {
    let text = "# A `b`, c\n[`x`](a.md#b) `[y](code)` [z](https://example.com)\n```\n# comment\n[w](fenced)\n```\n";
    assert_eq!(relative_links(text), ["a.md#b"]);
    assert_eq!(anchors(text), ["a-b-c"]);
    let source =
        r#"See docs/README.md#deploy. include_str!("../../docs/internals/moves.md"), docs/images, mydocs/b.md"#;
    assert_eq!(
        named_pages(source),
        ["docs/README.md#deploy", "docs/internals/moves.md"]
    );
    let readme = root().join("README.md");
    assert!(resolves(&readme, "#shoal") && resolves(&readme, "LICENSE"));
    assert!(!resolves(&readme, "#no-such-heading") && !resolves(&readme, "no-such-page.md"));
}
