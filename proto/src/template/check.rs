//! Checks a template without a task, so that a manager can reject it on admission.
//!
//! Finds undefined variables, wrong argument counts, and fields that no task has. It infers which part of the task the
//! dot and each variable refer to. Where that depends on the execution, the field is checked during expansion instead.

use shoal_template::tree::{Block, Expression, Literal, Node, Target};
use shoal_template::{Template, excerpt};

use super::TemplateError;
use super::functions::Function;
use super::value::ContextPath;

pub(super) fn check(template: &Template) -> Result<(), TemplateError> {
    check_body(&template.nodes, ContextPath::Root)?;
    // A defined template gets its dot from each caller, so the dot's type is not known here.
    for nodes in template.defined.values() {
        check_body(nodes, ContextPath::Unknown)?;
    }
    Ok(())
}

/// Checks the main template or a defined one.
fn check_body(nodes: &[Node], dot: ContextPath) -> Result<(), TemplateError> {
    // Names are stored without their `$`, so the empty name is the variable `$`, which starts as the dot.
    let mut checker = Checker {
        variables: vec![("", dot)],
    };
    checker.nodes(nodes, dot)
}

pub(super) fn unknown_field(path: &[String]) -> TemplateError {
    TemplateError::UnknownField(excerpt(&format!(".{}", path.join("."))))
}

struct Checker<'a> {
    /// The variables in scope, innermost last.
    variables: Vec<(&'a str, ContextPath)>,
}

impl<'a> Checker<'a> {
    fn nodes(&mut self, nodes: &'a [Node], dot: ContextPath) -> Result<(), TemplateError> {
        let scope = self.variables.len();
        for node in nodes {
            match node {
                Node::Text(_) | Node::Break | Node::Continue | Node::Call { dot: None, .. } => {}
                Node::Output(value) | Node::Call { dot: Some(value), .. } => {
                    self.infer(value, dot)?;
                }
                Node::Set(target, value) => self.assign(target, self.infer(value, dot)?)?,
                Node::If(block) => {
                    let condition = self.infer(&block.value, dot)?;
                    self.block(block, condition, dot, dot)?;
                }
                Node::With(block) => {
                    let value = self.infer(&block.value, dot)?;
                    self.block(block, value, value, dot)?;
                }
                Node::Range(block) => {
                    let over_labels = self.infer(&block.value, dot)? == ContextPath::ServiceLabels;
                    let item = if over_labels {
                        ContextPath::Text
                    } else {
                        ContextPath::Unknown
                    };
                    self.block(block, item, item, dot)?;
                }
            }
        }
        self.variables.truncate(scope);
        Ok(())
    }

    /// Checks an `if`, `with` or `range` block. Its variables get the type `assigned`, its body is checked with
    /// `body_dot`, and its `else` branch with the enclosing `dot`.
    fn block(
        &mut self,
        block: &'a Block,
        assigned: ContextPath,
        body_dot: ContextPath,
        dot: ContextPath,
    ) -> Result<(), TemplateError> {
        let scope = self.variables.len();
        self.assign(&block.target, assigned)?;
        self.nodes(&block.body, body_dot)?;
        self.nodes(&block.otherwise, dot)?;
        self.variables.truncate(scope);
        Ok(())
    }

    /// Declares the target's variables with the type `value`, or updates the types of existing variables.
    fn assign(&mut self, target: &'a Target, value: ContextPath) -> Result<(), TemplateError> {
        for name in &target.names {
            if target.declares {
                if self.variables.len() > VARIABLES_MAX {
                    return Err(TemplateError::TooManyVariables(VARIABLES_MAX));
                }
                self.variables.push((name, value));
                continue;
            }
            let at = self.find_variable(name)?;
            let (_, variable_type) = &mut self.variables[at];
            if *variable_type != value {
                // The assignment may or may not be executed, so the variable can have either type.
                *variable_type = ContextPath::Unknown;
            }
        }
        Ok(())
    }

    /// Returns the index of the innermost variable with this name.
    fn find_variable(&self, name: &str) -> Result<usize, TemplateError> {
        let at = self.variables.iter().rposition(|(declared, _)| *declared == name);
        at.ok_or_else(|| TemplateError::UnknownVariable(name.to_owned()))
    }

    /// Checks an expression and returns the part of the task that it evaluates to.
    fn infer(&self, expression: &Expression, dot: ContextPath) -> Result<ContextPath, TemplateError> {
        Ok(match expression {
            Expression::Literal(Literal::Text(_)) => ContextPath::Text,
            Expression::Literal(_) => ContextPath::Unknown,
            Expression::Dot => dot,
            Expression::Variable(name) => {
                let at = self.find_variable(name)?;
                let (_, variable_type) = self.variables[at];
                variable_type
            }
            Expression::Fields(base, path) => {
                let mut field_type = self.infer(base, dot)?;
                for name in path {
                    field_type = field_type.member(name).ok_or_else(|| unknown_field(path))?;
                }
                field_type
            }
            Expression::Call(function, arguments) => {
                for argument in arguments {
                    self.infer(argument, dot)?;
                }
                Function::parsed(function)?.check_argument_count(arguments.len())?;
                ContextPath::Unknown
            }
            Expression::Group(inner) => self.infer(inner, dot)?,
        })
    }
}

/// Maximum number of variables in scope at one point. They are searched linearly.
const VARIABLES_MAX: usize = 256;
