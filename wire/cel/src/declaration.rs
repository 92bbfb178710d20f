//! CEL types, and the declaration of the variables that an expression may use.

use std::collections::BTreeMap;

/// The type of a value. Fields have their schema names; expressions use the escaped form (`__dash__`).
#[derive(Debug, Clone, PartialEq)]
pub enum Type {
    /// Any type, checked at run time. Used for int-or-string.
    Dyn,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    /// A base64 string in JSON.
    Bytes,
    /// A string such as `1h30m` in JSON.
    Duration,
    /// An RFC 3339 timestamp or date in JSON.
    Timestamp,
    List(Box<Type>),
    /// A map with arbitrary keys: `additionalProperties`.
    Map(Box<Type>),
    /// Object types with the same name are the same type.
    Object {
        name: String,
        fields: BTreeMap<String, Type>,
    },
    Nullable(Box<Type>),
    /// For `optionalOldSelf`. JSON null is `optional.none()`.
    Optional(Box<Type>),
    /// `x-kubernetes-list-type: set`: `==` ignores order, and `+` is the union.
    Set(Box<Type>),
    /// `x-kubernetes-list-type: map`: elements are identified by these key fields.
    MapList {
        element: Box<Type>,
        keys: Vec<String>,
    },
    /// A string, list or map with a maximum size, which `estimate` uses.
    AtMost(Box<Type>, u64),
    /// A type that only functions produce or consume, by its cel-go name: quantities, IP addresses, the authorizer.
    Opaque(&'static str),
}

pub(crate) static DYN: Type = Type::Dyn;

impl Type {
    /// The type of `authorizer` in admission policies. Bind it with `Bindings::bind_authorizer`.
    pub const AUTHORIZER: Type = Type::Opaque("kubernetes.authorization.Authorizer");

    #[must_use]
    pub fn at_most(self, size_max: u64) -> Type {
        Type::AtMost(Box::new(self), size_max)
    }

    /// The type without its `Nullable`, `AtMost` and `Optional` wrappers.
    pub fn unwrapped(&self) -> &Type {
        match self {
            Type::Nullable(inner) | Type::AtMost(inner, _) | Type::Optional(inner) => {
                inner.unwrapped()
            }
            other => other,
        }
    }

    /// The element type of a list or map, or `dyn` if it is unknown.
    pub(crate) fn element(&self) -> &Type {
        match self.unwrapped() {
            Type::List(inner) | Type::Set(inner) | Type::Map(inner) => inner,
            Type::MapList { element, .. } => element,
            _ => &DYN,
        }
    }

    /// The type of an object field or map entry. `None` for a field that is not in the schema.
    pub(crate) fn field(&self, name: &str) -> Option<&Type> {
        match self.unwrapped() {
            Type::Object { fields, .. } => fields.get(name),
            other => Some(other.element()),
        }
    }
}

/// The variables available to an expression, like cel-go's `Env`. A name may contain dots, such as
/// `variables.replicas`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CelEnv {
    variables: BTreeMap<String, Type>,
    messages: Vec<String>,
    has_bind: bool,
}

impl CelEnv {
    pub fn new() -> Self {
        Self::default()
    }

    #[must_use]
    pub fn variable(mut self, name: &str, ty: Type) -> Self {
        self.variables.insert(name.to_owned(), ty);
        self
    }

    /// Allows the literals `Name{field: value}` and `Name.part{…}`, which evaluate to maps. Used for `Object` in
    /// mutating policies.
    #[must_use]
    pub fn message_type(mut self, name: &str) -> Self {
        self.messages.push(name.to_owned());
        self
    }

    /// Makes `cel.bind` a standard function, as it is in device selectors.
    #[must_use]
    pub fn with_bind(self) -> Self {
        Self { has_bind: true, ..self }
    }

    pub(crate) fn has_bind(&self) -> bool {
        self.has_bind
    }

    pub(crate) fn find(&self, name: &str) -> Option<&Type> {
        self.variables.get(name)
    }

    pub(crate) fn has_message(&self, name: &str) -> bool {
        let root = name.split('.').next().unwrap_or_default();
        self.messages.iter().any(|it| it == root)
    }
}
