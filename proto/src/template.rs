//! Templates that refer to a task, such as `{{.Task.Slot}}` in an environment variable or `{{secret "key"}}` in a
//! config.
//!
//! Implements the part of Go's text/template that swarm mode templates can use: fields, variables, pipelines, `if`,
//! `with`, `range`, nested templates, comments, trim markers and functions. Managers parse a template at admission and
//! reject names that could never be resolved. Workers expand it for each task. A [`Budget`] bounds the work on both.

mod check;
mod expand;
mod functions;
mod value;

use shoal_template::{Dialect, Error};

pub use expand::{TaskContext, TaskLookup};

use functions::Function;

/// Where a template is used, which determines the functions that it may call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// In a service spec: fields and the general functions.
    Spec,
    /// In a secret or config: also `env`, `secret` and `config`.
    SecretOrConfig,
}

/// A parsed template.
#[derive(Debug, Clone, PartialEq)]
pub struct Template(shoal_template::Template);

/// The remaining work allowed for expansion, counted in steps and in bytes produced or compared. Without it, a loop
/// could do unbounded work.
#[derive(Debug)]
pub struct Budget(usize);

impl Budget {
    /// Returns the budget for all templates of one spec: twice the maximum size of a spec. Checking them costs the
    /// leader a few tens of milliseconds at most.
    #[must_use]
    pub fn for_spec() -> Self {
        Self(1 << 20)
    }

    /// Returns the budget for one name. It is small because the leader expands thousands of names at once.
    #[must_use]
    pub fn for_name() -> Self {
        Self(1 << 12)
    }

    /// Returns the budget for one secret or config: enough for the largest one with several others embedded in it.
    #[must_use]
    pub fn for_secret_or_config() -> Self {
        Self(16 << 20)
    }

    fn spend(&mut self, work: usize) -> Result<(), TemplateError> {
        self.0 = self.0.checked_sub(work).ok_or(TemplateError::BudgetExceeded)?;
        Ok(())
    }
}

/// A template could not be parsed or expanded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    /// An action has no closing braces.
    #[error("unclosed action '{{{{{0}': end it with '}}}}'")]
    Unclosed(
        /// The start of the action.
        String,
    ),
    /// A block has no `end`.
    #[error("unclosed block '{{{{{0}}}}}': add '{{{{end}}}}' after its body")]
    MissingEnd(
        /// The keyword that opened the block.
        &'static str,
    ),
    /// A keyword is not allowed at this position.
    #[error("unexpected '{{{{{0}}}}}': {1}")]
    Misplaced(
        /// The keyword.
        String,
        /// Why it is not allowed.
        &'static str,
    ),
    /// The task context has no such field.
    #[error("unknown field {0}; the available fields are {FIELDS}")]
    UnknownField(
        /// The field path as written.
        String,
    ),
    /// A variable is not declared, or is out of scope.
    #[error(
        "undefined variable \"${0}\": declare it earlier in this block or an enclosing one, as in {{{{${0} := .Task.Slot}}}}"
    )]
    UnknownVariable(String),
    /// Too many variables are in scope.
    #[error("more than {0} variables: assign to an existing one instead, as in {{{{$x = .Task.Slot}}}}")]
    TooManyVariables(
        /// The limit.
        usize,
    ),
    /// A called template is not defined.
    #[error("template \"{0}\" not defined: define it in the same text with {{{{define \"{0}\"}}}} ... {{{{end}}}}")]
    UnknownTemplate(String),
    /// Two templates have the same name.
    #[error("multiple definition of template \"{0}\": rename one of them")]
    DefinedTwice(String),
    /// `range` was given a value that is not iterable.
    #[error("range can't iterate over '{0}': use .Service.Labels or a number")]
    NotIterable(
        /// The start of the value.
        String,
    ),
    /// A function does not exist, or is not available in this scope.
    #[error("unknown function '{name}'; the functions available here are {known}")]
    UnknownFunction {
        name: String,
        /// The available functions, comma-separated.
        known: String,
    },
    /// A function was called with the wrong number or types of arguments.
    #[error("'{function}' takes {takes}")]
    Arguments {
        function: &'static str,
        /// Describes the expected arguments.
        takes: &'static str,
    },
    /// Any other syntax error in an action.
    #[error("invalid action '{{{{{0}}}}}'; use a field such as {{{{.Task.Slot}}}}, or a function and its arguments")]
    Syntax(
        /// The start of the action.
        String,
    ),
    /// The service has no such label.
    #[error("the service has no label '{0}'; add the label or remove the action")]
    NoLabel(
        /// The label key.
        String,
    ),
    /// The task has no such secret or config.
    #[error("{kind} target {target} not found; add a {kind} with this target to the service")]
    TargetNotFound {
        /// `secret` or `config`.
        kind: &'static str,
        target: String,
    },
    /// Data that is not UTF-8 can neither be a template nor be embedded in one.
    #[error("{0} is not UTF-8 text")]
    NotText(
        /// Describes the data.
        String,
    ),
    /// The expansion exceeded its [`Budget`].
    #[error("the template produces too much output or takes too many steps: reduce the work in its loops")]
    BudgetExceeded,
    /// Templates or blocks are nested too deeply.
    #[error("exceeded maximum template depth ({0}): check for a template that calls itself")]
    TooDeep(
        /// The depth limit.
        usize,
    ),
}

impl Template {
    /// Parses a template.
    ///
    /// # Errors
    /// Returns the error for the first invalid action.
    pub fn parse(text: &str, scope: Scope) -> Result<Self, TemplateError> {
        let functions = |name: &str| Function::lookup(name, scope).map(|function| function.name);
        let template = shoal_template::Template::parse(text, Dialect::Task, functions);
        let template = template.map_err(|error| TemplateError::in_scope(error, scope))?;
        check::check(&template)?;
        Ok(Self(template))
    }
}

impl TemplateError {
    /// Converts an error of the template engine. `scope` selects the functions that the error for an unknown one lists.
    fn in_scope(error: Error, scope: Scope) -> Self {
        match error {
            Error::Unclosed { action, .. } => Self::Unclosed(action),
            Error::Syntax { action } | Error::ExpressionTooDeep { action, .. } => Self::Syntax(action),
            Error::MissingEnd(keyword) => Self::MissingEnd(keyword),
            Error::Misplaced { keyword, reason } => Self::Misplaced(keyword.to_owned(), reason),
            Error::UnknownFunction(name) => Self::UnknownFunction {
                name,
                known: Function::names(scope),
            },
            Error::UnknownVariable(name) => Self::UnknownVariable(name),
            Error::UnknownTemplate(name) => Self::UnknownTemplate(name),
            Error::DefinedTwice(name) => Self::DefinedTwice(name),
            Error::TooDeep(limit) => Self::TooDeep(limit),
        }
    }
}

impl From<Error> for TemplateError {
    fn from(error: Error) -> Self {
        Self::in_scope(error, Scope::SecretOrConfig)
    }
}

const FIELDS: &str = ".Service.ID, .Service.Name, .Service.Labels.KEY, .Node.ID, .Node.Hostname, \
                      .Node.Platform.Architecture, .Node.Platform.OS, .Task.ID, .Task.Name, .Task.Slot";

#[cfg(test)]
mod tests;
