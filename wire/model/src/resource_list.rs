//! Resource lists with exact quantities, for validation and quotas. `Resources` is the faster integer form.

use std::collections::BTreeMap;

use kactor_json::{SmolStr, Value};

use crate::pod_resources::ResourceQuantities;
use crate::quantity::{self, Quantity};

/// Quantities by resource name.
pub type ResourceList = BTreeMap<String, Quantity>;

/// Parses a resource list, skipping invalid quantities.
pub fn parse(list: &Value) -> ResourceList {
    ResourceList::from_json(list)
}

pub fn add(sum: &mut ResourceList, other: &ResourceList) {
    for (name, amount) in other {
        let sum = sum.entry(name.clone()).or_insert(Quantity::ZERO);
        *sum = sum.plus(*amount);
    }
}

impl ResourceQuantities for ResourceList {
    fn from_entries<'a>(entries: impl IntoIterator<Item = (&'a SmolStr, &'a Value)>) -> Self {
        let entries = entries.into_iter();
        entries
            .filter_map(|(name, it)| Some((name.to_string(), quantity::from_json(it).ok()?)))
            .collect()
    }

    fn add_all(&mut self, other: &Self) {
        add(self, other);
    }

    fn max_with(&mut self, other: &Self) {
        for (name, amount) in other {
            let current = self.entry(name.clone()).or_insert(*amount);
            // If the quantities are equal, keep the existing one and its format.
            if *amount > *current {
                *current = *amount;
            }
        }
    }

    fn override_with(&mut self, other: &Self) {
        self.extend(other.iter().map(|(name, amount)| (name.clone(), *amount)));
    }
}
