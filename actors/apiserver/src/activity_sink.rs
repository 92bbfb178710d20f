//! Forwards the API's activity records to the runtime's trace event log, where `kactor why` reads them.

use kactor_api::{ActivityRecord, ActivitySink, RequestOutcome};
use kactor_protocol::EnvelopeId;
use kactor_protocol::work::RolloutStep;
use kactor_runtime::{ActorSystem, StepFacts, work};

use crate::{DENIAL_ACTOR, describe_denial};

pub struct TraceEventSink {
    system: ActorSystem,
}

impl TraceEventSink {
    pub fn new(system: ActorSystem) -> Self {
        Self { system }
    }

    /// The API calls the sink while it handles the request, so the request's wait is still known.
    fn step_of<'a>(&self, activity: &'a ActivityRecord) -> Option<StepFacts<'a>> {
        let RequestOutcome::Written { .. } = activity.outcome else { return None };
        let (step, subject) = match (activity.verb, activity.resource.subresource.as_deref()) {
            ("create", Some("binding")) => (RolloutStep::Scheduled, ""),
            ("create", None) => (RolloutStep::Created, activity.user.as_str()),
            ("update" | "patch", None | Some("scale")) => {
                (RolloutStep::Updated, activity.user.as_str())
            }
            _ => return None,
        };
        let took = self.system.env().wall().since(activity.timestamp);
        Some(StepFacts { step, subject, took, waited_for: work::slow_wait() })
    }
}

impl ActivitySink for TraceEventSink {
    fn record(&self, activity: ActivityRecord) {
        let resource = &activity.resource;
        let namespace = resource.namespace.as_deref().unwrap_or_default();
        let name = resource.name.as_deref().unwrap_or_default();
        let subresource =
            resource.subresource.as_deref().map(|it| format!("/{it}")).unwrap_or_default();
        let outcome = match &activity.outcome {
            RequestOutcome::Written { revision } => format!("stored at revision {revision}"),
            RequestOutcome::NoWrite => "succeeded".to_owned(),
            RequestOutcome::Rejected { code, message, .. } => {
                format!("rejected ({code}): {message}")
            }
        };
        // Omit the field manager if it equals the service account's name, as it usually does.
        let manager = match activity.user.rsplit(':').next() == Some(&activity.manager) {
            true => String::new(),
            false => format!(" ({})", activity.manager),
        };
        let text = format!(
            "{} {}{subresource} by {}{manager}: {outcome}",
            activity.verb, resource.resource, activity.user
        );
        let event = kactor_runtime::TraceEvent {
            at: activity.timestamp,
            actor: "api".to_owned(),
            key: format!("/{}/{}/{namespace}/{name}", resource.group, resource.resource),
            trace: activity.trace,
            cause: EnvelopeId::NONE,
            text,
        };
        // Events are found by their key, so a denial is also filed under the ServiceAccount. These events have their
        // own limit, so that the account's other failed requests do not evict them.
        if let Some((key, text)) = describe_denial(&activity) {
            let actor = DENIAL_ACTOR.to_owned();
            let denial = kactor_runtime::TraceEvent { actor, key: key.clone(), text, ..event };
            self.system.trace_events().write_rejection(&key, denial);
        }
        match activity.outcome {
            // Any client can trigger these, without permissions or an existing object.
            RequestOutcome::Rejected { code: 401 | 403..=405, .. } => {
                self.system.trace_events().write_rejection(&activity.user, event);
            }
            _ => self.system.trace_events().write_step(event, self.step_of(&activity)),
        }
    }
}
