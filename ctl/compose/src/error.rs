//! The errors in stack files. Each names its location, as a path of keys such as `services.web.ports`, or as a line.

/// An error in a stack file.
#[derive(Debug, thiserror::Error)]
pub enum StackError {
    #[error("invalid YAML")]
    Syntax(#[from] YamlError),
    #[error(transparent)]
    Variable(#[from] VariableError),
    /// Adds the line in the file to another error.
    #[error("line {line}")]
    Line { line: usize, source: Box<StackError> },
    /// A key that the schema lacks. `similar` is the known key that it may be a misspelling of.
    #[error("unknown key {key:?} in {}: {}", place(location), advice_for_key(*similar))]
    Key {
        location: String,
        key: String,
        similar: Option<&'static str>,
    },
    /// An invalid value. The source says why.
    #[error("{location}")]
    Value {
        location: String,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A key that only other versions of the file format have. `instead` says what to use.
    #[error("{location}.{key} is not supported in a swarm: {instead}")]
    OtherVersion {
        location: String,
        key: String,
        instead: &'static str,
    },
    #[error("Compose file version {0} is not supported for stacks: use version: \"3\", or omit it")]
    Version(String),
    #[error(
        "services.{0}.image is missing: a stack can only run images that are already built, unless you add --build"
    )]
    NoImage(String),
    #[error("services.{0}.image is empty: the variable that it uses is not set")]
    EmptyImage(String),
    #[error(
        "services.{service}.{section} refers to {name}, which is not declared in the top-level {section}: add it there"
    )]
    Undeclared {
        service: String,
        section: &'static str,
        name: String,
    },
    #[error("{section}.{name} has no file: set file: PATH, or external: true if it already exists in the swarm")]
    NoFile { section: &'static str, name: String },
    #[error("top-level object must be a mapping that contains services")]
    NoMapping,
    #[error("the file has no services")]
    NoServices,
}

/// Names a location. That of the top level is empty.
fn place(location: &str) -> &str {
    if location.is_empty() { "the file" } else { location }
}

fn advice_for_key(similar: Option<&str>) -> String {
    match similar {
        Some(similar) => format!("did you mean {similar}?"),
        None => "correct or remove it".to_owned(),
    }
}

impl StackError {
    /// Returns the error for an invalid value at a path such as `services.web.ports`.
    pub fn at(location: impl Into<String>, source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Value {
            location: location.into(),
            source: source.into(),
        }
    }

    /// Returns the message, followed by those of its causes.
    pub(crate) fn with_causes(&self) -> String {
        let chain = std::iter::successors(Some(self as &dyn std::error::Error), |error| error.source());
        chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
    }
}

/// Why a text is not a YAML document that a stack can be read from.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct YamlError(pub String);

/// A `${NAME}` that cannot be interpolated.
#[derive(Debug, thiserror::Error)]
pub enum VariableError {
    #[error("invalid interpolation in {0:?}: use ${{NAME}}, or $$ for a dollar sign")]
    Syntax(String),
    #[error("required variable {name} is missing a value: {message}")]
    Required { name: String, message: String },
    #[error("the files expand to more than {0} MiB: shorten the variables or services that repeat others")]
    TooLarge(usize),
}
