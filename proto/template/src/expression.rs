//! Parses the tokens of one action: assignments, pipelines, function calls and operands.
//!
//! The grammar differs slightly by [`Dialect`]: the format dialect is that of the client's `--format`, and the task
//! dialect is that of service specs, secrets and configs.

use std::iter::Peekable;
use std::vec::IntoIter;

use crate::lex::{Action, Token, excerpt};
use crate::tree::{Expression, Literal, PIPELINE, Target};
use crate::{Dialect, Error};

/// Returns a function's name as a static string, or `None` if there is no such function.
pub(crate) type Functions<'a> = &'a dyn Fn(&str) -> Option<&'static str>;

/// A cursor over the tokens of one action.
pub(crate) struct Reader<'a> {
    text: String,
    tokens: Peekable<IntoIter<Token>>,
    dialect: Dialect,
    functions: Functions<'a>,
    /// Number of open parentheses.
    depth: usize,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(action: Action, dialect: Dialect, functions: Functions<'a>) -> Self {
        Self {
            text: action.text,
            tokens: action.tokens.into_iter().peekable(),
            dialect,
            functions,
            depth: 0,
        }
    }

    /// Consumes the next token if it is one of `words`.
    pub(crate) fn keyword(&mut self, words: &[&'static str]) -> Option<&'static str> {
        let Some(Token::Word(next)) = self.tokens.peek() else {
            return None;
        };
        let word = words.iter().find(|word| *word == next).copied();
        if word.is_some() {
            self.tokens.next();
        }
        word
    }

    /// Consumes the quoted name of a template.
    pub(crate) fn name(&mut self) -> Result<String, Error> {
        match self.tokens.next() {
            Some(Token::Literal(Literal::Text(name))) => Ok(name),
            _ => Err(self.syntax()),
        }
    }

    /// Consumes up to `most` variables and the `:=` or `=` after them. If the action has no assignment, this consumes
    /// nothing and returns a target without names.
    pub(crate) fn target(&mut self, most: usize) -> Result<Target, Error> {
        let mut ahead = self.tokens.clone();
        let mut names = Vec::new();
        while let Some(Token::Variable(name)) = ahead.next_if(|token| matches!(token, Token::Variable(_))) {
            names.push(name);
            if ahead.next_if_eq(&Token::Comma).is_none() {
                break;
            }
        }
        let declares = match ahead.next() {
            Some(Token::Declare) => true,
            Some(Token::Assign) => false,
            _ => return Ok(Target::default()),
        };
        self.tokens = ahead;
        // The empty name is `$` itself, which only the format dialect may assign.
        let are_assignable = self.dialect == Dialect::Format || names.iter().all(|name| !name.is_empty());
        if are_assignable && (1..=most).contains(&names.len()) {
            Ok(Target { names, declares })
        } else {
            Err(self.syntax())
        }
    }

    pub(crate) fn is_at_end(&mut self) -> bool {
        self.tokens.peek().is_none()
    }

    /// Fails if any token is left.
    pub(crate) fn end(&mut self) -> Result<(), Error> {
        if self.is_at_end() { Ok(()) } else { Err(self.syntax()) }
    }

    /// Consumes the rest of the action as one pipeline.
    pub(crate) fn expression(&mut self) -> Result<Expression, Error> {
        let expression = self.pipeline()?;
        self.end().map(|()| expression)
    }

    /// Parses commands that are separated by `|`. In the task dialect, `a | f` becomes the nested call `f (a)`.
    fn pipeline(&mut self) -> Result<Expression, Error> {
        let mut value = self.command(None)?;
        if self.dialect == Dialect::Format && self.tokens.peek() == Some(&Token::Pipe) {
            return self.flat_pipeline(value);
        }
        let mut commands = 1;
        while self.tokens.next_if_eq(&Token::Pipe).is_some() {
            commands += 1;
            self.check_depth(commands)?;
            value = self.command(Some(Expression::Group(Box::new(value))))?;
        }
        Ok(value)
    }

    /// Parses the rest of a pipeline in the format dialect, which stores the commands as a list under [`PIPELINE`].
    ///
    /// As in Go, a constant after `|` is a syntax error, and any other value there fails only if it is executed.
    fn flat_pipeline(&mut self, first: Expression) -> Result<Expression, Error> {
        let mut commands = vec![first];
        while self.tokens.next_if_eq(&Token::Pipe).is_some() {
            match self.command(None)? {
                Expression::Literal(_) | Expression::Dot => return Err(self.syntax()),
                command => commands.push(command),
            }
        }
        Ok(Expression::Call(PIPELINE, commands))
    }

    /// Parses a function call, or else a single operand. `piped` becomes the last argument, so it requires a function.
    fn command(&mut self, piped: Option<Expression>) -> Result<Expression, Error> {
        let Some(Token::Word(name)) = self.tokens.next_if(|token| matches!(token, Token::Word(_))) else {
            return if piped.is_some() {
                Err(self.syntax())
            } else {
                self.operand()
            };
        };
        let function = self.function(&name)?;
        let mut arguments = Vec::new();
        while !matches!(self.tokens.peek(), None | Some(Token::Pipe | Token::Close)) {
            arguments.push(self.operand()?);
        }
        if let Some(piped) = piped {
            arguments.push(piped);
        }
        Ok(Expression::Call(function, arguments))
    }

    fn function(&self, name: &str) -> Result<&'static str, Error> {
        (self.functions)(name).ok_or_else(|| Error::UnknownFunction(excerpt(name)))
    }

    /// Parses one value and the chain of fields that directly follows it, as in `$x.Spec.Name`.
    fn operand(&mut self) -> Result<Expression, Error> {
        let mut path = Vec::new();
        let base = match self.tokens.next() {
            Some(Token::Literal(literal)) => Expression::Literal(literal),
            Some(Token::Variable(name)) => Expression::Variable(name),
            Some(Token::Word(name)) if self.dialect == Dialect::Format => {
                Expression::Call(self.function(&name)?, Vec::new())
            }
            Some(Token::Field { name, .. }) => {
                // The name is empty for the dot itself.
                if !name.is_empty() {
                    path.push(name);
                }
                Expression::Dot
            }
            Some(Token::Open) => {
                self.depth += 1;
                self.check_depth(self.depth)?;
                let value = self.pipeline()?;
                self.depth -= 1;
                self.tokens.next_if_eq(&Token::Close).ok_or_else(|| self.syntax())?;
                Expression::Group(Box::new(value))
            }
            _ => return Err(self.syntax()),
        };
        while let Some(Token::Field { name, .. }) = self
            .tokens
            .next_if(|token| matches!(token, Token::Field { joined: true, .. }))
        {
            path.push(name);
        }
        Ok(if path.is_empty() {
            base
        } else {
            Expression::Fields(Box::new(base), path)
        })
    }

    /// Fails if an expression is nested too deeply. The tree is walked recursively, so its depth must be bounded. Each
    /// parenthesis adds a level, and in the task dialect so does each command of a pipeline.
    fn check_depth(&self, depth: usize) -> Result<(), Error> {
        let limit = match self.dialect {
            Dialect::Task => TASK_DEPTH_MAX,
            Dialect::Format => FORMAT_DEPTH_MAX,
        };
        if depth <= limit {
            Ok(())
        } else {
            Err(Error::ExpressionTooDeep {
                action: self.text.clone(),
                limit,
            })
        }
    }

    fn syntax(&self) -> Error {
        Error::Syntax {
            action: self.text.clone(),
        }
    }
}

/// Maximum number of nested parentheses, and of commands in one pipeline. The two kinds of nesting multiply, and the
/// product must fit on the stack of a daemon thread.
const TASK_DEPTH_MAX: usize = 16;

/// Maximum number of nested parentheses in the CLI, which only runs its own user's templates.
const FORMAT_DEPTH_MAX: usize = 100;
