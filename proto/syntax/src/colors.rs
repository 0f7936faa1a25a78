//! Removes the colors from a program's output.

/// Removes each color, which is `ESC [`, parameters and `m`. Other escape sequences stay, so the caller must still make
/// the text safe.
#[must_use]
pub fn without_colors(output: &str) -> String {
    let mut parts = output.split("\x1b[");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let after_parameters =
            part.trim_start_matches(|character: char| character.is_ascii_digit() || character == ';');
        match after_parameters.strip_prefix('m') {
            Some(rest) => text.push_str(rest),
            None => text.extend(["\x1b[", part]),
        }
    }
    text
}
