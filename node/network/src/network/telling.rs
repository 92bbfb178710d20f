//! What the node says in the API of encryption between hosts: its key, and what keeps its pods from those of other nodes.
//!
//! The key is compared with the Node as it is fed back, so one that somebody removed is written again, and a host that no longer
//! encrypts takes its own back. A cluster without encryption causes no request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kactor_agent::ports::Voice;
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};
use kactor_quic::pipes::PublicKey;
use serde_json::{Value, json};
use tokio::sync::Notify;

use super::{Network, RETRY_MAX, RETRY_MIN};
use crate::encryption::KEY_ANNOTATION;
use crate::ways::encrypted::mismatches;

/// What passes sooner is not told: a node that joins has its key a moment after its object.
const TELL_AFTER: Duration = Duration::from_secs(3);
/// Events are kept for an hour.
const TELL_AGAIN_AFTER: Duration = Duration::from_secs(30 * 60);
const PROBLEMS_MAX: usize = 16;

/// What a problem is of.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Ways,
    Carrier,
    Key,
    Peer(PublicKey),
}

#[derive(Default)]
pub(super) struct Telling {
    problems: Mutex<BTreeMap<Subject, String>>,
    pub(super) wake: Notify,
}

impl Telling {
    fn problems(&self) -> MutexGuard<'_, BTreeMap<Subject, String>> {
        self.problems.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn note(&self, of: Subject, problem: Option<String>) {
        let before = match problem.clone() {
            Some(text) => self.problems().insert(of, text),
            None => self.problems().remove(&of),
        };
        if before != problem {
            self.wake.notify_one();
        }
    }
}

/// When each problem is to be told next.
#[derive(Default)]
struct Due(BTreeMap<String, Duration>);

impl Due {
    /// Those of the present problems that are told now.
    fn take(&mut self, problems: &BTreeSet<String>, now: Duration) -> Vec<String> {
        self.0.retain(|it, _| problems.contains(it));
        let mut out = Vec::new();
        for problem in problems {
            let due = self.0.entry(problem.clone()).or_insert(now + TELL_AFTER);
            if *due <= now {
                *due = now + TELL_AGAIN_AFTER;
                out.push(problem.clone());
            }
        }
        out
    }
}

impl Network {
    pub(super) async fn keep_telling(self: Arc<Self>, voice: Voice) {
        let node = self.config.node_name.as_str();
        let key = self.encryption.as_ref().map(|it| it.key.public());
        let (mut due, mut retry) = (Due::default(), RETRY_MIN);
        loop {
            let refused = self.show_key(&voice, key).await.err();
            let again = refused.is_some().then(|| self.env.monotonic() + retry);
            retry = if again.is_some() { (retry * 2).min(RETRY_MAX) } else { RETRY_MIN };
            let text = |why| format!("{KEY_ANNOTATION} of node {node} cannot be written: {why}");
            self.telling.note(Subject::Key, refused.map(text));
            let mut problems = BTreeSet::from_iter(mismatches(&self.view(), node, key));
            problems.extend(self.telling.problems().values().take(PROBLEMS_MAX).cloned());
            for text in due.take(&problems, self.env.monotonic()) {
                tracing::warn!(text, "not all pods of other nodes are reached from this host");
                (voice.warn)("PodsNotReached", &text);
            }
            if let Some(again) = again {
                self.env.clock.sleep_until(again).await;
                continue;
            }
            let next = due.0.values().min().copied();
            tokio::select! { biased;
                () = self.telling.wake.notified() => {}
                () = self.env.clock.sleep_until(next.unwrap_or_default()), if next.is_some() => {}
            }
        }
    }

    async fn show_key(&self, voice: &Voice, key: Option<PublicKey>) -> Result<(), String> {
        let (node, key) = (&self.config.node_name, key.map(|it| it.to_string()));
        if !self.view().node_networks().any(|(name, it)| name == node && it.key != key) {
            return Ok(());
        }
        let target = ApiTarget {
            group: String::new(),
            version: "v1".to_owned(),
            resource: "nodes".to_owned(),
            subresource: None,
            namespace: None,
            name: Some(node.clone()),
        };
        let body = json!({"metadata": {"annotations": {KEY_ANNOTATION: key}}}).to_string().into();
        let call = CallApi { verb: ApiVerb::MergePatch, target, options: vec![], body };
        let reply = voice.control.call(call).await.map_err(|it| it.to_string())?;
        if reply.code < 300 {
            return Ok(());
        }
        let status: Value = serde_json::from_slice(&reply.body).unwrap_or_default();
        Err(format!("{} {}", reply.code, status["message"].as_str().unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_told_when_it_lasts_and_again_before_its_event_is_gone() {
        let mut due = Due::default();
        for (second, problems, told) in [
            (0, "ab", ""),
            (2, "a", ""),
            (3, "ab", "a"),
            (5, "ab", ""),
            (6, "ab", "b"),
            (1803, "ab", "a"),
        ] {
            let problems = problems.chars().map(String::from).collect();
            assert_eq!(due.take(&problems, Duration::from_secs(second)).concat(), told, "{second}");
        }
    }
}
