//! Compiled regular expressions. A process compiles each one once, however many routes use it.
//!
//! An expression is only its automaton (NFA), whose size is known. The `regex` crate would add a match cache of several
//! hundred KiB for each expression and thread. Here each thread has one cache for all expressions.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use regex_automata::Input;
use regex_automata::nfa::thompson::backtrack::{self, BoundedBacktracker};
use regex_automata::nfa::thompson::pikevm::PikeVM;
use regex_automata::nfa::thompson::{self, State};
use regex_automata::util::primitives::NonMaxUsize;
use regex_automata::util::syntax;

use super::case_folding::{CASE_FOLDS_MAX, case_folds, may_set_flag};
use super::matches::PatternScope;

/// Maximum memory of one automaton.
const EXPRESSION_BYTES_MAX: usize = 256 << 10;
/// Limits the work of the parser, which runs before the size of the automaton is known.
const TEXT_BYTES_MAX: usize = 8 << 10;
/// Maximum of states times group boundaries. Matching a long text temporarily needs 16 bytes for each.
const STATE_SLOTS_MAX: usize = 256 << 10;
/// The backtracker's record of what it has tried. A text that needs more is matched by the slower `PikeVM`.
const VISITED_BYTES_MAX: usize = 32 << 10;
/// Maximum steps (states times bytes of text) that the expressions of one request may need in the worst case.
pub(crate) const STEPS_MAX: usize = 32_000_000;
/// The memory of an expression apart from its automaton and its text.
const ENTRY_BYTES: usize = 512;
/// What each of `case_folds` counts toward the limits, so that they bound that time too.
const CASE_FOLD_BYTES: usize = 128 << 10;
/// How much memory the entries of unused expressions may take, in addition to that of the used ones.
const UNUSED_BYTES_MAX: usize = 4 << 20;

static KNOWN: Mutex<KnownExpressions> =
    Mutex::new(KnownExpressions { entries: BTreeMap::new(), bytes: 0, used_bytes: 0 });

thread_local! {
    static CACHE: RefCell<Option<backtrack::Cache>> = const { RefCell::new(None) };
}

#[cfg(test)]
thread_local! {
    /// How many expressions this thread has compiled.
    pub(crate) static N_COMPILED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

struct KnownExpressions {
    entries: BTreeMap<(String, PatternScope), Entry>,
    bytes: usize,
    /// The value of `bytes` after unused entries were last removed.
    used_bytes: usize,
}

/// It outlives its expression, so that an object that was refused for its size is not compiled again.
#[derive(Clone)]
struct Entry {
    expression: Result<Weak<Expression>, regex::Error>,
    cost: usize,
}

impl KnownExpressions {
    fn insert(&mut self, key: (String, PatternScope), entry: Entry) {
        // The message of a syntax error quotes the text and underlines it.
        let size = |text: &str| ENTRY_BYTES + 3 * text.len();
        if self.bytes > 2 * self.used_bytes + UNUSED_BYTES_MAX {
            self.entries
                .retain(|_, it| it.expression.as_ref().is_ok_and(|it| it.strong_count() > 0));
            self.used_bytes = self.entries.keys().map(|it| size(&it.0)).sum();
            self.bytes = self.used_bytes;
        }
        self.bytes += size(&key.0);
        self.entries.insert(key, entry);
    }
}

/// The automaton, and the `case_folds` that compiling it may have needed.
#[derive(Debug)]
pub(super) struct Expression(BoundedBacktracker, usize);

/// The text that each group of an expression has matched.
pub struct Captures<'a> {
    text: &'a str,
    /// The start and the end of the whole match and of the groups 1 to 9.
    slots: [Option<NonMaxUsize>; 20],
}

impl<'a> Captures<'a> {
    pub fn get(&self, group: usize) -> Option<&'a str> {
        let position = |index: usize| self.slots.get(index).copied().flatten().map(|it| it.get());
        self.text.get(position(2 * group)?..position(2 * group + 1)?)
    }
}

impl Expression {
    pub fn get(text: &str, scope: PatternScope) -> Result<Arc<Self>, regex::Error> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(regex::Error::CompiledTooBig(EXPRESSION_BYTES_MAX));
        }
        let key = (text.to_owned(), scope);
        let known = KNOWN.lock().entries.get(&key).map(|it| it.expression.clone());
        if let Some(expression) = known.transpose()?.and_then(|it| it.upgrade()) {
            return Ok(expression);
        }
        let result = Self::compile(text, scope).map(Arc::new);
        // A failure costs time rather than memory, and that must be limited too.
        let fold_bytes = || case_folds(text, scope).min(CASE_FOLDS_MAX) * CASE_FOLD_BYTES;
        let cost = match &result {
            Ok(it) => it.bytes(),
            Err(regex::Error::CompiledTooBig(_)) => EXPRESSION_BYTES_MAX + fold_bytes(),
            Err(_) => ENTRY_BYTES + fold_bytes(),
        };
        let expression = result.as_ref().map(Arc::downgrade).map_err(Clone::clone);
        KNOWN.lock().insert(key, Entry { expression, cost });
        result
    }

    /// Returns what the expression counts toward the limits, in bytes. It is compiled only if that is not known yet.
    pub fn cost(text: &str, scope: PatternScope) -> usize {
        let known = || KNOWN.lock().entries.get(&(text.to_owned(), scope)).map(|it| it.cost);
        known().unwrap_or_else(|| match Self::get(text, scope) {
            Ok(it) => it.bytes(),
            Err(_) => known().unwrap_or(ENTRY_BYTES),
        })
    }

    fn compile(text: &str, scope: PatternScope) -> Result<Self, regex::Error> {
        #[cfg(test)]
        N_COMPILED.set(N_COMPILED.get() + 1);
        // Unicode classes such as `\w` would exceed the size limit, and paths are ASCII.
        let source = match text.contains(r"\\") {
            true => text.to_owned(),
            false => text.replace(r"\w", "[[:word:]]").replace(r"\d", "[[:digit:]]"),
        };
        let too_large = || regex::Error::CompiledTooBig(EXPRESSION_BYTES_MAX);
        let mut config =
            syntax::Config::new().case_insensitive(scope == PatternScope::StartIgnoringCase);
        // Classes of bytes, which nginx has too, ignore case at no cost.
        let (mut n_folds, bytewise) = (case_folds(text, scope), config.unicode(false).utf8(false));
        if n_folds > 0 && !may_set_flag(text, 'u') && syntax::parse_with(&source, &bytewise).is_ok()
        {
            (n_folds, config) = (0, bytewise);
        }
        if n_folds > CASE_FOLDS_MAX {
            return Err(too_large());
        }
        let parse = |text: &str| {
            syntax::parse_with(text, &config).map_err(|it| regex::Error::Syntax(it.to_string()))
        };
        // The text must be valid alone, or `a)|(b` would escape from the anchors.
        let unanchored = parse(&source)?;
        let tree = match scope {
            PatternScope::Whole => parse(&format!("^(?:{source})$"))?,
            PatternScope::Anywhere => unanchored,
            _ => parse(&format!("^(?:{source})"))?,
        };
        let nfa = thompson::Compiler::new()
            .configure(
                thompson::Config::new()
                    .utf8(config.get_utf8())
                    .nfa_size_limit(Some(EXPRESSION_BYTES_MAX)),
            )
            .build_from_hir(&tree)
            .map_err(|_| too_large())?;
        if nfa.states().len() * nfa.group_info().slot_len() > STATE_SLOTS_MAX {
            return Err(too_large());
        }
        BoundedBacktracker::builder()
            .configure(backtrack::Config::new().visited_capacity(VISITED_BYTES_MAX))
            .build_from_nfa(nfa)
            .map(|it| Self(it, n_folds))
            .map_err(|it| regex::Error::Syntax(it.to_string()))
    }

    pub fn bytes(&self) -> usize {
        ENTRY_BYTES + self.0.get_nfa().memory_usage() + self.1 * CASE_FOLD_BYTES
    }

    /// Returns an upper bound for the steps that matching `text` takes. It is 0 if the text fails before the
    /// expression's first branch.
    pub fn steps(&self, text: &str) -> usize {
        let nfa = self.0.get_nfa();
        let (mut id, mut bytes) = (nfa.start_anchored(), text.bytes());
        while nfa.is_always_start_anchored() {
            let next = match nfa.state(id) {
                State::Capture { next, .. } | State::Look { next, .. } => Some(*next),
                State::ByteRange { trans } => {
                    bytes.next().filter(|it| trans.matches_byte(*it)).map(|_| trans.next)
                }
                State::Sparse(ranges) => bytes.next().and_then(|it| ranges.matches_byte(it)),
                _ => break,
            };
            let Some(next) = next else { return 0 };
            id = next;
        }
        nfa.states().len().saturating_mul(bytes.len() + 1)
    }

    pub fn matches(&self, text: &str) -> bool {
        self.search(text, &mut [])
    }

    pub fn captures<'a>(&self, text: &'a str) -> Option<Captures<'a>> {
        let mut slots = [None; 20];
        let n_slots = self.0.get_nfa().group_info().slot_len().min(slots.len());
        self.search(text, &mut slots[..n_slots]).then_some(Captures { text, slots })
    }

    /// A text that could take more than `STEPS_MAX` does not match.
    fn search(&self, text: &str, slots: &mut [Option<NonMaxUsize>]) -> bool {
        if !(1..=STEPS_MAX).contains(&self.steps(text)) {
            return false;
        }
        let input = Input::new(text).earliest(slots.is_empty());
        let found = CACHE.with_borrow_mut(|cache| {
            let cache = cache.get_or_insert_with(|| self.0.create_cache());
            cache.reset(&self.0);
            self.0.try_search_slots(cache, &input, slots)
        });
        let found = found.unwrap_or_else(|_too_long| {
            let matcher = PikeVM::new_from_nfa(self.0.get_nfa().clone()).ok()?;
            matcher.search_slots(&mut matcher.create_cache(), &input, slots)
        });
        found.is_some()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ignoring_case_in_large_classes_is_avoided_or_limited() {
        let many = |class: &str| format!("(?:{}){{0}}", class.repeat(500));
        let (path, value) = (PatternScope::StartIgnoringCase, PatternScope::Anywhere);
        for (text, scope, expected) in [
            (many(r"[\S]"), path, Some(0)),
            (many("[b[^a]]"), path, Some(0)),
            (format!("(?i){}", many(r"[\W]")), value, Some(0)),
            (many(r"\p{Any}"), value, Some(0)),
            (many(r"\p{Any}"), path, None),
            (many(r"(?u:[\S])"), path, None),
            (format!("(?x)( ?i){}", many(r"\p{Any}")), value, None),
            (r"/[\p{Greek}]".to_owned(), path, Some(2)),
        ] {
            let n_folds = Expression::get(&text, scope).ok().map(|it| it.1);
            assert_eq!(n_folds, expected, "{text:.30}");
        }
        assert!(Expression::cost(r"/[\p{Greek}]", path) > 2 * CASE_FOLD_BYTES);
        let expression = Expression::get(r"(?i)^/[a-c]/([^/]+)/[\s\S]$", value).unwrap();
        assert_eq!(expression.captures("/B/é/x").unwrap().get(1), Some("é"));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn groups_are_those_of_the_regex_crate(
            text in r"/(a|B|/|\.\*|\(a\|b\)|\(\.\*\)|\(/\|\$\)|b\?|\|){0,6}",
            path in "/[abAB/]{0,6}",
            is_long in any::<bool>(),
        ) {
            let path = if is_long { path + &"a".repeat(30_000) } else { path };
            let expression = Expression::get(&text, PatternScope::StartIgnoringCase).unwrap();
            let expected = regex::Regex::new(&format!("(?i)^(?:{text})")).unwrap().captures(&path);
            prop_assert_eq!(expression.matches(&path), expected.is_some());
            let found = expression.captures(&path);
            for group in 0..4 {
                let expected = expected.as_ref().and_then(|it| it.get(group)).map(|it| it.as_str());
                prop_assert_eq!(found.as_ref().and_then(|it| it.get(group)), expected);
            }
        }
    }
}
