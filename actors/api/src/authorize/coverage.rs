//! Checks whether the rules that a user holds cover the rules that the user wants to grant.
//!
//! A rule grants the Cartesian product of its verbs, groups, resources and names, so a few kilobytes can describe
//! millions of permissions. They are never enumerated: the values of each list are grouped by the set of held rules
//! that cover them, and only these equivalence classes are combined. A limit on the number of steps bounds the
//! remaining cost. A permission is never covered if [`PolicyRule::allows`] would reject it. Reference: Kubernetes
//! component-helpers/auth/rbac/validation.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_rules::rbac::{PolicyRule, path_matches};

use super::privileged_paths;

/// The maximum number of steps in one check. A step is about one operation on a 64-bit word of a `RuleSet`. This also
/// bounds memory to 32 MiB.
const STEPS_MAX: usize = 1 << 22;
/// The list of missing permissions is truncated at this size.
const MISSING_BYTES_MAX: usize = 8 << 10;

/// The outcome of [`check`].
#[derive(Debug, PartialEq, Eq)]
pub enum RuleCoverage {
    Complete,
    /// The permissions that are not held, sorted as Kubernetes prints them.
    Missing {
        rules: Vec<PolicyRule>,
        is_truncated: bool,
    },
    /// The step limit was reached before a missing permission was found.
    TooComplex,
}

pub fn check(held: &[Arc<PolicyRule>], requested: &[Arc<PolicyRule>]) -> RuleCoverage {
    let mut search = CoverageSearch::new(held);
    let is_truncated =
        requested.iter().try_for_each(|it| search.check_requested_rule(it)).is_none();
    match (search.missing.is_empty(), is_truncated) {
        (true, false) => RuleCoverage::Complete,
        (true, true) => RuleCoverage::TooComplex,
        (false, _) => {
            let mut rules: Vec<PolicyRule> = search.missing.into_iter().map(missing_rule).collect();
            rules.sort_by_cached_key(PolicyRule::to_string);
            RuleCoverage::Missing { rules, is_truncated }
        }
    }
}

/// A permission without its verb.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PermissionTarget<'a> {
    Resource { group: &'a str, resource: &'a str, name: Option<&'a str> },
    Url(&'a str),
}

fn missing_rule((target, verbs): (PermissionTarget<'_>, Vec<&str>)) -> PolicyRule {
    let mut rule = PolicyRule {
        verbs: verbs.into_iter().map(str::to_owned).collect(),
        ..PolicyRule::default()
    };
    match target {
        PermissionTarget::Resource { group, resource, name } => {
            rule.api_groups.push(group.to_owned());
            rule.resources.push(resource.to_owned());
            rule.resource_names.extend(name.map(str::to_owned));
        }
        PermissionTarget::Url(url) => rule.non_resource_urls.push(url.to_owned()),
    }
    rule
}

/// A bitset of held rules, indexed by their position.
type RuleSet = Vec<u64>;

/// Requested values, grouped into equivalence classes by the held rules that cover them.
type EquivalenceClasses<T> = BTreeMap<RuleSet, Vec<T>>;

/// For one list of the held rules: the positions of the rules that contain each value.
#[derive(Default)]
struct RuleIndex<'a>(BTreeMap<&'a str, Vec<usize>>);

impl<'a> RuleIndex<'a> {
    fn new(held: &'a [Arc<PolicyRule>], list: impl Fn(&'a PolicyRule) -> &'a [String]) -> Self {
        let mut index = Self::default();
        for (position, rule) in held.iter().enumerate() {
            for value in list(rule) {
                index.0.entry(value.as_str()).or_default().push(position);
            }
        }
        index
    }

    fn rules_with(&self, value: &str) -> &[usize] {
        self.0.get(value).map_or(&[], Vec::as_slice)
    }
}

struct StepBudget {
    steps_left: usize,
    /// The length of a [`RuleSet`] in 64-bit words.
    n_words: usize,
}

impl StepBudget {
    /// Charges for one [`RuleSet`] and `extra_steps`. Returns `None` if the budget is exhausted.
    fn spend(&mut self, extra_steps: usize) -> Option<()> {
        self.steps_left = self.steps_left.checked_sub(self.n_words + 1 + extra_steps)?;
        Some(())
    }

    fn union(&mut self, lists: &[&[usize]]) -> Option<RuleSet> {
        self.spend(lists.iter().map(|it| it.len() / 8 + 1).sum())?;
        let mut set = vec![0; self.n_words];
        for position in lists.iter().copied().flatten() {
            set[position / 64] |= 1 << (position % 64);
        }
        Some(set)
    }

    fn intersection(&mut self, a: &RuleSet, b: &RuleSet) -> Option<RuleSet> {
        self.spend(0)?;
        Some(a.iter().zip(b).map(|(a, b)| a & b).collect())
    }
}

fn classify(
    values: &[String],
    mut covering: impl FnMut(&str) -> Option<RuleSet>,
) -> Option<EquivalenceClasses<&str>> {
    let mut classes = EquivalenceClasses::new();
    for value in values {
        classes.entry(covering(value)?).or_default().push(value.as_str());
    }
    Some(classes)
}

struct CoverageSearch<'a> {
    verbs: RuleIndex<'a>,
    groups: RuleIndex<'a>,
    resources: RuleIndex<'a>,
    names: RuleIndex<'a>,
    urls: RuleIndex<'a>,
    /// The held rules without `resourceNames`, which cover every name.
    any_name: Vec<usize>,
    /// Whether the held wildcards also cover the privileged paths.
    holds_all_resources: bool,
    budget: StepBudget,
    missing: BTreeMap<PermissionTarget<'a>, Vec<&'a str>>,
    missing_bytes: usize,
}

impl<'a> CoverageSearch<'a> {
    fn new(held: &'a [Arc<PolicyRule>]) -> Self {
        Self {
            verbs: RuleIndex::new(held, |it| it.verbs.as_slice()),
            groups: RuleIndex::new(held, |it| it.api_groups.as_slice()),
            resources: RuleIndex::new(held, |it| it.resources.as_slice()),
            names: RuleIndex::new(held, |it| it.resource_names.as_slice()),
            urls: RuleIndex::new(held, |it| it.non_resource_urls.as_slice()),
            any_name: (0..held.len()).filter(|it| held[*it].resource_names.is_empty()).collect(),
            holds_all_resources: privileged_paths::allows_all_resources(held),
            budget: StepBudget { steps_left: STEPS_MAX, n_words: held.len().div_ceil(64) },
            missing: BTreeMap::new(),
            missing_bytes: 0,
        }
    }

    /// Records the rule's permissions that are not held. Returns `None` to stop, if the budget is exhausted or the
    /// report is full.
    fn check_requested_rule(&mut self, rule: &'a PolicyRule) -> Option<()> {
        let verbs = classify(&rule.verbs, |it| {
            self.budget.union(&[self.verbs.rules_with(it), self.verbs.rules_with("*")])
        })?;
        self.check_resource_permissions(rule, &verbs)?;
        for url in &rule.non_resource_urls {
            self.budget.spend(self.urls.0.len())?;
            let required_path = privileged_paths::find(url).filter(|_| !self.holds_all_resources);
            let matching = self.urls.0.iter().filter(|(pattern, _)| match required_path {
                Some(path) => **pattern == path,
                None => path_matches(pattern, url),
            });
            let lists: Vec<&[usize]> = matching.map(|(_, it)| it.as_slice()).collect();
            let covering = self.budget.union(&lists)?;
            let missing_verbs = self.uncovered_verbs(&verbs, &covering)?;
            self.record(PermissionTarget::Url(url), &missing_verbs)?;
        }
        Some(())
    }

    fn check_resource_permissions(
        &mut self,
        rule: &'a PolicyRule,
        verbs: &EquivalenceClasses<&'a str>,
    ) -> Option<()> {
        let groups = classify(&rule.api_groups, |it| {
            self.budget.union(&[self.groups.rules_with(it), self.groups.rules_with("*")])
        })?;
        let resources = classify(&rule.resources, |it| {
            let wildcard = it
                .split_once('/')
                .map_or("*".to_owned(), |(_, subresource)| format!("*/{subresource}"));
            self.budget.union(&[it, "*", wildcard.as_str()].map(|it| self.resources.rules_with(it)))
        })?;
        let names = self.name_classes(rule)?;
        for (group_rules, groups) in &groups {
            for (resource_rules, resources) in &resources {
                let common_rules = self.budget.intersection(group_rules, resource_rules)?;
                for (name_rules, names) in &names {
                    let covering = self.budget.intersection(&common_rules, name_rules)?;
                    let missing_verbs = self.uncovered_verbs(verbs, &covering)?;
                    if !missing_verbs.is_empty() {
                        self.record_product(groups, resources, names, &missing_verbs)?;
                    }
                }
            }
        }
        Some(())
    }

    /// Groups the rule's resource names into equivalence classes. `None` means every name.
    fn name_classes(
        &mut self,
        rule: &'a PolicyRule,
    ) -> Option<EquivalenceClasses<Option<&'a str>>> {
        let any_name = self.budget.union(&[self.any_name.as_slice()])?;
        if rule.resource_names.is_empty() {
            return Some(EquivalenceClasses::from([(any_name, vec![None])]));
        }
        let classes = classify(&rule.resource_names, |it| {
            let named = self.budget.union(&[self.names.rules_with(it)])?;
            Some(named.iter().zip(&any_name).map(|(a, b)| a | b).collect())
        })?;
        let optional = |(set, names): (RuleSet, Vec<&'a str>)| {
            (set, names.into_iter().map(Some).collect::<Vec<_>>())
        };
        Some(classes.into_iter().map(optional).collect())
    }

    /// The verbs that none of the `covering` rules has.
    fn uncovered_verbs(
        &mut self,
        verbs: &EquivalenceClasses<&'a str>,
        covering: &RuleSet,
    ) -> Option<Vec<&'a str>> {
        let mut missing_verbs = Vec::new();
        for (verb_rules, verbs) in verbs {
            self.budget.spend(0)?;
            if verb_rules.iter().zip(covering).all(|(a, b)| a & b == 0) {
                missing_verbs.extend_from_slice(verbs);
            }
        }
        Some(missing_verbs)
    }

    fn record_product(
        &mut self,
        groups: &[&'a str],
        resources: &[&'a str],
        names: &[Option<&'a str>],
        verbs: &[&'a str],
    ) -> Option<()> {
        for &group in groups {
            for &resource in resources {
                for &name in names {
                    self.record(PermissionTarget::Resource { group, resource, name }, verbs)?;
                }
            }
        }
        Some(())
    }

    fn record(&mut self, target: PermissionTarget<'a>, verbs: &[&'a str]) -> Option<()> {
        /// The length of the field names and brackets in a printed rule.
        const RULE_OVERHEAD_BYTES: usize = 48;
        if !verbs.is_empty() {
            self.missing_bytes += match target {
                PermissionTarget::Resource { group, resource, name } => {
                    RULE_OVERHEAD_BYTES + group.len() + resource.len() + name.map_or(0, str::len)
                }
                PermissionTarget::Url(url) => RULE_OVERHEAD_BYTES + url.len(),
            };
        }
        for &verb in verbs {
            let recorded = self.missing.entry(target).or_default();
            if !recorded.contains(&verb) {
                recorded.push(verb);
            }
            self.missing_bytes += verb.len() + 3;
            if self.missing_bytes > MISSING_BYTES_MAX {
                return None;
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `verbs groups resources names`, each a comma-separated list, or `verbs /url`.
    fn rule(text: &str) -> Arc<PolicyRule> {
        let mut lists = text.split(' ').map(|it| it.split(',').map(str::to_owned).collect());
        let mut next = || -> Vec<String> { lists.next().unwrap_or_default() };
        let (verbs, second) = (next(), next());
        Arc::new(match second[0].starts_with('/') {
            true => PolicyRule { verbs, non_resource_urls: second, ..PolicyRule::default() },
            false => PolicyRule {
                verbs,
                api_groups: second,
                resources: next(),
                resource_names: next(),
                ..PolicyRule::default()
            },
        })
    }

    fn numbered(prefix: &str, n: usize) -> String {
        (0..n).map(|it| format!("{prefix}{it}")).collect::<Vec<_>>().join(",")
    }

    #[test]
    fn requested_rule_needs_full_coverage_by_held_rules() {
        let held = [
            "get,list g pods",
            "get g secrets",
            "* h */scale",
            "delete g maps a,b",
            "watch * *",
            "get /logs/*",
        ]
        .map(rule);
        for (requested, is_covered) in [
            ("get g pods,secrets", true),
            ("get,list g pods,secrets", false),
            ("get g pods a", true),
            ("get * pods", false),
            ("* g pods", false),
            ("get g *", false),
            ("get g pods/log", false),
            ("put,* h sets/scale,*/scale", true),
            ("put h sets", false),
            ("delete g maps b,a", true),
            ("delete g maps a,c", false),
            ("delete g maps", false),
            ("watch x,* y,*,y/z", true),
            ("get /logs/a,/logs/*", true),
            ("get /*", false),
            ("watch /logs/a", false),
        ] {
            assert_eq!(
                check(&held, &[rule(requested)]) == RuleCoverage::Complete,
                is_covered,
                "{requested}"
            );
        }
        let rules =
            ["pods", "secrets"].map(|it| Arc::unwrap_or_clone(rule(&format!("put,patch g {it}"))));
        assert_eq!(
            check(&held, &[rule("get,put,patch g secrets,pods")]),
            RuleCoverage::Missing { rules: rules.into(), is_truncated: false }
        );
        assert_ne!(check(&[], &[rule("get g pods")]), RuleCoverage::Complete);
    }

    #[test]
    fn checks_huge_product_without_enumerating() {
        let huge = rule(&["v", "g", "r", "n"].map(|it| numbered(it, 5000)).join(" "));
        let requested = [huge.clone()];
        assert_eq!(check(&[rule("* * *")], &requested), RuleCoverage::Complete);
        assert_eq!(check(&[huge], &requested), RuleCoverage::Complete);
        let RuleCoverage::Missing { rules, is_truncated } = check(&[rule("* * r0")], &requested)
        else {
            panic!("expected missing permissions");
        };
        let n_bytes: usize = rules.iter().map(|it| it.to_string().len()).sum();
        assert!(is_truncated && n_bytes < 2 * MISSING_BYTES_MAX);
    }

    #[test]
    fn pathological_rules_hit_step_limit() {
        let distinct = (0..100).map(|it| rule(&format!("v{it} g{it} r{it} n{it}")));
        let held: Vec<_> = distinct.chain([rule("* * *")]).collect();
        let requested = rule(&["v", "g", "r", "n"].map(|it| numbered(it, 100)).join(" "));
        assert_eq!(check(&held, &[requested]), RuleCoverage::TooComplex);
    }
}
