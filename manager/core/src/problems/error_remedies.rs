//! Repeats the remedy at the end of an error in a problem's fix.
//!
//! Errors of workers, backups and certificates are stored only as text, in the form `cause: remedy` or `cause; remedy`.
//! The result is only shown. It has no backticks, so text from a spec or a remote server never becomes a command.

use super::check::sentence;

/// The words with which remedies begin. Those that also name a failed operation, as in `create NAME: ...`, need more.
const OPENINGS: &str = "add ,allow ,ask ,bind a ,check ,choose ,correct ,create it,every A and AAAA ,free ,give ,install ,list it ,listen on ,\
    log in ,make ,mount its ,mount or ,open port ,point ,power ,remove it,remove some ,repair ,restore one,run ,set ,\
    stop containers ,stop that container ,stop the service,upgrade ,use ";

/// Returns the error's remedy as a sentence, if it has one.
pub(super) fn remedy_in(error: &str) -> Option<String> {
    let mut rest = error;
    while let Some((_, after)) = rest.split_once([':', ';']) {
        if let Some(clause) = after.strip_prefix(' ')
            && !clause.starts_with("use of ")
            && OPENINGS.split(',').any(|opening| clause.starts_with(opening))
        {
            return Some(sentence(&clause.trim_end_matches('.').replace('`', "\"")));
        }
        rest = after;
    }
    None
}

/// Puts the error's remedy, if it has one, before the fix.
pub(super) fn with_remedy(error: &str, fix: &str) -> String {
    match remedy_in(error) {
        Some(remedy) => format!("{remedy} {fix}"),
        None => fix.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::remedy_in;

    #[test]
    fn only_a_remedy_is_repeated_and_never_as_a_command() {
        for (error, remedy) in [
            (
                "node a: /r is missing: mount or repair it; or not",
                Some("Mount or repair it; or not."),
            ),
            ("validation failed: refused; open port 80", Some("Open port 80.")),
            ("refused: run `x`", Some("Run \"x\".")),
            ("node a: open /r: permission denied", None),
            ("read: use of closed network connection", None),
        ] {
            assert_eq!(remedy_in(error).as_deref(), remedy, "{error}");
        }
    }
}
