//! Compares the hostname patterns of listeners and routes. The empty pattern matches every host, and `*.example.com`
//! matches one or more labels.

use std::collections::BTreeSet;

use crate::route_table::HostMatch;

/// Patterns by namespace. Each is stored backwards, so that those below a wildcard follow it directly.
#[derive(Default)]
pub(super) struct HostnameSet(BTreeSet<String>);

impl HostnameSet {
    fn entry(namespace: &str, pattern: &str) -> String {
        let backwards = pattern.trim_start_matches('*').chars().rev();
        namespace.chars().chain([' ']).chain(backwards).collect()
    }

    pub fn insert(&mut self, namespace: &str, pattern: &str) {
        self.0.insert(Self::entry(namespace, pattern));
    }

    /// Whether a pattern of the namespace has an `intersection` with this one.
    pub fn overlaps(&self, namespace: &str, pattern: &str) -> bool {
        if self.0.is_empty() {
            return false;
        }
        let own = Self::entry(namespace, pattern);
        let next = self.0.range::<String, _>(&own..).next();
        let is_wide = pattern.is_empty() || pattern.starts_with('*');
        (is_wide && next.is_some_and(|it| it.starts_with(own.as_str())))
            // The entry of a wider pattern is a prefix of this one's.
            || covering(pattern).any(|it| self.0.contains(&own[..namespace.len() + 1 + it.len()]))
    }
}

/// Whether `wide` matches every host that `narrow` matches.
pub fn is_within(narrow: &str, wide: &str) -> bool {
    match wide.strip_prefix('*') {
        _ if wide.is_empty() || narrow == wide => true,
        Some(suffix) => narrow.len() > suffix.len() && narrow.ends_with(suffix),
        None => false,
    }
}

/// Returns the pattern and all wider ones, the narrowest first, each without its `*`.
pub(super) fn covering(pattern: &str) -> impl Iterator<Item = &str> {
    let own = pattern.trim_start_matches('*');
    let suffixes = own.match_indices('.').filter(|it| it.0 > 0).map(move |(dot, _)| &own[dot..]);
    [own].into_iter().chain(suffixes).chain((!own.is_empty()).then_some(""))
}

pub(super) fn intersection<'a>(first: &'a str, second: &'a str) -> Option<&'a str> {
    match is_within(first, second) {
        true => Some(first),
        false => is_within(second, first).then_some(second),
    }
}

pub(super) fn host_match(pattern: &str) -> HostMatch {
    match pattern.strip_prefix('*') {
        _ if pattern.is_empty() => HostMatch::Any,
        Some(suffix) => HostMatch::MultiLabel(suffix.to_lowercase()),
        None => HostMatch::Exact(pattern.to_lowercase()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_overlaps_the_patterns_that_intersect() {
        let patterns = ["", "*.test", "*.a.test", "a.test", "ba.test", "b.a.test", "test", "*.x"];
        for stored in patterns {
            let mut set = HostnameSet::default();
            set.insert("shop", stored);
            set.insert("shop2", "");
            for pattern in patterns {
                let expected = intersection(stored, pattern).is_some();
                assert_eq!(set.overlaps("shop", pattern), expected, "{stored} {pattern}");
                assert!(!set.overlaps("blog", pattern));
            }
        }
    }
}
