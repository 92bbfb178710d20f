//! Takes the node's load balancer addresses, and then each group of pods, out of service before a shutdown stops them.
//!
//! Most servers close their port as soon as they get their stop signal. Other nodes would send them connections until
//! the EndpointSlices have changed, and clients would be refused.

use futures::future::join_all;
use kactor_runtime::ActorSystem;

use super::periods::{
    ENDPOINT_PROPAGATION_DELAY, REPLY_TIMEOUT, ShutdownEffect, WITHDRAWAL_TIMEOUT,
};
use super::{POLL_INTERVAL, ShutdownStage, notify_agent};
use crate::pod_actor::node_shutdown::{WithdrawFromServices, WithdrawalProgress};

/// Waits until other nodes announce this one's addresses, which they do once it is NotReady.
pub(super) async fn hand_over_addresses(system: &ActorSystem, agent: &str, effect: ShutdownEffect) {
    let has_addresses = async || {
        notify_agent(system, agent, effect).await.is_some_and(|it| it.has_addresses_to_hand_over)
    };
    let env = system.env();
    let deadline = env.monotonic() + WITHDRAWAL_TIMEOUT;
    while has_addresses().await {
        if env.monotonic() >= deadline {
            return tracing::warn!("no other node has taken this one's load balancer addresses");
        }
        env.sleep(POLL_INTERVAL).await;
    }
}

/// The first stage also gives the node's open connections time. A later one returns at once if none of its pods is
/// serving.
pub(super) async fn withdraw_pods(
    system: &ActorSystem,
    agent: &str,
    effect: ShutdownEffect,
    stage: &ShutdownStage,
) {
    let env = system.env();
    let deadline = env.monotonic() + WITHDRAWAL_TIMEOUT;
    let progress = loop {
        let progress = poll_pods(system, agent, effect, stage).await;
        if !progress.contains(&WithdrawalProgress::Unreported) {
            break progress;
        }
        if env.monotonic() >= deadline {
            tracing::warn!("failed to report the shutdown to the API; stopping pods anyway");
            break progress;
        }
        env.sleep(POLL_INTERVAL).await;
    };
    if progress.contains(&WithdrawalProgress::Reported) {
        env.sleep(ENDPOINT_PROPAGATION_DELAY).await;
    }
}

/// An actor that does not reply counts as unreported.
async fn poll_pods(
    system: &ActorSystem,
    agent: &str,
    effect: ShutdownEffect,
    stage: &ShutdownStage,
) -> Vec<WithdrawalProgress> {
    let Some(shutdown) = notify_agent(system, agent, effect).await else {
        return vec![WithdrawalProgress::Unreported];
    };
    let pods = shutdown.pods.iter().filter(|it| stage.waits_for(it.priority));
    let replies = pods.map(|it| it.actor.ask(WithdrawFromServices, system.deadline(REPLY_TIMEOUT)));
    let replies = join_all(replies).await.into_iter();
    let node = match shutdown.is_reported {
        _ if !stage.is_first() => WithdrawalProgress::NotServing,
        true => WithdrawalProgress::Reported,
        false => WithdrawalProgress::Unreported,
    };
    replies.map(|it| it.unwrap_or(WithdrawalProgress::Unreported)).chain([node]).collect()
}
