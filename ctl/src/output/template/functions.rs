//! Template functions: Go's built-ins and Docker's additions.

use std::cmp::Ordering;

use serde_json::Value;
use shoal_console::human::capitalised;

use super::show::{is_true, json, plain};
use crate::failure::TemplateError;

/// Returns the static name of the function `name`, or `None` if there is no such function. The parser uses it to reject
/// unknown functions.
pub(super) fn named(name: &str) -> Option<&'static str> {
    NAMES.into_iter().find(|known| *known == name)
}

/// Calls a function by its name.
pub(super) fn call(name: &str, arguments: &[Value]) -> Result<Value, TemplateError> {
    match name {
        "and" => first_or_last(arguments, |value| !is_true(value)),
        "or" => first_or_last(arguments, is_true),
        "eq" | "ne" | "lt" | "le" | "gt" | "ge" => compare(name, arguments),
        "index" => index(arguments),
        "slice" => slice(arguments),
        "print" => Ok(print(arguments).into()),
        "println" => Ok((arguments.iter().map(plain).collect::<Vec<_>>().join(" ") + "\n").into()),
        "printf" => printf(arguments),
        "join" => join(arguments),
        "split" => split(arguments),
        "pad" => pad(arguments),
        "truncate" => truncate(arguments),
        _ => one_argument(name, arguments),
    }
}

fn one_argument(name: &str, arguments: &[Value]) -> Result<Value, TemplateError> {
    let function = named(name).unwrap_or("function");
    let [value] = arguments else {
        return Err(argument_error(function, "expected one argument"));
    };
    Ok(match (name, value) {
        ("not", value) => (!is_true(value)).into(),
        ("json", value) => json(value).into(),
        ("len", Value::String(text)) => text.len().into(),
        ("len", Value::Array(items)) => items.len().into(),
        ("len", Value::Object(map)) => map.len().into(),
        ("len", Value::Null) => 0.into(),
        ("len", _) => return Err(argument_error("len", "expected a string, a list or a map")),
        ("upper", value) => plain(value).to_uppercase().into(),
        ("lower", value) => plain(value).to_lowercase().into(),
        // The only remaining function is `title`.
        (_, value) => plain(value)
            .split(' ')
            .map(capitalised)
            .collect::<Vec<_>>()
            .join(" ")
            .into(),
    })
}

/// Returns the first argument that decides `and` or `or`, or else the last one.
fn first_or_last(arguments: &[Value], decides: fn(&Value) -> bool) -> Result<Value, TemplateError> {
    let last = arguments
        .last()
        .ok_or_else(|| argument_error("and, or", "expected an argument"))?;
    Ok(arguments.iter().find(|value| decides(value)).unwrap_or(last).clone())
}

/// Implements `eq`, `ne`, `lt`, `le`, `gt` and `ge`. As in Go, `eq` is true if the first argument equals any of the
/// others. The rest compare only the first two arguments.
fn compare(name: &str, arguments: &[Value]) -> Result<Value, TemplateError> {
    let [first, second, ..] = arguments else {
        return Err(argument_error("comparison", "expected two arguments"));
    };
    let others = &arguments[1..];
    let ordering = order(first, second);
    Ok(Value::Bool(match name {
        "eq" => others.iter().any(|other| order(first, other) == Some(Ordering::Equal)),
        "ne" => ordering != Some(Ordering::Equal),
        "lt" => ordering == Some(Ordering::Less),
        "le" => matches!(ordering, Some(Ordering::Less | Ordering::Equal)),
        "gt" => ordering == Some(Ordering::Greater),
        // The only remaining function is `ge`.
        _ => matches!(ordering, Some(Ordering::Greater | Ordering::Equal)),
    }))
}

/// Orders two numbers or two strings. Any other values are either equal or have no order.
fn order(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::Number(left), Value::Number(right)) => left.as_f64().partial_cmp(&right.as_f64()),
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        _ if left == right => Some(Ordering::Equal),
        _ => None,
    }
}

/// Implements `index`: looks up each further argument in the result of the lookup before it.
fn index(arguments: &[Value]) -> Result<Value, TemplateError> {
    let (first, keys) = arguments
        .split_first()
        .ok_or_else(|| argument_error("index", "expected a list or a map"))?;
    let mut value = first.clone();
    for key in keys {
        value = look_up(&value, key)?;
    }
    Ok(value)
}

/// Returns an element of a list or a map. A missing key gives null, but an index out of range is an error.
fn look_up(value: &Value, key: &Value) -> Result<Value, TemplateError> {
    match (value, key) {
        (Value::Array(items), Value::Number(at)) => match as_index(key) {
            Some(index) if index < items.len() => Ok(items[index].clone()),
            _ => Err(argument_error(
                "index",
                &format!("{at} is out of range for a list of {}", items.len()),
            )),
        },
        (Value::Object(map), Value::String(key)) => Ok(map.get(key).cloned().unwrap_or_default()),
        (Value::Null, _) => Ok(Value::Null),
        _ => Err(argument_error(
            "index",
            &format!("cannot look up {} in {}", plain(key), plain(value)),
        )),
    }
}

fn as_index(value: &Value) -> Option<usize> {
    usize::try_from(value.as_u64()?).ok()
}

/// Implements `slice VALUE [START [END]]`.
fn slice(arguments: &[Value]) -> Result<Value, TemplateError> {
    let invalid = || argument_error("slice", "expected a string or a list, a start and an end");
    let (value, bounds) = arguments.split_first().ok_or_else(invalid)?;
    let start = match bounds.first() {
        Some(bound) => as_index(bound).ok_or_else(invalid)?,
        None => 0,
    };
    let end = match bounds.get(1) {
        Some(bound) => Some(as_index(bound).ok_or_else(invalid)?),
        None => None,
    };
    match value {
        Value::String(text) => {
            let part = text.get(start..end.unwrap_or(text.len()));
            part.map(Value::from)
                .ok_or_else(|| argument_error("slice", "out of range for the string"))
        }
        Value::Array(items) => {
            let part = items.get(start..end.unwrap_or(items.len()));
            part.map(Value::from)
                .ok_or_else(|| argument_error("slice", "out of range for the list"))
        }
        _ => Err(invalid()),
    }
}

fn join(arguments: &[Value]) -> Result<Value, TemplateError> {
    match arguments {
        [Value::Array(items), Value::String(separator)] => {
            Ok(items.iter().map(plain).collect::<Vec<_>>().join(separator).into())
        }
        // The API sends `null` for an empty list.
        [Value::Null, Value::String(_)] => Ok("".into()),
        _ => Err(argument_error("join", "expected a list and a separator")),
    }
}

fn split(arguments: &[Value]) -> Result<Value, TemplateError> {
    let [Value::String(text), Value::String(separator)] = arguments else {
        return Err(argument_error("split", "expected a string and a separator"));
    };
    Ok(text.split(separator.as_str()).map(Value::from).collect())
}

fn pad(arguments: &[Value]) -> Result<Value, TemplateError> {
    let [Value::String(text), before, after] = arguments else {
        return Err(argument_error("pad", "expected a string and two padding widths"));
    };
    let spaces = |count: &Value| " ".repeat(count.as_u64().unwrap_or(0).min(WIDTH_MAX) as usize);
    Ok(format!("{}{text}{}", spaces(before), spaces(after)).into())
}

fn truncate(arguments: &[Value]) -> Result<Value, TemplateError> {
    let [Value::String(text), Value::Number(length)] = arguments else {
        return Err(argument_error("truncate", "expected a string and a length"));
    };
    let length = length.as_u64().unwrap_or(0) as usize;
    let truncated: String = text.chars().take(length).collect();
    Ok(truncated.into())
}

/// Implements `print`. As in Go, a space separates two arguments if neither is a string.
fn print(arguments: &[Value]) -> String {
    let mut text = String::new();
    let mut follows_non_string = false;
    for value in arguments {
        if follows_non_string && !value.is_string() {
            text.push(' ');
        }
        text.push_str(&plain(value));
        follows_non_string = !value.is_string();
    }
    text
}

/// Implements the `printf` verbs that apply to JSON: `%s %v %d %q %t %f %x %%`, with a width and the `-` and `0` flags.
/// A precision applies to strings and to `%f`.
fn printf(arguments: &[Value]) -> Result<Value, TemplateError> {
    let Some((Value::String(format), mut values)) = arguments.split_first() else {
        return Err(argument_error("printf", "expected a format string"));
    };
    let mut text = String::new();
    let mut chars = format.chars().peekable();
    while let Some(character) = chars.next() {
        if character != '%' {
            text.push(character);
            continue;
        }
        let mut flags = String::new();
        while let Some(flag) = chars.next_if(|next| "-+0123456789.".contains(*next)) {
            flags.push(flag);
        }
        let verb = chars
            .next()
            .ok_or_else(|| argument_error("printf", "the format ends after %"))?;
        if verb == '%' {
            text.push('%');
            continue;
        }
        let (value, remaining) = values
            .split_first()
            .ok_or_else(|| argument_error("printf", "too few arguments for the format"))?;
        values = remaining;
        text.push_str(&padded(&verb_text(verb, &flags, value)?, &flags, value));
    }
    Ok(text.into())
}

/// Formats one value, without padding. `flags` is the text between `%` and the verb, such as `-8.2` in `%-8.2f`.
fn verb_text(verb: char, flags: &str, value: &Value) -> Result<String, TemplateError> {
    Ok(match (verb, value) {
        ('s' | 'v', value) => plain_with_precision(value, flags),
        ('q', value) => Value::String(plain_with_precision(value, flags)).to_string(),
        ('d', Value::Number(number)) if !number.is_f64() => number.to_string(),
        ('t', Value::Bool(value)) => value.to_string(),
        ('x', Value::Number(number)) if number.is_u64() => format!("{:x}", number.as_u64().unwrap_or(0)),
        ('f', Value::Number(number)) => {
            let places = flags
                .split_once('.')
                .and_then(|(_, places)| bounded(places))
                .unwrap_or(6);
            format!("{:.*}", places, number.as_f64().unwrap_or(0.0))
        }
        (verb, value) => {
            return Err(argument_error(
                "printf",
                &format!("cannot print {} with %{verb}", plain(value)),
            ));
        }
    })
}

/// Like [`plain`], but truncates a string to as many characters as the precision in `flags`.
fn plain_with_precision(value: &Value, flags: &str) -> String {
    let (Value::String(text), Some((_, precision))) = (value, flags.split_once('.')) else {
        return plain(value);
    };
    // As in Go, a dot without digits means zero.
    if precision.is_empty() {
        return String::new();
    }
    let length: usize = precision.parse().unwrap_or(usize::MAX);
    text.chars().take(length).collect()
}

/// Pads `text`, which is the formatted `value`, to the width in `flags`.
fn padded(text: &str, flags: &str, value: &Value) -> String {
    let digits = flags.trim_start_matches(['-', '+']);
    let width = digits.split('.').next().and_then(bounded).unwrap_or(0);
    if flags.starts_with('-') {
        format!("{text:<width$}")
    } else if digits.starts_with('0') {
        match text.strip_prefix('-') {
            // A number's sign precedes the zeros, and counts towards the width.
            Some(magnitude) if value.is_number() => {
                let magnitude_width = width.saturating_sub(1);
                format!("-{magnitude:0>magnitude_width$}")
            }
            _ => format!("{text:0>width$}"),
        }
    } else {
        format!("{text:>width$}")
    }
}

/// Parses a width or a precision, and lowers it to [`WIDTH_MAX`].
fn bounded(digits: &str) -> Option<usize> {
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    if !is_number {
        return None;
    }
    // Parsing fails only if the number is too large.
    let number: u64 = digits.parse().unwrap_or(WIDTH_MAX);
    Some(number.min(WIDTH_MAX) as usize)
}

fn argument_error(function: &'static str, reason: &str) -> TemplateError {
    TemplateError::Argument {
        function,
        reason: reason.to_owned(),
    }
}

const NAMES: [&str; 23] = [
    "and", "or", "not", "eq", "ne", "lt", "le", "gt", "ge", "index", "slice", "len", "print", "printf", "println",
    "json", "join", "split", "upper", "lower", "title", "pad", "truncate",
];

/// The maximum padding width and `%f` precision. No terminal is wider, and it bounds memory use.
const WIDTH_MAX: u64 = 4096;
