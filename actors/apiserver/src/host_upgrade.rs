//! `/kactor/v1/upgrade`: authorizes the steps of `kactor upgrade` and forwards them to the host in the `host` query
//! parameter.

use kactor_api::{Resource, Status};
use kactor_protocol::HostId;
use kactor_protocol::upgrade::UpgradeRequest;

use crate::api_server::ApiServer;
use crate::http_request::HttpRequest;
use crate::reply::{self, Reply};

impl ApiServer {
    pub(crate) async fn serve_host_upgrade(&self, request: HttpRequest) -> Result<Reply, Status> {
        // An upgrade runs code as root on the hosts, so a role that only grants all non-resource paths is not enough.
        self.authorize(&request, "*", &Resource::new("*", "*", "*")).await?;
        let name = request.query.get_non_empty("host").unwrap_or_default();
        let host = HostId::new(&name)
            .map_err(|it| Status::bad_request(format!("invalid host {name:?}: {it}")))?;
        let number = |name: &str| request.query.get_non_empty(name)?.parse::<u64>().ok();
        let write_target = number("id").zip(number("offset"));
        let data = self.read_body(&request).await?;
        let step = match write_target {
            Some((id, offset)) => UpgradeRequest::Write { id, offset, data },
            None => serde_json::from_slice(&data)
                .map_err(|it| Status::bad_request(format!("invalid upgrade request: {it}")))?,
        };
        if let UpgradeRequest::Verify { sha256, .. } = &step {
            let user = &request.caller.user.name;
            tracing::warn!(%user, %host, ?sha256, "sending a new kactor binary to a host");
        }
        let response = self.admin_backend.upgrade(host, step, request.deadline).await;
        Ok(reply::json(200, &response.ok_or_else(Status::path_not_found)?))
    }
}
