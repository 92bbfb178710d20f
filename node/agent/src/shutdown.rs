//! A machine that shuts down: its node takes no pod any more, and ends ordinary pods, then critical ones, each in their time.
//!
//! Upstream: kubelet nodeshutdown manager, KEP-2000. Whoever learns of the shutdown calls `end_pods` and keeps kactor running
//! until that comes back. It says the same to the actors again and again, so one that begins anew meanwhile misses nothing,
//! and it asks them, not the API: pods end in their order also when no control plane answers. Pods that have no actor yet
//! are ended in the same stages by `strangers`.

use std::time::Duration;

use futures::future::{join_all, pending};
use kactor_drivers::error::chain;
use kactor_runtime::{ActorSystem, watch};

use crate::agent_actor::AgentActor;
use crate::agent_actor::going_down::{GoDown, GoingDown};
use crate::machine::Doom;
use crate::pod_actor::wind_up::{EndWithin, Stand};

pub(crate) mod strangers;

/// `status.reason` of a pod that a shutdown ended, and of one that it kept out.
pub const TERMINATED: &str = "Terminated";
pub const NOT_ADMITTED: &str = "NodeShutdown";
/// The message of the node's condition `Ready`.
pub const NOT_READY: &str = "node is shutting down";

/// After the pods' time: for the kill of those that took all of it, and for the API to hear of everything.
const LAST_WORDS: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// An actor that takes longer is asked again with the next look.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// No machine waits so long; it keeps sums of times small.
const PERIOD_MAX: Duration = Duration::from_secs(24 * 3600);

/// What pods get to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Periods {
    pub ordinary: Duration,
    pub critical: Duration,
}

impl Periods {
    /// Of the two flags; `None` if a shutdown is to end no pods. A refusal names the flag.
    pub fn parse(all: &str, critical: &str) -> Result<Option<Self>, String> {
        let read = |flag: &str, text: &str| match kactor_quantity::duration::read(text) {
            Some(it) if it.is_zero() || (Duration::from_secs(1)..=PERIOD_MAX).contains(&it) => {
                Ok(it)
            }
            Some(_) => Err(format!("--{flag} {text} must be 0, or from 1s to 24h")),
            None => Err(format!("--{flag}: {text:?} is no time such as 90s or 1m30s")),
        };
        let whole = read("shutdown-grace-period", all)?;
        let part = read("shutdown-grace-period-critical-pods", critical)?;
        let ordinary = whole.checked_sub(part).ok_or_else(|| {
            format!(
                "--shutdown-grace-period-critical-pods {critical} must not be greater than --shutdown-grace-period, which is {all}: \
                 it is the last part of that"
            )
        })?;
        Ok((!whole.is_zero()).then_some(Self { ordinary, critical: part }))
    }

    /// The longest that `end_pods` takes.
    pub fn longest(self) -> Duration {
        self.ordinary + self.critical + LAST_WORDS + ANSWER_MAX * 2 * 3
    }
}

pub(crate) fn terminated() -> Doom {
    let message = "Pod was terminated in response to imminent node shutdown.";
    Doom { reason: TERMINATED.to_owned(), message: message.to_owned() }
}

pub(crate) fn not_admitted() -> Doom {
    let message = "Pod was rejected: Pod was rejected as the node is shutting down.";
    Doom { reason: NOT_ADMITTED.to_owned(), message: message.to_owned() }
}

/// What was not done when the time was over.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Left {
    /// Pods of which something is still there, as `NAMESPACE/NAME`.
    pub pods: Vec<String>,
    /// The API has not heard all that happened.
    pub is_untold: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Ordinary,
    Critical,
    LastWords,
}

impl Stage {
    /// What a pod has from now on, when the stage has `left`; `None` while it is not its turn.
    fn time_of(self, is_critical: bool, left: Duration) -> Option<Duration> {
        match (self, is_critical) {
            (Self::Ordinary, true) => None,
            (Self::Ordinary, false) | (Self::Critical, true) => Some(left),
            (Self::Critical, false) | (Self::LastWords, _) => Some(Duration::ZERO),
        }
    }

    /// An ordinary pod that is stuck has had its time.
    fn waits_for(self, is_critical: bool) -> bool {
        self == Self::LastWords || is_critical == (self == Self::Critical)
    }
}

/// Ends the pods of the node whose agent has this name. A stage whose pods are gone early gives way at once.
pub async fn end_pods(system: &ActorSystem, agent: &str, periods: Periods) -> Left {
    let mut left = Left::default();
    for (stage, period) in [
        (Stage::Ordinary, periods.ordinary),
        (Stage::Critical, periods.critical),
        (Stage::LastWords, LAST_WORDS),
    ] {
        let end = system.env().monotonic() + period;
        let going = Going { system, agent, stage, end, strangers: watch::Sender::new(None) };
        let strangers = async {
            going.end_strangers().await;
            pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = strangers => {}
            () = going.end_known(&mut left) => {}
        }
    }
    left
}

/// A stage under way.
struct Going<'a> {
    system: &'a ActorSystem,
    agent: &'a str,
    stage: Stage,
    /// On the monotonic clock.
    end: Duration,
    /// Pods without an actor that it waits for; `None` until those are known.
    strangers: watch::Sender<Option<Vec<String>>>,
}

impl Going<'_> {
    fn time(&self) -> Duration {
        self.end.saturating_sub(self.system.env().monotonic())
    }

    /// `None`: the agent is silent.
    async fn ask(&self) -> Option<GoingDown> {
        let agent = self.system.find::<AgentActor>(self.agent)?;
        agent.ask(GoDown, self.system.deadline(ANSWER_MAX)).await.ok()
    }

    /// Comes back when the stage is over. It goes on while strangers end, whose actors may come meanwhile.
    async fn end_known(&self, left: &mut Left) {
        loop {
            let strangers = self.strangers.borrow().clone();
            let found = self.look().await;
            let knows_all = found.is_some() && strangers.is_some();
            match found {
                Some(mut found) => {
                    found.pods.extend(strangers.into_iter().flatten());
                    *left = found;
                }
                None => left.is_untold = true,
            }
            let has_more_to_say = self.stage == Stage::LastWords && left.is_untold;
            let time = self.time();
            if time.is_zero() || (knows_all && left.pods.is_empty() && !has_more_to_say) {
                return;
            }
            self.system.env().sleep(time.min(LOOK_EVERY)).await;
        }
    }

    /// Tells the agent and the pods whose turn has come, and says what the stage still waits for of them.
    async fn look(&self) -> Option<Left> {
        let time = self.time();
        let node = self.ask().await?;
        let asked = node.pods.iter().filter_map(|pod| {
            let letter = EndWithin(self.stage.time_of(pod.is_critical, time)?);
            let answer = pod.actor.ask(letter, self.system.deadline(ANSWER_MAX));
            Some(async move { (pod, answer.await.unwrap_or(Stand::Ending)) })
        });
        let mut left = Left { pods: Vec::new(), is_untold: !node.is_told };
        for (pod, stand) in join_all(asked).await {
            if stand == Stand::Ending && self.stage.waits_for(pod.is_critical) {
                left.pods.push(pod.name.clone());
            }
            left.is_untold |= stand != Stand::Told;
        }
        Some(left)
    }

    /// What the stage's end breaks off, the next one finds again and kills.
    async fn end_strangers(&self) {
        let node = loop {
            match self.ask().await {
                Some(it) => break it,
                None => self.system.env().sleep(LOOK_EVERY).await,
            }
        };
        let Some(host) = &node.unsure_of else {
            self.strangers.send_replace(Some(Vec::new()));
            return;
        };
        let sandboxes = host.driver.list().await.unwrap_or_else(|error| {
            tracing::warn!(
                error = chain(&error),
                "pods that the API has not named yet are not ended"
            );
            Vec::new()
        });
        let all =
            strangers::among(&sandboxes, &node.pods.iter().map(|it| it.uid.as_str()).collect());
        let awaited = all.iter().filter(|it| self.stage.waits_for(it.is_critical));
        self.strangers.send_replace(Some(awaited.map(|it| it.name.clone()).collect()));
        let ends = all.iter().filter_map(|it| {
            let time = self.stage.time_of(it.is_critical, self.time())?;
            Some(async move {
                if it.end(host, time).await {
                    self.strangers.send_modify(|left| {
                        left.iter_mut().for_each(|left| left.retain(|name| *name != it.name));
                    });
                }
            })
        });
        join_all(ends).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_critical_pods_is_the_last_part_of_all() {
        for (all, critical, expected) in [
            ("0", "0s", Ok(None)),
            ("30s", "10s", Ok(Some((20, 10)))),
            ("1m30s", "0", Ok(Some((90, 0)))),
            ("10s", "10s", Ok(Some((0, 10)))),
            ("0s", "10s", Err("must not be greater than --shutdown-grace-period")),
            ("30", "0s", Err("--shutdown-grace-period: \"30\" is no time")),
            ("30s", "500ms", Err("critical-pods 500ms must be 0, or from 1s")),
            ("25h", "0s", Err("to 24h")),
        ] {
            match (Periods::parse(all, critical), expected) {
                (Ok(got), Ok(seconds)) => {
                    assert_eq!(
                        got.map(|it| (it.ordinary.as_secs(), it.critical.as_secs())),
                        seconds
                    );
                }
                (Err(why), Err(cause)) => assert!(why.contains(cause), "{why}"),
                (other, _) => panic!("{all} {critical}: {other:?}"),
            }
        }
    }
}
