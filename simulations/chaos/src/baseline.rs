//! Learns from several runs without faults what each step results in, and compares another run with that.
//!
//! What differs between those runs, such as a random password or name, is not compared.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kactor_json::{Map, Value};
use serde::{Deserialize, Serialize};

use crate::finding::{Finding, FindingKind};

/// In a pattern, this key allows other keys. This value matches any but the empty string, which is what a Go program
/// writes for a value that it has lost.
const ANY: &str = "\u{0}any";
const ANY_OR_EMPTY: &str = "\u{0}any or empty";
/// Marks an object that had another UID before the step.
pub(crate) const RECREATED: &str = "(recreated)";
/// Has the keys of a Secret whose values were replaced during the step.
pub(crate) const ROTATED: &str = "(rotated)";
const VALUE_CHARS_MAX: usize = 80;
/// How many items are tried as the partner of a pattern, so that a large group takes no quadratic time.
const PARTNERS_MAX: usize = 64;

/// Normalized objects by their ID. Objects with generated names share an ID.
pub(crate) type Objects = BTreeMap<String, Vec<Value>>;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct StepState {
    /// The IDs of all that the manifests and the operator have written so far.
    pub written: BTreeSet<String>,
    pub objects: Objects,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Baseline {
    /// The objects are patterns. An ID without any is not compared.
    pub steps: Vec<StepState>,
    /// The IDs that all runs have.
    stable_ids: BTreeSet<String>,
    /// The other IDs without their last word, which the operator chose at random.
    random_prefixes: BTreeSet<String>,
}

fn id_prefix(id: &str) -> &str {
    id.trim_end_matches(|it| it != '-' && it != '/')
}

impl Baseline {
    /// Each run has the state after each step.
    pub fn learn(runs: &[Vec<StepState>]) -> Self {
        let mut baseline = Self::default();
        let ids_of = |run: &Vec<StepState>| run.last().map(|it| it.written.clone());
        let ids: Vec<BTreeSet<String>> = runs.iter().filter_map(ids_of).collect();
        for id in ids.iter().flatten() {
            match ids.iter().all(|it| it.contains(id)) {
                true => baseline.stable_ids.insert(id.clone()),
                false => baseline.random_prefixes.insert(id_prefix(id).to_owned()),
            };
        }
        // The runs may agree by chance on what is left of a random word whose end is masked.
        let is_random =
            |it: &str| it.ends_with('*') && baseline.random_prefixes.contains(id_prefix(it));
        baseline.stable_ids.retain(|it| !is_random(it));
        for index in 0..runs.iter().map(Vec::len).min().unwrap_or(0) {
            let states: Vec<Objects> =
                runs.iter().map(|it| baseline.regroup(&it[index].objects)).collect();
            let written = runs.iter().flat_map(|it| it[index].written.iter().cloned()).collect();
            let mut objects = Objects::new();
            for (id, first) in states.iter().flatten() {
                let mut patterns = first.clone();
                for state in &states {
                    let others = state.get(id).filter(|it| it.len() == patterns.len());
                    patterns =
                        others.map(|it| merge_unordered(&patterns, it, "")).unwrap_or_default();
                }
                objects.insert(id.clone(), patterns);
            }
            baseline.steps.push(StepState { written, objects });
        }
        baseline
    }

    /// Replaces the random part of an ID with `*`.
    pub fn generalize(&self, id: &str) -> String {
        match !self.stable_ids.contains(id) && self.random_prefixes.contains(id_prefix(id)) {
            true => format!("{}*", id_prefix(id)),
            false => id.to_owned(),
        }
    }

    /// Does the same for the ID in a fault's target, where a subresource may follow it.
    pub fn generalize_target(&self, target: &str) -> String {
        let Some(path) = target.split(' ').find(|it| it.contains('/')) else {
            return target.to_owned();
        };
        let parent = path.rsplit_once('/').map_or(path, |it| it.0);
        let id = if self.generalize(path) == path { parent } else { path };
        target.replacen(id, &self.generalize(id), 1)
    }

    fn regroup(&self, objects: &Objects) -> Objects {
        let mut groups = Objects::new();
        for (id, list) in objects {
            groups.entry(self.generalize(id)).or_default().extend(list.iter().cloned());
        }
        groups.values_mut().for_each(|it| it.sort_by_cached_key(Value::to_string));
        groups
    }

    pub fn unchecked_ids(&self) -> BTreeSet<&str> {
        let groups = self.steps.iter().flat_map(|it| &it.objects);
        groups.filter(|it| it.1.is_empty()).map(|it| it.0.as_str()).collect()
    }

    pub fn compare(&self, step: usize, objects: &Objects) -> Vec<Finding> {
        let (expected, actual) = (&self.steps[step].objects, self.regroup(objects));
        let ids: BTreeSet<&String> = expected.keys().chain(actual.keys()).collect();
        let compare_group = |id: &String| {
            let patterns = expected.get(id).map(Vec::as_slice);
            if patterns.is_some_and(<[Value]>::is_empty) {
                return None;
            }
            let patterns = patterns.unwrap_or_default();
            let found = actual.get(id).map(Vec::as_slice).unwrap_or_default();
            let kind = match (found.len(), patterns.len()) {
                (_, 0) => FindingKind::Leaked,
                (n, m) if n > m => FindingKind::Duplicated,
                (n, m) if n < m => FindingKind::Missing,
                _ => {
                    let message = group_difference(patterns, found, id.starts_with("secrets/"))?;
                    return Some(Finding::new(FindingKind::Different, id, message));
                }
            };
            let message = format!("found {}, but {} without faults", found.len(), patterns.len());
            Some(Finding::new(kind, id, message))
        };
        ids.into_iter().filter_map(compare_group).collect()
    }
}

/// `normalize` sorts these lists, but a random value in the items still makes their order random.
fn is_unordered(path: &str) -> bool {
    path.starts_with(".status.") || path.starts_with(".metadata.") || path.contains('*')
}

fn count_equal_fields(pattern: &Value, value: &Value) -> usize {
    match (pattern, value) {
        (Value::Object(fields), Value::Object(_)) => {
            fields.iter().map(|(name, it)| count_equal_fields(it, &value[name.as_str()])).sum()
        }
        (Value::Array(items), Value::Array(others)) => {
            items.iter().zip(others).map(|(it, other)| count_equal_fields(it, other)).sum()
        }
        _ => usize::from(pattern == value),
    }
}

/// Merges each pattern with the most similar item. Otherwise a random password would decide on the pairs, and what
/// tells a primary from a replica would look random too.
fn merge_unordered(patterns: &[Value], others: &[Value], path: &str) -> Vec<Value> {
    let mut free: Vec<&Value> = others.iter().collect();
    let mut merged = Vec::new();
    for pattern in patterns {
        let candidates = 0..free.len().min(PARTNERS_MAX);
        let best = candidates.min_by_key(|it| Reverse(count_equal_fields(pattern, free[*it])));
        if let Some(index) = best {
            merged.push(merge(pattern, free.remove(index), path));
        }
    }
    merged
}

/// Returns a pattern that matches both.
fn merge(pattern: &Value, other: &Value, path: &str) -> Value {
    match (pattern, other) {
        _ if pattern == other => pattern.clone(),
        (Value::Object(fields), Value::Object(others)) => {
            let is_shared = |key: &str| fields.contains_key(key) && others.contains_key(key);
            let keys = fields.keys().chain(others.keys());
            let random_prefixes: BTreeSet<&str> =
                keys.filter(|it| !is_shared(it)).map(|it| id_prefix(it)).collect();
            // Some random keys look generated by chance, and are masked.
            let is_random =
                |key: &str| key.ends_with("-*") && random_prefixes.contains(id_prefix(key));
            let shared = fields.iter().filter(|it| is_shared(it.0) && !is_random(it.0));
            let mut merged: Map = shared
                .map(|(name, it)| {
                    (name.clone(), merge(it, &others[name.as_str()], &format!("{path}.{name}")))
                })
                .collect();
            if merged.len() < fields.len().max(others.len()) {
                merged.insert(ANY, ANY.into());
            }
            Value::Object(merged)
        }
        (Value::Array(items), Value::Array(others)) if items.len() == others.len() => {
            if is_unordered(path) {
                return Value::Array(merge_unordered(items, others, path));
            }
            let pairs = items.iter().zip(others);
            Value::Array(pairs.map(|(it, other)| merge(it, other, path)).collect())
        }
        _ if *pattern == ANY_OR_EMPTY || *pattern == "" || *other == "" => ANY_OR_EMPTY.into(),
        _ => ANY.into(),
    }
}

/// Finds an object for a pattern. It may take that of another pattern, if that one finds another object.
/// `owners` has the pattern of each object, and `tried` the objects that cannot be taken.
fn assign(
    pattern: usize,
    matches: &dyn Fn(usize, usize) -> bool,
    owners: &mut [Option<usize>],
    tried: &mut BTreeSet<usize>,
) -> bool {
    let mut objects = 0..owners.len();
    let free = objects.clone().find(|it| owners[*it].is_none() && matches(pattern, *it));
    let object = free.or_else(|| {
        objects.find(|it| {
            let Some(owner) = owners[*it] else { return false };
            !tried.contains(it)
                && matches(pattern, *it)
                && tried.insert(*it)
                && assign(owner, matches, owners, tried)
        })
    });
    let Some(object) = object else { return false };
    owners[object] = Some(pattern);
    true
}

/// Returns a pattern and an index in `found` that have no partner, in any order. Each pattern needs one of its own, or
/// two primaries and a replica would pass for a primary and two replicas.
fn find_unmatched<'a>(
    patterns: &'a [Value],
    found: &[Value],
    path: &str,
) -> Option<(&'a Value, usize)> {
    let matches = |pattern: usize, object: usize| {
        difference(&patterns[pattern], &found[object], path).is_none()
    };
    let mut owners: Vec<Option<usize>> = vec![None; found.len()];
    let (mut tried, mut unmatched) = (BTreeSet::new(), None::<&Value>);
    for (index, pattern) in patterns.iter().enumerate() {
        if assign(index, &matches, &mut owners, &mut tried) {
            tried.clear();
        } else {
            unmatched = unmatched.or(Some(pattern));
        }
    }
    unmatched.zip(owners.iter().position(Option::is_none))
}

/// Objects with generated names are in no particular order.
fn group_difference(patterns: &[Value], found: &[Value], is_secret: bool) -> Option<String> {
    let (pattern, index) = find_unmatched(patterns, found, "")?;
    let (path, expected, actual) = difference(pattern, &found[index], "")?;
    let show = |value: &Value| match value {
        Value::Null => "unset".to_owned(),
        _ if *value == ANY || *value == ANY_OR_EMPTY => "set".to_owned(),
        _ => value.to_string().replace("\\u0000any", "*").chars().take(VALUE_CHARS_MAX).collect(),
    };
    let (is, but) = if actual.is_null() { ("was not", "it is") } else { ("was", "it is not") };
    Some(match path.trim_start_matches('.') {
        RECREATED => {
            format!("it {is} deleted and created again in this step; without faults {but}")
        }
        path if path.starts_with(ROTATED) => {
            let field = path.replacen(ROTATED, "data", 1);
            format!("{field} {is} changed in this step; without faults {but}")
        }
        path if is_secret => format!("{path} is not as without faults"),
        path => format!("{path} is {}, but {} without faults", show(actual), show(expected)),
    })
}

/// Returns the first path that does not match, with the pattern and the value there.
fn difference<'a>(
    pattern: &'a Value,
    value: &'a Value,
    path: &str,
) -> Option<(String, &'a Value, &'a Value)> {
    match (pattern, value) {
        _ if pattern == value => None,
        _ if !value.is_null()
            && (*pattern == ANY_OR_EMPTY || (*pattern == ANY && *value != "")) =>
        {
            None
        }
        (Value::Object(fields), Value::Null) if fields.len() == 1 && fields.contains_key(ANY) => {
            Some((path.to_owned(), &pattern[ANY], value))
        }
        (Value::Object(fields), Value::Object(_) | Value::Null) => {
            let others = value.as_object().into_iter().flat_map(|it| it.keys());
            let extra = others.filter(|_| !fields.contains_key(ANY));
            let mut names =
                fields.keys().chain(extra).map(|it| it.as_str()).filter(|it| *it != ANY);
            names.find_map(|it| difference(&pattern[it], &value[it], &format!("{path}.{it}")))
        }
        (Value::Null, Value::Object(others)) => {
            others.iter().find_map(|(name, it)| difference(pattern, it, &format!("{path}.{name}")))
        }
        (Value::Array(items), Value::Array(others)) if items.len() == others.len() => {
            if is_unordered(path) {
                let (item, index) = find_unmatched(items, others, path)?;
                return difference(item, &others[index], &format!("{path}[{index}]"));
            }
            let mut pairs = items.iter().zip(others).enumerate();
            pairs.find_map(|(index, it)| difference(it.0, it.1, &format!("{path}[{index}]")))
        }
        _ => Some((path.to_owned(), pattern, value)),
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    fn state(objects: &[(&str, Value)]) -> StepState {
        let mut state = StepState::default();
        for (id, object) in objects {
            state.written.insert((*id).to_owned());
            state.objects.entry((*id).to_owned()).or_default().push(object.clone());
        }
        state
    }

    #[test]
    fn compares_only_what_the_runs_without_faults_share() {
        let secret = |password: &str, user: &str| {
            ("secrets/a/db", json!({"data": {"password": password, "user": user}}))
        };
        let job = |id: &'static str| (id, json!({"spec": 1}));
        let baseline = Baseline::learn(&[
            vec![state(&[secret("1", "root"), job("jobs/a/init-1a")])],
            vec![state(&[secret("2", "root"), job("jobs/a/init-2b")])],
        ]);
        let (db, init) = (secret("3", "root"), job("jobs/a/init-3c"));
        for (objects, expected) in [
            (vec![db.clone(), init.clone()], ""),
            (vec![db.clone()], "missing: jobs/a/init-*: found 0, but 1 without faults"),
            (
                vec![db.clone(), init.clone(), job("jobs/a/init-4d")],
                "duplicated: jobs/a/init-*: found 2, but 1 without faults",
            ),
            (
                vec![db.clone(), init.clone(), job("jobs/a/other")],
                "leaked: jobs/a/other: found 1, but 0 without faults",
            ),
            (
                vec![db.clone(), ("jobs/a/init-5e", json!({"spec": 2}))],
                "different: jobs/a/init-*: spec is 2, but 1 without faults",
            ),
            (
                vec![secret("3", "hidden"), init.clone()],
                "different: secrets/a/db: data.user is not as without faults",
            ),
        ] {
            let findings = baseline.compare(0, &state(&objects).objects);
            assert_eq!(findings.iter().map(Finding::describe).collect::<String>(), expected);
        }
    }

    #[test]
    fn each_pattern_needs_an_object_of_its_own() {
        let group = |roles: [&str; 3]| roles.map(|it| json!({"role": it}));
        for (patterns, found, expected) in [
            (["a", "b", "b"], ["b", "a", "b"], None),
            (["a", "b", "b"], ["a", "a", "b"], Some(r#"role is "a", but "b" without faults"#)),
            ([ANY, "a", "b"], ["a", "b", "c"], None),
            ([ANY, "a", "a"], ["a", "b", "c"], Some(r#"role is "c", but "a" without faults"#)),
        ] {
            let message = group_difference(&group(patterns), &group(found), false);
            assert_eq!(message.as_deref(), expected, "{found:?}");
        }
    }

    #[test]
    fn random_values_do_not_decide_which_items_are_compared() {
        type Members = [(&'static str, &'static str); 2];
        let items = |members: Members| members.map(|it| json!({"id": it.0, "role": it.1}));
        for is_status in [false, true] {
            let state_of = |members: Members| match is_status {
                true => state(&[("a/b", json!({"status": {"members": items(members).to_vec()}}))]),
                false => state(&items(members).map(|it| ("a/b-*", it))),
            };
            for second in [[("3", "x"), ("4", "y")], [("3", "y"), ("4", "x")]] {
                let runs = [[("1", "x"), ("2", "y")], second].map(|it| vec![state_of(it)]);
                let baseline = Baseline::learn(&runs);
                let n_findings = |it: Members| baseline.compare(0, &state_of(it).objects).len();
                assert_eq!(n_findings([("5", "y"), ("6", "x")]), 0);
                assert_eq!(n_findings([("5", "x"), ("6", "x")]), 1);
            }
        }
    }

    #[test]
    fn object_that_only_some_runs_have_is_not_compared() {
        let with = state(&[("pods/a/b", json!({}))]);
        let without = StepState { objects: Objects::new(), ..with.clone() };
        let baseline = Baseline::learn(&[vec![with.clone()], vec![without.clone()]]);
        assert_eq!(baseline.unchecked_ids(), ["pods/a/b"].into());
        assert!([with, without].iter().all(|it| baseline.compare(0, &it.objects).is_empty()));
    }

    #[test]
    fn random_value_must_not_be_lost() {
        for (first, second, found, is_match) in [
            (json!("a"), json!("b"), json!(""), false),
            (json!("a"), json!(""), json!(""), true),
            (json!(""), json!("b"), json!("c"), true),
            (json!({"a": 1}), json!({"b": 1}), json!({"c": 1}), true),
            (json!({"a-*": [1], "a-b": 1}), json!({"a-*": [1], "a-c": 1}), json!({"a-d": 1}), true),
            (json!({"a": 1}), json!({"b": 1}), Value::Null, false),
        ] {
            let pattern = merge(&first, &second, "");
            assert_eq!(difference(&pattern, &found, "").is_none(), is_match, "{pattern} {found}");
        }
    }

    #[test]
    fn partly_masked_random_name_is_not_taken_for_a_stable_one() {
        let state_of = |ids: [&str; 2]| state(&ids.map(|it| (it, json!({}))));
        let runs = ["a/web-b*", "a/web-c*"].map(|it| vec![state_of(["a/web-k*", it])]);
        let found = state_of(["a/web-d*", "a/web-f*"]);
        assert_eq!(Baseline::learn(&runs).compare(0, &found.objects), []);
    }
}
