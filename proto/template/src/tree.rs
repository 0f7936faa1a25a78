//! The syntax tree of a template. It is public so that a host can check a template without executing it.

use std::collections::BTreeMap;

use crate::Dialect;

/// A parsed template.
#[derive(Debug, Clone, PartialEq)]
pub struct Template {
    pub nodes: Vec<Node>,
    /// The templates created by `define` and `block`, by name.
    pub defined: BTreeMap<String, Vec<Node>>,
    pub(crate) dialect: Dialect,
}

/// Literal text or one action, including the body of a block.
#[derive(Debug, Clone, PartialEq)]
pub enum Node {
    Text(String),
    Output(Expression),
    Set(Target, Expression),
    If(Block),
    With(Block),
    Range(Block),
    /// A `template` action, or the call that a `block` action implies.
    Call {
        template: String,
        dot: Option<Expression>,
    },
    Break,
    Continue,
}

/// The parts of an `if`, `with` or `range`.
#[derive(Debug, Clone, PartialEq)]
pub struct Block {
    pub target: Target,
    pub value: Expression,
    pub body: Vec<Node>,
    /// The `else` branch. An `else if` or `else with` is a single nested block.
    pub otherwise: Vec<Node>,
}

/// The variables on the left of `:=` or `=`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Target {
    /// Names without the `$`. Empty if the action assigns nothing.
    pub names: Vec<String>,
    /// True for `:=`.
    pub declares: bool,
}

/// A pipeline or a part of one.
#[derive(Debug, Clone, PartialEq)]
pub enum Expression {
    Literal(Literal),
    Dot,
    /// The name without the `$`; empty for `$` itself.
    Variable(String),
    Fields(Box<Self>, Vec<String>),
    /// A function and its arguments. The value piped into it is the last argument.
    Call(&'static str, Vec<Self>),
    /// An expression in parentheses, or the part of a pipeline before a `|`.
    Group(Box<Self>),
}

/// The function name under which the format dialect stores a pipeline, with its commands as the arguments. Unlike
/// nested calls, such a list can have any length. A host never receives this name.
pub(crate) const PIPELINE: &str = "|";

/// A constant.
#[derive(Debug, Clone, PartialEq)]
pub enum Literal {
    Text(String),
    Integer(i64),
    Float(f64),
    Bool(bool),
    /// `nil`, and the dot of a template that is called without an argument.
    Nil,
}
