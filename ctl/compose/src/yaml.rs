//! Parses the YAML of a stack file, and describes syntax errors by cause and line.

use serde_json::Value;
use serde_saphyr::granit_parser::{Event, Parser};
use serde_saphyr::{Error, Options, UserMessageFormatter};

use crate::error::{StackError, YamlError};
use crate::limits::{STACK_DEPTH_MAX, STACK_NODES_MAX};

/// Parses one document. Empty documents, such as the one after a final `---`, do not count.
pub(super) fn parse(text: &str) -> Result<Value, YamlError> {
    let failed = |error: Error| YamlError(describe(&error));
    let mut documents = serde_saphyr::from_multiple_with_options::<Value>(text, options()).map_err(failed)?;
    let mut document = match documents.len() {
        0 | 1 => documents.pop().unwrap_or_default(),
        // Several documents are an error. Parsing the text as one document produces that error, with the position of
        // the second.
        _ => serde_saphyr::from_str_with_options(text, options()).map_err(failed)?,
    };
    normalize_numbers(&mut document);
    Ok(document)
}

/// Describes the first tag that [`parse`] ignores, such as `!reset`. `docker stack deploy` ignores them too.
pub fn ignored_tag(text: &str) -> Option<String> {
    let mut strict = options();
    strict.reject_unsupported_tags = true;
    let error = serde_saphyr::from_multiple_with_options::<Value>(text, strict).err()?;
    matches!(cause(&error), Error::UnsupportedTag { .. }).then(|| describe(&error))
}

/// Returns the path of a mapping's entry, such as `services.web`. The document's own path is empty.
pub(super) fn child(path: &str, key: &str) -> String {
    if path.is_empty() {
        key.to_owned()
    } else {
        format!("{path}.{key}")
    }
}

/// Adds the line number to an error about a key or a value. `text` is the file's content.
pub fn with_line(error: StackError, text: &str) -> StackError {
    let line = if let StackError::Key { location, key, .. } | StackError::OtherVersion { location, key, .. } = &error {
        line_of(text, &child(location, key))
    } else if let StackError::Value { location, .. } = &error {
        line_of(text, location)
    } else {
        None
    };
    match line {
        Some(line) => StackError::Line {
            line,
            source: Box::new(error),
        },
        None => error,
    }
}

/// Returns the line of the key or list element at a path such as `services.web.ports[0]`.
///
/// A key that comes from an anchor is written at another path. So if nothing has this exact path, the result is the
/// line of the only key with the same name, or `None` if there are several.
pub(super) fn line_of(text: &str, path: &str) -> Option<usize> {
    let mut exact = None;
    let mut same_name = Vec::new();
    let last_key = path.rsplit('.').next().unwrap_or_default();
    visit(text, |_, line, node_path, parents| {
        // The parent has already counted this node. So the node is a key if its mapping now expects a value.
        if let Some(parent) = parents.last()
            && parent.is_mapping
            && !parent.expects_key()
            && parent.key == last_key
        {
            same_name.push(line);
        }
        if node_path == path {
            exact.get_or_insert(line);
        }
    });
    match same_name[..] {
        [only_line] => exact.or(Some(only_line)),
        _ => exact,
    }
}

/// The keys that lead to a value.
pub type TagPath = Vec<String>;

/// Removes the values that have `!reset` from `document`. Returns their paths and those of the values with `!override`.
pub fn apply_tags(text: &str, document: &mut Value) -> Result<Vec<TagPath>, YamlError> {
    let mut paths = Vec::new();
    visit(text, |event, line, _, parents| {
        if let Some(tag) = event.tag().filter(|tag| tag.is_custom()) {
            // The visitor cannot stop early, so errors are collected with the paths, and the first one is returned.
            paths.push(apply_tag(tag.original().as_str(), line, parents, document));
        }
    });
    paths.into_iter().collect()
}

/// Applies the tag of the value that `parents` lead to, and returns that value's path.
fn apply_tag(tag: &str, line: usize, parents: &[Collection], document: &mut Value) -> Result<TagPath, YamlError> {
    let path: TagPath = parents.iter().map(|parent| parent.key.clone()).collect();
    let is_known = matches!(tag, "!reset" | "!override");
    let is_in_list = parents.iter().any(|parent| !parent.is_mapping);
    let is_root_or_extension = path.first().is_none_or(|key| key.starts_with("x-"));
    if !is_known || is_in_list || is_root_or_extension {
        return Err(YamlError(format!(
            "line {line}: {tag} has no effect here: put !reset or !override directly on the key that it replaces"
        )));
    }
    if tag == "!reset" {
        super::merge::cut(document, &path);
    }
    Ok(path)
}

/// Calls `each` for every key, value and element, with its line, its path and the collections around it.
fn visit(text: &str, mut each: impl FnMut(&Event<'_>, usize, &str, &[Collection])) {
    let mut parents: Vec<Collection> = Vec::new();
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        let scalar: &str = match &event {
            Event::Scalar(scalar, ..) => scalar,
            Event::Alias(_) | Event::MappingStart(..) | Event::SequenceStart(..) => "",
            Event::MappingEnd | Event::SequenceEnd => {
                parents.pop();
                continue;
            }
            _ => continue,
        };
        let node_path = match parents.last_mut() {
            Some(parent) => parent.next_path(scalar),
            None => String::new(),
        };
        each(&event, span.start.line(), &node_path, &parents);
        if matches!(event, Event::MappingStart(..) | Event::SequenceStart(..)) {
            let is_mapping = matches!(event, Event::MappingStart(..));
            parents.push(Collection {
                path: node_path,
                is_mapping,
                nodes: 0,
                key: String::new(),
            });
        }
    }
}

/// A mapping or a list that the parser is inside of.
struct Collection {
    path: String,
    is_mapping: bool,
    /// The number of keys, values and elements so far.
    nodes: usize,
    /// A mapping's latest key.
    key: String,
}

impl Collection {
    fn expects_key(&self) -> bool {
        self.is_mapping && self.nodes.is_multiple_of(2)
    }

    /// Counts the next node and returns its path. A key has the same path as its value.
    fn next_path(&mut self, scalar: &str) -> String {
        if self.expects_key() {
            scalar.clone_into(&mut self.key);
        }
        let index = self.nodes;
        self.nodes += 1;
        if self.is_mapping {
            child(&self.path, &self.key)
        } else {
            format!("{}[{index}]", self.path)
        }
    }
}

fn options() -> Options {
    serde_saphyr::options! {
        legacy_octal_numbers: true,
        // As in Docker, only `true` and `false` are booleans: `NO: no` is a string, and `[n]` names a network.
        strict_booleans: true,
        with_snippet: false,
        // Many services may share a few anchors. The expanded size is what matters.
        budget: serde_saphyr::budget! {
            enforce_alias_anchor_ratio: false,
            max_nodes: STACK_NODES_MAX,
            max_depth: STACK_DEPTH_MAX,
        },
    }
}

/// Returns the underlying error of one that occurred while an alias was expanded.
fn cause(error: &Error) -> &Error {
    if let Error::AliasError { error, .. } = error {
        cause(error)
    } else {
        error
    }
}

fn describe(error: &Error) -> String {
    let cause = cause(error);
    let problem = match cause {
        Error::DuplicateMappingKey { key: Some(key), .. } => format!("the key {key:?} is repeated: remove one of them"),
        Error::MultipleDocuments { .. } => {
            "a second document starts here: remove the --- before it, or pass it as another file".to_owned()
        }
        Error::UnknownAnchor { .. } => {
            "this alias has no anchor: define &NAME before *NAME, or quote a value that starts with *".to_owned()
        }
        Error::RecursiveReferencesRequireWeakTypes { .. } => "this alias refers to a value that contains it".to_owned(),
        Error::NonFiniteFloat { value, .. } => format!("{value} is read as a number that is not finite: quote it"),
        Error::UnsupportedTag { tag, .. } => format!("tags such as {tag} have no effect in stack files"),
        Error::Budget { .. }
        | Error::AliasReplayCounterOverflow { .. }
        | Error::AliasReplayLimitExceeded { .. }
        | Error::AliasExpansionLimitExceeded { .. }
        | Error::AliasReplayStackDepthExceeded { .. } => format!(
            "the file is too large once its aliases are expanded: it can have {STACK_NODES_MAX} keys and values, \
             nested {STACK_DEPTH_MAX} deep"
        ),
        Error::Unexpected { .. } => "expected a key that is a single value: quote text that contains { or [".to_owned(),
        _ => return cause.render_with_formatter(&UserMessageFormatter),
    };
    match error.location() {
        Some(location) => format!("line {}: {problem}", location.line()),
        None => problem,
    }
}

/// Converts whole floats to integers, as Docker does: `1e3` becomes `1000`.
fn normalize_numbers(value: &mut Value) {
    match value {
        Value::Number(number) if number.is_f64() => {
            if let Some(float) = number.as_f64()
                && let Ok(whole) = float.to_string().parse::<i64>()
            {
                *value = whole.into();
            }
        }
        Value::Array(elements) => elements.iter_mut().for_each(normalize_numbers),
        Value::Object(members) => members.values_mut().for_each(normalize_numbers),
        _ => {}
    }
}
