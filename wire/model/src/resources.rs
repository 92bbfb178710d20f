//! Resource quantities as integers: CPU in millicores, everything else in whole units (bytes, pods, devices).
//!
//! Amounts are rounded up, like upstream's `MilliValue()` and `Value()`. An invalid quantity is treated as missing.

use std::collections::BTreeMap;

use kactor_json::{SmolStr, Value};

use crate::pod_resources::ResourceQuantities;
use crate::quantity::{self, Quantity};

/// Quantities by resource name, with CPU in millicores.
///
/// CPU, memory and pods have their own fields because the scheduler reads them for every pod and node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Resources {
    cpu: Option<i64>,
    memory: Option<i64>,
    pods: Option<i64>,
    others: BTreeMap<String, i64>,
}

impl Resources {
    pub fn parse(map: Option<&serde_json::Value>) -> Self {
        map.map(|it| Self::from_json(&it.into())).unwrap_or_default()
    }

    #[inline]
    pub fn get(&self, name: &str) -> i64 {
        let amount = match name {
            "cpu" => self.cpu,
            "memory" => self.memory,
            "pods" => self.pods,
            _ => self.others.get(name).copied(),
        };
        amount.unwrap_or(0)
    }

    pub fn set(&mut self, name: &str, amount: i64) {
        *self.entry(name) = amount;
    }

    fn entry(&mut self, name: &str) -> &mut i64 {
        match name {
            "cpu" => self.cpu.get_or_insert(0),
            "memory" => self.memory.get_or_insert(0),
            "pods" => self.pods.get_or_insert(0),
            _ => self.others.entry(name.to_owned()).or_insert(0),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, i64)> {
        let common = [("cpu", self.cpu), ("memory", self.memory), ("pods", self.pods)];
        let common = common.into_iter().filter_map(|(name, amount)| Some((name, amount?)));
        common.chain(self.others.iter().map(|(name, amount)| (name.as_str(), *amount)))
    }

    pub fn add(&mut self, other: &Resources) {
        for (name, amount) in other.iter() {
            let sum = self.entry(name);
            *sum = sum.saturating_add(amount);
        }
    }

    pub fn subtract(&mut self, other: &Resources) {
        for (name, amount) in other.iter() {
            let sum = self.entry(name);
            *sum = sum.saturating_sub(amount);
        }
    }

    /// Sets each resource to the maximum of its value in `self` and `other`.
    pub fn max_with(&mut self, other: &Resources) {
        for (name, amount) in other.iter() {
            let current = self.entry(name);
            *current = (*current).max(amount);
        }
    }

    /// The previous name of `max_with`, kept because released scheduler plugins use it.
    #[deprecated(note = "renamed to `max_with`")]
    pub fn at_least(&mut self, other: &Resources) {
        self.max_with(other);
    }

    pub fn is_empty(&self) -> bool {
        self.iter().all(|it| it.1 == 0)
    }
}

impl ResourceQuantities for Resources {
    fn from_entries<'a>(entries: impl IntoIterator<Item = (&'a SmolStr, &'a Value)>) -> Self {
        let mut resources = Self::default();
        for (name, value) in entries {
            if let Ok(amount) = quantity::from_json(value) {
                resources.set(name, amount.scaled_value(if name == "cpu" { 1000 } else { 1 }));
            }
        }
        resources
    }

    fn add_all(&mut self, other: &Self) {
        self.add(other);
    }

    fn max_with(&mut self, other: &Self) {
        Resources::max_with(self, other);
    }

    fn override_with(&mut self, other: &Self) {
        for (name, amount) in other.iter() {
            self.set(name, amount);
        }
    }
}

/// Parses a quantity and multiplies it by `scale`, rounding up and saturating.
pub fn parse(text: &str, scale: i128) -> Option<i64> {
    text.parse::<Quantity>().ok().map(|it| it.scaled_value(scale))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_quantities_rounding_up() {
        for (text, scale, expected) in [
            ("100m", 1000, Some(100)),
            ("0.5", 1000, Some(500)),
            ("1", 1000, Some(1000)),
            ("1.0001", 1000, Some(1001)),
            ("1Gi", 1, Some(1 << 30)),
            ("1.5Ki", 1, Some(1536)),
            ("2e3", 1, Some(2000)),
            ("2E", 1, Some(2_000_000_000_000_000_000)),
            ("1e-3", 1000, Some(1)),
            ("9999999E", 1, Some(i64::MAX)),
            ("", 1, None),
            ("many", 1, None),
            ("1 Gi", 1, None),
            ("1.2.3", 1, None),
            ("-1", 1, Some(-1)),
        ] {
            assert_eq!(parse(text, scale), expected, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn parse_never_panics(text in ".{0,40}") {
            let _ = parse(&text, 1000);
        }
    }
}
