//! Room for a Pod that fits nowhere: which Pods have to go, and what is remembered until they are gone.

use std::sync::Arc;

use kactor_protocol::Uid;
use kactor_protocol::store::Key;
use kactor_view::ClusterView;

use super::{Scheduler, Step};
use crate::framework::{Hint, Seeker};
use crate::profile::Profile;
use crate::refusal::Refusals;
use crate::trial::{Attempt, Preemption};

/// What is asked of the API so that a Pod gets room. It is not tried again before the answer.
#[derive(Debug, Clone, PartialEq)]
pub struct PreemptRequest {
    pub pod: Key,
    pub uid: Uid,
    /// The scheduler's name, as the Pod says it.
    pub scheduler: String,
    pub node: Arc<str>,
    /// These are deleted. Each is told so as of the generation that was looked at.
    pub victims: Vec<(Key, Uid, i64)>,
    /// Pods of lower priority that were promised room there: the promise is taken back.
    pub displaced: Vec<(Key, Uid)>,
}

impl PreemptRequest {
    /// Nobody has to go for a Pod that went, or got a node, before its turn came.
    pub(crate) fn is_wanted(&self, view: &ClusterView) -> bool {
        let pod = view.pods().get(&self.pod).filter(|it| it.meta.uid == self.uid);
        pod.is_some_and(|it| it.node.is_none() && it.is_active())
    }
}

impl Scheduler {
    /// No node would do: looks for one where others make room.
    pub(super) fn make_room(
        &mut self,
        profile: &Profile,
        seeker: &Seeker,
        view: &ClusterView,
        refusals: Refusals,
        step: &mut Step,
    ) {
        let plugin = profile.post_filters().next().filter(|_| !refusals.by_node.is_empty());
        let Some(plugin) = plugin else { return self.turn_away(seeker, refusals, None, step) };
        let judges = self.inquiries.judges_of_victims(seeker);
        if !judges.is_empty() && self.inquiries.defers(seeker) {
            return;
        }
        let nodes = &mut self.columns;
        let mut attempt = Attempt { profile, pod: seeker, nodes, view, refusals: &refusals };
        let found = if judges.is_empty() {
            plugin.preempt(&mut attempt)
        } else {
            match plugin.rooms(&mut attempt) {
                Ok(rooms) => {
                    return self.inquire_rooms(seeker, judges, rooms, refusals, view, step);
                }
                Err(nothing) => nothing,
            }
        };
        self.preempt(seeker, found, view, refusals, step);
    }

    /// Asks for the room that was found, or says in the refusals why there is none.
    pub(super) fn preempt(
        &mut self,
        seeker: &Seeker,
        found: Preemption,
        view: &ClusterView,
        mut refusals: Refusals,
        step: &mut Step,
    ) {
        let before = self.columns.nominated.node_of(&seeker.key).cloned();
        let request = match found {
            Preemption::Room { node, victims } => {
                let node = self.columns.name(node).clone();
                self.promise(seeker, &node, &victims, view)
            }
            Preemption::NotEligible(why) => {
                refusals.preemption = Some(why);
                None
            }
            Preemption::Nowhere(why) => {
                refusals.preemption = Some(why);
                self.columns.nominated.remove(&seeker.key);
                None
            }
        };
        if before.is_some() && before.as_ref() != self.columns.nominated.node_of(&seeker.key) {
            self.wake(Hint::PodLeft); // the room that was kept for it until now
        }
        self.turn_away(seeker, refusals, request, step);
    }

    fn promise(
        &mut self,
        seeker: &Seeker,
        node: &Arc<str>,
        victims: &[Key],
        view: &ClusterView,
    ) -> Option<PreemptRequest> {
        let pod = view.pods().get(&seeker.key)?;
        let uid_of = |key: &Key| Some((key.clone(), view.pods().get(key)?.meta.uid.clone()));
        let lower = self.columns.nominated.on(node);
        let lower = lower.filter(|it| it.spec.priority < seeker.spec.priority);
        let displaced: Vec<(Key, Uid)> = lower.filter_map(|it| uid_of(&it.key)).collect();
        displaced.iter().for_each(|it| self.columns.nominated.remove(&it.0));
        self.columns.nominated.put(pod, node);
        let leaves = |key: &&Key| view.pods().get(key).is_some_and(|it| it.meta.is_terminating());
        let as_seen = |key: &Key| {
            let meta = &view.pods().get(key)?.meta;
            Some((key.clone(), meta.uid.clone(), meta.generation))
        };
        let victims: Vec<(Key, Uid, i64)> =
            victims.iter().filter(|it| !leaves(it)).filter_map(as_seen).collect();
        if victims.is_empty() && displaced.is_empty() {
            return None; // all are leaving already
        }
        Some(PreemptRequest {
            pod: seeker.key.clone(),
            uid: pod.meta.uid.clone(),
            scheduler: seeker.spec.scheduler_name.clone(),
            node: node.clone(),
            victims,
            displaced,
        })
    }

    /// The API has answered, whatever it said: the Pod is tried after its back-off, and waits if victims are still leaving.
    pub fn preemption_ended(&mut self, request: &PreemptRequest) {
        // Another of the same name may have come meanwhile, and have its own answer to wait for.
        if self.queue.get(&request.pod).is_some_and(|it| it.uid == request.uid.as_str()) {
            self.queue.put_back(&request.pod);
        }
        request.displaced.iter().for_each(|it| self.queue.wake(&it.0));
    }
}
