//! Builds the syntax tree from text and actions by matching each block with its `else` and `end`.

use std::collections::BTreeMap;

use crate::expression::{Functions, Reader};
use crate::lex::{Part, parts};
use crate::tree::{Block, Node, Template};
use crate::{Dialect, Error};

impl Template {
    /// Parses `text`. `functions` returns a function's name as a static string, or `None` if there is no such function.
    ///
    /// # Errors
    /// Fails on a syntax error or an unknown function. Variables, fields and argument counts are not checked.
    pub fn parse(
        text: &str,
        dialect: Dialect,
        functions: impl Fn(&str) -> Option<&'static str>,
    ) -> Result<Self, Error> {
        let parts = parts(text, dialect)?.into_iter();
        let mut parser = Parser {
            parts,
            dialect,
            functions: &functions,
            defined: BTreeMap::new(),
            depth: 0,
            loops: 0,
        };
        match parser.nodes()? {
            (nodes, Stop::EndOfText) => Ok(Self {
                nodes,
                defined: parser.defined,
                dialect,
            }),
            (_, Stop::End) => Err(misplaced("end", "no block is open here")),
            (_, Stop::Else(_)) => Err(misplaced("else", "no block is open here")),
        }
    }
}

/// The action that ended a list of nodes.
enum Stop<'a> {
    EndOfText,
    End,
    Else(Reader<'a>),
}

struct Parser<'a> {
    parts: std::vec::IntoIter<Part>,
    dialect: Dialect,
    functions: Functions<'a>,
    defined: BTreeMap<String, Vec<Node>>,
    depth: usize,
    /// The number of enclosing `range` bodies.
    loops: usize,
}

impl<'a> Parser<'a> {
    /// Parses nodes up to an `else`, an `end`, or the end of the text.
    fn nodes(&mut self) -> Result<(Vec<Node>, Stop<'a>), Error> {
        self.descend()?;
        let mut nodes = Vec::new();
        let stop = loop {
            let mut action = match self.parts.next() {
                None => break Stop::EndOfText,
                Some(Part::Text(text)) => {
                    nodes.push(Node::Text(text));
                    continue;
                }
                Some(Part::Action(action)) => Reader::new(action, self.dialect, self.functions),
            };
            match action.keyword(KEYWORDS) {
                // The format dialect ignores any words after `end`.
                Some("end") if self.dialect == Dialect::Format => break Stop::End,
                Some("end") => {
                    action.end()?;
                    break Stop::End;
                }
                Some("else") => break Stop::Else(action),
                Some("define") if self.depth > 1 => {
                    return Err(misplaced("define", "it is not allowed inside a block"));
                }
                Some("define") => {
                    let name = action.name()?;
                    action.end()?;
                    self.define(name, "define")?;
                }
                Some(keyword) => nodes.push(self.statement(keyword, action)?),
                None => {
                    let variables_max = 1;
                    let target = action.target(variables_max)?;
                    let value = action.expression()?;
                    nodes.push(if target.names.is_empty() {
                        Node::Output(value)
                    } else {
                        Node::Set(target, value)
                    });
                }
            }
        };
        self.depth -= 1;
        Ok((nodes, stop))
    }

    fn descend(&mut self) -> Result<(), Error> {
        self.depth += 1;
        if self.depth > BLOCKS_MAX {
            Err(Error::TooDeep(BLOCKS_MAX))
        } else {
            Ok(())
        }
    }

    /// Parses an action that starts with any keyword except `end`, `else` and `define`.
    fn statement(&mut self, keyword: &'static str, mut action: Reader<'a>) -> Result<Node, Error> {
        match keyword {
            "if" | "with" | "range" => self.block(keyword, action),
            "template" | "block" => {
                let template = action.name()?;
                let dot = if action.is_at_end() {
                    None
                } else {
                    Some(action.expression()?)
                };
                if keyword == "block" {
                    self.define(template.clone(), keyword)?;
                }
                Ok(Node::Call { template, dot })
            }
            "break" | "continue" if self.loops == 0 => Err(misplaced(keyword, "it is only allowed inside a range")),
            "break" => action.end().map(|()| Node::Break),
            _ => action.end().map(|()| Node::Continue),
        }
    }

    /// Parses a block and its `else` branches. An `else if` shares its `end` with the outer block.
    fn block(&mut self, mut keyword: &'static str, mut action: Reader<'a>) -> Result<Node, Error> {
        let depth = self.depth;
        let mut earlier_branches = Vec::new();
        let last_branch = loop {
            let (block, stop) = self.branch(keyword, action)?;
            action = match stop {
                Stop::EndOfText => return Err(Error::MissingEnd(keyword)),
                Stop::End => break block,
                Stop::Else(action) => action,
            };
            // `else if` and `else with` continue the chain, except after a `range`. A plain `else` ends it.
            let chained: &[&'static str] = if keyword == "range" { &[] } else { &["if", "with"] };
            let Some(next) = action.keyword(chained) else {
                action.end()?;
                break Block {
                    otherwise: self.nodes_to_end(keyword, "the block already has one")?,
                    ..block
                };
            };
            // The task dialect executes an `else if` recursively, so each counts as a level of nesting.
            if self.dialect == Dialect::Task {
                self.descend()?;
            }
            earlier_branches.push((keyword, block));
            keyword = next;
        };
        self.depth = depth;
        // Each branch becomes the `else` of the branch before it.
        let mut node = block_node(keyword, last_branch);
        for (keyword, mut block) in earlier_branches.into_iter().rev() {
            block.otherwise = vec![node];
            node = block_node(keyword, block);
        }
        Ok(node)
    }

    /// Parses a condition and the nodes up to the next `else` or `end`.
    fn branch(&mut self, keyword: &'static str, mut action: Reader<'a>) -> Result<(Block, Stop<'a>), Error> {
        let is_loop = keyword == "range";
        // Only a loop can declare two variables, as in `range $key, $value := ...`.
        let variables_max = if is_loop { 2 } else { 1 };
        let target = action.target(variables_max)?;
        let value = action.expression()?;
        self.loops += usize::from(is_loop);
        let (body, stop) = self.nodes()?;
        self.loops -= usize::from(is_loop);
        Ok((
            Block {
                target,
                value,
                body,
                otherwise: Vec::new(),
            },
            stop,
        ))
    }

    /// Parses the body of a `define` or a `block`, and stores it as the template `name`.
    fn define(&mut self, name: String, keyword: &'static str) -> Result<(), Error> {
        // A `break` in the body cannot leave a `range` that surrounds the definition.
        let loops = std::mem::take(&mut self.loops);
        let nodes = self.nodes_to_end(keyword, "no if, with or range is open here")?;
        self.loops = loops;
        match self.defined.insert(name.clone(), nodes) {
            None => Ok(()),
            Some(_) => Err(Error::DefinedTwice(name)),
        }
    }

    /// Parses nodes up to the `end` of the block that `keyword` opened. An `else` fails with the reason `why_no_else`.
    fn nodes_to_end(&mut self, keyword: &'static str, why_no_else: &'static str) -> Result<Vec<Node>, Error> {
        match self.nodes()? {
            (nodes, Stop::End) => Ok(nodes),
            (_, Stop::Else(_)) => Err(misplaced("else", why_no_else)),
            (_, Stop::EndOfText) => Err(Error::MissingEnd(keyword)),
        }
    }
}

fn block_node(keyword: &str, block: Block) -> Node {
    match keyword {
        "if" => Node::If(block),
        "with" => Node::With(block),
        _ => Node::Range(block),
    }
}

fn misplaced(keyword: &'static str, reason: &'static str) -> Error {
    Error::Misplaced { keyword, reason }
}

const KEYWORDS: &[&str] = &[
    "if", "else", "end", "range", "with", "define", "template", "block", "break", "continue",
];

/// Maximum depth of nested blocks, counting each `else if` of a task template. This bounds the parser's recursion.
const BLOCKS_MAX: usize = 100;
