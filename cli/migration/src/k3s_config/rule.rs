//! The kinds of rules in the translation tables, and their results.

use std::collections::BTreeMap;

/// What kactor does with a setting of k3s.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// kactor accepts the key and the value as they are. `name` is its own name for the key.
    Unchanged { name: &'static str, value: String },
    /// The flags of `kactor up` that replace it, with their values.
    Translated(Vec<(&'static str, String)>),
    /// Why it can be removed.
    NotNeeded(&'static str),
    /// What to do instead.
    Refused(&'static str),
}

impl Verdict {
    pub(super) fn set(name: &'static str, value: impl Into<String>) -> Self {
        Self::Translated(vec![(name, value.into())])
    }

    pub fn settings(&self) -> Vec<(&'static str, &str)> {
        match self {
            Self::Unchanged { name, value } => vec![(*name, value.as_str())],
            Self::Translated(settings) => settings.iter().map(|it| (it.0, it.1.as_str())).collect(),
            Self::NotNeeded(_) | Self::Refused(_) => Vec::new(),
        }
    }
}

/// What a rule may know besides its value.
pub(super) struct KeyContext<'a> {
    /// The value of every key. Lists are separated by commas.
    pub values: BTreeMap<&'a str, String>,
    pub is_import: bool,
    /// Whether the files were written for k3s, which decides about keys that both programs have.
    pub is_k3s: bool,
}

impl KeyContext<'_> {
    pub fn value_of(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str).filter(|it| !it.is_empty())
    }

    pub fn is_on(&self, key: &str) -> bool {
        self.value_of(key).and_then(parse_bool) == Some(true)
    }
}

pub(super) type RuleFn = fn(&str, &KeyContext<'_>) -> Verdict;

#[derive(Clone, Copy)]
pub(super) enum Rule {
    /// kactor has a flag with this name.
    Same,
    /// kactor accepts the name as an alias of this flag.
    Alias(&'static str),
    Rename(&'static str),
    /// Sets a flag to a fixed value.
    Set(&'static str, &'static str),
    NotNeeded(&'static str),
    Refused(&'static str),
    /// kactor always behaves like these values, which are separated by spaces. Others are refused with the advice.
    Only(&'static str, &'static str),
    Custom(RuleFn),
    /// A key that kactor has too, but for which some values of k3s do not work.
    Shared(RuleFn),
}

/// Each row has names, separated by spaces, and their rule.
pub(super) type RuleTable = &'static [(&'static str, Rule)];

pub(super) fn find(table: RuleTable, name: &str) -> Option<(&'static str, Rule)> {
    table.iter().find_map(|(names, rule)| Some((names.split(' ').find(|it| *it == name)?, *rule)))
}

impl Rule {
    pub fn apply(self, name: &'static str, value: &str, context: &KeyContext<'_>) -> Verdict {
        match self {
            Self::Same => Verdict::Unchanged { name, value: value.to_owned() },
            Self::Alias(name) => Verdict::Unchanged { name, value: value.to_owned() },
            Self::Rename(name) => Verdict::set(name, value),
            Self::Set(name, value) => Verdict::set(name, value),
            Self::NotNeeded(reason) => Verdict::NotNeeded(reason),
            Self::Refused(advice) => Verdict::Refused(advice),
            Self::Only(values, advice) => {
                let is_equal = |it: &str| match it {
                    "true" | "false" => parse_bool(it) == parse_bool(value),
                    _ => it == value,
                };
                if values.split(' ').any(is_equal) {
                    Verdict::NotNeeded("kactor already works this way")
                } else {
                    Verdict::Refused(advice)
                }
            }
            Self::Custom(decide) | Self::Shared(decide) => decide(value, context),
        }
    }

    pub fn targets(self, names: &'static str) -> Vec<&'static str> {
        match self {
            Self::Same => names.split(' ').collect(),
            Self::Alias(name) | Self::Rename(name) | Self::Set(name, _) => vec![name],
            _ => Vec::new(),
        }
    }
}

/// Accepts the forms of Go's flags and of YAML 1.1.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text.to_lowercase().as_str() {
        "true" | "t" | "1" | "yes" | "on" => Some(true),
        "false" | "f" | "0" | "no" | "off" => Some(false),
        _ => None,
    }
}
