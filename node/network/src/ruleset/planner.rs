//! Updates the nftables Service rules incrementally. A change replans only the modified Services and those that share a
//! frontend (address, protocol and port) with them.
//!
//! No IO. Invariant: the difference between the two partial rulesets of a `RulesetChange` equals the difference between
//! the complete rules before and after it.

use std::collections::{BTreeMap, BTreeSet};

use super::budget::{RuleBudget, RuleCost};
use super::{FrontendKey, NodeLocality, ProxiedService, RuleContext, RuleFragment, Ruleset};
use crate::cache::{DirtyServices, NetworkCache, ObjectName};
use crate::fair_share::list_names;

#[derive(Debug, Default)]
pub struct RulePlanner {
    /// The rules that do not come from a `RuleFragment` (the rules of one Service, or the local pods' host ports).
    /// `None` until the rules are first computed.
    base: Option<Ruleset>,
    zone: String,
    services: BTreeMap<ObjectName, RuleFragment>,
    pods: RuleFragment,
    frontends: BTreeMap<FrontendKey, BTreeSet<ObjectName>>,
    budget: RuleBudget,
}

/// Partial rulesets before and after a change. Both include all rules that do not belong to a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RulesetChange {
    pub before: Ruleset,
    pub after: Ruleset,
}

impl RulePlanner {
    /// Updates the rules from the current cache. Only the Services in `dirty` are replanned.
    pub fn update(
        &mut self,
        context: &RuleContext,
        cache: &NetworkCache,
        dirty: DirtyServices,
    ) -> RulesetChange {
        let locality =
            NodeLocality { node: &context.node_name, zone: cache.zone_of(&context.node_name) };
        let mut names: BTreeSet<ObjectName> = match dirty {
            // A new planner knows no Service, not even those that its predecessor has planned.
            DirtyServices::Only(names) if self.base.is_some() && locality.zone == self.zone => {
                names
            }
            _ => {
                let known = self.services.keys().chain(self.budget.left_out());
                known.chain(cache.services().map(|it| it.0)).cloned().collect()
            }
        };
        locality.zone.clone_into(&mut self.zone);
        for name in &names {
            let cost = ProxiedService::find(context, cache, name).map(|it| RuleCost::of(&it));
            self.budget.set_cost(name, cost.filter(|it| *it != RuleCost::default()));
        }
        if !names.is_empty() {
            let planned = &self.services;
            names.extend(self.budget.allocate(&|it| planned.contains_key(it)));
        }
        let mut fragments: Vec<(&ObjectName, RuleFragment)> = Vec::new();
        for name in &names {
            let proxied = match self.budget.left_out().contains(name) {
                true => None,
                false => ProxiedService::find(context, cache, name),
            };
            let fragment = proxied.map(|it| RuleFragment::for_service(context, locality, &it));
            fragments.push((name, fragment.unwrap_or_default()));
        }
        let (base, pods) = (Ruleset::base(context, cache), RuleFragment::for_pods(context));

        let old = fragments.iter().filter_map(|(name, _)| self.services.get(*name));
        let pod_fragments = [&self.pods, &pods].into_iter().filter(|_| self.pods != pods);
        let changed = fragments.iter().map(|it| &it.1).chain(old).chain(pod_fragments);
        // Each frontend is visited once, even if many of the changed Services share it.
        let frontends: BTreeSet<&FrontendKey> = changed.flat_map(|it| &it.frontends).collect();
        let conflicting = frontends.into_iter().filter_map(|it| self.frontends.get(it));
        let affected = conflicting.flatten().chain(fragments.iter().map(|it| it.0));
        let affected: BTreeSet<&ObjectName> = affected.collect();
        let affected: Vec<ObjectName> = affected.into_iter().cloned().collect();

        let before = self.partial_ruleset(self.base.as_ref().unwrap_or(&base), &affected);
        fragments.iter().for_each(|(name, _)| self.remove(name));
        fragments.into_iter().for_each(|(name, fragment)| self.add(name, fragment));
        self.pods = pods;
        let after = self.partial_ruleset(&base, &affected);
        self.base = Some(base);
        RulesetChange { before, after }
    }

    /// Names the Services that have no rules because of a limit.
    pub fn problem(&self) -> Option<String> {
        let names = self.budget.left_out().iter().map(|it| format!("{}/{}", it.0, it.1));
        Some(format!(
            "this node does not proxy the Service {}, because the namespace needs too many rules; reduce its \
             Services' ports, external addresses, source ranges or endpoints",
            list_names(names)?
        ))
    }

    /// Returns the complete rules. Panics before the first `update`.
    pub fn full_ruleset(&self) -> Ruleset {
        let base = self.base.as_ref().expect("`update` was called before");
        self.partial_ruleset(base, self.services.keys())
    }

    /// Builds the rules of the named Services. If two use the same frontend, the later one by name wins.
    fn partial_ruleset<'a>(
        &self,
        base: &Ruleset,
        names: impl IntoIterator<Item = &'a ObjectName>,
    ) -> Ruleset {
        let mut out = Ruleset { n_skipped: self.budget.left_out().len(), ..base.clone() };
        names.into_iter().filter_map(|it| self.services.get(it)).for_each(|it| out.merge(it));
        // Merged last, so that a host port wins over a node port with the same number, as a bound socket would.
        out.merge(&self.pods);
        out
    }

    fn remove(&mut self, name: &ObjectName) {
        let Some(fragment) = self.services.remove(name) else { return };
        for frontend in &fragment.frontends {
            let Some(names) = self.frontends.get_mut(frontend) else { continue };
            names.remove(name);
            if names.is_empty() {
                self.frontends.remove(frontend);
            }
        }
    }

    fn add(&mut self, name: &ObjectName, fragment: RuleFragment) {
        if fragment.frontends.is_empty() {
            return;
        }
        for frontend in &fragment.frontends {
            self.frontends.entry(*frontend).or_default().insert(name.clone());
        }
        self.services.insert(name.clone(), fragment);
    }
}

#[cfg(test)]
mod tests;
