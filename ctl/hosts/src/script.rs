//! Turns the files in a crate's `scripts` folder into the text that a [`Connection`](crate::Connection) runs.
//!
//! A script gets its inputs as shell variables with upper-case names, which the comment at its start lists. Their
//! values are visible in the host's process list, so a secret must go to the script's standard input instead.

use shoal_client::ssh::{code_lines, quote};

/// Returns the script's commands without its comments, after an assignment for each input's name and value. The result
/// ends with a newline, so several can be concatenated to run in one shell.
#[must_use]
pub fn render(script: &str, inputs: &[(&str, &str)]) -> String {
    let mut text = String::new();
    for (name, value) in inputs {
        text += &format!("{name}={}\n", quote(value));
    }
    for line in code_lines(script) {
        text += line;
        text += "\n";
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inputs_are_quoted_and_comments_are_left_out() {
        let script = "# Input: FILE.\n\nif true; then\n    # A reason.\n    cat \"$FILE\"\nfi\n";
        assert_eq!(
            render(script, &[("FILE", "a b;c")]),
            "FILE='a b;c'\nif true; then\n    cat \"$FILE\"\nfi\n"
        );
    }
}
