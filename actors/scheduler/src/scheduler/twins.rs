//! Pods that no filter can tell apart: where one fits nowhere, the others of that step are refused without a look at any node.

use std::collections::BTreeSet;

use kactor_protocol::Uid;

use super::{Scheduler, Step, Told};
use crate::cycle::NODES_MIN;
use crate::framework::Seeker;
use crate::profile::Profile;

/// Kinds of refused Pods that a step keeps in mind: each Pod is compared with all of them.
const FIRSTS_MAX: usize = 8;

/// Pods that fitted nowhere, with the plugins that said so. It holds until a Pod gets a node or a promise of one.
#[derive(Default)]
pub(super) struct Firsts(Vec<(Seeker, BTreeSet<&'static str>)>);

fn are_twins(a: &Seeker, b: &Seeker) -> bool {
    a.key.namespace() == b.key.namespace()
        && a.spec == b.spec
        && a.labels == b.labels
        && a.kin == b.kin
}

impl Scheduler {
    /// Whether nothing counts for this Pod alone: claims and promised room go by its name or uid, and so may extenders and
    /// those who reserve or permit.
    pub(super) fn may_have_twins(&self, seeker: &Seeker) -> bool {
        let is_unheld =
            |it: &Profile| it.reserves().next().is_none() && it.permits().next().is_none();
        self.columns.n_nodes() > NODES_MIN
            && self.profile_of(&seeker.spec.scheduler_name).is_some_and(is_unheld)
            && self.inquiries.judges_of(seeker).is_empty()
            && seeker.spec.claims.is_empty()
            && seeker.spec.device_claims.is_empty()
            && self.columns.nominated.node_of(&seeker.key).is_none()
    }

    /// Says whether it was one.
    pub(super) fn refuse_twin(&mut self, seeker: &Seeker, of: &Firsts, step: &mut Step) -> bool {
        let Some((first, plugins)) = of.0.iter().find(|it| are_twins(&it.0, seeker)) else {
            return false;
        };
        self.queue.refused(&seeker.key, plugins.clone());
        self.evaluations.n_reused += self.columns.n_nodes() as u64;
        let twin = (seeker.key.clone(), Uid::from(seeker.uid.as_str()));
        step.twins.entry(first.key.clone()).or_default().push(twin);
        true
    }
}

impl Firsts {
    /// Takes note of what was told of a Pod that may have twins; anything but a plain refusal may have changed a node.
    pub(super) fn note(&mut self, seeker: &Seeker, told: Option<&Told>) {
        match told {
            Some(Told::Unschedulable { refusals, nominated: None, .. }) => {
                if self.0.len() < FIRSTS_MAX {
                    self.0.push((seeker.clone(), refusals.plugins.clone()));
                }
            }
            _ => self.0.clear(),
        }
    }
}
