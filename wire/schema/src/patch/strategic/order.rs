//! Orders a merged list: the patch's elements in patch order, interleaved with the elements that only the stored list
//! has ("server-only", as in apimachinery).
//!
//! If a server-only element and a patched one were both in the stored list, their order there decides. If the patched
//! one is new, it goes first (apimachinery's mergeSortedSlice).

use super::{PATCH_DIRECTIVE, inapplicable, malformed};
use crate::patch::PatchError;
use kactor_json::Value;
use std::collections::BTreeMap;

pub(super) type Positions = BTreeMap<String, usize>;

/// How the elements of a list are identified.
#[derive(Clone, Copy)]
pub(super) enum ElementIdentity<'a> {
    Scalars,
    /// Objects, by this field.
    Keyed(&'a str),
}

impl ElementIdentity<'_> {
    pub fn identity(self, item: &Value) -> Result<&Value, PatchError> {
        match self {
            ElementIdentity::Scalars => Ok(item),
            ElementIdentity::Keyed(key) => item.get(key).ok_or_else(|| {
                inapplicable(format!("map: {item} does not contain declared merge key: {key}"))
            }),
        }
    }

    pub fn check(self, items: &[Value]) -> Result<(), PatchError> {
        items.iter().try_for_each(|item| self.identity(item).map(|_| ()))
    }

    /// Checks that the patch's elements appear in the order list, in the same order.
    pub fn check_order(
        self,
        patch: &[Value],
        order: &[Value],
        directive: &str,
    ) -> Result<(), PatchError> {
        self.check(order)?;
        if order.is_empty() {
            return Ok(());
        }
        let mut rest = order.iter();
        for item in patch.iter().filter(|item| item.get(PATCH_DIRECTIVE).is_none()) {
            if !rest.any(|ordered| self.is_same_element(ordered, item)) {
                return Err(malformed(format!(
                    "The order in the patch's list doesn't match its {directive} list: {item} is missing or out of order"
                )));
            }
        }
        Ok(())
    }

    pub fn arrange(
        self,
        merged: Vec<Value>,
        by_patch: &Positions,
        by_server: &Positions,
    ) -> Vec<Value> {
        // Serialize each identity only once, because a key may be megabytes long.
        let with_positions = merged.into_iter().map(|item| {
            let name = self.identity_string(&item);
            (by_patch.get(&name).copied(), by_server.get(&name).copied(), item)
        });
        let (mut patched, mut server_only): (Vec<_>, Vec<_>) =
            with_positions.partition(|(in_patch, _, _)| in_patch.is_some());
        patched.sort_by_key(|(in_patch, _, _)| *in_patch);
        server_only.sort_by_key(|(_, in_server, _)| *in_server);
        let mut arranged = Vec::with_capacity(patched.len() + server_only.len());
        let (mut left, mut right) =
            (server_only.into_iter().peekable(), patched.into_iter().peekable());
        loop {
            let next = match (left.peek(), right.peek()) {
                (None, None) => return arranged,
                (Some(_), None) => left.next(),
                (Some((_, Some(l), _)), Some((_, Some(r), _))) if l < r => left.next(),
                (_, Some(_)) => right.next(),
            };
            arranged.extend(next.map(|(_, _, item)| item));
        }
    }

    /// Returns the first position of each element. An index is needed because lists in a 3 MiB object can be long.
    pub fn positions(self, items: &[Value]) -> Positions {
        let mut positions = Positions::new();
        for (index, item) in items.iter().enumerate() {
            positions.entry(self.identity_string(item)).or_insert(index);
        }
        positions
    }

    /// Returns the identity as a string. An element without its key gives `null`, but `check` rejects those.
    pub fn identity_string(self, item: &Value) -> String {
        match self {
            ElementIdentity::Scalars => item.to_string(),
            ElementIdentity::Keyed(key) => item.get(key).unwrap_or(&Value::Null).to_string(),
        }
    }

    fn is_same_element(self, one: &Value, other: &Value) -> bool {
        match self {
            ElementIdentity::Scalars => one == other,
            ElementIdentity::Keyed(key) => one.get(key).is_some() && one.get(key) == other.get(key),
        }
    }
}
