//! Splits a command that is written as one string into words, as Compose does.
//!
//! Unlike in a stack, `#` starts no comment, `\n` and `\t` are escapes, `$(...)` and backticks keep their spaces, and
//! the command ends at a shell's operator such as `&&`.

/// Returns the words, and whether an operator ended the command.
pub(super) fn split(text: &str) -> Result<(Vec<String>, bool), &'static str> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    // The character that ends the open quote, or the open `$(`.
    let mut quote = None;
    let mut in_backticks = false;
    let mut characters = text.chars();
    while let Some(mut character) = characters.next() {
        match (character, quote) {
            ('\\', None | Some('"' | ')')) => {
                character = match characters
                    .next()
                    .ok_or("it ends with a backslash: double it or remove it")?
                {
                    'n' => '\n',
                    't' => '\t',
                    other => other,
                };
            }
            (')', Some(')')) => quote = None,
            ('\'' | '"', None | Some('\'' | '"')) if quote.is_none_or(|open| open == character) => {
                quote = quote.xor(Some(character));
                word.get_or_insert_default();
                continue;
            }
            (_, Some(_)) => {}
            ('`', None) => in_backticks = !in_backticks,
            (_, None) if in_backticks => {}
            ('(', None) if word.as_ref().is_some_and(|word| word.ends_with('$')) => quote = Some(')'),
            (' ' | '\t' | '\r' | '\n', None) => {
                words.extend(word.take());
                continue;
            }
            (';' | '&' | '|' | '<' | '>', None) => {
                // The digit in `2>` belongs to the operator.
                word.take_if(|word| character == '>' && word.starts_with(|first: char| first.is_ascii_digit()));
                words.extend(word);
                return Ok((words, true));
            }
            (_, None) => {}
        }
        word.get_or_insert_default().push(character);
    }
    if quote.is_some() {
        return Err("a quote or a $( is never closed: close it, or write the command as a list");
    }
    words.extend(word);
    Ok((words, false))
}
