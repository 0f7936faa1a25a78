//! Splits a shell script into its simple commands. It expands nothing, and takes no notice of control flow.

use std::mem::take;

/// The characters that end a command when they are not quoted.
const SEPARATORS: [char; 6] = [';', '&', '|', '\n', '(', ')'];

/// Returns the words of each command, without their quotes.
pub(super) fn commands(script: &str) -> Vec<Vec<String>> {
    let mut commands = Vec::new();
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    // The final newline ends the last command.
    let mut characters = script.chars().chain(['\n']).peekable();
    while let Some(character) = characters.next() {
        match (quote, character) {
            (None | Some('"'), '\\') => word.extend(characters.next().filter(|escaped| *escaped != '\n')),
            (Some(open), _) if character == open => quote = None,
            (Some(_), _) => word.push(character),
            (None, '"' | '\'') => quote = Some(character),
            (None, '#') if word.is_empty() => while characters.next_if(|next| *next != '\n').is_some() {},
            (None, _) if character.is_whitespace() || SEPARATORS.contains(&character) => {
                if !word.is_empty() {
                    words.push(take(&mut word));
                }
                if SEPARATORS.contains(&character) && !words.is_empty() {
                    commands.push(take(&mut words));
                }
            }
            (None, _) => word.push(character),
        }
    }
    commands
}

#[cfg(test)]
mod tests {
    use super::commands;

    #[test]
    fn only_unquoted_separators_end_a_command() {
        let script = "# don't wait\nset -e; backup & psql -c 'VACUUM;' \\\n  \"my \\\"db\\\"\" || exit";
        let expected: [&[&str]; 4] = [
            &["set", "-e"],
            &["backup"],
            &["psql", "-c", "VACUUM;", "my \"db\""],
            &["exit"],
        ];
        assert_eq!(commands(script), expected);
    }
}
