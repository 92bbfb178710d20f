//! Maps a token's claims to a user, with prefixes or CEL expressions, and checks the claim and user validation rules.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use kactor_cel::limits::OBJECT_COST_MAX;
use kactor_cel::{
    Bindings, CelEnv, CostBudget, ExpressionError, InvalidExpressionError, Program, Type,
};
use kactor_json::Value;

use crate::request::User;
use crate::user_info::to_user_info;

/// Claims can have any type.
static CLAIMS: LazyLock<Type> = LazyLock::new(|| Type::Map(Box::new(Type::Dyn)));
static USER: LazyLock<Type> = LazyLock::new(|| {
    let string_list = || Type::List(Box::new(Type::String));
    let fields = BTreeMap::from([
        ("username".to_owned(), Type::String),
        ("uid".to_owned(), Type::String),
        ("groups".to_owned(), string_list()),
        ("extra".to_owned(), Type::Map(Box::new(string_list()))),
    ]);
    Type::Object { name: "kubernetes.UserInfo".to_owned(), fields }
});

/// The variable that an expression can use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpressionInput {
    Claims,
    User,
}

impl ExpressionInput {
    fn name(self) -> &'static str {
        match self {
            Self::Claims => "claims",
            Self::User => "user",
        }
    }

    fn cel_type(self) -> &'static Type {
        match self {
            Self::Claims => &CLAIMS,
            Self::User => &USER,
        }
    }
}

#[derive(Debug)]
pub(super) struct ClaimExpression {
    pub text: String,
    program: Box<Program>,
    input: ExpressionInput,
}

impl ClaimExpression {
    pub fn compile(text: &str, input: ExpressionInput) -> Result<Self, InvalidExpressionError> {
        let cel_env = CelEnv::new().variable(input.name(), input.cel_type().clone());
        let program = Program::compile(text, &cel_env)?;
        Ok(Self { text: text.to_owned(), program: Box::new(program), input })
    }

    /// Compiles an expression that must evaluate to a bool.
    pub fn compile_rule(
        text: &str,
        input: ExpressionInput,
    ) -> Result<Self, InvalidExpressionError> {
        let rule = Self::compile(text, input)?;
        match rule.program.result_type().unwrapped() {
            Type::Bool => Ok(rule),
            _ => Err(InvalidExpressionError::NotBool),
        }
    }

    fn evaluate(&self, input: &Value, budget: &mut CostBudget) -> Result<Value, ExpressionError> {
        let bindings = Bindings::new().bind(self.input.name(), input, self.input.cel_type());
        let result = self.program.evaluate(&bindings, budget).and_then(|it| it.to_json());
        result.map_err(|source| ExpressionError { expression: self.text.clone(), source })
    }
}

/// The source of a user attribute.
#[derive(Debug)]
pub(super) enum ClaimSource {
    Claim { name: String, prefix: String },
    Expression(ClaimExpression),
}

#[derive(Debug)]
pub(super) enum ClaimValidationRule {
    /// The claim must have this value.
    Claim { name: String, value: String },
    /// The expression must be true; otherwise the message is returned.
    Expression(ClaimExpression, String),
}

#[derive(Debug)]
pub(super) struct ClaimMappings {
    pub username: ClaimSource,
    pub groups: Option<ClaimSource>,
    pub uid: Option<ClaimSource>,
    pub extra: Vec<(String, ClaimExpression)>,
    pub claim_rules: Vec<ClaimValidationRule>,
    pub user_rules: Vec<ClaimValidationRule>,
}

/// The reason why a token's claims describe no acceptable user.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClaimError {
    #[error("the token's username is missing or is not a single string")]
    NoUsername,
    #[error("the token's username is empty")]
    EmptyUsername,
    #[error("the token's email is not verified")]
    UnverifiedEmail,
    #[error(transparent)]
    Evaluate(#[from] ExpressionError),
    /// `origin` is the claim or the expression.
    #[error("{origin}: expected a string or a list of strings, got {actual}")]
    NotStrings { origin: String, actual: Value },
    #[error("required claim {name} is not in the token")]
    Missing { name: String },
    #[error("claim {name} is {actual}, expected {expected:?}")]
    WrongValue { name: String, expected: String, actual: Value },
    #[error("validation expression '{expression}' failed")]
    RuleFailed { expression: String },
    /// A rule failed that has its own `message` in the configuration.
    #[error("{message}")]
    RuleMessage { message: String },
}

impl ClaimMappings {
    /// Returns the user that the claims describe.
    pub fn map_to_user(&self, claims: &Value) -> Result<User, ClaimError> {
        let mut budget = CostBudget::new(OBJECT_COST_MAX);
        self.claim_rules.iter().try_for_each(|it| it.check(claims, &mut budget))?;
        let name = self.username.extract_strings(claims, &mut budget)?;
        let [name] = name.as_slice() else {
            return Err(ClaimError::NoUsername);
        };
        if name.is_empty() {
            return Err(ClaimError::EmptyUsername);
        }
        if matches!(&self.username, ClaimSource::Claim { name, .. } if name == "email")
            && claims.get("email_verified").is_some_and(|it| *it != true)
        {
            return Err(ClaimError::UnverifiedEmail);
        }
        let mut user = User { name: name.clone(), ..User::default() };
        if let Some(groups) = &self.groups {
            user.groups = groups.extract_strings(claims, &mut budget)?;
        }
        if let Some(uid) = &self.uid {
            user.uid =
                uid.extract_strings(claims, &mut budget)?.into_iter().next().unwrap_or_default();
        }
        for (key, expression) in &self.extra {
            let values = as_strings(&expression.evaluate(claims, &mut budget)?, &expression.text)?;
            if values.iter().any(|it| !it.is_empty()) {
                user.extra.insert(key.clone(), values);
            }
        }
        if !self.user_rules.is_empty() {
            let user_json = user_json_with_all_fields(&user);
            self.user_rules.iter().try_for_each(|it| it.check(&user_json, &mut budget))?;
        }
        Ok(user)
    }
}

/// Returns the user with all fields present, so that rules can read any of them.
fn user_json_with_all_fields(user: &User) -> Value {
    let mut json = to_user_info(user);
    json["uid"] = user.uid.as_str().into();
    json["groups"] = user.groups.clone().into();
    json["extra"] = user.extra.iter().map(|(key, it)| (key.clone(), it.clone())).collect();
    json
}

impl ClaimSource {
    /// Returns the string values, or none if the claim is absent.
    fn extract_strings(
        &self,
        claims: &Value,
        budget: &mut CostBudget,
    ) -> Result<Vec<String>, ClaimError> {
        match self {
            Self::Expression(it) => as_strings(&it.evaluate(claims, budget)?, &it.text),
            Self::Claim { name, prefix } => {
                let values = as_strings(&claims[name.as_str()], &format!("claim {name}"))?;
                let values = values.into_iter().filter(|it| !it.is_empty());
                Ok(values.map(|it| format!("{prefix}{it}")).collect())
            }
        }
    }
}

fn as_strings(value: &Value, origin: &str) -> Result<Vec<String>, ClaimError> {
    let type_error = || ClaimError::NotStrings { origin: origin.to_owned(), actual: value.clone() };
    match value {
        Value::Null => Ok(Vec::new()),
        Value::String(single) => Ok(vec![single.to_string()]),
        Value::Array(list) => {
            let text = |it: &Value| it.as_str().map(str::to_owned).ok_or_else(type_error);
            list.iter().map(text).collect()
        }
        _ => Err(type_error()),
    }
}

impl ClaimValidationRule {
    fn check(&self, input: &Value, budget: &mut CostBudget) -> Result<(), ClaimError> {
        match self {
            Self::Claim { name, value } => match &input[name.as_str()] {
                Value::Null => Err(ClaimError::Missing { name: name.clone() }),
                actual if *actual == value.as_str() => Ok(()),
                actual => Err(ClaimError::WrongValue {
                    name: name.clone(),
                    expected: value.clone(),
                    actual: actual.clone(),
                }),
            },
            Self::Expression(rule, message) => match rule.evaluate(input, budget)? {
                Value::Bool(true) => Ok(()),
                _ if message.is_empty() => {
                    Err(ClaimError::RuleFailed { expression: rule.text.clone() })
                }
                _ => Err(ClaimError::RuleMessage { message: message.clone() }),
            },
        }
    }
}
