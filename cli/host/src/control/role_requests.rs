//! Handles `kactor promote` and `kactor demote`. A change is recorded only if the host has shown that it can follow it.

use std::time::Duration;

use kactor_api::Status;
use kactor_cluster::host::HostRole;
use kactor_cluster::role_actor::check_role;
use kactor_cluster::role_policy::RoleRequest;
use kactor_json::{Value, json};
use kactor_protocol::HostId;
use kactor_protocol::time::Deadline;

use super::join_handler::{JoinHandler, to_status, unavailable};
use crate::network::address_problems::accepts_connections;

/// A new worker's node can be Ready before the cluster has recorded the host's first start.
const FIRST_START_TIMEOUT: Duration = Duration::from_secs(3);
const FIRST_START_INTERVAL: Duration = Duration::from_millis(50);

impl JoinHandler {
    pub(super) async fn change_role(
        &self,
        host: HostId,
        role: HostRole,
        deadline: Deadline,
    ) -> Result<Value, Status> {
        let request = RoleRequest { host, role };
        self.records.store().read_index(deadline).await.map_err(unavailable)?;
        self.wait_for_first_start(&request.host, deadline).await;
        let must_change = self.records.check_role_request(&request, &self.members.state());
        let must_change = must_change.map_err(to_status)?;
        if must_change {
            self.check_host(&request).await.map_err(Status::bad_request)?;
            let members = self.members.state();
            self.records.request_role(&request, &members, deadline).await.map_err(to_status)?;
            tracing::info!(host = %request.host, %role, "an administrator is changing a host's role");
        }
        Ok(json!({ "changed": must_change }))
    }

    async fn wait_for_first_start(&self, host: &HostId, deadline: Deadline) {
        let deadline = deadline.earlier(Deadline::after(self.env.monotonic(), FIRST_START_TIMEOUT));
        while self.records.host(host).is_some_and(|it| it.is_pending)
            && !deadline.is_past(self.env.monotonic())
        {
            self.env.sleep(FIRST_START_INTERVAL).await;
        }
    }

    async fn check_host(&self, request: &RoleRequest) -> Result<(), String> {
        let host = &request.host;
        let Some(record) = self.records.host(host) else { return Ok(()) };
        match check_role(&self.system, request).await {
            Ok(Ok(())) => {}
            Ok(Err(refusal)) => {
                return Err(format!(
                    "{host} cannot run as a worker: {refusal}. Restart kactor there without that setting, and try \
                     again"
                ));
            }
            // A change that is stuck because the host is down can still be canceled.
            Err(_) if record.next_role.is_some() => return Ok(()),
            Err(error) => {
                return Err(format!(
                    "{host} is not responding ({error}); start kactor there or, if it is permanently gone, run \
                     `kactor leave --host {host}`"
                ));
            }
        }
        let address = record.address;
        if request.role == HostRole::Control && !accepts_connections(&self.env, address).await {
            return Err(format!(
                "{host} does not accept connections at {address}, which a control host must; allow that port in its \
                 firewall, for TCP and UDP"
            ));
        }
        Ok(())
    }
}
