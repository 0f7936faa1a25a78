//! Turns a configuration file as editors save it into strict JSON, with every line at its original position.
//!
//! It accepts UTF-8 and UTF-16, with or without a byte order mark, `//`, `#` and `/* */` comments, and trailing commas.

/// What is wrong with the file's text, and on which line.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TextError {
    pub(super) line: usize,
    pub(super) problem: &'static str,
}

pub(super) fn to_strict_json(bytes: &[u8]) -> Result<String, TextError> {
    blank_comments(&decode(bytes)?)
}

/// Returns the number of the line that `text`, the start of a file, ends on.
pub(super) fn last_line(text: &str) -> usize {
    text.matches('\n').count() + 1
}

fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let problem = "the text is neither UTF-8 nor UTF-16; save the file as UTF-8";
    let text = shoal_syntax::text::decode(bytes).map_err(|error| TextError {
        line: error.line,
        problem,
    })?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Replaces comments and trailing commas with spaces.
fn blank_comments(text: &str) -> Result<String, TextError> {
    let mut json = String::with_capacity(text.len());
    // The position in `json` of a comma that only white space and comments have followed. It is a trailing comma if a
    // closing bracket comes next.
    let mut pending_comma = None;
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let comment = comment_length(rest).map_err(|problem| TextError {
            line: last_line(&json),
            problem,
        })?;
        if comment > 0 {
            let blank = |character| if character == '\n' { '\n' } else { ' ' };
            json.extend(rest[..comment].chars().map(blank));
            rest = &rest[comment..];
            continue;
        }
        match (first, pending_comma) {
            (' ' | '\t' | '\n', _) => {}
            (',', _) => pending_comma = Some(json.len()),
            ('}' | ']', Some(at)) => {
                json.replace_range(at..=at, " ");
                pending_comma = None;
            }
            _ => pending_comma = None,
        }
        let length = if first == '"' {
            string_length(rest)
        } else {
            first.len_utf8()
        };
        let (token, after) = rest.split_at(length);
        json.push_str(token);
        rest = after;
    }
    Ok(json)
}

/// Returns the length of the comment at the start of `text`, or zero if there is none.
fn comment_length(text: &str) -> Result<usize, &'static str> {
    if text.starts_with('#') || text.starts_with("//") {
        return Ok(text.find('\n').unwrap_or(text.len()));
    }
    let Some(body) = text.strip_prefix("/*") else {
        return Ok(0);
    };
    body.find("*/")
        .map(|end| end + "/**/".len())
        .ok_or("the comment that starts with /* has no closing */")
}

/// Returns the length of the string at the start of `text`, with its quotes. The JSON parser reports an unclosed one.
fn string_length(text: &str) -> usize {
    let mut escaped = false;
    for (index, byte) in text.bytes().enumerate().skip(1) {
        if byte == b'"' && !escaped {
            return index + 1;
        }
        escaped = byte == b'\\' && !escaped;
    }
    text.len()
}
