//! Walks a Go template's syntax tree and writes its output.

use std::fmt::Display;

use tree::Value;

use super::data::Data;
use super::parse::{BlockKeyword, Command, Node, Operand, Pipeline, Term};
use super::{GoTemplate, MAX_DEPTH, ROOT_NAME, functions};

pub(super) fn execute(template: &GoTemplate, data: &Value, out: &mut Vec<u8>) -> Result<(), String> {
    let mut execution = Execution { template, name: ROOT_NAME, variables: Vec::new(), depth: 0, out };
    execution.call_template(ROOT_NAME, 0, Data::Json(data.clone()))
}

#[derive(PartialEq)]
enum Flow {
    Next,
    Break,
    Continue,
}

struct Execution<'t> {
    template: &'t GoTemplate,
    name: &'t str,
    /// Innermost last.
    variables: Vec<(&'t str, Data)>,
    /// The number of open blocks and template calls.
    depth: usize,
    out: &'t mut Vec<u8>,
}

impl<'t> Execution<'t> {
    fn error(&self, offset: usize, context: impl Display, message: impl Display) -> String {
        let before = &self.template.source[..offset];
        let line = before.matches('\n').count() + 1;
        let column = before.rsplit('\n').next().unwrap_or_default().len();
        let name = go_compat::quote(self.name);
        format!("template: {ROOT_NAME}:{line}:{column}: executing {name} at <{context}>: {message}")
    }

    fn error_at(&self, operand: &Operand, message: impl Display) -> String {
        self.error(operand.offset, operand, message)
    }

    fn call_template(&mut self, name: &'t str, offset: usize, dot: Data) -> Result<(), String> {
        let quoted = go_compat::quote(name);
        let context = format!("{{{{template {quoted}}}}}");
        let Some(nodes) = self.template.templates.get(name) else {
            return Err(self.error(offset, context, format!("template {quoted} not defined")));
        };
        if self.depth > MAX_DEPTH {
            return Err(self.error(
                offset,
                context,
                format!("exceeded maximum template depth ({MAX_DEPTH})"),
            ));
        }
        let caller_variables = std::mem::replace(&mut self.variables, vec![("$", dot.clone())]);
        let caller = std::mem::replace(&mut self.name, name);
        self.nodes(nodes, &dot)?;
        (self.variables, self.name) = (caller_variables, caller);
        Ok(())
    }

    fn nodes(&mut self, nodes: &'t [Node], dot: &Data) -> Result<Flow, String> {
        let outer_variables = self.variables.len();
        let mut flow = Flow::Next;
        self.depth += 1;
        for node in nodes {
            flow = self.node(node, dot)?;
            if flow != Flow::Next {
                break;
            }
        }
        self.depth -= 1;
        self.variables.truncate(outer_variables);
        Ok(flow)
    }

    fn node(&mut self, node: &'t Node, dot: &Data) -> Result<Flow, String> {
        match node {
            Node::Text(text) => self.out.extend_from_slice(text.as_bytes()),
            Node::Action(pipeline) => match self.pipeline(pipeline, dot)? {
                _ if !pipeline.variables.is_empty() => {}
                Data::Missing => self.out.extend_from_slice(b"<no value>"),
                value => self.out.extend_from_slice(&value.printed()),
            },
            Node::Block { keyword, pipeline, body, otherwise } => {
                let outer_variables = self.variables.len();
                let value = self.pipeline(pipeline, dot)?;
                let flow = match keyword {
                    BlockKeyword::Range if self.range(pipeline, &value, body)? => Flow::Next,
                    BlockKeyword::If if value.is_true() => self.nodes(body, dot)?,
                    BlockKeyword::With if value.is_true() => self.nodes(body, &value)?,
                    _ => self.nodes(otherwise, dot)?,
                };
                self.variables.truncate(outer_variables);
                return Ok(flow);
            }
            Node::Template { offset, name, argument } => {
                let argument = argument.as_ref().map(|pipeline| self.pipeline(pipeline, dot)).transpose()?;
                self.call_template(name, *offset, argument.unwrap_or(Data::Missing))?;
            }
            Node::Break => return Ok(Flow::Break),
            Node::Continue => return Ok(Flow::Continue),
        }
        Ok(Flow::Next)
    }

    /// Returns whether there was any element.
    fn range(&mut self, pipeline: &'t Pipeline, value: &Data, body: &'t [Node]) -> Result<bool, String> {
        let json = |value: &Value| Data::Json(value.clone());
        let entries: Box<dyn Iterator<Item = (Data, Data)>> = match (value, value.as_integer()) {
            (Data::Json(Value::Array(items)), _) => {
                Box::new((0..).map(Data::Int).zip(items.iter().map(json)))
            }
            (Data::Json(Value::Object(fields)), _) => Box::new(
                fields.iter().map(|(key, field)| (Data::Json(Value::String(key.clone())), json(field))),
            ),
            (_, Some(count)) => Box::new((0..count).map(|index| (Data::Int(index), Data::Int(index)))),
            (Data::Missing, _) => return Ok(false),
            _ => {
                let message = format!("range can't iterate over {}", value.to_text());
                let last =
                    pipeline.commands.last().map(|command| command.arguments.last().unwrap_or(&command.head));
                return Err(last.map(|operand| self.error_at(operand, &message)).unwrap_or(message));
            }
        };
        let mut has_elements = false;
        for (key, element) in entries {
            has_elements = true;
            for (name, value) in pipeline.variables.iter().rev().zip([&element, &key]) {
                self.assign(name, value);
            }
            if self.nodes(body, &element)? == Flow::Break {
                break;
            }
        }
        Ok(has_elements)
    }

    /// Returns whether the variable exists.
    fn assign(&mut self, name: &str, value: &Data) -> bool {
        let variable = self.variables.iter_mut().rev().find(|(declared, _)| *declared == name);
        variable.map(|(_, current)| *current = value.clone()).is_some()
    }

    fn pipeline(&mut self, pipeline: &'t Pipeline, dot: &Data) -> Result<Data, String> {
        let mut piped = None;
        for command in &pipeline.commands {
            let value = self.command(command, dot, piped)?;
            // Go unwraps each result from its interface, which turns a null into no value.
            piped = Some(if value.is_nil() { Data::Missing } else { value });
        }
        let value = piped.unwrap_or(Data::Missing);
        for name in &pipeline.variables {
            if !pipeline.assigns {
                self.variables.push((name, value.clone()));
            } else if !self.assign(name, &value) {
                let offset = pipeline.commands.first().map_or(0, |command| command.offset);
                return Err(self.error(offset, pipeline, format!("undefined variable: {name}")));
            }
        }
        Ok(value)
    }

    fn command(&mut self, command: &'t Command, dot: &Data, piped: Option<Data>) -> Result<Data, String> {
        let head = &command.head;
        let has_arguments = piped.is_some() || !command.arguments.is_empty();
        match (&head.term, head.fields.last()) {
            (Term::Function(name), None) => self.call(name, head, &command.arguments, dot, piped),
            (Term::Nil, _) => Err(self.error_at(head, "nil is not a command")),
            (_, Some(field)) if has_arguments => {
                Err(self.error_at(head, format!("{field} is not a method but has arguments")))
            }
            _ if has_arguments => {
                Err(self.error_at(head, format!("can't give argument to non-function {head}")))
            }
            _ => self.operand(head, dot),
        }
    }

    fn call(
        &mut self,
        name: &str,
        head: &Operand,
        operands: &'t [Operand],
        dot: &Data,
        piped: Option<Data>,
    ) -> Result<Data, String> {
        let count = operands.len() + usize::from(piped.is_some());
        let (required, is_variadic) = functions::arity(name).unwrap_or_default();
        if count < required || (count > required && !is_variadic) {
            let bound = if is_variadic { "at least " } else { "" };
            let message = format!("wrong number of args for {name}: want {bound}{required} got {count}");
            return Err(self.error_at(head, message));
        }
        let mut arguments = Vec::with_capacity(count);
        for operand in operands {
            let value = self.operand(operand, dot)?;
            if matches!((name, value.is_true()), ("and", false) | ("or", true)) {
                return Ok(value);
            }
            arguments.push(value);
        }
        arguments.extend(piped);
        if let Some(message) = functions::check_string_argument(name, &arguments) {
            return Err(self.error_at(operands.first().unwrap_or(head), message));
        }
        functions::call(name, &arguments).map_err(|cause| {
            let context: String = operands.iter().map(|operand| format!(" {operand}")).collect();
            self.error(head.offset, format!("{name}{context}"), format!("error calling {name}: {cause}"))
        })
    }

    fn operand(&mut self, operand: &'t Operand, dot: &Data) -> Result<Data, String> {
        let mut value = match &operand.term {
            Term::Dot => dot.clone(),
            Term::Nil => Data::Missing,
            Term::Constant { value, .. } => value.clone(),
            Term::Variable(name) => {
                match self.variables.iter().rev().find(|(declared, _)| declared == name) {
                    Some((_, value)) => value.clone(),
                    None => return Err(self.error_at(operand, format!("undefined variable: {name}"))),
                }
            }
            Term::Function(name) => self.call(name, operand, &[], dot, None)?,
            Term::Parentheses(pipeline) => self.pipeline(pipeline, dot)?,
        };
        for field in &operand.fields {
            value = self.field(&value, field).map_err(|message| self.error_at(operand, message))?;
        }
        Ok(value)
    }

    fn field(&self, receiver: &Data, name: &str) -> Result<Data, String> {
        let problem = match receiver {
            Data::Json(Value::Object(fields)) => match fields.get(name) {
                Some(field) => return Ok(Data::Json(field.clone())),
                None => "map has no entry for key",
            },
            Data::Missing => "nil data; no entry for key",
            Data::Json(Value::Null) => return Err(format!("nil pointer evaluating interface {{}}.{name}")),
            _ => return Err(format!("can't evaluate field {name} in type interface {{}}")),
        };
        match self.template.allow_missing_keys {
            true => Ok(Data::Missing),
            false => Err(format!("{problem} {}", go_compat::quote(name))),
        }
    }
}
