//! Graceful node shutdown: the node stops admitting pods, then terminates them in groups from the lowest priority to
//! the highest, each group within its period. A group leaves its Services before its period starts (`withdrawal`).
//!
//! By default only the containers stop, and the pods run again after the boot ([`ShutdownEffect`]).
//!
//! Upstream: the kubelet's nodeshutdown manager, KEP-2000. The code that detects the shutdown calls `terminate_pods`
//! and keeps kactor running until that function returns. The messages to the actors are re-sent at every poll, so an
//! actor that restarts meanwhile misses nothing. Progress comes from the actors rather than the API server, so the
//! order holds even without a control plane. The `untracked` module stops pods that have no actor yet, in the same
//! stages.

use std::ops::Range;
use std::time::Duration;

use futures::future::{join_all, pending};
use kactor_protocol::ErrorChain;
use kactor_runtime::{ActorSystem, watch};

use crate::agent_actor::AgentActor;
use crate::agent_actor::node_shutdown::{BeginShutdown, ShutdownProgress};
use crate::pod_actor::node_shutdown::{TerminateWithin, TerminationProgress};
use crate::shutdown::periods::{FINALIZE_PERIOD, REPLY_TIMEOUT};

pub(crate) mod periods;
pub(crate) mod untracked;
mod withdrawal;

pub use self::periods::{ShutdownEffect, ShutdownPeriodError, ShutdownPeriods};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What was still unfinished when the shutdown period ended.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnfinishedShutdown {
    /// The pods that are not cleaned up, as `NAMESPACE/NAME`.
    pub pods: Vec<String>,
    /// Whether some status updates have not reached the API server.
    pub has_unreported_status: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum ShutdownStage {
    /// Terminates the pods whose priority is in this range.
    Group(Range<i64>),
    Finalize,
}

impl ShutdownStage {
    fn is_first(&self) -> bool {
        matches!(self, Self::Group(range) if range.start == i64::MIN)
    }

    /// Returns a pod's grace period given the stage's remaining time, or `None` if the pod belongs to a later stage.
    fn grace_for(&self, priority: i32, remaining: Duration) -> Option<Duration> {
        match self {
            Self::Group(range) if i64::from(priority) >= range.end => None,
            Self::Group(range) if i64::from(priority) >= range.start => Some(remaining),
            Self::Group(_) | Self::Finalize => Some(Duration::ZERO),
        }
    }

    /// Whether this stage waits for such a pod. A group does not wait for stuck pods of earlier groups.
    fn waits_for(&self, priority: i32) -> bool {
        match self {
            Self::Group(range) => range.contains(&i64::from(priority)),
            Self::Finalize => true,
        }
    }
}

/// Returns the stages with their periods. The first group includes all lower priorities.
fn stages(periods: &ShutdownPeriods) -> Vec<(ShutdownStage, Duration)> {
    let groups = periods.groups();
    let stages = groups.iter().enumerate().map(|(index, (priority, period))| {
        let start = if index == 0 { i64::MIN } else { i64::from(*priority) };
        let end = groups.get(index + 1).map_or(i64::MAX, |it| i64::from(it.0));
        (ShutdownStage::Group(start..end), *period)
    });
    stages.chain([(ShutdownStage::Finalize, FINALIZE_PERIOD)]).collect()
}

/// Terminates the pods of the node whose agent has this name. A stage ends early once its pods are gone.
pub async fn terminate_pods(
    system: &ActorSystem,
    agent: &str,
    periods: ShutdownPeriods,
) -> UnfinishedShutdown {
    let mut unfinished = UnfinishedShutdown::default();
    withdrawal::hand_over_addresses(system, agent, periods.effect()).await;
    for (stage, period) in stages(&periods) {
        if stage != ShutdownStage::Finalize {
            withdrawal::withdraw_pods(system, agent, periods.effect(), &stage).await;
        }
        let deadline = system.env().monotonic() + period;
        let (effect, untracked) = (periods.effect(), watch::Sender::new(None));
        let stage_run = StageRun { system, agent, effect, stage, deadline, untracked };
        let untracked = async {
            stage_run.terminate_untracked().await;
            pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = untracked => {}
            () = stage_run.terminate_tracked(&mut unfinished) => {}
        }
    }
    unfinished
}

/// Returns `None` if the agent does not reply.
async fn notify_agent(
    system: &ActorSystem,
    agent: &str,
    effect: ShutdownEffect,
) -> Option<ShutdownProgress> {
    let agent = system.find::<AgentActor>(agent)?;
    agent.ask(BeginShutdown(effect), system.deadline(REPLY_TIMEOUT)).await.ok()
}

/// A stage in progress.
struct StageRun<'a> {
    system: &'a ActorSystem,
    agent: &'a str,
    effect: ShutdownEffect,
    stage: ShutdownStage,
    /// The stage's deadline in monotonic time.
    deadline: Duration,
    /// The pods without an actor that the stage waits for; `None` until they are known.
    untracked: watch::Sender<Option<Vec<String>>>,
}

impl StageRun<'_> {
    fn remaining(&self) -> Duration {
        self.deadline.saturating_sub(self.system.env().monotonic())
    }

    async fn notify_agent(&self) -> Option<ShutdownProgress> {
        notify_agent(self.system, self.agent, self.effect).await
    }

    /// Returns when the stage is over. Keeps polling while untracked pods stop, because they may get actors meanwhile.
    async fn terminate_tracked(&self, unfinished: &mut UnfinishedShutdown) {
        loop {
            let untracked = self.untracked.borrow().clone();
            let polled = self.poll_pods().await;
            let is_complete = polled.is_some() && untracked.is_some();
            match polled {
                Some(mut polled) => {
                    polled.pods.extend(untracked.into_iter().flatten());
                    *unfinished = polled;
                }
                None => unfinished.has_unreported_status = true,
            }
            let awaits_report =
                self.stage == ShutdownStage::Finalize && unfinished.has_unreported_status;
            let remaining = self.remaining();
            if remaining.is_zero() || (is_complete && unfinished.pods.is_empty() && !awaits_report)
            {
                return;
            }
            self.system.env().sleep(remaining.min(POLL_INTERVAL)).await;
        }
    }

    /// Notifies the agent and the pods that are due to terminate in this stage, and returns what the stage still waits
    /// for.
    async fn poll_pods(&self) -> Option<UnfinishedShutdown> {
        let remaining = self.remaining();
        let shutdown = self.notify_agent().await?;
        let requests = shutdown.pods.iter().filter_map(|pod| {
            let time_limit = self.stage.grace_for(pod.priority, remaining)?;
            let message = TerminateWithin { time_limit, effect: self.effect };
            let reply = pod.actor.ask(message, self.system.deadline(REPLY_TIMEOUT));
            Some(async move { (pod, reply.await.unwrap_or(TerminationProgress::Terminating)) })
        });
        let mut unfinished =
            UnfinishedShutdown { pods: Vec::new(), has_unreported_status: !shutdown.is_reported };
        for (pod, progress) in join_all(requests).await {
            if progress == TerminationProgress::Terminating && self.stage.waits_for(pod.priority) {
                unfinished.pods.push(pod.name.clone());
            }
            unfinished.has_unreported_status |= progress != TerminationProgress::Reported;
        }
        Some(unfinished)
    }

    /// Stops pods that have no actor. If this stage's deadline cancels a stop, the next stage finds that pod and kills
    /// it.
    async fn terminate_untracked(&self) {
        let shutdown = loop {
            match self.notify_agent().await {
                Some(it) => break it,
                None => self.system.env().sleep(POLL_INTERVAL).await,
            }
        };
        let Some(deps) = &shutdown.deps_if_unsynced else {
            self.untracked.send_replace(Some(Vec::new()));
            return;
        };
        let sandboxes = deps.driver.list().await.unwrap_or_else(|error| {
            tracing::warn!(
                error = %ErrorChain(&error),
                "failed to list sandboxes; pods that have not been synced from the API server will not be \
                     stopped"
            );
            Vec::new()
        });
        let lifecycle = &deps.lifecycle_context();
        let pods = untracked::find_untracked(
            &sandboxes,
            &shutdown.pods.iter().map(|it| it.uid.as_str()).collect(),
        );
        let awaited = pods.iter().filter(|it| self.stage.waits_for(it.priority));
        self.untracked.send_replace(Some(awaited.map(|it| it.name.clone()).collect()));
        let stops = pods.iter().filter_map(|it| {
            let grace = self.stage.grace_for(it.priority, self.remaining())?;
            Some(async move {
                if it.terminate(lifecycle, grace).await {
                    self.untracked.send_modify(|names| {
                        names.iter_mut().for_each(|names| names.retain(|name| *name != it.name));
                    });
                }
            })
        });
        join_all(stops).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn critical_period_is_last_part_of_total() {
        for (total, critical, expected) in [
            ("0", "0s", Ok(None)),
            ("30s", "10s", Ok(Some((20, 10)))),
            ("1m30s", "0", Ok(Some((90, 0)))),
            ("10s", "10s", Ok(Some((0, 10)))),
            ("0s", "10s", Err("must not be greater than --shutdown-grace-period")),
            ("30", "0s", Err("--shutdown-grace-period: invalid duration \"30\"")),
            ("30s", "500ms", Err("critical-pods 500ms must be 0, or from 1s")),
            ("25h", "0s", Err("to 24h")),
        ] {
            match (ShutdownPeriods::parse(Some(total), critical, ""), expected) {
                (Ok(periods), Ok(seconds)) => {
                    let split = seconds.map(|(regular, critical)| ShutdownPeriods::Split {
                        regular: Duration::from_secs(regular),
                        critical: Duration::from_secs(critical),
                    });
                    assert_eq!(periods, split);
                }
                (Err(reason), Err(cause)) => {
                    assert!(reason.to_string().contains(cause), "{reason}")
                }
                (other, _) => panic!("{total} {critical}: {other:?}"),
            }
        }
    }

    #[test]
    fn pods_fail_only_if_a_flag_sets_a_period() {
        for (total, by_priority, expected) in [
            (None, "", Some(ShutdownEffect::StopUntilBoot)),
            (Some("0s"), "", None),
            (Some("30s"), "", Some(ShutdownEffect::Fail)),
            (None, "0=30s", Some(ShutdownEffect::Fail)),
            (None, "0=0s", None),
        ] {
            let periods = ShutdownPeriods::parse(total, "0s", by_priority).unwrap();
            assert_eq!(periods.map(|it| it.effect()), expected, "{total:?} {by_priority}");
        }
    }

    #[test]
    fn rejects_invalid_periods_by_priority() {
        let too_many: Vec<String> = (0..33).map(|it| format!("{it}=1s")).collect();
        for (total, by_priority, cause) in [
            ("0s", "1000", "invalid entry"),
            ("0s", "high=1s", "invalid entry"),
            ("0s", "1=soon", "invalid duration"),
            ("0s", "1=1s,1=2s", "priority 1 twice"),
            ("0s", too_many.join(",").as_str(), "at most 32"),
            ("30s", "1=1s", "cannot be combined"),
        ] {
            let error =
                ShutdownPeriods::parse(Some(total), "0s", by_priority).unwrap_err().to_string();
            assert!(error.contains(cause), "{by_priority}: {error}");
        }
        assert_eq!(ShutdownPeriods::parse(Some("0s"), "0s", "5=0s").unwrap(), None);
    }

    #[test]
    fn pod_gets_period_of_highest_group_at_or_below_its_priority() {
        let periods = ShutdownPeriods::parse(Some("0s"), "0s", "1000=30s,-5=10s,10=20s").unwrap();
        let stages = stages(&periods.unwrap());
        for (priority, seconds) in [(i32::MIN, 10), (9, 10), (10, 20), (999, 20), (i32::MAX, 30)] {
            let first = stages.iter().find_map(|(it, period)| it.grace_for(priority, *period));
            assert_eq!(first, Some(Duration::from_secs(seconds)), "{priority}");
            let waiting = stages.iter().filter(|it| it.0.waits_for(priority));
            assert_eq!(waiting.map(|it| it.1.as_secs()).collect::<Vec<_>>(), [seconds, 5]);
        }
    }
}
