//! What would happen: a question about a change, answered on a copy of the cluster that nobody else sees.
//!
//! The scheduler and the controllers are the very ones that run; only what they plan is written to the copy. The copy
//! begins as this host's view, so any control host can answer. Bounded in pods, turns and time.

mod ahead;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kactor_api::Api;
use kactor_controllers::node_figures::NodeFigures;
use kactor_controllers::queue_figures::QueueFigures;
use kactor_protocol::store::Key;
use kactor_scheduler::figures::Figures;
use kactor_scheduler::{Configuration, Profile};
use kactor_view::feed::SharedView;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::ahead::Ahead;

/// The operator waits, and so do others on this lane between two turns.
const TIME_MAX: Duration = Duration::from_secs(5);
const TURNS_MAX: usize = 200;
const PAUSE: Duration = Duration::from_millis(1);

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Question {
    /// Why the Pod of this key has no node.
    Pending { pod: String },
    /// These objects are made, as a dry run answered them.
    Create { objects: Vec<Value> },
    /// The node is cordoned, and its Pods are evicted.
    Drain { node: String },
    /// The Deployment of this key gets another image: `IMAGE`, or `CONTAINER=IMAGE` where there are several.
    Rollout { deployment: String, image: String },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// What is done, in order.
    pub steps: Vec<String>,
    /// Pods that are made, and where they go.
    pub pods: Vec<Fate>,
    /// Pods that a drain does not get off their node.
    pub held: Vec<Fate>,
    /// Why it was not followed to its end.
    pub cut: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fate {
    /// `NAMESPACE/NAME`
    pub pod: String,
    pub node: Option<String>,
    /// Why it has no node, or stays where it is.
    pub why: Option<String>,
}

/// A host's way to look ahead. A clone sees the same.
#[derive(Clone, Default)]
pub struct Outlook {
    seen: Arc<OnceLock<(SharedView, Vec<Profile>)>>,
    /// Counts once the control plane has started.
    pub(crate) figures: NodeFigures,
    pub(crate) of_queues: Arc<OnceLock<QueueFigures>>,
    pub(crate) of_scheduler: Arc<OnceLock<Figures>>,
}

impl Outlook {
    /// Extenders are not asked: what they hear may be meant.
    pub(crate) fn see(&self, view: &SharedView, scheduler: &Configuration) {
        let _ = self.seen.set((view.clone(), scheduler.profiles.clone())); // It is started once.
    }

    /// The host's view, once the control plane has started.
    pub fn view(&self) -> Option<SharedView> {
        self.seen.get().map(|it| it.0.clone())
    }

    /// What monitors read of the nodes, the controllers and the scheduler, in Prometheus' text form.
    pub fn metrics(&self) -> String {
        let Some(view) = self.view().map(|it| it.snapshot()) else { return String::new() };
        let mut text = self.figures.render(&view);
        text.extend(self.of_queues.get().map(QueueFigures::render));
        text.extend(self.of_scheduler.get().map(|it| it.render(&view)));
        text
    }

    /// Changes nothing. The error's text is for the operator.
    pub async fn answer(&self, api: &Api, question: Question) -> Result<Answer, String> {
        let seen = self.seen.get().ok_or("this host is still starting; try again in a moment")?;
        let (view, profiles) = seen;
        let (env, store) = (api.env().clone(), api.store().clone());
        let read = move |key: &Key| -> Option<Value> {
            let stored = store.get(key)?;
            serde_json::from_slice(&stored.value.body).ok()
        };
        let copy = (*view.snapshot()).clone();
        let mut ahead = Ahead::new(copy, Box::new(read), env.wall(), profiles.clone());
        let until = env.monotonic() + TIME_MAX;
        ahead.begin(question)?;
        for _ in 0..TURNS_MAX {
            if !ahead.turn() {
                return Ok(ahead.answer(None));
            }
            if env.monotonic() >= until {
                let why = format!("it was followed for {} s", TIME_MAX.as_secs());
                return Ok(ahead.answer(Some(why)));
            }
            env.sleep(PAUSE).await;
        }
        Ok(ahead.answer(Some(format!("it was followed for {TURNS_MAX} turns"))))
    }
}
