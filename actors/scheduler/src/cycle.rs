//! One scheduling cycle: which node is best for a Pod, or why none will do.
//!
//! Of many nodes those that look alike are judged once (`by_looks`). Where names decide scores, as for Pods that keep away from
//! each other softly, a hundred drawn from all looks are compared. Where looks are too many, or the profile says how many nodes to
//! compare, nodes are looked at one by one until enough fit, each Pod beginning where the last one ended (kube-scheduler,
//! percentageOfNodesToScore). A refusal has every node's reason. Among equally good nodes a hash of
//! seed, Pod and node decides: spread out like chance, the same in every run.

use std::cmp::Reverse;

use kactor_view::json::{fingerprint, fingerprint_on};

use crate::columns::Columns;
use crate::framework::{Ask, Prepared, Scored, Seeker, Verdict};
use crate::looks::{Crowd, scattered};
use crate::profile::Profile;
use crate::refusal::{Refusal, Refusals};
use crate::trial::Trial;

/// Scores that are told of.
const SCORES_TOLD: usize = 5;
/// Of so many nodes all are looked at (minFeasibleNodesToFind).
pub(crate) const NODES_MIN: usize = 100;
/// More looks than this are no shorter way.
const LOOKS_MAX: usize = 200;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Choice {
    Node {
        node: usize,
        score: i64,
        /// The best nodes with their scores, the highest first; empty when there was nothing to compare.
        best: Vec<(usize, i64)>,
    },
    Nowhere(Refusals),
}

/// What one cycle leaves to the next.
#[derive(Default)]
pub struct Evaluations {
    /// Where the next search begins, in the order of the nodes' names.
    begin: usize,
    /// Nodes that filters were asked about.
    pub n_found: u64,
    /// Nodes that another one was asked for.
    pub n_reused: u64,
}

/// The node that it was promised if it fits there, else the best node, or every node's refusal.
pub fn choose(
    profile: &Profile,
    pod: &Seeker,
    nodes: &mut Columns,
    evaluations: &mut Evaluations,
    seed: u64,
) -> Choice {
    let promised = nodes.nominated.node_of(&pod.key).and_then(|it| nodes.number(it));
    if let Some(node) = promised
        && verdict_on(profile, pod, nodes, node) == Verdict::Fits
        && Trial::begin(profile, pod, nodes, node).verdict() == Verdict::Fits
    {
        return Choice::Node { node, score: 0, best: Vec::new() };
    }
    if nodes.n_nodes() > NODES_MIN {
        nodes.look(pod.topology_labels());
        let found = match only_node(pod, nodes) {
            Some(node) => (verdict_on(profile, pod, nodes, node) == Verdict::Fits)
                .then(|| Choice::Node { node, score: 0, best: Vec::new() }),
            None => by_looks(profile, pod, nodes, evaluations, seed),
        };
        // Room that was promised to others is looked at more closely.
        let is_free = |it: &Choice| match it {
            Choice::Node { node, .. } => nodes.nominated.on(nodes.name(*node)).next().is_none(),
            Choice::Nowhere(_) => false,
        };
        if let Some(choice) = found.filter(is_free) {
            return choice;
        }
    }
    one_by_one(profile, pod, nodes, evaluations, seed)
}

/// The one node that the Pod's affinity names, as a DaemonSet's does.
fn only_node(pod: &Seeker, nodes: &Columns) -> Option<usize> {
    let [_] = &pod.spec.required_nodes[..] else { return None };
    nodes.number(pod.spec.named_node()?)
}

/// The best node, of each crowd of alike ones judged by one. `None` where none fits, and where looks do not tell.
fn by_looks(
    profile: &Profile,
    pod: &Seeker,
    nodes: &Columns,
    evaluations: &mut Evaluations,
    seed: u64,
) -> Option<Choice> {
    if nodes.looks.len() > LOOKS_MAX {
        return None;
    }
    let (mut of_looks, mut of_names) = (Vec::new(), Vec::new());
    for (_, filter) in profile.filters() {
        match filter.prepare(pod, nodes) {
            Prepared::Skip => {}
            Prepared::Alike(ask) => of_looks.push(ask),
            Prepared::Ask(ask) => of_names.push(ask),
            Prepared::Nowhere(_) => return None,
        }
    }
    let fits = |node: usize| of_looks.iter().all(|ask| ask(node) == Verdict::Fits);
    let crowds: Vec<&Crowd> = nodes.looks.crowds().filter(|it| fits(it.one())).collect();
    if crowds.is_empty() {
        return None;
    }
    evaluations.n_found += nodes.looks.len() as u64;
    evaluations.n_reused += (nodes.n_nodes() - nodes.looks.len()) as u64;
    let begin = scattered(fingerprint(format!("{seed}/{}", pod.uid).as_bytes()));
    let has_place = |node: usize| of_names.iter().all(|ask| ask(node) == Verdict::Fits);
    let Some(scores) = score_crowds(profile, pod, nodes, &crowds, of_names.is_empty()) else {
        if profile.nodes_percent != 0 {
            return None;
        }
        let drawn = draw(&crowds, begin, has_place);
        evaluations.n_found += drawn.len() as u64;
        return the_best(pod, nodes, &drawn, &score(profile, pod, nodes, &drawn), seed);
    };
    let mut ranked: Vec<(i64, &Crowd)> = scores.into_iter().zip(crowds).collect();
    ranked.sort_by_key(|it| Reverse(it.0));
    for equals in ranked.chunk_by(|a, b| a.0 == b.0) {
        let nearest = equals.iter().filter_map(|it| it.1.circle(begin).find(|it| has_place(it.1)));
        if let Some((_, node)) = nearest.min_by_key(|it| it.0.wrapping_sub(begin)) {
            let score = equals[0].0;
            let mut best = vec![(node, score)];
            // Where names decide too, nobody knows whether the others fit.
            let told = if of_names.is_empty() { &ranked[..] } else { &[] };
            for (score, crowd) in told {
                let others = crowd.circle(begin).map(|it| it.1).filter(|it| *it != node);
                let n_left = SCORES_TOLD - best.len();
                best.extend(others.take(n_left).map(|it| (it, *score)));
            }
            if best.len() == 1 {
                best.clear();
            }
            return Some(Choice::Node { node, score, best });
        }
    }
    None
}

/// Some [`NODES_MIN`] nodes that fit, of each crowd alike: a node that stands out by what runs on it is not lost among the many.
fn draw(crowds: &[&Crowd], begin: u64, fits: impl Fn(usize) -> bool) -> Vec<usize> {
    let mut crowds = crowds.to_vec();
    crowds.sort_by_key(|it| it.len()); // What small ones cannot give, larger ones do.
    let mut drawn = Vec::new();
    for (nth, crowd) in crowds.iter().enumerate() {
        let share = NODES_MIN.saturating_sub(drawn.len()).div_ceil(crowds.len() - nth).max(1);
        drawn.extend(crowd.circle(begin).map(|it| it.1).filter(|it| fits(*it)).take(share));
    }
    drawn
}

/// Each crowd's score. `None` if nodes of one crowd may have different ones, or if scores depend on which nodes fit by name.
fn score_crowds(
    profile: &Profile,
    pod: &Seeker,
    nodes: &Columns,
    crowds: &[&Crowd],
    all_fit: bool,
) -> Option<Vec<i64>> {
    let ones: Vec<usize> = crowds.iter().map(|it| it.one()).collect();
    let mut total = vec![0_i64; ones.len()];
    for (plugin, weight) in profile.scores() {
        let ask = match plugin.prepare(pod, nodes, &ones) {
            Scored::Skip => continue,
            Scored::Ask(_) => return None,
            Scored::Alike(ask) => ask,
        };
        let mut scores: Vec<i64> = ones.iter().map(|it| ask(*it)).collect();
        let is_even = scores.windows(2).all(|it| it[0] == it[1]);
        if !all_fit && !is_even && !plugin.is_absolute() {
            return None;
        }
        plugin.normalise(&mut scores);
        for (sum, score) in total.iter_mut().zip(scores) {
            *sum += score * weight;
        }
    }
    Some(total)
}

/// How many fitting nodes are enough to compare: so many percent, by itself half of some hundred, a twentieth of very many.
fn enough(n_nodes: usize, percent: usize) -> usize {
    if n_nodes <= NODES_MIN {
        return n_nodes;
    }
    let percent = match percent {
        0 => 50_usize.saturating_sub(n_nodes / 125).max(5),
        said => said,
    };
    (n_nodes * percent / 100).max(NODES_MIN)
}

/// Nodes where the Pod fits and what each is worth, and why the others that were looked at do not do.
pub(crate) struct Ranked {
    pub fitting: Vec<usize>,
    pub scores: Vec<i64>,
    pub refusals: Refusals,
}

pub(crate) fn rank(
    profile: &Profile,
    pod: &Seeker,
    nodes: &mut Columns,
    evaluations: &mut Evaluations,
) -> Ranked {
    let mut fitting = Vec::new();
    let mut refusals = Refusals::default();
    // What fits may all be promised to others: then the rest is looked at too.
    for enough in [enough(nodes.n_nodes(), profile.nodes_percent), usize::MAX] {
        refusals = Refusals::default();
        fitting = filter(profile, pod, nodes, evaluations, enough, &mut refusals);
        if !nodes.nominated.is_empty() {
            fitting.retain(|node| !is_promised(profile, pod, nodes, *node, &mut refusals));
        }
        if !fitting.is_empty() || refusals.by_node.len() == nodes.n_nodes() {
            break;
        }
    }
    refusals.by_node.sort_by(|a, b| a.node.cmp(&b.node));
    if fitting.is_empty() {
        assert_eq!(refusals.by_node.len(), nodes.n_nodes(), "each node has its reason");
    }
    let scores = score(profile, pod, nodes, &fitting);
    Ranked { fitting, scores, refusals }
}

fn one_by_one(
    profile: &Profile,
    pod: &Seeker,
    nodes: &mut Columns,
    evaluations: &mut Evaluations,
    seed: u64,
) -> Choice {
    let Ranked { fitting, scores, refusals } = rank(profile, pod, nodes, evaluations);
    the_best(pod, nodes, &fitting, &scores, seed).unwrap_or(Choice::Nowhere(refusals))
}

fn the_best(
    pod: &Seeker,
    nodes: &Columns,
    fitting: &[usize],
    scores: &[i64],
    seed: u64,
) -> Option<Choice> {
    let highest = scores.iter().copied().max()?;
    let before = fingerprint(format!("{seed}/{}/", pod.uid).as_bytes());
    let tie = |node: usize| fingerprint_on(before, nodes.name(node).as_bytes());
    let equals = fitting.iter().zip(scores).filter(|it| *it.1 == highest).map(|it| *it.0);
    let node = equals.max_by_key(|it| tie(*it))?;
    Some(Choice::Node { node, score: highest, best: best_of(fitting, scores) })
}

/// One node that fits is not compared with any.
fn best_of(fitting: &[usize], scores: &[i64]) -> Vec<(usize, i64)> {
    let mut best = Vec::new();
    if fitting.len() == 1 {
        return best;
    }
    for (node, score) in fitting.iter().copied().zip(scores.iter().copied()) {
        let place = best.partition_point(|it: &(usize, i64)| it.1 >= score);
        if place < SCORES_TOLD {
            best.insert(place, (node, score));
            best.truncate(SCORES_TOLD);
        }
    }
    best
}

/// What all filters say of one node alone.
pub fn verdict_on(profile: &Profile, pod: &Seeker, nodes: &Columns, node: usize) -> Verdict {
    refusal_on(profile, pod, nodes, node).map_or(Verdict::Fits, |it| Verdict::Refused(it.reasons))
}

/// The first filter that refuses the node.
pub(crate) fn refusal_on(
    profile: &Profile,
    pod: &Seeker,
    nodes: &Columns,
    node: usize,
) -> Option<Refusal> {
    for (plugin, filter) in profile.filters() {
        let verdict = match filter.prepare(pod, nodes) {
            Prepared::Skip => continue,
            Prepared::Ask(ask) | Prepared::Alike(ask) => ask(node),
            Prepared::Nowhere(reason) => Verdict::refused(reason),
        };
        if let Verdict::Refused(reasons) = verdict {
            return Some(Refusal { node: nodes.name(node).clone(), plugin, reasons });
        }
    }
    None
}

/// Whether the room there belongs to Pods that others made it for.
fn is_promised(
    profile: &Profile,
    pod: &Seeker,
    nodes: &mut Columns,
    node: usize,
    refusals: &mut Refusals,
) -> bool {
    let trial = Trial::begin(profile, pod, nodes, node);
    let Some(refusal) = trial.has_guests().then(|| trial.refusal()).flatten() else { return false };
    refusals.plugins.insert(refusal.plugin);
    refusals.by_node.push(refusal);
    true
}

/// The nodes that all filters accept, up to `enough`; of the others the first refusal of each that was looked at.
fn filter(
    profile: &Profile,
    pod: &Seeker,
    nodes: &Columns,
    evaluations: &mut Evaluations,
    enough: usize,
    refusals: &mut Refusals,
) -> Vec<usize> {
    let mut filters: Vec<(&'static str, Ask<'_>)> = Vec::new();
    for (name, filter) in profile.filters() {
        match filter.prepare(pod, nodes) {
            Prepared::Skip => {}
            Prepared::Ask(ask) | Prepared::Alike(ask) => filters.push((name, ask)),
            Prepared::Nowhere(reason) => {
                refusals.of_pod.get_or_insert_with(|| reason.clone());
                refusals.plugins.insert(name);
                filters.push((name, Box::new(move |_| Verdict::refused(reason.clone()))));
            }
        }
    }
    let (mut fitting, mut n_seen) = (Vec::new(), 0);
    let begin = evaluations.begin;
    for node in nodes.nodes().skip(begin).chain(nodes.nodes().take(begin)) {
        if fitting.len() >= enough {
            break;
        }
        n_seen += 1;
        let refused = filters.iter().find_map(|(name, ask)| match ask(node) {
            Verdict::Fits => None,
            Verdict::Refused(reasons) => Some((*name, reasons)),
        });
        match refused {
            None => fitting.push(node),
            Some((plugin, reasons)) => {
                refusals.by_node.push(Refusal { node: nodes.name(node).clone(), plugin, reasons });
                refusals.plugins.insert(plugin);
            }
        }
    }
    evaluations.n_found += n_seen as u64;
    evaluations.begin = (begin + n_seen) % nodes.n_nodes().max(1);
    fitting
}

fn score(profile: &Profile, pod: &Seeker, nodes: &Columns, fitting: &[usize]) -> Vec<i64> {
    let mut total = vec![0_i64; fitting.len()];
    if fitting.len() <= 1 {
        return total;
    }
    for (plugin, weight) in profile.scores() {
        let ask = match plugin.prepare(pod, nodes, fitting) {
            Scored::Skip => continue,
            Scored::Ask(ask) | Scored::Alike(ask) => ask,
        };
        let mut scores: Vec<i64> = fitting.iter().map(|it| ask(*it)).collect();
        plugin.normalise(&mut scores);
        for (sum, score) in total.iter_mut().zip(scores) {
            *sum += score * weight;
        }
    }
    total
}

#[cfg(test)]
mod tests;
