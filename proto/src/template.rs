//! Texts that name the task they are for: `{{.Task.Slot}}` in an environment, `{{secret "key"}}` in a config.
//!
//! Go's text/template, as far as swarm mode's templates can use it: fields, variables, pipelines, `if`, `with`, `range`,
//! templates within templates, comments, trim marks and functions. The managers read a text when it is admitted, and refuse
//! what nobody would know later; workers expand it for each task. Neither takes longer than an [`Allowance`].

mod check;
mod expand;
mod functions;
mod value;

use shoal_template::{Dialect, Error};

pub use expand::{PayloadSource, TaskContext};

use functions::Function;

/// Where a template stands, which decides what it may name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// In a service's spec: fields, and functions of them.
    Spec,
    /// In a secret or config: also `env`, `secret` and `config`.
    Payload,
}

/// A text with actions to be replaced.
#[derive(Debug, Clone, PartialEq)]
pub struct Template(shoal_template::Template);

/// What expansions may still do, in steps and in bytes that they make or compare. A loop can ask for any number of them.
#[derive(Debug)]
pub struct Allowance(usize);

impl Allowance {
    /// For all texts of a spec together: twice as much as the largest spec has. To try them takes a leader some hundredths of a
    /// second at the most.
    #[must_use]
    pub fn of_spec() -> Self {
        Self(1 << 20)
    }

    /// For one name, of which a leader makes thousands at once.
    #[must_use]
    pub fn of_name() -> Self {
        Self(1 << 12)
    }

    /// For one secret or config: the largest, with some others in it.
    #[must_use]
    pub fn of_payload() -> Self {
        Self(16 << 20)
    }

    fn spend(&mut self, work: usize) -> Result<(), TemplateError> {
        self.0 = self.0.checked_sub(work).ok_or(TemplateError::TooMuch)?;
        Ok(())
    }
}

/// A template that can't be, or can't be expanded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    /// An action without its end.
    #[error("'{{{{{0}' is never closed: end it with '}}}}'")]
    Unclosed(
        /// Its beginning.
        String,
    ),
    /// A block without its end.
    #[error("'{{{{{0}}}}}' has no end: write '{{{{end}}}}' behind what it is about")]
    NoEnd(
        /// The word that began it.
        &'static str,
    ),
    /// Something that can't stand where it does.
    #[error("unexpected '{{{{{0}}}}}': {1}")]
    Misplaced(
        /// What stands there.
        String,
        /// Where it could.
        &'static str,
    ),
    /// A field that tasks don't have.
    #[error("there is no field {0}; the fields are {FIELDS}")]
    UnknownField(
        /// As it was written.
        String,
    ),
    /// A variable that was not declared before, or in another block.
    #[error(
        "undefined variable \"${0}\": declare it before, in this block or around it, as in {{{{${0} := .Task.Slot}}}}"
    )]
    UnknownVariable(
        /// Its name.
        String,
    ),
    /// Variables without end.
    #[error("there are more than {0} variables: set one that is there again, as in {{{{$x = .Task.Slot}}}}")]
    TooManyVariables(
        /// How many there may be.
        usize,
    ),
    /// A template that the text does not define.
    #[error("template \"{0}\" not defined: write {{{{define \"{0}\"}}}} and {{{{end}}}} around it in the same text")]
    UnknownTemplate(
        /// Its name.
        String,
    ),
    /// Two templates of one name.
    #[error("multiple definition of template \"{0}\": give one of them another name")]
    DefinedTwice(
        /// Their name.
        String,
    ),
    /// Something of which there are not several.
    #[error("range can't iterate over '{0}': give it .Service.Labels or a number")]
    NoRange(
        /// What it comes to.
        String,
    ),
    /// A function that is not there, or not in this place.
    #[error("there is no function '{name}'; the functions here are {known}")]
    UnknownFunction {
        /// As it was written.
        name: String,
        /// Those that are there.
        known: String,
    },
    /// A function was given too little, too much, or the wrong kind.
    #[error("'{function}' takes {takes}")]
    Arguments {
        /// Which.
        function: &'static str,
        /// What it should be given.
        takes: &'static str,
    },
    /// Anything else between the braces.
    #[error(
        "'{{{{{0}}}}}' is not understood; write a field such as {{{{.Task.Slot}}}}, or a function and its arguments"
    )]
    Syntax(
        /// What stands there.
        String,
    ),
    /// A label that the service does not have.
    #[error("the service has no label '{0}'; add it, or leave the action out")]
    NoLabel(
        /// Its key.
        String,
    ),
    /// A secret or config that the task does not have.
    #[error("{kind} target {target} not found; give the service a {kind} with this target")]
    NoPayload {
        /// `secret` or `config`.
        kind: &'static str,
        /// As it was written.
        target: String,
    },
    /// Bytes that are no text can be no template, and stand in none.
    #[error("{0} is not UTF-8 text")]
    NotText(
        /// What.
        String,
    ),
    /// The text would grow too long, or never be done.
    #[error("it makes too much text, or takes too many steps: shorten what its loops repeat")]
    TooMuch,
    /// Templates within templates, or blocks within blocks, without end.
    #[error("exceeded maximum template depth ({0}): see which template calls itself")]
    TooDeep(
        /// How many were within each other.
        usize,
    ),
}

impl Template {
    /// Reads a text.
    ///
    /// # Errors
    /// [`TemplateError`], with the first action that can't be.
    pub fn parse(text: &str, scope: Scope) -> Result<Self, TemplateError> {
        let functions = |name: &str| Function::named(name, scope).map(|function| function.name);
        let template = shoal_template::Template::parse(text, Dialect::Task, functions);
        let template = template.map_err(|error| TemplateError::in_scope(error, scope))?;
        check::check(&template)?;
        Ok(Self(template))
    }
}

impl TemplateError {
    fn in_scope(error: Error, scope: Scope) -> Self {
        match error {
            Error::Unclosed { action, .. } => Self::Unclosed(action),
            Error::Syntax { action } | Error::ExpressionTooDeep { action, .. } => Self::Syntax(action),
            Error::MissingEnd(keyword) => Self::NoEnd(keyword),
            Error::Misplaced { keyword, reason } => Self::Misplaced(keyword.to_owned(), reason),
            Error::UnknownFunction(name) => Self::UnknownFunction { name, known: Function::names(scope) },
            Error::UnknownVariable(name) => Self::UnknownVariable(name),
            Error::UnknownTemplate(name) => Self::UnknownTemplate(name),
            Error::DefinedTwice(name) => Self::DefinedTwice(name),
            Error::TooDeep(limit) => Self::TooDeep(limit),
        }
    }
}

impl From<Error> for TemplateError {
    fn from(error: Error) -> Self {
        Self::in_scope(error, Scope::Payload)
    }
}

const FIELDS: &str = ".Service.ID, .Service.Name, .Service.Labels.KEY, .Node.ID, .Node.Hostname, \
                      .Node.Platform.Architecture, .Node.Platform.OS, .Task.ID, .Task.Name, .Task.Slot";

#[cfg(test)]
mod tests;
