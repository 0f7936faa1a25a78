//! Recognizes the URLs that `ADD` and remote contexts can name. No I/O.

pub(crate) fn is_http(source: &str) -> bool {
    source.starts_with("http://") || source.starts_with("https://")
}

/// Returns whether Docker would clone this source.
pub(crate) fn is_git(source: &str) -> bool {
    let has_git_scheme = ["git://", "ssh://"].iter().any(|scheme| source.starts_with(scheme));
    has_git_scheme
        || (source.starts_with("git@") && source.contains(':'))
        || (is_http(source) && without_query(source).ends_with(".git"))
}

/// Returns the name under which `ADD` stores a download in a directory.
pub(crate) fn file_name(url: &str) -> &str {
    let name = without_query(url).split('/').skip(3).filter(|name| !matches!(*name, "" | "." | "..")).last();
    name.unwrap_or("__unnamed__")
}

fn without_query(url: &str) -> &str {
    url.split(['?', '#']).next().unwrap_or(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn git_urls_and_file_names_are_recognized() {
        for url in ["git@host:a/b", "git://host/a", "ssh://host/a", "https://host/a.git#main:dir"] {
            assert!(is_git(url), "{url}");
        }
        assert!(!is_git("https://host/a.git/archive.tar") && !is_git("vendor/a.git"));
        assert_eq!(file_name("https://host/a/b.tar?c=/d"), "b.tar");
        assert_eq!(file_name("https://host/.."), "__unnamed__");
    }
}
