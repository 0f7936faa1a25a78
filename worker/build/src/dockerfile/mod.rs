//! Parses a Dockerfile into stages and instructions. It does no I/O, and expands no variables, because their values
//! depend on the base images.
//!
//! This module splits the instructions and reads their flags. "The parser" is the crate `parse-dockerfile`, which
//! parses the remaining arguments. It accepts only whole Dockerfiles, so each piece is passed to it with a `FROM
//! scratch` line. A here-document's marker, such as `<<EOF`, is hidden from it behind a placeholder, called a mask.

mod lines;
#[cfg(test)]
mod tests;
mod words;

pub(crate) use lines::{Heredoc, with_heredocs};
use parse_dockerfile as syntax;
use shoal_image::Reference;
pub(crate) use words::Scope;

use self::lines::LogicalLine;
use crate::error::BuildError;
use crate::limits::{DOCKERFILE_BYTES_MAX, INSTRUCTIONS_MAX};

#[derive(Debug)]
pub(crate) struct Dockerfile {
    pub(crate) escape: char,
    /// The `ARG` instructions before the first `FROM`.
    pub(crate) global_args: Vec<Instruction>,
    /// At least one.
    pub(crate) stages: Vec<StageSource>,
}

#[derive(Debug)]
pub(crate) struct StageSource {
    /// In lower case.
    pub(crate) name: Option<String>,
    pub(crate) base: String,
    pub(crate) from: Instruction,
    pub(crate) instructions: Vec<Instruction>,
}

#[derive(Debug, Clone)]
pub(crate) struct Instruction {
    pub(crate) line: usize,
    /// The instruction on one line, with its keyword in upper case.
    pub(crate) text: String,
    flags: Flags,
    pub(crate) heredocs: Vec<Heredoc>,
    pub(crate) kind: Kind,
}

/// The names of an instruction's flags, each with its value without quotes. A Boolean flag without a value has `true`.
type Flags = Vec<(String, String)>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    From {
        base: String,
        name: Option<String>,
    },
    Arg(String),
    Run(Command),
    /// `COPY` or `ADD`.
    Copy {
        is_add: bool,
        sources: Vec<Source>,
        destination: String,
    },
    Config(Setting),
}

/// An instruction that changes the image's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Setting {
    Cmd(Command),
    Entrypoint(Command),
    Env(String),
    Expose(Vec<String>),
    /// `None` disables the health check.
    Healthcheck(Option<Command>),
    Label(String),
    Maintainer(String),
    /// The trigger as it is stored in the image.
    Onbuild(String),
    Shell(Vec<String>),
    StopSignal(String),
    User(String),
    Volume(Vec<String>),
    Workdir(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Command {
    Exec(Vec<String>),
    Shell(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    /// A path or URL.
    Word(String),
    Heredoc(Heredoc),
}

impl Instruction {
    pub(crate) fn keyword(&self) -> &str {
        split_keyword(&self.text).0
    }

    pub(crate) fn flag(&self, name: &str) -> Option<&str> {
        self.flags
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.as_str())
    }

    /// Returns the values of a flag that may be repeated.
    pub(crate) fn flag_values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.flags
            .iter()
            .filter(move |(known, _)| known == name)
            .map(|(_, value)| value.as_str())
    }
}

pub(crate) fn parse(text: &str) -> Result<Dockerfile, BuildError> {
    let text = text.trim_start_matches('\u{feff}');
    if text.trim().is_empty() {
        return Err(BuildError::invalid("the Dockerfile cannot be empty"));
    }
    let escape = parse_directives(text)?;
    let mut file = Dockerfile {
        escape,
        global_args: Vec::new(),
        stages: Vec::new(),
    };
    for instruction in parse_instructions(text, escape)? {
        let line = instruction.line;
        file.push(instruction).map_err(|error| parse_error(error.at(line)))?;
    }
    if file.stages.is_empty() {
        return Err(BuildError::invalid(
            "the Dockerfile has no stage: begin with a FROM instruction",
        ));
    }
    Ok(file)
}

/// Parses instructions outside any stage, such as `ONBUILD` triggers.
pub(crate) fn parse_instructions(text: &str, escape: char) -> Result<Vec<Instruction>, BuildError> {
    if text.len() as u64 > DOCKERFILE_BYTES_MAX {
        return Err(BuildError::invalid(format!(
            "the Dockerfile is larger than {DOCKERFILE_BYTES_MAX} bytes"
        )));
    }
    if text.contains(MASK) {
        return Err(BuildError::invalid(
            "the Dockerfile contains a NUL character: save it as UTF-8",
        ));
    }
    let lines = lines::split(text, escape).map_err(parse_error)?;
    if lines.len() > INSTRUCTIONS_MAX {
        return Err(BuildError::invalid(format!(
            "the Dockerfile has more than {INSTRUCTIONS_MAX} instructions"
        )));
    }
    lines
        .iter()
        .map(|line| parse_line(line, escape).map_err(|error| parse_error(error.at(line.number))))
        .collect()
}

impl Dockerfile {
    fn push(&mut self, instruction: Instruction) -> Result<(), BuildError> {
        if let Kind::From { base, name } = &instruction.kind {
            let name = name.as_deref().map(Self::check_stage_name).transpose()?;
            self.stages.push(StageSource {
                name,
                base: base.clone(),
                from: instruction,
                instructions: Vec::new(),
            });
            return Ok(());
        }
        match self.stages.last_mut() {
            Some(stage) => stage.instructions.push(instruction),
            None if matches!(instruction.kind, Kind::Arg(_)) => self.global_args.push(instruction),
            None => {
                return Err(BuildError::invalid(
                    "no build stage in current context: only ARG may precede FROM",
                ));
            }
        }
        Ok(())
    }

    /// Validates a stage's name, and returns it in lower case.
    fn check_stage_name(name: &str) -> Result<String, BuildError> {
        let is_valid = name.starts_with(|char: char| char.is_ascii_alphabetic())
            && name
                .chars()
                .all(|char| char.is_ascii_alphanumeric() || "-_.".contains(char));
        if !is_valid {
            let rule = "name can't start with a number or contain symbols";
            return Err(BuildError::invalid(format!(
                "invalid name for build stage: {name:?}, {rule}"
            )));
        }

        Ok(name.to_ascii_lowercase())
    }

    /// Returns the last stage of this name among the first `count`.
    pub(crate) fn stage_named(&self, name: &str, count: usize) -> Option<usize> {
        self.stages[..count].iter().rposition(|stage| {
            stage
                .name
                .as_deref()
                .is_some_and(|known| known.eq_ignore_ascii_case(name))
        })
    }
}

/// Prefixes the message with "dockerfile parse error" and the line number.
fn parse_error(error: BuildError) -> BuildError {
    let place = error.line.map(|line| format!(" on line {line}")).unwrap_or_default();
    BuildError {
        message: format!("dockerfile parse error{place}: {}", error.message),
        ..error
    }
}

/// Checks the `syntax` directive and returns the escape character.
fn parse_directives(text: &str) -> Result<char, BuildError> {
    let header: String = text
        .split_inclusive('\n')
        .take_while(|line| line.starts_with('#'))
        .collect();
    let source = format!("{header}\nFROM scratch");
    let parsed = syntax::parse(&source).map_err(|error| parse_error(syntax_error(&error).at(error.line())))?;
    if let Some(directive) = parsed.parser_directives.syntax {
        let frontend = directive.value.value;
        let is_standard = |name: String| matches!(name.as_str(), "docker/dockerfile" | "docker/dockerfile-upstream");
        if !Reference::parse(frontend).is_ok_and(|reference| is_standard(reference.familiar_name())) {
            let message = format!("unsupported frontend {frontend:?}: Shoal builds only docker/dockerfile syntax");
            let line = source[..directive.span().start].lines().count();
            return Err(BuildError::unsupported(message).at(line));
        }
    }
    Ok(parsed
        .parser_directives
        .escape
        .map_or('\\', |directive| directive.value.value))
}

fn split_keyword(text: &str) -> (&str, &str) {
    text.split_once(char::is_whitespace)
        .map_or((text, ""), |(keyword, rest)| (keyword, rest.trim_start()))
}

fn parse_line(line: &LogicalLine, escape: char) -> Result<Instruction, BuildError> {
    let (keyword, arguments) = split_keyword(&line.text);
    let keyword = keyword.to_ascii_uppercase();
    let text = format!("{keyword} {arguments}");
    let (kind, flags) = if keyword == "ONBUILD" {
        let trigger = with_heredocs(arguments, &line.heredocs);
        (parse_trigger(&trigger, escape)?, Flags::new())
    } else {
        let masked = mask_heredocs(line);
        let (written_keyword, masked_arguments) = split_keyword(&masked);
        let (flags, rest) = split_flags(&keyword, masked_arguments, escape)?;
        (parse_arguments(written_keyword, rest, line, escape)?, flags)
    };
    Ok(Instruction {
        line: line.number,
        text,
        flags,
        heredocs: line.heredocs.clone(),
        kind,
    })
}

/// Parses what follows an instruction's flags.
fn parse_arguments(keyword: &str, arguments: &str, line: &LogicalLine, escape: char) -> Result<Kind, BuildError> {
    let upper_case = keyword.to_ascii_uppercase();
    // The part of the arguments that may be a JSON array. It is empty for instructions that have no such form.
    let json = match upper_case.as_str() {
        "RUN" | "CMD" | "ENTRYPOINT" | "SHELL" | "VOLUME" | "COPY" | "ADD" => arguments,
        "HEALTHCHECK" => split_keyword(arguments).1,
        _ => "",
    };
    if let Ok(items) = serde_json::from_str::<Vec<serde_json::Value>>(json) {
        if let Some(item) = items.iter().find(|item| !item.is_string()) {
            let rule = "when using JSON array syntax, arrays must be comprised of strings only";
            return Err(BuildError::invalid(format!("{rule}: put {item} in quotes")));
        }
        // The parser refuses an empty array for these two instructions, so they are converted here.
        match upper_case.as_str() {
            "ENTRYPOINT" if items.is_empty() => {
                return Ok(Kind::Config(Setting::Entrypoint(Command::Exec(Vec::new()))));
            }
            "RUN" if items.is_empty() => return Ok(Kind::Run(Command::Exec(Vec::new()))),
            _ => {}
        }
    }
    let source = format!("# escape={escape}\nFROM scratch\n{keyword} {arguments}");
    let parsed = syntax::parse(&source).map_err(|error| syntax_error(&error))?;
    // The first instruction is the added `FROM`.
    let kind = parsed.instructions.get(1).and_then(|parsed| convert(parsed, line));
    kind.ok_or_else(|| unknown_instruction(&upper_case))
}

fn parse_trigger(trigger: &str, escape: char) -> Result<Kind, BuildError> {
    let keyword = split_keyword(trigger).0.to_ascii_uppercase();
    if matches!(keyword.as_str(), "ONBUILD" | "FROM" | "MAINTAINER") {
        return Err(BuildError::invalid(format!(
            "{keyword} isn't allowed as an ONBUILD trigger"
        )));
    }
    let lines = lines::split(trigger, escape)?;
    let Some(line) = lines.first() else {
        return Err(BuildError::invalid("ONBUILD requires an instruction"));
    };
    // The trigger is parsed only to validate it. The image stores its text.
    parse_line(line, escape)?;
    Ok(Kind::Config(Setting::Onbuild(trigger.to_owned())))
}

/// Converts the sources and the destination of `COPY` or `ADD`. A source that is a mask becomes its here-document.
fn convert_copy(
    is_add: bool,
    parsed_sources: &[syntax::Source<'_>],
    destination: &syntax::UnescapedString<'_>,
    line: &LogicalLine,
) -> Option<Kind> {
    let mut sources = Vec::new();
    for source in parsed_sources {
        let syntax::Source::Path(path) = source else {
            return None;
        };
        match (0..line.heredocs.len()).find(|index| mask(*index) == path.value) {
            Some(index) => sources.push(Source::Heredoc(line.heredocs[index].clone())),
            None => sources.push(Source::Word(string(path))),
        }
    }
    Some(Kind::Copy {
        is_add,
        sources,
        destination: unmask(&string(destination), line),
    })
}

/// Converts the parser's instruction. Returns `None` for one that only a later version of the parser knows.
fn convert(parsed: &syntax::Instruction<'_>, line: &LogicalLine) -> Option<Kind> {
    use syntax::Instruction as Parsed;
    let command = |command: &syntax::Command<'_>| match command {
        syntax::Command::Exec(words) => Some(Command::Exec(strings(&words.value))),
        syntax::Command::Shell(text) => Some(Command::Shell(unmask(text.value, line))),
        _ => None,
    };
    let setting = match parsed {
        Parsed::From(from) => {
            return Some(Kind::From {
                base: string(&from.image),
                name: from.as_.as_ref().map(|(_, name)| string(name)),
            });
        }
        Parsed::Arg(arg) => return Some(Kind::Arg(string(&arg.arguments))),
        Parsed::Run(run) => return command(&run.arguments).map(Kind::Run),
        Parsed::Add(add) => return convert_copy(true, &add.src, &add.dest, line),
        Parsed::Copy(copy) => return convert_copy(false, &copy.src, &copy.dest, line),
        Parsed::Cmd(cmd) => Setting::Cmd(command(&cmd.arguments)?),
        Parsed::Entrypoint(entrypoint) => Setting::Entrypoint(command(&entrypoint.arguments)?),
        Parsed::Env(env) => Setting::Env(string(&env.arguments)),
        Parsed::Expose(expose) => Setting::Expose(strings(&expose.arguments)),
        Parsed::Healthcheck(check) => Setting::Healthcheck(match &check.arguments {
            syntax::HealthcheckArguments::Cmd { arguments, .. } => Some(command(arguments)?),
            _ => None,
        }),
        Parsed::Label(label) => Setting::Label(string(&label.arguments)),
        Parsed::Maintainer(maintainer) => Setting::Maintainer(string(&maintainer.name)),
        Parsed::Shell(shell) => Setting::Shell(strings(&shell.arguments)),
        Parsed::Stopsignal(signal) => Setting::StopSignal(string(&signal.arguments)),
        Parsed::User(user) => Setting::User(string(&user.arguments)),
        Parsed::Volume(volume) => Setting::Volume(match &volume.arguments {
            syntax::JsonOrStringArray::Json(paths) => strings(&paths.value),
            syntax::JsonOrStringArray::String(paths) => strings(paths),
        }),
        Parsed::Workdir(workdir) => Setting::Workdir(string(&workdir.arguments)),
        _ => return None,
    };
    Some(Kind::Config(setting))
}

/// Returns an instruction's flags and the arguments that follow them. This is not left to the parser, which would end a
/// flag at a quoted space.
fn split_flags<'a>(keyword: &str, arguments: &'a str, escape: char) -> Result<(Flags, &'a str), BuildError> {
    let allowed: &[&str] = match keyword {
        "FROM" => &["platform"],
        "RUN" => &["mount", "network", "security", "device"],
        "COPY" => &["from", "chown", "chmod", "link", "parents", "exclude"],
        "ADD" => &[
            "chown",
            "chmod",
            "link",
            "exclude",
            "checksum",
            "unpack",
            "keep-git-dir",
        ],
        "HEALTHCHECK" => &["interval", "timeout", "start-period", "start-interval", "retries"],
        _ => return Ok((Vec::new(), arguments)),
    };
    let mut flags = Flags::new();
    for word in words::word_ranges(arguments, escape) {
        let Some(flag) = arguments[word.clone()].strip_prefix("--") else {
            return Ok((flags, &arguments[word.start..]));
        };
        let (name, value) = match flag.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (flag, None),
        };
        if !allowed.contains(&name) {
            return Err(BuildError::invalid(format!("unknown flag: --{name}")));
        }
        let is_repeatable = matches!(name, "mount" | "device" | "exclude");
        if !is_repeatable && flags.iter().any(|(other, _)| other == name) {
            return Err(BuildError::invalid(format!("duplicate flag specified: --{name}")));
        }
        let value = match value {
            // A quote that remains in a pattern is part of a file's name, so it must survive the expansion.
            Some(value) if name == "exclude" => words::escape_quotes(&words::unquote(value, escape), escape),
            Some(value) => words::unquote(value, escape),
            None if matches!(name, "link" | "parents" | "unpack" | "keep-git-dir") => "true".to_owned(),
            None => return Err(BuildError::invalid(format!("missing a value on flag: --{name}"))),
        };
        flags.push((name.to_owned(), value));
    }
    if flags.is_empty() {
        return Ok((flags, arguments));
    }
    Err(BuildError::invalid(format!(
        "{keyword} has no arguments after its flags: add them, or close an open quote"
    )))
}

fn string(parsed: &syntax::UnescapedString<'_>) -> String {
    parsed.value.clone().into_owned()
}

fn strings(parsed: &[syntax::UnescapedString<'_>]) -> Vec<String> {
    parsed.iter().map(string).collect()
}

/// Returns the placeholder that stands for a here-document's marker, so that the parser does not look for the body.
fn mask(index: usize) -> String {
    format!("{MASK}{index}{MASK}")
}

/// Returns the line's text with a mask in place of each here-document's marker.
fn mask_heredocs(line: &LogicalLine) -> String {
    let mut masked = line.text.clone();
    // Replacing the last marker first keeps the positions of the earlier ones valid.
    for (index, heredoc) in line.heredocs.iter().enumerate().rev() {
        masked.replace_range(heredoc.marker.clone(), &mask(index));
    }
    masked
}

/// Puts the markers of the line's here-documents back in place of their masks.
fn unmask(text: &str, line: &LogicalLine) -> String {
    let mut text = text.to_owned();
    for (index, heredoc) in line.heredocs.iter().enumerate() {
        text = text.replace(&mask(index), &line.text[heredoc.marker.clone()]);
    }
    text
}

/// Converts an error of the parser.
fn syntax_error(error: &syntax::Error) -> BuildError {
    let message = format!("{error:#}");
    match message.strip_prefix("unknown instruction ") {
        Some(keyword) => unknown_instruction(keyword.trim_matches('\'')),
        None => BuildError::invalid(message),
    }
}

fn unknown_instruction(keyword: &str) -> BuildError {
    BuildError::invalid(format!("unknown instruction: {keyword}"))
}

/// Encloses the index in a mask. A Dockerfile that contains this character is refused, so no other text looks like a
/// mask.
const MASK: char = '\0';
