//! Executes a syntax tree: control flow, variable scopes and the accounting of work.
//!
//! The *host* is the program that uses the engine, represented by its [`Environment`]. As in Go, the *dot* is the
//! current value, which a template writes as `.`. The *format dialect* is that of the client's `--format`.

use crate::lex::excerpt;
use crate::tree::{Block, Expression, Literal, Node, PIPELINE, Target, Template};
use crate::{Dialect, Error};

/// The name of the variable `$`. Names are stored without their `$`, so this one is empty.
const ROOT_VARIABLE: &str = "";

/// Supplies the values and functions of a template, and receives its output. Any error stops the execution.
pub trait Environment {
    type Value: Clone;
    type Error: From<Error>;
    /// The key and value pairs that a `range` iterates over.
    type Items: Iterator<Item = (Self::Value, Self::Value)>;

    fn literal(literal: &Literal) -> Self::Value;

    /// Returns whether `if`, `with`, `and` and `or` treat the value as true.
    fn is_true(value: &Self::Value) -> bool;

    fn items(value: Self::Value) -> Result<Self::Items, Self::Error>;

    /// Follows a chain of fields. `is_root` means that `base` is `$` or the initial dot of the outermost template.
    fn fields(&self, base: Self::Value, path: &[String], is_root: bool) -> Result<Self::Value, Self::Error>;

    /// Calls a function. `and` and `or` only receive their arguments up to the first one that decides the result.
    fn call(&mut self, function: &'static str, arguments: &[Self::Value]) -> Result<Self::Value, Self::Error>;

    /// Outputs the literal text of the template.
    fn write_text(&mut self, text: &str);

    /// Outputs the result of an action.
    fn write_value(&mut self, value: &Self::Value) -> Result<(), Self::Error>;

    /// Lets the host convert a field by its name, when the chain of fields is a whole action or a whole argument.
    /// For an argument, `call` has the function and the arguments before it.
    fn convert_field(
        &self,
        value: Self::Value,
        _path: &[String],
        _call: Option<(&str, &[Self::Value])>,
    ) -> Self::Value {
        value
    }

    /// Accounts for work, in steps or bytes. A host that limits execution returns an error when its budget is used up.
    fn spend(&mut self, _work: usize) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Returns the cost of producing a key or a value in a `range`.
    fn size(_value: &Self::Value) -> usize {
        1
    }
}

impl Template {
    /// Executes the template with `root` as its dot and `$`.
    ///
    /// # Errors
    /// Fails if the host does, if a variable or template is undefined, or if calls are nested too deeply.
    pub fn execute<H: Environment>(&self, host: &mut H, root: &H::Value) -> Result<(), H::Error> {
        let variables = vec![(ROOT_VARIABLE, root.clone())];
        let mut walk = Walk {
            template: self,
            host,
            root,
            variables,
            depth: 0,
            is_outermost: true,
        };
        walk.nodes(&self.nodes, root).map(drop)
    }
}

/// The state of one execution.
struct Walk<'a, H: Environment> {
    template: &'a Template,
    host: &'a mut H,
    root: &'a H::Value,
    /// The variables in scope, innermost last. The first is `$`.
    variables: Vec<(&'a str, H::Value)>,
    depth: usize,
    /// False inside a called template.
    is_outermost: bool,
}

/// The kind of a conditional block.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Branch {
    If,
    /// The value becomes the dot of the body.
    With,
}

/// How the enclosing `range` proceeds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    Next,
    Break,
    Continue,
}

impl<'a, H: Environment> Walk<'a, H> {
    fn nodes(&mut self, nodes: &'a [Node], dot: &H::Value) -> Result<Flow, H::Error> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(Error::TooDeep(DEPTH_MAX).into());
        }
        let scope = self.variables.len();
        let mut flow = Flow::Next;
        for node in nodes {
            self.host.spend(1)?;
            flow = self.node(node, dot)?;
            if flow != Flow::Next {
                break;
            }
        }
        self.variables.truncate(scope);
        self.depth -= 1;
        Ok(flow)
    }

    fn node(&mut self, node: &'a Node, dot: &H::Value) -> Result<Flow, H::Error> {
        match node {
            Node::Text(text) => {
                self.host.spend(text.len())?;
                self.host.write_text(text);
            }
            Node::Output(expression) => {
                let value = self.evaluate(expression, dot)?;
                self.host.write_value(&self.converted(expression, value, None))?;
            }
            Node::Set(target, expression) => {
                let value = self.evaluate(expression, dot)?;
                self.assign(target, &[&value])?;
            }
            Node::If(block) => return self.branch(block, Branch::If, dot),
            Node::With(block) => return self.branch(block, Branch::With, dot),
            Node::Range(block) => self.range(block, dot)?,
            Node::Call {
                template,
                dot: argument,
            } => self.call_template(template, argument.as_ref(), dot)?,
            Node::Break => return Ok(Flow::Break),
            Node::Continue => return Ok(Flow::Continue),
        }
        Ok(Flow::Next)
    }

    /// Executes an `if` or a `with`, including its `else` branches.
    fn branch(&mut self, mut block: &'a Block, mut kind: Branch, dot: &H::Value) -> Result<Flow, H::Error> {
        let is_format = self.template.dialect == Dialect::Format;
        let scope = self.variables.len();
        let flow = loop {
            let value = self.evaluate(&block.value, dot)?;
            let is_true = H::is_true(&value);
            let is_with = kind == Branch::With;
            // In the format dialect, the variable of a `with` is not set in its `else` branch.
            let skips_assignment = is_format && is_with && !is_true;
            if !skips_assignment {
                self.assign(&block.target, &[&value])?;
            }
            if is_true {
                break self.nodes(&block.body, if is_with { &value } else { dot })?;
            }
            // The format dialect allows any number of `else if` branches, so they must not recurse.
            (block, kind) = match block.otherwise.as_slice() {
                [Node::If(next)] if is_format => (next, Branch::If),
                [Node::With(next)] if is_format => (next, Branch::With),
                otherwise => break self.nodes(otherwise, dot)?,
            };
        };
        self.variables.truncate(scope);
        Ok(flow)
    }

    fn range(&mut self, block: &'a Block, dot: &H::Value) -> Result<(), H::Error> {
        let mut items = H::items(self.evaluate(&block.value, dot)?)?.peekable();
        if items.peek().is_none() {
            return self.nodes(&block.otherwise, dot).map(drop);
        }
        for (key, value) in items {
            self.host.spend(H::size(&key) + H::size(&value))?;
            let scope = self.variables.len();
            self.assign(&block.target, &[&key, &value])?;
            let flow = self.nodes(&block.body, &value)?;
            self.variables.truncate(scope);
            if flow == Flow::Break {
                break;
            }
        }
        Ok(())
    }

    /// A called template sees its argument, but none of the caller's variables.
    fn call_template(&mut self, name: &str, argument: Option<&Expression>, dot: &H::Value) -> Result<(), H::Error> {
        let dot = match argument {
            Some(argument) => self.evaluate(argument, dot)?,
            None => H::literal(&Literal::Nil),
        };
        let nodes = self
            .template
            .defined
            .get(name)
            .ok_or_else(|| Error::UnknownTemplate(excerpt(name)))?;
        let variables = std::mem::replace(&mut self.variables, vec![(ROOT_VARIABLE, dot.clone())]);
        let is_outermost = std::mem::replace(&mut self.is_outermost, false);
        self.nodes(nodes, &dot)?;
        self.variables = variables;
        self.is_outermost = is_outermost;
        Ok(())
    }

    /// Assigns the last of `values` to the target's variables: a single variable in a `range` gets the value, not the key.
    fn assign(&mut self, target: &'a Target, values: &[&H::Value]) -> Result<(), Error> {
        let skipped = values.len().saturating_sub(target.names.len());
        for (name, &value) in target.names.iter().zip(&values[skipped..]) {
            if target.declares {
                self.variables.push((name, value.clone()));
            } else {
                let at = self.find_variable(name)?;
                self.variables[at].1 = value.clone();
            }
        }
        Ok(())
    }

    fn find_variable(&self, name: &str) -> Result<usize, Error> {
        let at = self.variables.iter().rposition(|(declared, _)| *declared == name);
        at.ok_or_else(|| Error::UnknownVariable(name.to_owned()))
    }

    fn evaluate(&mut self, expression: &Expression, dot: &H::Value) -> Result<H::Value, H::Error> {
        // Grouping is free, so that it does not matter to the budget how an expression is written.
        let cost = if matches!(expression, Expression::Group(_)) {
            0
        } else {
            1
        };
        self.host.spend(cost)?;
        match expression {
            Expression::Literal(literal) => {
                if let Literal::Text(text) = literal {
                    self.host.spend(text.len())?;
                }
                Ok(H::literal(literal))
            }
            Expression::Dot => Ok(dot.clone()),
            Expression::Variable(name) => {
                let at = self.find_variable(name)?;
                let variables_searched = self.variables.len() - at;
                self.host.spend(variables_searched)?;
                Ok(self.variables[at].1.clone())
            }
            Expression::Fields(base, path) => {
                let is_root = match &**base {
                    Expression::Dot => std::ptr::eq(dot, self.root),
                    Expression::Variable(name) => name == ROOT_VARIABLE && self.is_outermost,
                    _ => false,
                };
                let base = self.evaluate(base, dot)?;
                self.host.fields(base, path, is_root)
            }
            Expression::Call(PIPELINE, commands) => self.pipeline(commands, dot),
            Expression::Call(function, arguments) => self.call_function(function, arguments, None, dot),
            Expression::Group(inner) => self.evaluate(inner, dot),
        }
    }

    /// Evaluates a pipeline of the format dialect. Each command's result is the last argument of the next command.
    fn pipeline(&mut self, commands: &[Expression], dot: &H::Value) -> Result<H::Value, H::Error> {
        let Some((first, rest)) = commands.split_first() else {
            return Ok(H::literal(&Literal::Nil));
        };
        let mut value = self.evaluate(first, dot)?;
        for command in rest {
            let Expression::Call(function, arguments) = command else {
                return Err(Error::Misplaced {
                    keyword: PIPELINE,
                    reason: "a function must follow it",
                }
                .into());
            };
            value = self.call_function(function, arguments, Some(value), dot)?;
        }
        Ok(value)
    }

    fn call_function(
        &mut self,
        function: &'static str,
        arguments: &[Expression],
        piped: Option<H::Value>,
        dot: &H::Value,
    ) -> Result<H::Value, H::Error> {
        let mut values = Vec::new();
        for argument in arguments {
            let value = self.evaluate(argument, dot)?;
            let short_circuits = matches!((function, H::is_true(&value)), ("and", false) | ("or", true));
            values.push(self.converted(argument, value, Some((function, &values))));
            if short_circuits {
                break;
            }
        }
        if let Some(piped) = piped {
            values.push(piped);
        }
        self.host.call(function, &values)
    }

    /// Passes the value to [`Environment::convert_field`] if its expression is a chain of fields.
    fn converted(&self, expression: &Expression, value: H::Value, call: Option<(&str, &[H::Value])>) -> H::Value {
        match expression {
            Expression::Fields(_, path) => self.host.convert_field(value, path, call),
            _ => value,
        }
    }
}

/// Maximum depth of nested blocks and template calls. This bounds the recursion of a template that calls itself.
const DEPTH_MAX: usize = 150;
