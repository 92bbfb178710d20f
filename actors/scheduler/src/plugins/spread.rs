//! PodTopologySpread: kin in as many places as there are; hard constraints filter, soft ones score.
//!
//! Follows kubernetes plugins/podtopologyspread. A Pod without constraints of its own is spread softly over hosts and
//! zones with the Pods that the same Services and owners select (system defaulting).

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_view::scheduling::{HOSTNAME, SpreadConstraint, Unsatisfiable, ZONE};
use kactor_view::{Labels, PodSpec, Selector};
use serde::Deserialize;
use serde_json::Value;

use super::node::untolerated;
use crate::arguments::{self, Fault, check_range};
use crate::columns::Columns;
use crate::framework::{Filter, Hint, Plugin, Prepared, SCORE_MAX, Score, Scored, Seeker, Verdict};
use crate::herds::Places;
use crate::looks::Crowd;

const MISMATCH: &str = "node(s) didn't match pod topology spread constraints";
const MISSING_LABEL: &str =
    "node(s) didn't match pod topology spread constraints (missing required label)";

#[derive(Default)]
pub struct PodTopologySpread {
    /// For Pods without constraints of their own, over their kin; `None`: the system's.
    defaults: Option<Vec<SpreadConstraint>>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct SpreadArgs {
    default_constraints: Vec<Constraint>,
    defaulting_type: Defaulting,
}

#[derive(Default, Clone, Copy, PartialEq, Eq, Deserialize)]
enum Defaulting {
    #[default]
    System,
    List,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Constraint {
    max_skew: i64,
    topology_key: String,
    when_unsatisfiable: Action,
    #[serde(default)]
    min_domains: Option<i64>,
    #[serde(default)]
    node_affinity_policy: Option<Policy>,
    #[serde(default)]
    node_taints_policy: Option<Policy>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
enum Action {
    DoNotSchedule,
    ScheduleAnyway,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
enum Policy {
    Honor,
    Ignore,
}

impl Constraint {
    fn made(self) -> SpreadConstraint {
        SpreadConstraint {
            max_skew: self.max_skew,
            topology_key: self.topology_key,
            when_unsatisfiable: match self.when_unsatisfiable {
                Action::DoNotSchedule => Unsatisfiable::DoNotSchedule,
                Action::ScheduleAnyway => Unsatisfiable::ScheduleAnyway,
            },
            selector: Selector::nothing(),
            min_domains: self.min_domains.unwrap_or(1),
            honors_affinity: self.node_affinity_policy != Some(Policy::Ignore),
            honors_taints: self.node_taints_policy == Some(Policy::Honor),
        }
    }
}

impl Plugin for PodTopologySpread {
    fn name(&self) -> &'static str {
        "PodTopologySpread"
    }

    fn configured(&self, args: &Value) -> Result<Arc<dyn Plugin>, Fault> {
        let SpreadArgs { default_constraints, defaulting_type } = arguments::read(args)?;
        if defaulting_type == Defaulting::System {
            return match default_constraints.is_empty() {
                true => Ok(Arc::new(Self::default())),
                false => {
                    let why = "must be List when .defaultConstraints are not empty";
                    Err(Fault::new("defaultingType", why))
                }
            };
        }
        let mut defaults: Vec<SpreadConstraint> = Vec::new();
        for (at, it) in default_constraints.into_iter().enumerate() {
            let place = format!("defaultConstraints[{at}]");
            check_range(&format!("{place}.maxSkew"), it.max_skew, 1, i64::from(i32::MAX))?;
            if it.topology_key.is_empty() {
                return Err(Fault::new(format!("{place}.topologyKey"), "can not be empty"));
            }
            let it = it.made();
            let is_same = |other: &SpreadConstraint| {
                other.topology_key == it.topology_key
                    && other.when_unsatisfiable == it.when_unsatisfiable
            };
            if defaults.iter().any(is_same) {
                return Err(Fault::new(place, format!("Duplicate value: {:?}", it.topology_key)));
            }
            defaults.push(it);
        }
        Ok(Arc::new(Self { defaults: Some(defaults) }))
    }

    /// From here on the configured constraints are the Pod's own.
    fn complete(&self, pod: &mut Seeker) {
        let Some(defaults) = &self.defaults else { return };
        let kin = std::mem::take(&mut pod.kin);
        if !pod.spec.spread.is_empty() || kin.is_empty() || defaults.is_empty() {
            return;
        }
        let selector = kin.iter().fold(Selector::default(), Selector::and);
        let of_kin =
            |it: &SpreadConstraint| SpreadConstraint { selector: selector.clone(), ..it.clone() };
        let spread = defaults.iter().map(of_kin).collect();
        pod.spec = Arc::new(PodSpec { spread, ..(*pod.spec).clone() });
    }

    fn filter(&self) -> Option<&dyn Filter> {
        Some(self)
    }

    fn score(&self) -> Option<&dyn Score> {
        Some(self)
    }
}

/// One constraint with what was counted for it.
struct Counted<'a> {
    constraint: &'a SpreadConstraint,
    /// Kin by the place's name; places without kin stand with 0.
    by_place: BTreeMap<&'a str, i64>,
    /// In its place, where kin are not summed up because some place is known to have none.
    herds: Vec<&'a Places>,
    counts_itself: bool,
}

impl Counted<'_> {
    fn at(&self, place: &str) -> i64 {
        self.by_place.get(place).copied().unwrap_or_else(|| kin_at(&self.herds, place))
    }

    fn fewest(&self) -> i64 {
        let n_places = i64::try_from(self.by_place.len()).unwrap_or(i64::MAX);
        if n_places < self.constraint.min_domains {
            return 0;
        }
        self.by_place.values().copied().min().unwrap_or(0)
    }
}

impl Filter for PodTopologySpread {
    fn prepare<'a>(&self, pod: &'a Seeker, nodes: &'a Columns) -> Prepared<'a> {
        let hard: Vec<&SpreadConstraint> = pod
            .spec
            .spread
            .iter()
            .filter(|it| it.when_unsatisfiable == Unsatisfiable::DoNotSchedule)
            .collect();
        if hard.is_empty() {
            return Prepared::Skip;
        }
        let counted: Vec<(Counted<'a>, i64)> = hard
            .iter()
            .map(|constraint| {
                let counted = count_hard(pod, nodes, constraint, &hard);
                let fewest = counted.fewest();
                (counted, fewest)
            })
            .collect();
        let reads_names = hard.iter().any(|it| it.topology_key == HOSTNAME);
        let ask = Box::new(move |node: usize| {
            for (counted, fewest) in &counted {
                let Some(place) = nodes.labels[node].get(&counted.constraint.topology_key) else {
                    return Verdict::refused(MISSING_LABEL);
                };
                let skew = counted.at(place) + i64::from(counted.counts_itself) - fewest;
                if skew > counted.constraint.max_skew {
                    return Verdict::refused(MISMATCH);
                }
            }
            Verdict::Fits
        });
        if reads_names { Prepared::Ask(ask) } else { Prepared::Alike(ask) }
    }

    fn hints(&self) -> &'static [Hint] {
        &[Hint::NodeAdded, Hint::NodeChanged, Hint::PodLeft, Hint::PodPlaced]
    }
}

/// Counts on nodes that have all the keys of the hard constraints and that the constraint's policies include.
fn count_hard<'a>(
    pod: &'a Seeker,
    nodes: &'a Columns,
    constraint: &'a SpreadConstraint,
    all: &[&SpreadConstraint],
) -> Counted<'a> {
    let counts_itself = constraint.selector.matches(&pod.labels);
    if let Some(by_place) = count_by_looks(pod, nodes, constraint, all) {
        return Counted { constraint, by_place, herds: Vec::new(), counts_itself };
    }
    let mut by_place = BTreeMap::new();
    if let Some(herds) = kin_beside_an_empty_host(pod, nodes, constraint, all) {
        return Counted { constraint, by_place, herds, counts_itself };
    }
    let kin = nodes.crowd(pod.key.namespace(), |it| constraint.selector.matches(it));
    for node in nodes.nodes() {
        let labels = &nodes.labels[node];
        let has_all = all.iter().all(|it| labels.contains_key(&it.topology_key));
        let is_in = has_all && includes(pod, nodes, constraint, node);
        let Some(place) = labels.get(&constraint.topology_key).filter(|_| is_in) else { continue };
        *by_place.entry(place.as_str()).or_insert(0) += kin.get(&node).copied().unwrap_or(0);
    }
    Counted { constraint, by_place, herds: Vec::new(), counts_itself }
}

fn kin_at(herds: &[&Places], place: &str) -> i64 {
    herds.iter().filter_map(|it| it.get(place)).sum()
}

/// Kin by host, if a few nodes of each look show a host that counts and has none: then that is the fewest, whatever others have.
fn kin_beside_an_empty_host<'a>(
    pod: &'a Seeker,
    nodes: &'a Columns,
    constraint: &'a SpreadConstraint,
    all: &[&SpreadConstraint],
) -> Option<Vec<&'a Places>> {
    const TRIES_PER_LOOK: usize = 8;
    let looks = nodes.fresh_looks().filter(|_| constraint.topology_key == HOSTNAME)?;
    let herds = nodes.herds.kin(pod.key.namespace(), |it| constraint.selector.matches(it));
    let herds: Vec<&Places> = herds.map(|it| it.places(HOSTNAME)).collect::<Option<_>>()?;
    let is_empty = |node: usize| {
        let labels = &nodes.labels[node];
        all.iter().all(|it| labels.contains_key(&it.topology_key))
            && labels.get(HOSTNAME).is_some_and(|it| kin_at(&herds, it) == 0)
            && includes(pod, nodes, constraint, node)
    };
    let mut tried = looks.crowds().flat_map(|it| it.circle(0).take(TRIES_PER_LOOK));
    tried.any(|it| is_empty(it.1)).then_some(herds)
}

/// The same without a look at each node. `None` where names decide, and where a place has nodes that do not count.
fn count_by_looks<'a>(
    pod: &'a Seeker,
    nodes: &'a Columns,
    constraint: &'a SpreadConstraint,
    all: &[&SpreadConstraint],
) -> Option<BTreeMap<&'a str, i64>> {
    let looks = nodes.fresh_looks()?;
    if pod.spec.reads_names() || all.iter().any(|it| it.topology_key == HOSTNAME) {
        return None;
    }
    let mut by_place: BTreeMap<&str, i64> = BTreeMap::new();
    for node in looks.crowds().map(Crowd::one) {
        let labels = &nodes.labels[node];
        let Some(place) = labels.get(&constraint.topology_key) else { continue };
        let has_all = all.iter().all(|it| labels.contains_key(&it.topology_key));
        if !has_all || !includes(pod, nodes, constraint, node) {
            return None;
        }
        by_place.entry(place).or_insert(0);
    }
    for herd in nodes.herds.kin(pod.key.namespace(), |it| constraint.selector.matches(it)) {
        add_places(&mut by_place, herd.places(&constraint.topology_key)?);
    }
    Some(by_place)
}

/// Those at places that count.
fn add_places(by_place: &mut BTreeMap<&str, i64>, places: &Places) {
    // The shorter of both is gone through.
    if by_place.len() < places.len() {
        for (place, kin) in by_place {
            *kin += places.get(*place).copied().unwrap_or(0);
        }
        return;
    }
    for (place, n) in places {
        if let Some(kin) = by_place.get_mut(&**place) {
            *kin += n;
        }
    }
}

fn includes(pod: &Seeker, nodes: &Columns, constraint: &SpreadConstraint, node: usize) -> bool {
    let accepts =
        !constraint.honors_affinity || pod.spec.accepts_node(nodes.name(node), &nodes.labels[node]);
    accepts && (!constraint.honors_taints || untolerated(&pod.spec, &nodes.taints[node]).is_none())
}

/// What is softly asked for: the Pod's own soft constraints, or the system's.
struct Soft<'a> {
    topology_key: &'a str,
    max_skew: i64,
    selectors: Vec<&'a Selector>,
    /// Own constraints leave out nodes that lack the label; the system's do not.
    is_own: bool,
}

impl Soft<'_> {
    fn matches(&self, labels: &Labels) -> bool {
        self.selectors.iter().all(|it| it.matches(labels))
    }
}

fn soft_constraints(pod: &Seeker) -> Vec<Soft<'_>> {
    if !pod.spec.spread.is_empty() {
        return pod
            .spec
            .spread
            .iter()
            .filter(|it| it.when_unsatisfiable == Unsatisfiable::ScheduleAnyway)
            .map(|it| Soft {
                topology_key: &it.topology_key,
                max_skew: it.max_skew,
                selectors: vec![&it.selector],
                is_own: true,
            })
            .collect();
    }
    if pod.kin.is_empty() {
        return Vec::new();
    }
    [(HOSTNAME, 3), (ZONE, 5)]
        .into_iter()
        .map(|(topology_key, max_skew)| Soft {
            topology_key,
            max_skew,
            selectors: pod.kin.iter().collect(),
            is_own: false,
        })
        .collect()
}

impl Score for PodTopologySpread {
    /// A raw score is the crowd of kin, weighed by how many places there are; `normalise` turns it around.
    fn prepare<'a>(&self, pod: &'a Seeker, nodes: &'a Columns, fitting: &'a [usize]) -> Scored<'a> {
        let soft = soft_constraints(pod);
        if soft.is_empty() {
            return Scored::Skip;
        }
        let mut counted: Vec<(Soft<'a>, BTreeMap<&'a str, i64>, i64)> = Vec::new();
        for constraint in soft {
            let mut by_place: BTreeMap<&str, i64> = BTreeMap::new();
            for &node in fitting {
                if let Some(place) = nodes.labels[node].get(constraint.topology_key) {
                    by_place.entry(place).or_insert(0);
                }
            }
            for herd in nodes.herds.kin(pod.key.namespace(), |it| constraint.matches(it)) {
                if let Some(places) = herd.places(constraint.topology_key) {
                    add_places(&mut by_place, places);
                    continue;
                }
                for (node, n) in herd.nodes() {
                    let place = nodes.labels[node].get(constraint.topology_key);
                    if let Some(kin) = place.and_then(|it| by_place.get_mut(it.as_str())) {
                        *kin += n;
                    }
                }
            }
            let weight = weight_of(by_place.len());
            counted.push((constraint, by_place, weight));
        }
        let reads_names = counted.iter().any(|it| it.0.topology_key == HOSTNAME);
        let ask = Box::new(move |node: usize| {
            let mut score = 0;
            for (constraint, by_place, weight) in &counted {
                match nodes.labels[node].get(constraint.topology_key) {
                    Some(place) => {
                        let kin = by_place.get(place.as_str()).copied().unwrap_or(0);
                        score += kin * weight + (constraint.max_skew - 1) * 1000;
                    }
                    None if constraint.is_own => return IGNORED,
                    None => {}
                }
            }
            score
        });
        if reads_names { Scored::Ask(ask) } else { Scored::Alike(ask) }
    }

    fn normalise(&self, scores: &mut [i64]) {
        let counted = || scores.iter().copied().filter(|it| *it != IGNORED);
        let (least, most) = (counted().min().unwrap_or(0), counted().max().unwrap_or(0));
        for score in scores {
            *score = match *score {
                IGNORED => 0,
                _ if most == 0 => SCORE_MAX,
                it => SCORE_MAX * (most + least - it) / most,
            };
        }
    }
}

/// The node lacks a label that the Pod's own soft constraint names: it gets nothing.
const IGNORED: i64 = i64::MIN;

/// ln(places + 2) in thousandths: more places weigh more, because crowding one of many is worse.
fn weight_of(n_places: usize) -> i64 {
    ((n_places as f64 + 2.0).ln() * 1000.0).round() as i64
}
