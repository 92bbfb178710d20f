//! Stops the pods that use a volume that is being moved.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{bail, ensure};
use kactor_json::{Value, json};
use kactor_model::volume_transfer::uses_claim;
use kactor_model::{json, meta};
use kactor_volume_model::transfer::TransferStep;

use super::host_client::HostClient;
use super::state::{Transfer, api_error, core};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long an eviction may be refused. The pods that were evicted already cannot start meanwhile.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a move waits for a finished pod's unmount. It then goes on, and fails if the volume is still mounted.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(30);

fn has_finished(pod: &Value) -> bool {
    matches!(json::text(pod, "status.phase"), "Succeeded" | "Failed")
}

/// Whether the pod has a node, and may run there.
fn is_placed(pod: &Value) -> bool {
    !json::text(pod, "spec.nodeName").is_empty() && !has_finished(pod)
}

fn has_controller(pod: &Value) -> bool {
    json::list(pod, "metadata.ownerReferences").iter().any(|it| json::is_true(it, "controller"))
}

impl Transfer<'_> {
    /// The pods that refer to the claim.
    pub async fn pods(&self) -> anyhow::Result<Vec<Value>> {
        let pods = core("pods").in_namespace(self.namespace());
        let list = self.coordinator.client.list(pods, String::new()).await.map_err(api_error)?;
        let pods = json::list(&list, "items").iter();
        Ok(pods.filter(|it| uses_claim(it, self.claim_name())).cloned().collect())
    }

    /// Fails if stopping these pods would delete one for good.
    pub fn check_pods(&self, pods: &[Value]) -> anyhow::Result<()> {
        for pod in pods.iter().filter(|it| is_placed(it) && !meta::is_terminating(it)) {
            ensure!(
                self.record.force || has_controller(pod),
                "pod {} uses the claim and has no controller that would create it again; delete it, or pass \
                 --force",
                meta::full_name(pod)
            );
        }
        Ok(())
    }

    /// Call it once the volume is held. Pods that get a node later cannot mount the volume, so they do not count.
    pub async fn stop_pods(&self, source: &HostClient<'_>) -> anyhow::Result<()> {
        let env = self.coordinator.client.api.env();
        let eviction_deadline = env.monotonic() + EVICTION_TIMEOUT;
        let mut pods = self.pods().await?;
        self.check_pods(&pods)?;
        let uids: BTreeSet<String> =
            pods.iter().filter(|it| is_placed(it)).map(|it| meta::uid(it).to_owned()).collect();
        let mut unmount_deadline = None;
        loop {
            let mut is_in_use = false;
            for pod in &pods {
                if !is_placed(pod) || !uids.contains(meta::uid(pod)) {
                    continue;
                }
                is_in_use = true;
                if !meta::is_terminating(pod)
                    && let Err(error) = self.stop_pod(pod).await
                    && env.monotonic() >= eviction_deadline
                {
                    let pod = meta::full_name(pod);
                    bail!("failed to evict pod {pod}: {error}; --force deletes it instead");
                }
            }
            // A pod that was deleted without a grace period is gone from the API before its containers have stopped.
            let status = source.call(&TransferStep::Status, 0).await?;
            let is_finished = |uid: &String| {
                pods.iter().any(|it| meta::uid(it) == uid.as_str() && has_finished(it))
            };
            if !is_in_use && status.pod_uids.iter().all(is_finished) {
                // A pod reports its end before the unmount, and until then its host refuses to give the volume away.
                let deadline = *unmount_deadline.get_or_insert(env.monotonic() + UNMOUNT_TIMEOUT);
                if status.pod_uids.is_empty() || env.monotonic() >= deadline {
                    return Ok(());
                }
            }
            env.sleep(POLL_INTERVAL).await;
            self.ensure_current()?;
            pods = self.pods().await?;
        }
    }

    async fn stop_pod(&self, pod: &Value) -> anyhow::Result<()> {
        let client = &self.coordinator.client;
        let resource = core("pods").in_namespace(self.namespace()).named(meta::name(pod));
        if self.record.force {
            return client.delete(resource, meta::uid(pod)).await.map_err(api_error);
        }
        let eviction = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": { "name": meta::name(pod), "namespace": self.namespace() },
            "deleteOptions": { "preconditions": { "uid": meta::uid(pod) } },
        });
        client.create(resource.subresource("eviction"), eviction).await.map_err(api_error)
    }

    /// Deletes the pods that were bound to the old host as the hold began, and would wait there forever.
    pub async fn delete_stranded_pods(&self) -> anyhow::Result<()> {
        for pod in self.pods().await? {
            let is_elsewhere = json::text(&pod, "spec.nodeName")
                != kactor_volume_model::records::host_of(&self.volume);
            if is_placed(&pod) && is_elsewhere && has_controller(&pod) {
                let resource = core("pods").in_namespace(self.namespace()).named(meta::name(&pod));
                let client = &self.coordinator.client;
                client.delete(resource, meta::uid(&pod)).await.map_err(api_error)?;
            }
        }
        Ok(())
    }
}
