//! Splits a command that is written as one string into words, as Compose does.
//!
//! Unlike in a stack, `#` starts no comment, `\n` and `\t` are escapes, `$(...)` and backticks keep their spaces, and
//! the command ends at a shell's operator such as `&&`.

/// A command after splitting.
pub(super) struct Command {
    pub(super) words: Vec<String>,
    /// An operator has ended the command, and the rest of the text was dropped.
    pub(super) is_cut: bool,
}

/// What the current character is inside of.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Inside {
    Nothing,
    SingleQuotes,
    DoubleQuotes,
    /// `$(...)`, whose text is kept as it is, with its quotes.
    Substitution,
}

/// Splits the text. The error tells the user what to correct.
pub(super) fn split(text: &str) -> Result<Command, &'static str> {
    let mut words = Vec::new();
    // `None` between words. A pair of quotes starts a word even if it stays empty.
    let mut word: Option<String> = None;
    let mut inside = Inside::Nothing;
    let mut in_backticks = false;
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match (inside, character) {
            (Inside::Nothing | Inside::DoubleQuotes | Inside::Substitution, '\\') => {
                let escaped = characters
                    .next()
                    .ok_or("it ends with a backslash: double it or remove it")?;
                word.get_or_insert_default().push(unescape(escaped));
            }
            (Inside::Nothing, '\'') => {
                inside = Inside::SingleQuotes;
                word.get_or_insert_default();
            }
            (Inside::Nothing, '"') => {
                inside = Inside::DoubleQuotes;
                word.get_or_insert_default();
            }
            (Inside::SingleQuotes, '\'') | (Inside::DoubleQuotes, '"') => inside = Inside::Nothing,
            (Inside::Nothing, ' ' | '\t' | '\r' | '\n') if !in_backticks => {
                if let Some(finished) = word.take() {
                    words.push(finished);
                }
            }
            (Inside::Nothing, ';' | '&' | '|' | '<' | '>') if !in_backticks => {
                // The digit in `2>` belongs to the operator.
                let starts_with_digit = word
                    .as_ref()
                    .is_some_and(|word| word.starts_with(|first: char| first.is_ascii_digit()));
                let is_descriptor = character == '>' && starts_with_digit;
                if !is_descriptor && let Some(last_word) = word {
                    words.push(last_word);
                }
                return Ok(Command { words, is_cut: true });
            }
            // Every other character is part of the word, even if it opens or closes something.
            _ => {
                let word = word.get_or_insert_default();
                match (inside, character) {
                    (Inside::Nothing, '`') => in_backticks = !in_backticks,
                    (Inside::Nothing, '(') if !in_backticks && word.ends_with('$') => inside = Inside::Substitution,
                    (Inside::Substitution, ')') => inside = Inside::Nothing,
                    _ => {}
                }
                word.push(character);
            }
        }
    }
    if inside != Inside::Nothing {
        return Err("a quote or a $( is never closed: close it, or write the command as a list");
    }
    if let Some(last_word) = word {
        words.push(last_word);
    }
    Ok(Command { words, is_cut: false })
}

/// Returns what a character means after a backslash.
fn unescape(character: char) -> char {
    match character {
        'n' => '\n',
        't' => '\t',
        literal => literal,
    }
}
