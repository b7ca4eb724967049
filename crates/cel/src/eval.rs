//! The interpreter. It walks the planned tree, tracks the cost, and stops at the limit.
//!
//! Selections have their own cost rule: each step costs one, and the operand that they start from costs one
//! more, except in a branch of a conditional or in an index. This matches how cel-go counts.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::cost::{LIST, MAP, OBJECT, Rule};
use crate::error::Error;
use crate::library::{self, regex};
use crate::plan::{Fold, Function, Node, NodeId, Operator, Program, empty_map, set_key};
use crate::re2::Patterns;
use crate::value::{ConstructedObject, Entries, List, Map, Result, Text, Value};
use crate::work::{self, Allowance, CREATED_BYTES_PER_STEP, Meter, READ_BYTES_PER_STEP};
use crate::{nesting, ops};

/// The result and cost of an evaluation.
#[derive(Debug)]
pub struct Outcome<'a> {
    pub value: Result<Value<'a>>,
    pub cost: u64,
}

impl Program {
    /// Evaluates the program. `variables` are in the environment's order; an expression fails if it needs one
    /// that has no value. Exceeding the cost limit ends the evaluation with [`Error::CostExceeded`].
    pub fn evaluate<'a>(&'a self, variables: &'a [Option<Value<'a>>], limit: u64) -> Outcome<'a> {
        self.evaluate_with(variables, limit, &Allowance::default())
    }

    /// Like [`Program::evaluate`], for one of several evaluations that share a budget.
    pub fn evaluate_with<'a>(
        &'a self,
        variables: &'a [Option<Value<'a>>],
        limit: u64,
        allowance: &Allowance,
    ) -> Outcome<'a> {
        let mut places = Vec::new();
        places.resize_with(self.places, || Place::Ready(Ok(Value::Null)));
        let meter = Meter::start(limit, allowance);
        let mut run = Run { program: self, variables, patterns: &allowance.patterns, places, cost: 0, limit };
        let value = run.eval(self.root).and_then(|value| nesting::check_result(&value).map(|()| value));
        // Some functions turn any error into false, so a result computed after the step limit was hit is
        // meaningless.
        let value = work::spend(0).and(value);
        Outcome { value, cost: meter.settle(run.cost) }
    }
}

/// A variable of a comprehension.
#[derive(Clone)]
enum Place<'a> {
    /// An accumulator's initial value, evaluated on first use.
    Pending(NodeId),
    Ready(Result<Value<'a>>),
}

struct Run<'a, 'p> {
    program: &'a Program,
    variables: &'a [Option<Value<'a>>],
    patterns: &'p Patterns,
    places: Vec<Place<'a>>,
    cost: u64,
    limit: u64,
}

/// The intermediate result of a chain of selections.
enum SelectionResult<'a> {
    Plain(Value<'a>),
    /// Inside an optional that has a value.
    Optional(Value<'a>),
    Absent,
}

impl<'a> SelectionResult<'a> {
    fn from(value: Value<'a>) -> SelectionResult<'a> {
        match value {
            Value::Optional(None) => SelectionResult::Absent,
            Value::Optional(Some(inner)) => SelectionResult::Optional((*inner).clone()),
            other => SelectionResult::Plain(other),
        }
    }

    fn value(self) -> Value<'a> {
        match self {
            SelectionResult::Plain(value) => value,
            SelectionResult::Optional(value) => Value::some(value),
            SelectionResult::Absent => Value::Optional(None),
        }
    }
}

impl<'a> Run<'a, '_> {
    fn node(&self, id: NodeId) -> &'a Node {
        &self.program.nodes[id as usize]
    }

    fn charge(&mut self, cost: u64) -> Result<()> {
        self.cost = self.cost.saturating_add(cost);
        if self.cost > self.limit { Err(Error::CostExceeded) } else { Ok(()) }
    }

    // Each arm is a separate function, to keep the stack frame of this recursive one small.
    fn eval(&mut self, id: NodeId) -> Result<Value<'a>> {
        work::spend(1)?;
        match self.node(id) {
            Node::Constant(value) => Ok(value.clone()),
            Node::Variable { .. } | Node::Local(_) => {
                self.charge(1)?;
                self.named(id)
            }
            Node::Select { .. } | Node::Index { .. } | Node::Has { .. } => self.selection(id),
            Node::Conditional(parts) => self.conditional(parts),
            Node::And(terms) => self.logic(terms, false),
            Node::Or(terms) => self.logic(terms, true),
            Node::OptionalOr { args, value } => self.optional_or(args, *value),
            Node::InSet { item, set } => {
                let item = self.eval(*item)?;
                Ok(Value::Bool(set_key(&item).is_some_and(|key| set.contains(&key))))
            }
            Node::Call { function, args, rule } => self.call(function, args, *rule),
            Node::List { elements, optional } => self.list(elements, optional),
            Node::Map { entries } => self.map(entries),
            Node::Object { name, fields } => self.object(name, fields),
            Node::Fold(fold) => self.fold(fold),
            Node::Append { place, list } => self.append(*place, *list),
            Node::Insert { place, args } => self.insert(*place, args),
        }
    }

    /// A variable's value, at no cost.
    fn named(&mut self, id: NodeId) -> Result<Value<'a>> {
        match self.node(id) {
            Node::Local(place) => self.local(*place),
            Node::Variable { place, name } => match self.variables.get(*place) {
                Some(Some(value)) => Ok(value.clone()),
                _ => Err(Error::new(format!("no such attribute(s): {name}"))),
            },
            _ => self.eval(id),
        }
    }

    fn local(&mut self, place: usize) -> Result<Value<'a>> {
        if let Place::Pending(init) = self.places[place] {
            let value = self.eval(init);
            self.places[place] = Place::Ready(value);
        }
        match &self.places[place] {
            Place::Ready(value) => value.clone(),
            Place::Pending(_) => Ok(Value::Null),
        }
    }

    #[inline(never)]
    fn selection(&mut self, id: NodeId) -> Result<Value<'a>> {
        let reached = self.resolve(id);
        if reached.as_ref().is_err_and(Error::is_final) {
            return reached.map(SelectionResult::value);
        }
        let free = match self.node(id) {
            Node::Select { conditional, .. } | Node::Index { conditional, .. } => *conditional,
            // A presence test costs nothing beyond its steps.
            _ => true,
        };
        if !free {
            self.charge(1)?;
        }
        reached.map(SelectionResult::value)
    }

    /// Evaluates an expression as part of another's cost: selections are charged, but not their operand.
    fn within(&mut self, id: NodeId) -> Result<SelectionResult<'a>> {
        match self.node(id) {
            Node::Variable { .. } | Node::Local(_) => self.named(id).map(SelectionResult::from),
            Node::Select { .. } | Node::Index { .. } | Node::Has { .. } => self.resolve(id),
            _ => self.eval(id).map(SelectionResult::from),
        }
    }

    #[inline(never)]
    fn resolve(&mut self, id: NodeId) -> Result<SelectionResult<'a>> {
        match self.node(id) {
            Node::Select { operand, field, optional, .. } => {
                let object = self.within(*operand)?;
                let Some((object, optional)) = step(object, *optional) else {
                    return Ok(SelectionResult::Absent);
                };
                let found = select(&object, field);
                self.stepped(found, optional, || format!("no such key: {field}"))
            }
            Node::Index { operand, index, optional, .. } => {
                let object = self.within(*operand)?;
                let Some((object, optional)) = step(object, *optional) else {
                    return Ok(SelectionResult::Absent);
                };
                let index = self.within(*index)?.value();
                let found = at(&object, &index);
                let list = matches!(object, Value::List(_));
                self.stepped(found, optional, || {
                    format!("{}: {}", if list { "index out of bounds" } else { "no such key" }, index.show())
                })
            }
            Node::Has { operand, field } => {
                let (object, optional) = match self.within(*operand)? {
                    SelectionResult::Absent => return Ok(SelectionResult::Plain(Value::Bool(false))),
                    SelectionResult::Plain(value) => (value, false),
                    SelectionResult::Optional(value) => (value, true),
                };
                let present = present(&object, field);
                // An optional step is charged only if it found a value.
                if !optional || present != Ok(false) {
                    self.charge(1)?;
                }
                Ok(SelectionResult::Plain(Value::Bool(present?)))
            }
            _ => self.within(id),
        }
    }

    /// Charges for a step, and returns its result.
    fn stepped(
        &mut self,
        found: Result<Option<Value<'a>>>,
        optional: bool,
        missing: impl Fn() -> String,
    ) -> Result<SelectionResult<'a>> {
        if optional && matches!(found, Ok(None)) {
            return Ok(SelectionResult::Absent);
        }
        self.charge(1)?;
        match found? {
            Some(value) if optional => Ok(SelectionResult::Optional(value)),
            Some(value) => Ok(SelectionResult::Plain(value)),
            None => Err(Error::new(missing())),
        }
    }

    #[inline(never)]
    fn conditional(&mut self, parts: &[NodeId; 3]) -> Result<Value<'a>> {
        let branch = match self.eval(parts[0])? {
            Value::Bool(true) => parts[1],
            Value::Bool(false) => parts[2],
            _ => return Err(Error::no_such_overload()),
        };
        self.within(branch).map(SelectionResult::value)
    }

    /// A `true` decides `||`, and a `false` decides `&&`. An error is returned only if no operand decides.
    #[inline(never)]
    fn logic(&mut self, terms: &[NodeId; 2], decides: bool) -> Result<Value<'a>> {
        let mut failed = None;
        for term in terms {
            match self.eval(*term) {
                Ok(Value::Bool(it)) if it == decides => return Ok(Value::Bool(decides)),
                Ok(Value::Bool(_)) => {}
                Ok(_) => failed = failed.or(Some(Error::no_such_overload())),
                Err(error) if error.is_final() => return Err(error),
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        failed.map_or(Ok(Value::Bool(!decides)), Err)
    }

    #[inline(never)]
    fn optional_or(&mut self, args: &[NodeId; 2], unwrap: bool) -> Result<Value<'a>> {
        match self.eval(args[0])? {
            Value::Optional(Some(inner)) if unwrap => Ok((*inner).clone()),
            Value::Optional(None) => self.eval(args[1]),
            present @ Value::Optional(_) => Ok(present),
            _ => Err(Error::no_such_overload()),
        }
    }

    #[inline(never)]
    fn call(&mut self, function: &'a Function, args: &[NodeId], rule: Rule) -> Result<Value<'a>> {
        if let Function::Operator(Operator::NotStrictlyFalse) = function {
            let value = self.eval(args[0]);
            self.charge(1)?;
            return match value {
                Err(error) if error.is_final() => Err(error),
                Ok(Value::Bool(false)) => Ok(Value::Bool(false)),
                _ => Ok(Value::Bool(true)),
            };
        }
        match args {
            [one] => match self.eval(*one) {
                Ok(value) => self.apply(function, &[value], rule),
                Err(error) => self.failed(rule.cost(&[Value::Null], None), error),
            },
            [one, other] => {
                let first = self.eval(*one);
                if first.as_ref().is_err_and(Error::is_final) {
                    return first;
                }
                // Both operands are evaluated even if the first fails, and the first error wins.
                let second = self.eval(*other);
                if second.as_ref().is_err_and(Error::is_final) {
                    return second;
                }
                match (first, second) {
                    (Ok(first), Ok(second)) => self.apply(function, &[first, second], rule),
                    (Ok(first), Err(error)) => self.failed(rule.cost(&[first, Value::Null], None), error),
                    (Err(error), second) => {
                        let cost = rule.cost(&[Value::Null, second.unwrap_or(Value::Null)], None);
                        self.failed(cost, error)
                    }
                }
            }
            several => {
                let values = several.iter().map(|it| self.eval(*it)).collect::<Result<Vec<_>>>()?;
                self.apply(function, &values, rule)
            }
        }
    }

    /// An expression whose operands failed is still charged.
    fn failed(&mut self, cost: u64, error: Error) -> Result<Value<'a>> {
        if !error.is_final() {
            self.charge(cost)?;
        }
        Err(error)
    }

    #[inline(never)]
    fn apply(&mut self, function: &'a Function, values: &[Value<'a>], rule: Rule) -> Result<Value<'a>> {
        // Most cost rules do not need the result, so a call that is already over budget is not evaluated.
        if !matches!(rule, Rule::Output | Rule::Joined) {
            self.charge(rule.cost(values, None))?;
        }
        // Operators count their own steps, because they need not read both operands in full.
        if !matches!(function, Function::Operator(_)) {
            work::spend(values.iter().map(Value::bulk).sum::<usize>() / READ_BYTES_PER_STEP)?;
        }
        let result = match function {
            Function::Operator(operator) => operate(*operator, values),
            Function::Library { run, overload } => run(values, overload),
            Function::Pattern(name) => regex::apply(name, self.patterns, values),
        };
        if let Ok(made @ (Value::String(_) | Value::Bytes(_))) = &result {
            work::spend(made.bulk() / CREATED_BYTES_PER_STEP)?;
        }
        if matches!(rule, Rule::Output | Rule::Joined) {
            self.charge(rule.cost(values, result.as_ref().ok()))?;
        }
        result
    }

    #[inline(never)]
    fn list(&mut self, elements: &[NodeId], optional: &[bool]) -> Result<Value<'a>> {
        let mut items = Vec::with_capacity(elements.len());
        for (element, optional) in elements.iter().zip(optional) {
            let value = match self.eval(*element) {
                Ok(value) => value,
                Err(error) => return self.failed(LIST, error),
            };
            if !optional {
                items.push(value);
                continue;
            }
            match value {
                Value::Optional(inner) => items.extend(inner.map(|it| (*it).clone())),
                other => {
                    let shown = other.show();
                    let text =
                        format!("cannot initialize optional list element from non-optional value {shown}");
                    return Err(Error::new(text));
                }
            }
        }
        self.charge(LIST)?;
        Ok(Value::list(items))
    }

    #[inline(never)]
    fn map(&mut self, entries: &[(NodeId, NodeId, bool)]) -> Result<Value<'a>> {
        let mut made = Entries::new();
        for (key, value, optional) in entries {
            let key = self.eval(*key)?;
            let value = self.eval(*value)?;
            match unwrapped(&key.show(), value, *optional)? {
                Some(value) => made.insert(key.key(), (key, value)),
                None => made.remove(&key.key()),
            };
        }
        self.charge(MAP)?;
        Ok(Value::Map(Map::Owned(Arc::new(made))))
    }

    #[inline(never)]
    fn object(&mut self, name: &Arc<str>, fields: &[(Arc<str>, NodeId, bool)]) -> Result<Value<'a>> {
        let mut made = BTreeMap::new();
        for (field, value, optional) in fields {
            let value = self.eval(*value)?;
            match unwrapped(field, value, *optional)? {
                Some(value) => made.insert(field.clone(), value),
                None => made.remove(field),
            };
        }
        self.charge(OBJECT)?;
        Ok(Value::Constructed(Arc::new(ConstructedObject { name: name.clone(), fields: made })))
    }

    #[inline(never)]
    fn fold(&mut self, fold: &'a Fold) -> Result<Value<'a>> {
        let range = self.eval(fold.range)?;
        self.places[fold.accumulator] = Place::Pending(fold.init);
        match &range {
            Value::List(list) => {
                for index in 0..list.len() {
                    let item = list.at(index);
                    if item.as_ref().is_err_and(Error::is_final) {
                        return item;
                    }
                    match fold.second {
                        Some(second) => {
                            self.places[fold.variable] = Place::Ready(Ok(Value::Int(index as i64)));
                            self.places[second] = Place::Ready(item);
                        }
                        None => self.places[fold.variable] = Place::Ready(item),
                    }
                    if !self.turn(fold)? {
                        break;
                    }
                }
            }
            Value::Map(map) => {
                let keys = map.keys();
                work::spend(keys.len())?;
                for key in keys {
                    if let Some(second) = fold.second {
                        let value = map.find(&key).map(|it| it.unwrap_or(Value::Null));
                        self.places[second] = Place::Ready(value);
                    }
                    self.places[fold.variable] = Place::Ready(Ok(key));
                    if !self.turn(fold)? {
                        break;
                    }
                }
            }
            other => {
                let kind = match other {
                    Value::Bool(_) => "types.Bool",
                    Value::Int(_) => "types.Int",
                    Value::Uint(_) => "types.Uint",
                    Value::Double(_) => "types.Double",
                    Value::String(_) => "types.String",
                    other => other.type_name(),
                };
                return Err(Error::new(format!("got '{kind}', expected iterable type")));
            }
        }
        self.eval(fold.result)
    }

    /// Runs one iteration, and returns whether to continue. An error in the step becomes the accumulator's
    /// value.
    fn turn(&mut self, fold: &'a Fold) -> Result<bool> {
        work::spend(1)?;
        match self.eval(fold.condition) {
            Ok(Value::Bool(false)) => return Ok(false),
            Err(error) if error.is_final() => return Err(error),
            _ => {}
        }
        let next = self.eval(fold.step);
        if let Err(error) = &next
            && error.is_final()
        {
            return Err(error.clone());
        }
        self.places[fold.accumulator] = Place::Ready(next);
        Ok(true)
    }

    /// Moves the accumulator out of its slot so that it can be modified, and charges for reading it.
    fn take(&mut self, place: usize) -> Result<Value<'a>> {
        self.charge(1)?;
        if let Place::Pending(_) = self.places[place] {
            return self.local(place);
        }
        match std::mem::replace(&mut self.places[place], Place::Ready(Ok(Value::Null))) {
            Place::Ready(value) => value,
            Place::Pending(_) => Ok(Value::Null),
        }
    }

    #[inline(never)]
    fn append(&mut self, place: usize, list: NodeId) -> Result<Value<'a>> {
        let so_far = self.take(place);
        if so_far.as_ref().is_err_and(Error::is_final) {
            return so_far;
        }
        let added = match self.eval(list) {
            Ok(added) => added,
            Err(error) => return self.failed(1, so_far.err().unwrap_or(error)),
        };
        self.charge(1)?;
        match (so_far?, added) {
            (Value::List(List::Owned { mut items, declared: None }), Value::List(added)) => {
                Arc::make_mut(&mut items).extend(added.to_vec()?);
                Ok(Value::List(List::Owned { items, declared: None }))
            }
            (so_far, added) => ops::add(&so_far, &added),
        }
    }

    #[inline(never)]
    fn insert(&mut self, place: usize, args: &[NodeId]) -> Result<Value<'a>> {
        let so_far = self.take(place)?;
        let values = args.iter().map(|it| self.eval(*it)).collect::<Result<Vec<_>>>()?;
        self.charge(1)?;
        let mut entries = match so_far {
            Value::Map(Map::Owned(entries)) => entries,
            _ => match empty_map() {
                Map::Owned(entries) => entries,
                _ => Arc::default(),
            },
        };
        let added = match &values[..] {
            [key, value] => ordered::btree_map([(key.key(), (key.clone(), value.clone()))]),
            [Value::Map(map)] => {
                let mut added = Entries::new();
                for key in map.keys() {
                    if let Some(value) = map.find(&key)? {
                        added.insert(key.key(), (key, value));
                    }
                }
                added
            }
            _ => return Err(Error::no_such_overload()),
        };
        library::insert_all(Arc::make_mut(&mut entries), added)?;
        Ok(Value::Map(Map::Owned(entries)))
    }
}

/// The object to select from, or `None` if it is absent.
fn step(object: SelectionResult<'_>, optional: bool) -> Option<(Value<'_>, bool)> {
    match object {
        SelectionResult::Plain(value) => Some((value, optional)),
        SelectionResult::Optional(value) => Some((value, true)),
        SelectionResult::Absent => None,
    }
}

/// The value for an entry that may be marked optional.
fn unwrapped<'a>(name: &str, value: Value<'a>, optional: bool) -> Result<Option<Value<'a>>> {
    match value {
        value if !optional => Ok(Some(value)),
        Value::Optional(inner) => Ok(inner.map(|it| (*it).clone())),
        other => {
            let shown = other.show();
            Err(Error::new(format!(
                "cannot initialize optional entry '{name}' from non-optional value {shown}"
            )))
        }
    }
}

fn select<'a>(object: &Value<'a>, field: &str) -> Result<Option<Value<'a>>> {
    match object {
        Value::Map(map) => map.field(field),
        Value::Constructed(it) => {
            let unset = if &*it.name == "JSONPatch" && field != "value" {
                Value::String(Text::Borrowed(""))
            } else {
                Value::Null
            };
            Ok(Some(it.fields.get(field).cloned().unwrap_or(unset)))
        }
        Value::List(_) => Err(Error::new("unsupported index type 'string' in list")),
        _ => Ok(None),
    }
}

fn present(object: &Value<'_>, field: &str) -> Result<bool> {
    match object {
        Value::Constructed(it) => Ok(it.fields.contains_key(field)),
        _ => select(object, field).map(|it| it.is_some()),
    }
}

fn at<'a>(object: &Value<'a>, index: &Value<'a>) -> Result<Option<Value<'a>>> {
    match (object, index) {
        (_, Value::String(_) | Value::Int(_) | Value::Uint(_) | Value::Bool(_) | Value::Double(_)) => {}
        (_, other) => return Err(Error::new(format!("invalid qualifier type: {}", other.type_name()))),
    }
    match object {
        Value::List(list) => list.index(index),
        Value::Map(map) => map.find(index),
        Value::Constructed(_) => match index.as_str() {
            Some(field) => select(object, field),
            None => Ok(None),
        },
        _ => Ok(None),
    }
}

fn operate<'a>(operator: Operator, values: &[Value<'a>]) -> Result<Value<'a>> {
    let (one, other) = match values {
        [one] => (one, one),
        [one, other] => (one, other),
        _ => return Err(Error::no_such_overload()),
    };
    let ordered = |test: fn(Ordering) -> bool| ops::compare(one, other).map(|it| Value::Bool(test(it)));
    match operator {
        Operator::Not => one.as_bool().map(|it| Value::Bool(!it)).ok_or_else(Error::no_such_overload),
        Operator::Negate => ops::negate(one),
        Operator::NotStrictlyFalse => Ok(Value::Bool(one.as_bool() != Some(false))),
        Operator::Equal => ops::equal(one, other).map(Value::Bool),
        // Values that cannot be compared are not equal.
        Operator::NotEqual => Ok(Value::Bool(ops::equal(one, other) != Ok(true))),
        Operator::Less => ordered(Ordering::is_lt),
        Operator::LessEqual => ordered(Ordering::is_le),
        Operator::Greater => ordered(Ordering::is_gt),
        Operator::GreaterEqual => ordered(Ordering::is_ge),
        Operator::Add => ops::add(one, other),
        Operator::Subtract => ops::subtract(one, other),
        Operator::Multiply => ops::multiply(one, other),
        Operator::Divide => ops::divide(one, other),
        Operator::Modulo => ops::modulo(one, other),
        Operator::In => ops::contains(one, other).map(Value::Bool),
    }
}
