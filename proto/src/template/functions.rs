//! What can be called: Go's functions, and those of swarm mode.

use std::fmt::Write;
use std::ops::RangeInclusive;
use std::rc::Rc;

use super::value::Value;
use super::{Allowance, PayloadSource, Scope, TemplateError};

/// A function by its name, and how it is called.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Function {
    pub(super) name: &'static str,
    kind: Kind,
    arguments: RangeInclusive<usize>,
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
    Function { name, kind, arguments, takes }
}

const ANY: usize = usize::MAX;
const PAIR: &str = "two texts or two numbers";

/// Those of secrets and configs alone come first.
static FUNCTIONS: [Function; 22] = [
    function("env", Kind::Env, 1..=1, "the name of a variable of the service's environment"),
    function("secret", Kind::Secret, 1..=1, "the target of a secret of the service"),
    function("config", Kind::Config, 1..=1, "the target of a config of the service"),
    function("and", Kind::And, 1..=ANY, "conditions"),
    function("eq", Kind::Compare, 2..=ANY, "a text or number, and those that it may equal, of the same kind"),
    function("ge", Kind::Compare, 2..=2, PAIR),
    function("gt", Kind::Compare, 2..=2, PAIR),
    function("html", Kind::Escape, 0..=ANY, "texts"),
    function("index", Kind::Index, 2..=2, ".Service.Labels and a key"),
    function("join", Kind::Join, 1..=ANY, "a separator and the texts to join"),
    function("js", Kind::Escape, 0..=ANY, "texts"),
    function("le", Kind::Compare, 2..=2, PAIR),
    function("len", Kind::Len, 1..=1, "a text or .Service.Labels"),
    function("lt", Kind::Compare, 2..=2, PAIR),
    function("ne", Kind::Compare, 2..=2, PAIR),
    function("not", Kind::Not, 1..=1, "a condition"),
    function("or", Kind::Or, 1..=ANY, "conditions"),
    function("print", Kind::Print, 0..=ANY, "texts"),
    function("printf", Kind::Printf, 1..=ANY, "a format, and a value for each %s, %v, %q, %d, %x or %t in it"),
    function("println", Kind::Println, 0..=ANY, "texts"),
    function("slice", Kind::Slice, 1..=3, "a text, and from which byte to which, within it"),
    function("urlquery", Kind::Escape, 0..=ANY, "texts"),
];

/// How many of [`FUNCTIONS`] are for secrets and configs alone.
const OF_PAYLOADS: usize = 3;

impl Function {
    fn available(scope: Scope) -> impl Iterator<Item = &'static Self> {
        FUNCTIONS[if scope == Scope::Payload { 0 } else { OF_PAYLOADS }..].iter()
    }

    pub(super) fn named(name: &str, scope: Scope) -> Option<&'static Self> {
        Self::available(scope).find(|function| function.name == name)
    }

    /// Looks up a function that the parser has accepted.
    pub(super) fn parsed(name: &str) -> Result<&'static Self, TemplateError> {
        Self::named(name, Scope::Payload).ok_or_else(|| shoal_template::Error::UnknownFunction(name.to_owned()).into())
    }

    pub(super) fn names(scope: Scope) -> String {
        Self::available(scope).map(|function| function.name).collect::<Vec<_>>().join(", ")
    }

    pub(super) fn check_argument_count(&self, count: usize) -> Result<(), TemplateError> {
        if self.arguments.contains(&count) { Ok(()) } else { Err(self.refusal()) }
    }

    fn refusal(&self) -> TemplateError {
        TemplateError::Arguments { function: self.name, takes: self.takes }
    }

    /// What it makes of its arguments, of which there are as many as it takes.
    pub(super) fn apply<'a>(
        &self,
        arguments: &[Value<'a>],
        payloads: &dyn PayloadSource,
        allowance: &mut Allowance,
    ) -> Result<Value<'a>, TemplateError> {
        let (first, others) = arguments.split_first().map_or((&Value::Nothing, arguments), |split| split);
        Ok(match self.kind {
            // Those before the last have not decided.
            Kind::And | Kind::Or => arguments.last().cloned().unwrap_or(Value::Nothing),
            Kind::Not => Value::Truth(!first.is_true()),
            Kind::Compare => Value::Truth(self.compare(first, others, allowance)?),
            Kind::Len => Value::Number(match first {
                Value::Text(text) => text.len(),
                Value::Labels(labels) => labels.len(),
                _ => return Err(self.refusal()),
            } as i64),
            Kind::Index => match (first, others) {
                // A label that is not there is an empty one here, as in Go.
                (Value::Labels(labels), [Value::Text(key)]) => {
                    Value::text(labels.get(&**key).map(String::as_str).unwrap_or_default())
                }
                _ => return Err(self.refusal()),
            },
            Kind::Slice => Value::text(slice(first, others).ok_or_else(|| self.refusal())?),
            Kind::Printf => Value::text(self.printf(&shown(first, allowance)?, others, allowance)?),
            Kind::Print => Value::text(print(arguments, allowance)?),
            Kind::Println => {
                let texts = arguments.iter().map(|value| shown(value, allowance)).collect::<Result<Vec<_>, _>>()?;
                Value::text(texts.join(" ") + "\n")
            }
            Kind::Escape => {
                let text = print(arguments, allowance)?;
                // None of them makes more of a byte.
                allowance.spend(text.len() * 6)?;
                Value::text(match self.name {
                    "html" => html(&text),
                    "js" => js(&text),
                    _ => urlquery(&text),
                })
            }
            Kind::Join => {
                let separator = shown(first, allowance)?;
                allowance.spend(separator.len().saturating_mul(others.len()))?;
                let texts = others.iter().map(|value| shown(value, allowance)).collect::<Result<Vec<_>, _>>()?;
                Value::text(texts.join(&*separator))
            }
            Kind::Env | Kind::Secret | Kind::Config => {
                let name = shown(first, allowance)?;
                allowance.spend(LOOKUP)?;
                Value::text(match self.kind {
                    Kind::Env => payloads.env(&name),
                    Kind::Secret => payloads.secret(&name)?,
                    _ => payloads.config(&name)?,
                })
            }
        })
    }

    fn compare(
        &self,
        first: &Value<'_>,
        others: &[Value<'_>],
        allowance: &mut Allowance,
    ) -> Result<bool, TemplateError> {
        let mut holds = false;
        for other in others {
            allowance.spend(first.size().min(other.size()))?;
            let order = match (first, other) {
                (Value::Text(first), Value::Text(other)) => first.cmp(other),
                (Value::Number(first), Value::Number(other)) => first.cmp(other),
                (Value::Truth(first), Value::Truth(other)) if matches!(self.name, "eq" | "ne") => first.cmp(other),
                _ => return Err(self.refusal()),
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

    fn printf(&self, format: &str, values: &[Value<'_>], allowance: &mut Allowance) -> Result<String, TemplateError> {
        let (mut out, mut values, mut chars) = (String::new(), values.iter(), format.chars().peekable());
        while let Some(char) = chars.next() {
            if char != '%' {
                out.push(char);
                continue;
            }
            let mut flags = String::new();
            while let Some(flag) = chars.next_if(|next| next.is_ascii_digit() || matches!(next, '-' | '.')) {
                flags.push(flag);
            }
            let verb = chars.next().ok_or_else(|| self.refusal())?;
            if verb == '%' {
                out.push('%');
                continue;
            }
            let value = values.next().ok_or_else(|| self.refusal())?;
            let text = shown(value, allowance)?;
            let text = match (verb, value) {
                // The number of a task is a text in templates.
                ('s' | 'v', _) | ('d', Value::Number(_) | Value::Text(_)) | ('t', Value::Truth(_)) => text.to_string(),
                ('q', _) => format!("{text:?}"),
                ('x', Value::Number(number)) => format!("{number:x}"),
                ('x', Value::Text(text)) => text.bytes().fold(String::new(), |out, byte| out + &format!("{byte:02x}")),
                _ => return Err(self.refusal()),
            };
            let text = padded(text, &flags).ok_or_else(|| self.refusal())?;
            allowance.spend(text.len())?;
            out.push_str(&text);
        }
        if values.next().is_none() { Ok(out) } else { Err(self.refusal()) }
    }
}

/// A value as it is printed.
pub(super) fn shown(value: &Value<'_>, allowance: &mut Allowance) -> Result<Rc<str>, TemplateError> {
    let text = match value {
        Value::Text(text) => Rc::clone(text),
        other => other.to_string().into(),
    };
    allowance.spend(text.len())?;
    Ok(text)
}

/// As Go's `Sprint`: a space between two values of which neither is a text.
fn print(values: &[Value<'_>], allowance: &mut Allowance) -> Result<String, TemplateError> {
    let (mut out, mut was_text) = (String::new(), true);
    for value in values {
        let is_text = matches!(value, Value::Text(_));
        if !was_text && !is_text {
            out.push(' ');
        }
        out.push_str(&shown(value, allowance)?);
        was_text = is_text;
    }
    Ok(out)
}

/// `None`: it is no text, or has no such bytes.
fn slice<'v>(value: &'v Value<'_>, bounds: &[Value<'_>]) -> Option<&'v str> {
    let Value::Text(text) = value else { return None };
    let bound = |at: usize, default: usize| match bounds.get(at) {
        Some(Value::Number(number)) => usize::try_from(*number).ok(),
        Some(_) => None,
        None => Some(default),
    };
    text.get(bound(0, 0)?..bound(1, text.len())?)
}

/// `flags`: `-` for the left, `0` for zeros, the width, and behind a dot how many characters there may be.
fn padded(text: String, flags: &str) -> Option<String> {
    let (width, most) = flags.split_once('.').unwrap_or((flags, ""));
    let number = |digits: &str| digits.parse::<usize>().ok().filter(|number| *number <= WIDTH_MAX);
    let text = if most.is_empty() { text } else { text.chars().take(number(most)?).collect() };
    Some(match width.trim_start_matches(['-', '0']) {
        "" => text,
        digits => {
            let width = number(digits)?;
            if flags.starts_with('-') {
                format!("{text:<width$}")
            } else if flags.starts_with('0') {
                format!("{text:0>width$}")
            } else {
                format!("{text:>width$}")
            }
        }
    })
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
            // A text takes all that is written.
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
            // A text takes all that is written.
            other => drop(write!(out, "%{other:02X}")),
        }
        out
    })
}

/// What a look into the environment or among the payloads counts for: they may have thousands of entries.
const LOOKUP: usize = 4096;

/// The widest that `printf` makes a value: names and numbers are shorter.
const WIDTH_MAX: usize = 4096;
