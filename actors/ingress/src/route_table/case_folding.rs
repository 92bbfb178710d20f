//! Estimates the time that ignoring case adds to parsing a regular expression.
//!
//! The parser visits every character of a class to add its other case. For a class such as `[\S]` that is all of
//! Unicode, and takes milliseconds, however small the automaton is.

use super::matches::PatternScope;

/// Maximum of `case_folds` for an expression that is parsed as Unicode.
pub(crate) const CASE_FOLDS_MAX: usize = 8;

/// Returns an upper bound for how often the parser visits a class that goes beyond ASCII.
pub(crate) fn case_folds(text: &str, scope: PatternScope) -> usize {
    let ignores_case = scope == PatternScope::StartIgnoringCase || may_set_flag(text, 'i');
    let may_negate = text.split_once('[').is_some_and(|it| it.1.contains('^'));
    if !ignores_case || (text.is_ascii() && !text.contains('\\') && !may_negate) {
        return 0;
    }
    // Both operands of a set operation are visited.
    let weights = [("[", 1), (r"\p", 1), (r"\P", 1), ("&&", 2), ("--", 2), ("~~", 2)];
    weights.into_iter().map(|(token, weight)| text.matches(token).count() * weight).sum()
}

/// It does not look for the parenthesis, which spaces and comments can separate from the question mark.
pub(super) fn may_set_flag(text: &str, flag: char) -> bool {
    text.split('?').skip(1).any(|group| {
        let rest = group.trim_start_matches(['i', 'm', 's', 'u', 'x', 'R', 'U', '-']);
        rest.starts_with([':', ')']) && group[..group.len() - rest.len()].contains(flag)
    })
}
