//! What all expressions of one policy share: the names that they may use, and variables that are made when somebody reads them.
//!
//! Reference: Kubernetes apiserver pkg/admission/plugin/cel (compile, composition, activation), which words the errors.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use kactor_cel::limits::OBJECT_COST_MAX;
use kactor_cel::{Bindings, Budget, Declaration, EvaluateError, Program, Type, Value as Made};
use serde_json::Value;

use crate::seen::{self, Params, Seen};
use crate::tree;

#[derive(Debug)]
pub(crate) struct Composition {
    params: Params,
    declaration: Declaration,
    /// By their place in the policy: a variable is made of earlier ones.
    variables: Vec<Variable>,
    places: BTreeMap<String, usize>,
    names_request_resource: bool,
}

#[derive(Debug)]
struct Variable {
    name: String,
    expression: Expression,
}

#[derive(Debug)]
pub(crate) struct Expression {
    text: String,
    program: Result<Program, String>,
    /// Those that the text names.
    variables: Vec<usize>,
}

/// What an expression is for, and so what it must give and may name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    Variable,
    Validation,
    Message,
    Annotation,
    JsonPatch,
    ApplyConfiguration,
}

/// Why an expression gives nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Fault {
    #[error("{0}")]
    OfExpression(String),
    #[error(
        "validation failed due to running out of cost budget, no further validation rules will be run"
    )]
    OutOfBudget,
}

impl Composition {
    /// Of a policy's `spec`.
    pub fn new(spec: &Value) -> Self {
        let params = Params::of_policy(spec);
        let mut composition = Self {
            params,
            declaration: with_variables(seen::declaration(params)),
            variables: Vec::new(),
            places: BTreeMap::new(),
            names_request_resource: false,
        };
        for variable in tree::list(spec, "variables") {
            composition.add(tree::text(variable, "name"), tree::text(variable, "expression"));
        }
        composition
    }

    fn add(&mut self, name: &str, text: &str) {
        let expression = self.compile(text, Wanted::Variable);
        let kind = expression.program.as_ref().map_or(Type::Dyn, |it| it.result_type().clone());
        let declaration = std::mem::take(&mut self.declaration);
        self.declaration = declaration.variable(&path(name), kind);
        self.places.insert(name.to_owned(), self.variables.len());
        self.variables.push(Variable { name: name.to_owned(), expression });
    }

    /// What is wrong with the variable at that place of the policy.
    pub fn fault_of_variable(&self, at: usize) -> Option<&str> {
        self.variables.get(at).and_then(|it| it.expression.fault())
    }

    pub fn compile(&mut self, text: &str, wanted: Wanted) -> Expression {
        self.names_request_resource |= seen::names_request_resource(text);
        let program = Program::compile(text, &self.named_by(wanted))
            .map_err(|it| format!("compilation failed: {it}"))
            .and_then(|program| match wanted.fits(program.result_type()) {
                true => Ok(program),
                false => {
                    let (words, kind) = (wanted.words(), program.result_type());
                    Err(format!("must evaluate to {words} but got {kind}"))
                }
            });
        Expression { text: text.to_owned(), program, variables: self.variables_in(text) }
    }

    fn named_by(&self, wanted: Wanted) -> Cow<'_, Declaration> {
        match wanted {
            Wanted::Variable | Wanted::Validation | Wanted::Annotation => {
                Cow::Borrowed(&self.declaration)
            }
            Wanted::JsonPatch | Wanted::ApplyConfiguration => {
                Cow::Owned(self.declaration.clone().message("Object").message("JSONPatch"))
            }
            Wanted::Message => {
                let mut named = with_variables(seen::without_authorizer(self.params));
                for Variable { name, expression } in &self.variables {
                    let kind = expression.program.as_ref().map(|it| it.result_type().clone());
                    named = named.variable(&path(name), kind.unwrap_or(Type::Dyn));
                }
                Cow::Owned(named)
            }
        }
    }

    fn variables_in(&self, text: &str) -> Vec<usize> {
        let place = |rest: &str| {
            let name = rest.trim_start().strip_prefix('.')?.trim_start();
            let end = name.find(|it: char| !it.is_ascii_alphanumeric() && it != '_');
            self.places.get(&name[..end.unwrap_or(name.len())]).copied()
        };
        let found: BTreeSet<usize> = text.split("variables").skip(1).filter_map(place).collect();
        found.into_iter().collect()
    }

    /// These and all that they are made of, without those that are there; earlier ones first.
    fn missing(&self, wanted: &[usize], there: &BTreeSet<usize>) -> BTreeSet<usize> {
        let mut missing = BTreeSet::new();
        let mut left = wanted.to_vec();
        while let Some(at) = left.pop() {
            if !there.contains(&at) && missing.insert(at) {
                left.extend(&self.variables[at].expression.variables);
            }
        }
        missing
    }
}

impl Expression {
    pub fn fault(&self) -> Option<&str> {
        self.program.as_ref().err().map(String::as_str)
    }

    pub fn text(&self) -> &str {
        &self.text
    }
}

impl Wanted {
    /// `Object{…}` and `JSONPatch{…}` have no type of their own here.
    fn fits(self, kind: &Type) -> bool {
        match (self, kind) {
            (Self::Variable, _)
            | (Self::Validation, Type::Bool)
            | (Self::Message, Type::String)
            | (Self::Annotation, Type::String | Type::Null)
            | (Self::ApplyConfiguration, Type::Dyn) => true,
            (Self::JsonPatch, Type::List(inner)) => **inner == Type::Dyn,
            _ => false,
        }
    }

    fn words(self) -> &'static str {
        match self {
            Self::Variable => "any",
            Self::Validation => "bool",
            Self::Message => "string",
            Self::Annotation => "one of [string null_type]",
            Self::JsonPatch => "list(JSONPatch)",
            Self::ApplyConfiguration => "Object",
        }
    }
}

/// Each variable is declared by its whole path, so what stands above them has no fields: others are undefined there.
pub(super) fn with_variables(named: Declaration) -> Declaration {
    let (name, fields) = ("kubernetes.variables".to_owned(), BTreeMap::new());
    named.variable("variables", Type::Object { name, fields })
}

pub(super) fn path(name: &str) -> String {
    format!("variables.{name}")
}

/// The expressions of a policy at work on one request.
pub(super) struct Run<'a> {
    composition: &'a Composition,
    bindings: Bindings<'a>,
    /// Variables that were made.
    there: BTreeSet<usize>,
    budget: Budget,
}

impl<'a> Run<'a> {
    pub fn new(composition: &'a Composition, seen: Seen<'a>) -> Self {
        let mut bindings = seen::bindings(seen);
        if composition.names_request_resource {
            bindings = seen::with_request_resource(bindings);
        }
        let budget = Budget::new(OBJECT_COST_MAX);
        Self { composition, bindings, there: BTreeSet::new(), budget }
    }

    /// What comes may cost as much as a whole run.
    pub fn refill(&mut self) {
        self.budget = Budget::new(OBJECT_COST_MAX);
    }

    pub fn value(&mut self, expression: &'a Expression) -> Result<Made<'a>, Fault> {
        let program = expression
            .program
            .as_ref()
            .map_err(|why| Fault::OfExpression(format!("compilation error: {why}")))?;
        self.make_variables(&expression.variables)?;
        program.evaluate(&self.bindings, &mut self.budget).map_err(|why| match why {
            EvaluateError::Budget => Fault::OutOfBudget,
            why => {
                let text = &expression.text;
                Fault::OfExpression(format!("expression '{text}' resulted in error: {why}"))
            }
        })
    }

    /// A variable that fails does so for those alone who read it.
    fn make_variables(&mut self, wanted: &[usize]) -> Result<(), Fault> {
        let composition = self.composition;
        for at in composition.missing(wanted, &self.there) {
            let Variable { name, expression } = &composition.variables[at];
            let made = match &expression.program {
                Err(why) => Err(format!("fails to compile: {why}")),
                Ok(program) => match program.evaluate(&self.bindings, &mut self.budget) {
                    Ok(value) if value.is_bounded() => Ok(value),
                    Ok(_) => Err("fails to evaluate: it is too large".to_owned()),
                    Err(EvaluateError::Budget) => return Err(Fault::OutOfBudget),
                    Err(why) => Err(format!("fails to evaluate: {why}")),
                },
            };
            let bindings = std::mem::take(&mut self.bindings);
            self.bindings = match made {
                Ok(value) => bindings.bind_value(&path(name), value),
                Err(why) => bindings
                    .bind_failure(&path(name), &format!("composited variable {name:?} {why}")),
            };
            self.there.insert(at);
        }
        Ok(())
    }
}
