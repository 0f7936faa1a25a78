//! Go's `text/template` language, generic over the value type.
//!
//! This crate owns the syntax and the control flow: actions, pipelines, variables, `if`, `with`, `range`, nested
//! templates, comments and trim markers. The program that uses it, called the *host*, implements [`Environment`] to
//! supply the values, the functions and the work limit. There are two hosts: the daemon expands task templates, and the
//! CLI formats JSON. Each turns an [`Error`] into its own user-facing message.

#![forbid(unsafe_code)]

mod execute;
mod expression;
mod lex;
mod parse;
pub mod tree;

pub use execute::Environment;
pub use lex::excerpt;
pub use tree::Template;

/// The variant of the language that a template is parsed as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// Templates in specs, secrets and configs. Released daemons must be able to expand everything that this accepts.
    Task,
    /// The CLI's `--format`. It adds `nil`, floating-point numbers, assignment to `$`, and a function without
    /// arguments as an operand.
    ///
    /// For compatibility with existing scripts it also departs from Go. The only string escapes are `\n`, `\r` and
    /// `\t`, and a backslash before another character is dropped. A trim marker may follow a comment directly, words
    /// after `end` are ignored, and the variable of a `with` is not set in its `else` branch.
    Format,
}

/// Why a template cannot be parsed or executed. Quoted actions are shortened with [`excerpt`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Error {
    /// An action has no `}}`, possibly because a string in it has no closing quote.
    Unclosed { action: String, in_string: bool },
    /// An action is malformed.
    Syntax { action: String },
    /// An action has more than `limit` nested parentheses, or commands in one pipeline.
    ExpressionTooDeep { action: String, limit: usize },
    /// The block that this keyword opened has no `end`.
    MissingEnd(&'static str),
    /// A keyword is not allowed where it appears.
    Misplaced {
        keyword: &'static str,
        reason: &'static str,
    },
    /// The host has no function of this name.
    UnknownFunction(String),
    /// No variable of this name, given without the `$`, is in scope.
    UnknownVariable(String),
    /// The text does not define a template of this name.
    UnknownTemplate(String),
    /// Two templates have this name.
    DefinedTwice(String),
    /// Blocks or template calls are nested deeper than this.
    TooDeep(usize),
}
