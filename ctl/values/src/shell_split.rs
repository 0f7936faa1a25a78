//! Splits a command given as one flag value (`--entrypoint "sh -c 'exit 1'"`) into words, as a shell would.
//!
//! The `shlex` crate would split some commands differently. Here a backslash outside single quotes always yields the
//! next character, whereas `shlex` keeps the backslash in `"a\b"` and drops an escaped newline. It also does not tell
//! an open quote from a trailing backslash, which have different messages.

use std::str::FromStr;

/// The words of one command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShellWords(pub Vec<String>);

#[derive(Debug, thiserror::Error)]
pub enum ShellWordsError {
    #[error("EOF found when expecting closing quote")]
    OpenQuote,
    #[error("EOF found after escape character")]
    TrailingBackslash,
}

impl FromStr for ShellWords {
    type Err = ShellWordsError;

    fn from_str(text: &str) -> Result<Self, ShellWordsError> {
        let mut words = Vec::new();
        // The word in progress. It is `None` between words, which differs from the empty word that `''` gives.
        let mut word: Option<String> = None;
        let mut chars = text.chars();
        while let Some(character) = chars.next() {
            match character {
                ' ' | '\t' | '\r' | '\n' => {
                    if let Some(finished) = word.take() {
                        words.push(finished);
                    }
                }
                '#' if word.is_none() => {
                    // A comment runs to the end of its line.
                    chars.by_ref().find(|next| *next == '\n');
                }
                '\'' => single_quoted(&mut chars, word.get_or_insert_default())?,
                '"' => double_quoted(&mut chars, word.get_or_insert_default())?,
                '\\' => word
                    .get_or_insert_default()
                    .push(chars.next().ok_or(ShellWordsError::TrailingBackslash)?),
                other => word.get_or_insert_default().push(other),
            }
        }
        if let Some(finished) = word {
            words.push(finished);
        }
        Ok(Self(words))
    }
}

/// Appends the characters up to the closing single quote to `word`.
fn single_quoted(chars: &mut std::str::Chars<'_>, word: &mut String) -> Result<(), ShellWordsError> {
    loop {
        match chars.next().ok_or(ShellWordsError::OpenQuote)? {
            '\'' => return Ok(()),
            inner => word.push(inner),
        }
    }
}

/// Appends the characters up to the closing double quote to `word`. A backslash escapes the next character.
fn double_quoted(chars: &mut std::str::Chars<'_>, word: &mut String) -> Result<(), ShellWordsError> {
    loop {
        match chars.next().ok_or(ShellWordsError::OpenQuote)? {
            '"' => return Ok(()),
            '\\' => word.push(chars.next().ok_or(ShellWordsError::OpenQuote)?),
            inner => word.push(inner),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_as_a_shell_does() {
        let split = |text: &str| text.parse::<ShellWords>().unwrap().0;
        assert_eq!(split("sh -c 'exit 1'"), ["sh", "-c", "exit 1"]);
        assert_eq!(split(r#"a "b \"c\"" d\ e"#), ["a", "b \"c\"", "d e"]);
        assert_eq!(split("a''b \"\" # not this"), ["ab", ""]);
        assert!(split("  ").is_empty());
        assert!(matches!("'open".parse::<ShellWords>(), Err(ShellWordsError::OpenQuote)));
        assert!(matches!(
            "end\\".parse::<ShellWords>(),
            Err(ShellWordsError::TrailingBackslash)
        ));
    }
}
