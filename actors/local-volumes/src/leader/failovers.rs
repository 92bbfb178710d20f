//! Collects the facts for `crate::failover`, and writes its verdict.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_protocol::node::LOCAL_PV_NODE_LABEL;
use kactor_volume_model::records::{RestoreOrder, claim_of, claims_of, host_of};

use super::Coordinator;
use super::state::{api_error, core};
use crate::evidence::is_released;
use crate::failover;

impl Coordinator {
    /// Returns whether the failover has advanced.
    pub(super) async fn check_failover(
        &self,
        volume: &Value,
        order: &RestoreOrder,
    ) -> anyhow::Result<bool> {
        let old_host = host_of(volume);
        let node = self.client.get(core("nodes").named(old_host)).await.map_err(api_error)?;
        if !failover::awaits_approval(order) && !failover::is_source_back(volume, node.as_ref()) {
            return Ok(false);
        }
        let answer = match failover::is_host_up(node.as_ref()) {
            true => Some(self.ask_host(old_host).await),
            false => None,
        };
        // Read last, because a switch of one of them may have begun just before the host's return.
        let companions = self.companions(volume, order).await?;
        let Some(verdict) = failover::decide(volume, order, answer.as_ref(), &companions)? else {
            return Ok(false);
        };
        self.apply(volume, verdict).await?;
        // A host that does not hear this finds out when it next lists its restores.
        self.announce_restores(&order.host).await;
        Ok(true)
    }

    /// The local PVs that the failover names, and those of the other claims that the volume's pods use.
    async fn companions(&self, volume: &Value, order: &RestoreOrder) -> anyhow::Result<Vec<Value>> {
        let claim = claim_of(volume);
        let pods = core("pods").in_namespace(&claim.namespace);
        let pods = self.client.list(pods, String::new()).await.map_err(api_error)?;
        let groups = json::list(&pods, "items").iter().map(claims_of);
        let names: BTreeSet<String> =
            groups.filter(|it| it.contains(&claim.name)).flatten().collect();
        let mut volumes = self.list("persistentvolumes", LOCAL_PV_NODE_LABEL).await?;
        volumes.retain(|it| {
            let other = claim_of(it);
            let shares_a_pod = other.namespace == claim.namespace && names.contains(&other.name);
            meta::name(it) != meta::name(volume)
                && !is_released(it)
                && (shares_a_pod || failover::is_companion(order, it))
        });
        Ok(volumes)
    }
}
