//! Errors in `--format` templates.

use shoal_template::Error;

/// An error parsing or evaluating a template.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TemplateError {
    #[error("unclosed action: {{{{ has no matching }}}}")]
    Unclosed,
    #[error("unterminated string")]
    OpenString,
    #[error("invalid action {{{{{0}}}}}")]
    Syntax(String),
    #[error("unexpected {0} where text or an action was expected")]
    Unexpected(&'static str),
    #[error("{0:?} has no matching end")]
    MissingEnd(&'static str),
    #[error("unknown function {0:?}")]
    Function(String),
    #[error("template {0:?} is not defined")]
    UnknownTemplate(String),
    #[error("template {0:?} is defined twice")]
    DefinedTwice(String),
    #[error("undefined variable {0}")]
    Variable(String),
    #[error("unknown field .{name}; the fields are {known}")]
    Field { name: String, known: String },
    #[error("{function}: {reason}")]
    Argument { function: &'static str, reason: String },
    #[error("the template nests deeper than {0} levels")]
    Depth(usize),
}

impl From<Error> for TemplateError {
    fn from(error: Error) -> Self {
        match error {
            Error::Unclosed { in_string: true, .. } => Self::OpenString,
            Error::Unclosed { .. } => Self::Unclosed,
            Error::Syntax { action } => Self::Syntax(action),
            Error::ExpressionTooDeep { limit, .. } | Error::TooDeep(limit) => Self::Depth(limit),
            Error::MissingEnd(keyword) => Self::MissingEnd(keyword),
            Error::Misplaced { keyword, .. } => Self::Unexpected(keyword),
            Error::UnknownFunction(name) => Self::Function(name),
            Error::UnknownVariable(name) => Self::Variable(format!("${name}")),
            Error::UnknownTemplate(name) => Self::UnknownTemplate(name),
            Error::DefinedTwice(name) => Self::DefinedTwice(name),
        }
    }
}
