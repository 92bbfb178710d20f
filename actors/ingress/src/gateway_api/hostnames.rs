//! Compares the hostname patterns of listeners and routes. The empty pattern matches every host, and `*.example.com`
//! matches one or more labels.

use crate::route_table::HostMatch;

/// Whether `wide` matches every host that `narrow` matches.
pub(crate) fn is_within(narrow: &str, wide: &str) -> bool {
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
