//! What a node has of pods that are not its own any more.

use std::collections::BTreeSet;

use futures::future::join;
use kactor_drivers::spec::SandboxId;
use kactor_protocol::node::ObjectChange;
use kactor_runtime::prelude::*;

use super::notify_gone::NotifyGone;
use super::{AgentActor, network_look};
use crate::perform::{Host, take_back_left};
use crate::pod_logs::PodLogs;
use crate::storage_news;

impl AgentActor {
    /// What the driver runs and no actor has ends: its pod was deleted, or was over, while we were away.
    pub(super) fn remove_orphans(&mut self, named: BTreeSet<String>, ctx: &mut Context<Self>) {
        self.objects.retain(|uid, _| named.contains(uid));
        for (uid, running) in &self.pods {
            if !named.contains(uid) {
                let change = ObjectChange {
                    namespace: running.key.0.clone(),
                    name: running.key.1.clone(),
                    uid: uid.as_str().into(),
                    revision: Default::default(),
                    object: None,
                };
                ctx.notify_gone(change);
            }
        }
        let host = self.host.clone();
        let live: BTreeSet<String> =
            self.pods.keys().chain(self.doubts.pods.keys()).cloned().collect();
        let left = storage_news::left(&host, &live);
        let equipped = take_back_left(&host, &live);
        let logs = PodLogs::of(&host);
        let loose = network_look::loose(&host, &live);
        let sweep = async move {
            // Both at once: a pod that comes while old logs are removed is none of `live`.
            let known = live.iter().cloned().chain(named).collect();
            let (here, ()) = join(host.driver.list(), logs.forget_all_but(known)).await;
            // Of a pod that is over nothing but its logs is kept.
            for sandbox in here.unwrap_or_default() {
                let uid = sandbox.spec.id.0.clone();
                if !live.contains(&uid)
                    && let Err(why) = remove_everything(&host, &uid).await
                {
                    tracing::warn!(
                        uid,
                        why,
                        "an orphaned pod could not be removed; tried again at the next start"
                    );
                }
            }
            storage_news::take_back(&host, left).await;
            network_look::take_back(&host, loose).await;
            equipped.await;
        };
        ctx.spawn(sweep.into_actor(self));
        self.follow_manifests(ctx);
    }
}

async fn remove_everything(host: &Host, uid: &str) -> Result<(), String> {
    host.plumbing.detach(uid).await.map_err(|it| it.to_string())?;
    host.driver.remove_sandbox(&SandboxId(uid.to_owned())).await.map_err(|it| it.to_string())?;
    host.volumes.unmount(uid).await.map_err(|it| it.to_string())
}
