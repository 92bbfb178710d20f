//! The scheduler's state: columns, queue and bindings under way. Told of changes and outcomes, asked for steps.
//!
//! A chosen node is assumed at once, so the next Pod sees it taken. A binding guards on the revision of the node's
//! allocation key that the choice was made at; so one binding per node is under way, others wait behind it and are
//! checked on that node alone when it is their turn. A conflict does the same: nothing else is planned anew. Several
//! schedulers may run at once (Omega): who comes second at a node looks at that node again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::store::Key;
use kactor_protocol::{Revision, Uid};
use kactor_view::{Changed, ClusterView, Object, Pod, Selector};
use serde_json::Value;

use crate::columns::{ALLOCATION_RESOURCE, Columns};
use crate::config::Configuration;
use crate::cycle::{self, Choice, Evaluations};
use crate::extender::{self, EXTENDER, Extender};
use crate::framework::{Hint, Seeker, Verdict};
use crate::profile::Profile;
use crate::queue::Queue;
use crate::refusal::{Refusal, Refusals};
use crate::storage::Storage;

mod explain;
mod inquiries;
mod preemption;
mod twins;
mod volumes;

use self::inquiries::Inquiries;
use self::twins::Firsts;
pub use inquiries::{Inquiry, RoomInquiry};
pub use preemption::PreemptRequest;
pub use volumes::ChangeRequest;

/// Pods tried in one step: the lane is left to others in between.
const PODS_PER_STEP_MAX: usize = 256;

/// One request: `pods/binding`.
#[derive(Debug, Clone, PartialEq)]
pub struct BindRequest {
    pub pod: Key,
    pub uid: Uid,
    pub node: Arc<str>,
    pub body: Value,
    /// The node's allocation key must still be at this revision; `None`: absent.
    pub allocation: Option<Revision>,
    /// Who does it in our place.
    pub binder: Option<Arc<Extender>>,
}

/// What is to be told of a Pod: condition, Event and note.
#[derive(Debug, Clone, PartialEq)]
pub enum Told {
    /// No node would do.
    Unschedulable {
        pod: Key,
        uid: Uid,
        refusals: Refusals,
        /// Where others make room for it.
        nominated: Option<Arc<str>>,
    },
    Bound {
        pod: Key,
        uid: Uid,
        node: Arc<str>,
    },
}

/// The best nodes for a Pod with their scores, the highest first.
#[derive(Debug, Clone, PartialEq)]
pub struct Compared {
    pub pod: Key,
    pub best: Vec<(Arc<str>, i64)>,
}

/// How a binding ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BindOutcome {
    Bound,
    /// Somebody else was at this node first, or at this Pod. The node's allocation key is at this revision now.
    Conflict {
        allocation: Option<Revision>,
    },
    /// Refused, or not known: the Pod is tried again after a pause.
    Failed,
}

/// What one step decided.
#[derive(Debug, Default, PartialEq)]
pub struct Step {
    pub binds: Vec<BindRequest>,
    /// They come before the bindings of their Pods.
    pub changes: Vec<ChangeRequest>,
    pub preemptions: Vec<PreemptRequest>,
    pub inquiries: Vec<Inquiry>,
    pub room_inquiries: Vec<RoomInquiry>,
    pub told: Vec<Told>,
    /// Of a refused Pod in `told`, the others of which the same is to be told. There are none up to 100 nodes.
    pub twins: BTreeMap<Key, Vec<(Key, Uid)>>,
    /// Of Pods that were given a node, how the best ones compared.
    pub compared: Vec<Compared>,
    /// Step again at this time even if nothing changes.
    pub next: Option<Duration>,
}

/// Bindings of one node.
#[derive(Debug, Default)]
struct Lane {
    /// The Pod, and the allocation revision that was guarded on.
    under_way: Option<(Key, Option<Revision>)>,
    /// The outcome is known, the view does not show the allocation's change yet.
    awaits_change_of: Option<Option<Revision>>,
    waiting: VecDeque<Key>,
}

pub struct Scheduler {
    profiles: Vec<Profile>,
    columns: Columns,
    queue: Queue,
    evaluations: Evaluations,
    lanes: BTreeMap<Arc<str>, Lane>,
    /// Nodes where something happened that the next binding may have waited for.
    stirred: BTreeSet<Arc<str>>,
    /// Pods that wait on their nodes for volumes.
    held: BTreeMap<Key, volumes::Held>,
    inquiries: Inquiries,
    seed: u64,
}

impl Scheduler {
    pub fn new(profiles: Vec<Profile>, seed: u64) -> Self {
        Self::configured(Configuration { profiles, ..Configuration::default() }, seed)
    }

    pub fn configured(configuration: Configuration, seed: u64) -> Self {
        let Configuration { profiles, back_off, extenders, .. } = configuration;
        assert!(!profiles.is_empty(), "a scheduler has a profile");
        Self {
            profiles,
            columns: Columns::default(),
            queue: Queue::new(back_off),
            evaluations: Evaluations::default(),
            lanes: BTreeMap::new(),
            stirred: BTreeSet::new(),
            held: BTreeMap::new(),
            inquiries: Inquiries::new(extenders),
            seed,
        }
    }

    pub fn columns(&self) -> &Columns {
        &self.columns
    }

    /// How many Pods are active, backing off, refused and in flight.
    pub fn queued(&self) -> [usize; 4] {
        self.queue.counts()
    }

    /// One line for `inspect`.
    pub fn summary(&self) -> String {
        let [active, backing_off, refused, in_flight] = self.queue.counts();
        format!(
            "{} nodes; pods: {active} active, {backing_off} backing off, {refused} refused, \
             {in_flight} in flight; verdicts: {} found, {} reused",
            self.columns.n_nodes(),
            self.evaluations.n_found,
            self.evaluations.n_reused
        )
    }

    /// Takes over changes of the view, in order.
    pub fn changed(&mut self, changes: &[Changed], view: &ClusterView) {
        for changed in changes {
            let was_assumed = self.columns.place_of(&changed.key).is_some();
            let was_nominated = self.columns.nominated.node_of(&changed.key).is_some();
            let mut hint = self.hint_of(changed);
            self.columns.apply(changed);
            if changed.key.resource() == ALLOCATION_RESOURCE
                && let Some((node, _)) = self.lanes.get_key_value(changed.key.name())
            {
                self.stirred.insert(node.clone());
            }
            if was_assumed && self.columns.place_of(&changed.key).is_none() {
                hint = Some(Hint::PodLeft); // also if it was never more than assumed there
            }
            if let Some(Object::Pod(pod)) = changed.object() {
                self.pod_changed(pod, changed.after.is_some(), view);
            }
            if let Some(hint) = hint {
                self.wake(hint);
            }
            if has_shrunk(changed) {
                self.wake(Hint::PodLeft);
            }
            if was_nominated && self.columns.nominated.node_of(&changed.key).is_none() {
                self.wake(Hint::PodLeft); // the room that was kept for it
            }
        }
    }

    fn profile_of(&self, name: &str) -> Option<&Profile> {
        self.profiles.iter().find(|it| it.scheduler_name == name)
    }

    fn pod_changed(&mut self, pod: &Pod, exists: bool, view: &ClusterView) {
        let wants_node = exists && pod.node.is_none() && pod.is_active() && !pod.spec.has_gates;
        let key = &pod.meta.key;
        if wants_node && self.queue.get(key).is_none() && self.columns.place_of(key).is_some() {
            return; // Its binding was answered before the view came to this older change.
        }
        let profile = self.profile_of(&pod.spec.scheduler_name).filter(|_| wants_node);
        if let Some(profile) = profile {
            let seeker = profile.seeker(pod, view);
            self.queue.put(seeker);
        } else if self.queue.remove(&pod.meta.key).is_some() && pod.node.is_none() {
            self.give_room_back(&pod.meta.key); // assumed somewhere, and gone before it was bound
        }
    }

    fn hint_of(&self, changed: &Changed) -> Option<Hint> {
        if Storage::concerns(changed) {
            return Storage::may_help(changed).then_some(Hint::StorageChanged);
        }
        let node_of = |it: &Option<Object>| {
            let pod = it.as_ref().and_then(Object::as_pod).filter(|it| !it.is_terminal());
            pod.and_then(|it| Some((it.node.clone()?, it.meta.labels.clone())))
        };
        match (&changed.before, &changed.after) {
            (None, Some(Object::Node(_))) => Some(Hint::NodeAdded),
            (Some(Object::Node(a)), Some(Object::Node(b))) => {
                let is_same = a.meta.labels == b.meta.labels
                    && a.keeps_folders() == b.keeps_folders()
                    && a.features == b.features
                    && a.taints == b.taints
                    && a.allocatable == b.allocatable
                    && a.is_unschedulable == b.is_unschedulable;
                (!is_same).then_some(Hint::NodeChanged)
            }
            // Affinities select Pods by it too.
            (Some(Object::Namespace(a)), Some(Object::Namespace(b))) => {
                (a.meta.labels != b.meta.labels).then_some(Hint::PodPlaced)
            }
            (before, after) => match (node_of(before), node_of(after)) {
                (Some(_), None) => Some(Hint::PodLeft),
                (a, Some(b)) if a.as_ref() != Some(&b) => Some(Hint::PodPlaced),
                _ => None,
            },
        }
    }

    fn wake(&mut self, hint: Hint) {
        self.inquiries.n_hints += 1;
        let profiles = &self.profiles;
        self.queue.hint(hint, |plugin| {
            if plugin == EXTENDER {
                return extender::HINTS;
            }
            let mut filters = profiles.iter().flat_map(Profile::filters);
            filters.find(|it| it.0 == plugin).map_or(&[], |it| it.1.hints())
        });
    }

    /// Tries what is ready, and starts bindings whose turn it is.
    pub fn step(&mut self, view: &ClusterView, now: Duration) -> Step {
        let mut step = Step::default();
        for node in std::mem::take(&mut self.stirred) {
            self.pump(&node, &mut step);
        }
        self.follow_held(now, &mut step);
        self.follow_inquiries(view, now, &mut step);
        let first = self.profiles[0].clone();
        let mut firsts = Firsts::default();
        for seeker in self.queue.take(now, PODS_PER_STEP_MAX, |a, b| first.compare(a, b)) {
            let (may_have_twins, n_told) = (self.may_have_twins(&seeker), step.told.len());
            if may_have_twins && self.refuse_twin(&seeker, &firsts, &mut step) {
                continue;
            }
            self.try_pod(&seeker, view, now, &mut step);
            firsts.note(&seeker, step.told.get(n_told).filter(|_| may_have_twins));
        }
        let next = [self.queue.next_deadline(), self.held_until(), self.inquiries.due()];
        step.next = next.into_iter().flatten().min();
        step
    }

    fn try_pod(&mut self, seeker: &Seeker, view: &ClusterView, now: Duration, step: &mut Step) {
        let profile = self.profile_of(&seeker.spec.scheduler_name).cloned();
        let pod = view.pods().get(&seeker.key).filter(|it| it.meta.uid.as_str() == seeker.uid);
        let (Some(profile), Some(pod)) = (profile, pod) else {
            self.queue.remove(&seeker.key);
            return;
        };
        let judges = self.inquiries.judges_of(seeker);
        if !judges.is_empty() {
            return self.inquire(&profile, seeker, judges, view, step);
        }
        let choice =
            cycle::choose(&profile, seeker, &mut self.columns, &mut self.evaluations, self.seed);
        match choice {
            Choice::Node { node, best, .. } => {
                if let Some(refusals) = self.settle(&profile, seeker, pod, node, now, step) {
                    self.turn_away(seeker, refusals, None, step);
                } else if !best.is_empty() {
                    let best = self.named(&best);
                    step.compared.push(Compared { pod: seeker.key.clone(), best });
                }
            }
            Choice::Nowhere(refusals) => self.make_room(&profile, seeker, view, refusals, step),
        }
    }

    /// Gives the Pod this node, unless a plugin holds it back: then says why.
    fn settle(
        &mut self,
        profile: &Profile,
        seeker: &Seeker,
        pod: &Pod,
        node: usize,
        now: Duration,
        step: &mut Step,
    ) -> Option<Refusals> {
        let name = self.columns.name(node).clone();
        let held = held_by_plugins(profile, seeker, &name);
        if held.is_none() {
            self.columns.assume(pod, &name);
            self.begin_binding(seeker, &name, now, step);
        }
        held
    }

    /// The Pod waits for something that may help, or for the room that others make.
    fn turn_away(
        &mut self,
        seeker: &Seeker,
        refusals: Refusals,
        preemption: Option<PreemptRequest>,
        step: &mut Step,
    ) {
        match preemption {
            Some(request) => step.preemptions.push(request),
            None => {
                step.changes.extend(self.free_devices(seeker, &refusals));
                self.queue.refused(&seeker.key, refusals.plugins.clone());
            }
        }
        let nominated = self.columns.nominated.node_of(&seeker.key).cloned();
        let (pod, uid) = (seeker.key.clone(), Uid::from(seeker.uid.as_str()));
        step.told.push(Told::Unschedulable { pod, uid, refusals, nominated });
    }

    /// Starts the next binding of the node if none is under way.
    fn pump(&mut self, node: &Arc<str>, step: &mut Step) {
        let allocation = self.columns.allocation(node);
        let Some(lane) = self.lanes.get_mut(node) else { return };
        if let Some(assumed) = lane.awaits_change_of {
            if assumed == allocation {
                return;
            }
            lane.awaits_change_of = None;
        }
        if lane.under_way.is_some() {
            return;
        }
        while let Some(key) = self.lanes.get_mut(node).and_then(|it| it.waiting.pop_front()) {
            let Some(seeker) = self.queue.get(&key).cloned() else { continue };
            if !self.still_fits(&seeker, node) {
                self.give_room_back(&key);
                self.queue.put_back(&key);
                continue;
            }
            let profile = self.profile_of(&seeker.spec.scheduler_name);
            let body = profile.and_then(|it| it.binders().find_map(|it| it.bind(&seeker, node)));
            let Some(body) = body else {
                self.give_room_back(&key);
                self.queue.put_back(&key);
                continue;
            };
            let lane = self.lanes.entry(node.clone()).or_default();
            lane.under_way = Some((key.clone(), allocation));
            let uid = Uid::from(seeker.uid.as_str());
            let (node, binder) = (node.clone(), self.inquiries.binder_of(&seeker));
            step.binds.push(BindRequest { pod: key, uid, node, body, allocation, binder });
            return;
        }
        self.lanes.remove(node);
    }

    /// Whether the Pod, which is assumed on the node, would be put there again as things stand.
    fn still_fits(&mut self, seeker: &Seeker, node: &str) -> bool {
        let Some(at) = self.columns.number(node) else { return false };
        let Some(placed) = self.columns.pods[at].get(&seeker.key).cloned() else { return false };
        self.columns.forget(&seeker.key);
        if self.columns.n_nodes() > cycle::NODES_MIN {
            self.columns.look(seeker.topology_labels()); // Else spreading would count on each node.
        }
        let profile = self.profile_of(&seeker.spec.scheduler_name);
        let fits = profile
            .is_some_and(|it| cycle::verdict_on(it, seeker, &self.columns, at) == Verdict::Fits);
        self.columns.put_again(placed, node);
        fits
    }

    /// The Pod does not go where it was assumed: others may.
    fn give_room_back(&mut self, pod: &Key) {
        if self.columns.place_of(pod).is_some() {
            self.columns.forget(pod);
            self.wake(Hint::PodLeft);
        }
    }

    /// How a binding ended. The next step starts what waits behind it.
    pub fn bind_ended(&mut self, request: &BindRequest, outcome: BindOutcome) -> Option<Told> {
        let lane = self.lanes.get_mut(&request.node)?;
        let (key, allocation) = lane.under_way.take()?;
        self.stirred.insert(request.node.clone());
        assert_eq!(key, request.pod, "one binding per node is under way");
        // It may be gone by now, and another of the same name wait for a node.
        let waits = self.queue.get(&key).is_some_and(|it| it.uid == request.uid.as_str());
        match outcome {
            BindOutcome::Bound => {
                lane.awaits_change_of = Some(allocation);
                if waits {
                    self.queue.remove(&key);
                }
                let (uid, node) = (request.uid.clone(), request.node.clone());
                return Some(Told::Bound { pod: key, uid, node });
            }
            BindOutcome::Conflict { allocation: now } if now != allocation => {
                // Its turn comes again, on this node alone, when the view shows what happened there.
                lane.awaits_change_of = Some(allocation);
                if waits {
                    lane.waiting.push_front(key);
                }
            }
            // Nothing happened at the node, so its lane must wait for nothing there: the Pod itself was taken, such as by a
            // binding that was under way when a lapsed leader came back in its reign. Unless the view shows that already (then
            // the Pod has left the queue), it is looked at again after a pause.
            BindOutcome::Conflict { .. } | BindOutcome::Failed => {
                if waits {
                    self.give_room_back(&key);
                    self.queue.put_back(&key);
                }
            }
        }
        None
    }
}

/// Whether a Pod takes less of its node than it did.
fn has_shrunk(changed: &Changed) -> bool {
    let (Some(Object::Pod(a)), Some(Object::Pod(b))) = (&changed.before, &changed.after) else {
        return false;
    };
    a.node.is_some() && a.spec.requests.iter().any(|(name, it)| b.spec.requests.get(name) < it)
}

/// Reserve and permit: a refusal gives back what was reserved.
fn held_by_plugins(profile: &Profile, seeker: &Seeker, node: &Arc<str>) -> Option<Refusals> {
    let mut refused: Option<(&'static str, Vec<String>)> = None;
    for (name, plugin) in profile.reserves() {
        if let Verdict::Refused(reasons) = plugin.reserve(seeker, node) {
            refused = Some((name, reasons));
            break;
        }
    }
    for (name, plugin) in profile.permits() {
        if refused.is_some() {
            break;
        }
        if let Verdict::Refused(reasons) = plugin.permit(seeker, node) {
            refused = Some((name, reasons));
        }
    }
    let (name, reasons) = refused?;
    profile.reserves().for_each(|(_, it)| it.unreserve(seeker, node));
    let refusal = Refusal { node: node.clone(), plugin: name, reasons };
    Some(Refusals { by_node: vec![refusal], plugins: [name].into(), ..Refusals::default() })
}

impl Profile {
    /// The Pod as this profile looks at it.
    fn seeker(&self, pod: &Pod, view: &ClusterView) -> Seeker {
        let mut seeker = Seeker::new(pod, kin_of(pod, view));
        self.complete(&mut seeker);
        seeker
    }
}

/// The selectors of the Services that select the Pod and of what keeps a number of its like.
fn kin_of(pod: &Pod, view: &ClusterView) -> Vec<Selector> {
    let services = view.services().selecting(&pod.meta).into_iter();
    let services = services.filter_map(|it| it.selector.clone());
    let owner = pod.meta.controller().and_then(|it| view.by_uid(&it.uid));
    let of_owner = match owner.and_then(|it| view.object(&it.key)) {
        Some(Object::ReplicaSet(it)) => Some(it.selector.clone()),
        Some(Object::ReplicationController(it)) => Some(it.selector.clone()),
        Some(Object::StatefulSet(it)) => Some(it.selector.clone()),
        _ => None,
    };
    services.chain(of_owner).collect()
}

#[cfg(test)]
mod tests;
