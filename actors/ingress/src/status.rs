//! Decides which status updates are needed and in which order to write them. Does no I/O.

use std::collections::BTreeMap;

use kactor_json::Value;
use kactor_protocol::store::Key;

/// Whether applying the merge patch would leave the status unchanged.
pub(crate) fn is_applied(current: &Value, patch: &Value) -> bool {
    match patch {
        Value::Object(fields) => fields.iter().all(|(name, it)| is_applied(&current[name], it)),
        _ => current == patch,
    }
}

/// Orders the updates to start after the object that was attempted last, so that one object with a hanging webhook
/// cannot starve the others.
pub(crate) fn round_robin<'a>(
    desired: BTreeMap<&'a Key, Value>,
    last_attempted: Option<&Key>,
) -> Vec<(&'a Key, Value)> {
    let is_later = |key: &Key| last_attempted.is_none_or(|it| key > it);
    let (mut ordered, before): (Vec<_>, Vec<_>) =
        desired.into_iter().partition(|(key, _)| is_later(key));
    ordered.extend(before);
    ordered
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_attempted_object_is_retried_last() {
        let key = |name: &str| Key::new("networking.k8s.io", "ingresses", "shop", name).unwrap();
        let keys = ["a", "b", "c"].map(key);
        for (tried, expected) in
            [(None, "abc"), (Some("a"), "bca"), (Some("b"), "cab"), (Some("c"), "abc")]
        {
            let desired = keys.iter().map(|it| (it, Value::Null)).collect();
            let order = round_robin(desired, tried.map(key).as_ref());
            let order: String = order.iter().map(|(it, _)| it.name()).collect();
            assert_eq!(order, expected, "{tried:?}");
        }
    }
}
