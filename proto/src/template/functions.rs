//! The template functions: Go's built-in ones and those that swarm mode adds.
//!
//! Functions charge their work, mostly the bytes that they produce, to a [`Budget`], which bounds a template's cost.

use std::fmt::Write;
use std::ops::RangeInclusive;
use std::rc::Rc;

use super::value::Value;
use super::{Budget, Scope, TaskLookup, TemplateError};

/// A template function's name, arity and usage text.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Function {
    pub(super) name: &'static str,
    kind: Kind,
    arguments: RangeInclusive<usize>,
    /// Describes the expected arguments, for error messages.
    takes: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    And,
    Compare,
    Config,
    Env,
    Escape,
    Index,
    Join,
    Len,
    Not,
    Or,
    Print,
    Printf,
    Println,
    Secret,
    Slice,
}

const fn function(name: &'static str, kind: Kind, arguments: RangeInclusive<usize>, takes: &'static str) -> Function {
    Function {
        name,
        kind,
        arguments,
        takes,
    }
}

/// The upper bound for a function that takes any number of arguments.
const ANY: usize = usize::MAX;
const PAIR: &str = "two strings or two numbers";

/// The functions that are available only in secrets and configs come first.
static FUNCTIONS: [Function; 22] = [
    function(
        "env",
        Kind::Env,
        1..=1,
        "the name of one of the service's environment variables",
    ),
    function(
        "secret",
        Kind::Secret,
        1..=1,
        "the target of one of the service's secrets",
    ),
    function(
        "config",
        Kind::Config,
        1..=1,
        "the target of one of the service's configs",
    ),
    function("and", Kind::And, 1..=ANY, "conditions"),
    function(
        "eq",
        Kind::Compare,
        2..=ANY,
        "a string or number, and one or more values of the same type to compare it with",
    ),
    function("ge", Kind::Compare, 2..=2, PAIR),
    function("gt", Kind::Compare, 2..=2, PAIR),
    function("html", Kind::Escape, 0..=ANY, "strings"),
    function("index", Kind::Index, 2..=2, ".Service.Labels and a key"),
    function("join", Kind::Join, 1..=ANY, "a separator and the strings to join"),
    function("js", Kind::Escape, 0..=ANY, "strings"),
    function("le", Kind::Compare, 2..=2, PAIR),
    function("len", Kind::Len, 1..=1, "a string or .Service.Labels"),
    function("lt", Kind::Compare, 2..=2, PAIR),
    function("ne", Kind::Compare, 2..=2, PAIR),
    function("not", Kind::Not, 1..=1, "a condition"),
    function("or", Kind::Or, 1..=ANY, "conditions"),
    function("print", Kind::Print, 0..=ANY, "strings"),
    function(
        "printf",
        Kind::Printf,
        1..=ANY,
        "a format, and a value for each %s, %v, %q, %d, %x or %t in it",
    ),
    function("println", Kind::Println, 0..=ANY, "strings"),
    function(
        "slice",
        Kind::Slice,
        1..=3,
        "a string, and start and end byte offsets within it",
    ),
    function("urlquery", Kind::Escape, 0..=ANY, "strings"),
];

/// Number of leading [`FUNCTIONS`] that are available only in secrets and configs.
const LOOKUP_FUNCTIONS: usize = 3;

impl Function {
    fn available(scope: Scope) -> impl Iterator<Item = &'static Self> {
        let first_available = match scope {
            Scope::SecretOrConfig => 0,
            Scope::Spec => LOOKUP_FUNCTIONS,
        };
        FUNCTIONS[first_available..].iter()
    }

    pub(super) fn lookup(name: &str, scope: Scope) -> Option<&'static Self> {
        Self::available(scope).find(|function| function.name == name)
    }

    /// Looks up a function that the parser has accepted.
    pub(super) fn parsed(name: &str) -> Result<&'static Self, TemplateError> {
        Self::lookup(name, Scope::SecretOrConfig)
            .ok_or_else(|| shoal_template::Error::UnknownFunction(name.to_owned()).into())
    }

    pub(super) fn names(scope: Scope) -> String {
        Self::available(scope)
            .map(|function| function.name)
            .collect::<Vec<_>>()
            .join(", ")
    }

    pub(super) fn check_argument_count(&self, count: usize) -> Result<(), TemplateError> {
        if self.arguments.contains(&count) {
            Ok(())
        } else {
            Err(self.usage_error())
        }
    }

    fn usage_error(&self) -> TemplateError {
        TemplateError::Arguments {
            function: self.name,
            takes: self.takes,
        }
    }

    /// Calls the function. The number of arguments was checked during parsing.
    pub(super) fn apply<'a>(
        &self,
        arguments: &[Value<'a>],
        lookup: &dyn TaskLookup,
        budget: &mut Budget,
    ) -> Result<Value<'a>, TemplateError> {
        let (first, others) = arguments.split_first().unwrap_or((&Value::Nil, arguments));
        Ok(match self.kind {
            // Evaluation stops at the deciding argument, so that argument is the last one.
            Kind::And | Kind::Or => arguments.last().cloned().unwrap_or(Value::Nil),
            Kind::Not => Value::Bool(!first.is_true()),
            Kind::Compare => Value::Bool(self.compare(first, others, budget)?),
            Kind::Len => match first {
                Value::Text(text) => Value::Number(text.len() as i64),
                Value::Labels(labels) => Value::Number(labels.len() as i64),
                _ => return Err(self.usage_error()),
            },
            Kind::Index => match (first, others) {
                // As in Go, a missing label is an empty string here.
                (Value::Labels(labels), [Value::Text(key)]) => {
                    Value::text(labels.get(&**key).map(String::as_str).unwrap_or_default())
                }
                _ => return Err(self.usage_error()),
            },
            Kind::Slice => Value::text(slice(first, others).ok_or_else(|| self.usage_error())?),
            Kind::Printf => {
                let format = render(first, budget)?;
                Value::text(self.printf(&format, others, budget)?)
            }
            Kind::Print => Value::text(print(arguments, budget)?),
            Kind::Println => Value::text(join(arguments, " ", budget)? + "\n"),
            Kind::Escape => {
                let text = print(arguments, budget)?;
                // No escaper expands a byte to more than six bytes.
                budget.spend(text.len() * 6)?;
                Value::text(match self.name {
                    "html" => html(&text),
                    "js" => js(&text),
                    _ => urlquery(&text),
                })
            }
            Kind::Join => {
                let separator = render(first, budget)?;
                budget.spend(separator.len().saturating_mul(others.len()))?;
                Value::text(join(others, &separator, budget)?)
            }
            Kind::Env | Kind::Secret | Kind::Config => {
                let name = render(first, budget)?;
                budget.spend(LOOKUP_COST)?;
                Value::text(match self.kind {
                    Kind::Env => lookup.env(&name),
                    Kind::Secret => lookup.secret(&name)?,
                    _ => lookup.config(&name)?,
                })
            }
        })
    }

    /// Returns whether the comparison holds between `first` and any of `others`. Only `eq` accepts several others.
    fn compare(&self, first: &Value<'_>, others: &[Value<'_>], budget: &mut Budget) -> Result<bool, TemplateError> {
        let mut holds = false;
        for other in others {
            budget.spend(first.size().min(other.size()))?;
            let order = match (first, other) {
                (Value::Text(first), Value::Text(other)) => first.cmp(other),
                (Value::Number(first), Value::Number(other)) => first.cmp(other),
                (Value::Bool(first), Value::Bool(other)) if matches!(self.name, "eq" | "ne") => first.cmp(other),
                _ => return Err(self.usage_error()),
            };
            holds |= match self.name {
                "eq" => order.is_eq(),
                "ne" => order.is_ne(),
                "lt" => order.is_lt(),
                "le" => order.is_le(),
                "gt" => order.is_gt(),
                _ => order.is_ge(),
            };
        }
        Ok(holds)
    }

    fn printf(&self, format: &str, values: &[Value<'_>], budget: &mut Budget) -> Result<String, TemplateError> {
        let mut out = String::new();
        let mut values = values.iter();
        let mut chars = format.chars().peekable();
        while let Some(char) = chars.next() {
            if char != '%' {
                out.push(char);
                continue;
            }
            let mut flags = String::new();
            while let Some(flag) = chars.next_if(|next| next.is_ascii_digit() || matches!(next, '-' | '.')) {
                flags.push(flag);
            }
            let verb = chars.next().ok_or_else(|| self.usage_error())?;
            if verb == '%' {
                out.push('%');
                continue;
            }
            let value = values.next().ok_or_else(|| self.usage_error())?;
            let text = render(value, budget)?;
            let text = match (verb, value) {
                // `%d` accepts strings, because a task's slot is a string in templates.
                ('s' | 'v', _) | ('d', Value::Number(_) | Value::Text(_)) | ('t', Value::Bool(_)) => text.to_string(),
                ('q', _) => format!("{text:?}"),
                ('x', Value::Number(number)) => format!("{number:x}"),
                ('x', Value::Text(text)) => shoal_syntax::hex::encode(text.as_bytes()),
                _ => return Err(self.usage_error()),
            };
            let text = padded(text, &flags).ok_or_else(|| self.usage_error())?;
            budget.spend(text.len())?;
            out.push_str(&text);
        }
        if values.next().is_none() {
            Ok(out)
        } else {
            Err(self.usage_error())
        }
    }
}

/// Formats a value for output, and charges its length to the budget.
pub(super) fn render(value: &Value<'_>, budget: &mut Budget) -> Result<Rc<str>, TemplateError> {
    let text = match value {
        Value::Text(text) => Rc::clone(text),
        other => other.to_string().into(),
    };
    budget.spend(text.len())?;
    Ok(text)
}

fn join(values: &[Value<'_>], separator: &str, budget: &mut Budget) -> Result<String, TemplateError> {
    let mut texts = Vec::new();
    for value in values {
        texts.push(render(value, budget)?);
    }
    Ok(texts.join(separator))
}

/// Like Go's `Sprint`, adds a space between two operands if neither is a string.
fn print(values: &[Value<'_>], budget: &mut Budget) -> Result<String, TemplateError> {
    let mut out = String::new();
    // This starts as true so that the first operand gets no space.
    let mut was_text = true;
    for value in values {
        let is_text = matches!(value, Value::Text(_));
        if !was_text && !is_text {
            out.push(' ');
        }
        out.push_str(&render(value, budget)?);
        was_text = is_text;
    }
    Ok(out)
}

/// Implements `slice TEXT [START [END]]`, whose bounds are byte offsets. Returns `None` if the value is not a string or
/// the bounds are invalid.
fn slice<'v>(value: &'v Value<'_>, bounds: &[Value<'_>]) -> Option<&'v str> {
    let Value::Text(text) = value else { return None };
    let bound = |at: usize, default: usize| match bounds.get(at) {
        Some(Value::Number(number)) => usize::try_from(*number).ok(),
        Some(_) => None,
        None => Some(default),
    };
    let start = bound(0, 0)?;
    let end = bound(1, text.len())?;
    text.get(start..end)
}

/// Applies printf flags: `-` to left-align, `0` to pad with zeros, a width, and a maximum number of characters after a
/// dot.
fn padded(text: String, flags: &str) -> Option<String> {
    let (width, precision) = flags.split_once('.').unwrap_or((flags, ""));
    let number = |digits: &str| digits.parse::<usize>().ok().filter(|number| *number <= WIDTH_MAX);
    let text = if precision.is_empty() {
        text
    } else {
        text.chars().take(number(precision)?).collect()
    };
    let digits = width.trim_start_matches(['-', '0']);
    if digits.is_empty() {
        return Some(text);
    }
    let width = number(digits)?;
    if flags.starts_with('-') {
        Some(format!("{text:<width$}"))
    } else if flags.starts_with('0') {
        Some(format!("{text:0>width$}"))
    } else {
        Some(format!("{text:>width$}"))
    }
}

fn html(text: &str) -> String {
    text.chars().fold(String::new(), |mut out, char| {
        match char {
            '"' => out.push_str("&#34;"),
            '\'' => out.push_str("&#39;"),
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '\0' => out.push(char::REPLACEMENT_CHARACTER),
            other => out.push(other),
        }
        out
    })
}

fn js(text: &str) -> String {
    text.chars().fold(String::new(), |mut out, char| {
        match char {
            '\\' | '\'' | '"' => out.extend(['\\', char]),
            // Writing to a `String` cannot fail.
            char if char.is_control() || "<>&=".contains(char) => drop(write!(out, "\\u{:04X}", u32::from(char))),
            other => out.push(other),
        }
        out
    })
}

fn urlquery(text: &str) -> String {
    text.bytes().fold(String::new(), |mut out, byte| {
        match byte {
            b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' | b'-' | b'_' | b'.' | b'~' => out.push(char::from(byte)),
            b' ' => out.push('+'),
            // Writing to a `String` cannot fail.
            other => drop(write!(out, "%{other:02X}")),
        }
        out
    })
}

/// The budget cost of one `env`, `secret` or `config` call, which may search thousands of entries.
const LOOKUP_COST: usize = 4096;

/// Maximum `printf` width and precision. Names and numbers are shorter than this.
const WIDTH_MAX: usize = 4096;
