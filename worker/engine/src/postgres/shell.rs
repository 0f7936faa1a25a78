//! Splits a shell script into its simple commands. It expands nothing, and takes no notice of control flow.

use std::iter::Peekable;
use std::mem::take;
use std::str::Chars;

/// Returns the words of each command, without their quotes. A substitution stays a part of its word. Here-documents and
/// the patterns of `case` are left out.
pub(super) fn commands(script: &str) -> Vec<Vec<String>> {
    let mut splitter = Splitter::default();
    let mut rest = script.chars().peekable();
    while let Some(character) = rest.next() {
        splitter.read(character, &mut rest);
    }
    splitter.end_command();
    splitter.commands
}

type Rest<'a> = Peekable<Chars<'a>>;

#[derive(Default)]
struct Splitter {
    commands: Vec<Vec<String>>,
    words: Vec<String>,
    word: String,
    quote: Option<char>,
    open_subshells: usize,
    /// The number of commands before the last newline or semicolon.
    statement_start: usize,
    /// The line that ends the here-document which begins after the current line.
    document_end: Option<String>,
}

impl Splitter {
    fn read(&mut self, character: char, rest: &mut Rest<'_>) {
        match (self.quote, character) {
            (None | Some('"'), '\\') => self.word.extend(rest.next().filter(|escaped| *escaped != '\n')),
            (Some(open), _) if character == open => self.quote = None,
            (Some(_), _) => self.word.push(character),
            (None, '"' | '\'') => self.quote = Some(character),
            (None, '`') => self.skip_substitution(rest, '`'),
            (None, '(') if self.word.ends_with(['$', '=']) => self.skip_substitution(rest, ')'),
            (None, '#') if self.word.is_empty() => while rest.next_if(|next| *next != '\n').is_some() {},
            (None, '<') if rest.next_if_eq(&'<').is_some() => self.document_end = read_delimiter(rest),
            (None, '(') => self.open_subshells += 1,
            (None, ')') => self.close_parenthesis(),
            (None, '&' | '|') => self.end_command(),
            (None, ';' | '\n') => {
                self.end_command();
                self.statement_start = self.commands.len();
                if character == '\n' {
                    self.skip_document(rest);
                }
            }
            (None, ' ' | '\t' | '<' | '>') => self.end_word(),
            (None, _) => self.word.push(character),
        }
    }

    /// Leaves only a dollar sign, which marks the word as one that the shell expands.
    fn skip_substitution(&mut self, rest: &mut Rest<'_>, end: char) {
        self.word.push('$');
        let mut depth = 0_usize;
        for character in rest {
            match character {
                _ if character == end && depth == 0 => return,
                '(' => depth += 1,
                ')' => depth = depth.saturating_sub(1),
                _ => {}
            }
        }
    }

    /// A parenthesis that closes no subshell ends the patterns of a `case`.
    fn close_parenthesis(&mut self) {
        self.end_command();
        match self.open_subshells.checked_sub(1) {
            Some(open) => self.open_subshells = open,
            None => self.commands.truncate(self.statement_start),
        }
    }

    fn skip_document(&mut self, rest: &mut Rest<'_>) {
        let Some(end) = self.document_end.take() else { return };
        while rest.peek().is_some() {
            let line: String = rest.take_while(|character| *character != '\n').collect();
            if line.trim() == end {
                return;
            }
        }
    }

    fn end_word(&mut self) {
        if !self.word.is_empty() {
            self.words.push(take(&mut self.word));
        }
    }

    fn end_command(&mut self) {
        self.end_word();
        if !self.words.is_empty() {
            self.commands.push(take(&mut self.words));
        }
    }
}

/// Reads the word after `<<`. Returns `None` for a here-string, which begins with `<<<`.
fn read_delimiter(rest: &mut Rest<'_>) -> Option<String> {
    while rest.next_if(|next| " -'\"\\".contains(*next)).is_some() {}
    let mut delimiter = String::new();
    while let Some(character) = rest.next_if(|next| next.is_alphanumeric() || *next == '_') {
        delimiter.push(character);
    }
    rest.next_if(|next| ['\'', '"'].contains(next));
    (!delimiter.is_empty()).then_some(delimiter)
}

#[cfg(test)]
mod tests {
    use super::commands;

    #[test]
    fn a_script_is_split_into_its_commands() {
        for (script, expected) in [
            ("# don't wait\nset -e; backup & psql || exit", "set,-e backup psql exit"),
            ("psql -c 'VACUUM;' \\\n  \"\\\"db\\\"\"", "psql,-c,VACUUM;,\"db\""),
            ("A=`cat a` start>/dev/null", "A=$,start,/dev/null"),
            ("mkdir /$(date $(echo))/postgres; A=(a b)", "mkdir,/$$/postgres A=$"),
            ("cat <<-'END' >f\nthe app's role\n\tEND\nstart", "cat,f start"),
            ("case $a in postgres|b) (c) ;; d) e ;; esac", "c e esac"),
        ] {
            let found: Vec<String> = commands(script).iter().map(|words| words.join(",")).collect();
            assert_eq!(found.join(" "), expected, "{script}");
        }
    }
}
