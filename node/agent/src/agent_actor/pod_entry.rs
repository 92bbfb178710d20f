//! What the agent holds for each pod that has an actor.

use std::sync::Arc;

use bytes::Bytes;
use kactor_pod::spec::{self, Metadata, Pod, UnsupportedFieldError};
use kactor_runtime::prelude::*;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::AgentActor;
use crate::pod_actor::{PodActor, UpdatePod};
use crate::status_json::StatusJson;

pub(super) struct PodEntry {
    pub actor: ActorRef<PodActor>,
    pub pod: Arc<Pod>,
    /// The text from which `pod.spec` was parsed.
    pub spec_json: Bytes,
    /// Whether the API server has a terminal phase for the pod.
    pub is_terminal: bool,
    pub latest: LatestUpdate,
}

impl PodEntry {
    /// The pod's namespace and name.
    pub fn key(&self) -> (String, String) {
        (self.pod.metadata.namespace.clone(), self.pod.metadata.name.clone())
    }

    /// `NAMESPACE/NAME`
    pub fn full_name(&self) -> String {
        format!("{}/{}", self.pod.metadata.namespace, self.pod.metadata.name)
    }
}

/// The last update that was sent to a pod actor. An actor that is restarted after a failure starts from this update.
#[derive(Clone)]
pub(super) struct LatestUpdate(Arc<Mutex<UpdatePod>>);

impl LatestUpdate {
    pub fn new(update: UpdatePod) -> Self {
        Self(Arc::new(Mutex::new(update)))
    }

    pub fn get(&self) -> UpdatePod {
        self.0.lock().clone()
    }

    fn set(&self, update: UpdatePod) {
        *self.0.lock() = update;
    }
}

/// A version of a Pod object.
pub(super) struct PodVersion {
    pub pod: Arc<Pod>,
    /// A part of the object's text, not a copy.
    pub spec_json: Bytes,
    pub status: StatusJson,
}

impl AgentActor {
    /// Parses a Pod object. Most updates leave the spec unchanged, and then it is not parsed again.
    pub(super) fn parse_pod(&self, json: &Bytes) -> Result<PodVersion, UnsupportedFieldError> {
        #[derive(Default, Deserialize)]
        struct PodParts<'a> {
            metadata: Metadata,
            #[serde(borrow)]
            spec: Option<&'a RawValue>,
            #[serde(borrow)]
            status: Option<&'a RawValue>,
        }
        // `spec::parse` reports what is wrong with an invalid object.
        let PodParts { metadata, spec, status } = serde_json::from_slice(json).unwrap_or_default();
        let slice = |it: Option<&RawValue>| json.slice_ref(it.map_or("", RawValue::get).as_bytes());
        let spec_json = slice(spec);
        // While a resize is pending, the entry has the allocated resources instead of those in the text.
        let has_same_spec =
            |it: &&PodEntry| it.spec_json == spec_json && it.pod.pending_resize.is_none();
        let pod = match self.pods.get(&metadata.uid).filter(has_same_spec) {
            Some(it) if it.pod.metadata == metadata => it.pod.clone(),
            Some(it) => Arc::new(Pod {
                metadata,
                spec: it.pod.spec.clone(),
                pending_resize: None,
                extended_resource_claim: it.pod.extended_resource_claim.clone(),
            }),
            None => Arc::new(spec::parse(json)?),
        };
        Ok(PodVersion { pod, spec_json, status: StatusJson::from_json(slice(status)) })
    }

    /// Stores the update and sends it to the pod's actor, if it has one.
    pub(super) fn update_pod(&mut self, update: UpdatePod, ctx: &mut Context<Self>) {
        let Some(entry) = self.pods.get_mut(&update.pod.metadata.uid) else { return };
        (entry.pod, entry.is_terminal) = (update.pod.clone(), update.status.is_terminal());
        entry.latest.set(update.clone());
        entry.actor.clone().tell_from(self, ctx, update);
    }
}
