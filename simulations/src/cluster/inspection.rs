//! A simulated host's admin endpoints: inspection for the REPL, and a join handler that rejects everything.

use std::net::IpAddr;

use bytes::Bytes;
use kactor_api::{Status, StatusReason};
use kactor_apiserver::{
    AdminBackend, ByteStream, ClusterHandler, ClusterRequest, HostMembership, ImageRequest,
};
use kactor_json::{Value, json};
use kactor_protocol::Deadline;
use kactor_protocol::inspection::{InspectionQuery, InspectionReply};
use kactor_runtime::ActorSystem;
use kactor_store::Store;
use kactor_streams::BoxFuture;

pub(super) struct SimInspection {
    pub system: ActorSystem,
    pub store: Store,
}

impl AdminBackend for SimInspection {
    fn inspect(&self, query: InspectionQuery) -> BoxFuture<'_, InspectionReply> {
        Box::pin(self.system.query(query))
    }

    fn status(&self) -> BoxFuture<'_, Value> {
        let status = json!({"store": kactor_replica::build_report(&self.store)});
        Box::pin(std::future::ready(status))
    }

    fn snapshot(&self) -> BoxFuture<'_, Result<ByteStream, Status>> {
        let reason = "a simulated host has no keys to include in a snapshot";
        Box::pin(async move { Err(Status::internal(reason)) })
    }

    fn images(&self, _: ImageRequest) -> BoxFuture<'_, Result<Value, Status>> {
        Box::pin(async { Err(Status::bad_request("no node runs on a simulated control host")) })
    }
}

/// Rejects join requests. Simulated hosts join by writing their host records directly.
pub(super) struct NoJoinHandler;

impl NoJoinHandler {
    fn reject(&self) -> BoxFuture<'_, Result<Value, Status>> {
        let reason = "simulated hosts do not join through the API";
        Box::pin(std::future::ready(Err(Status::new(StatusReason::MethodNotAllowed, reason))))
    }
}

impl ClusterHandler for NoJoinHandler {
    fn ca_pem(&self) -> String {
        String::new()
    }

    fn membership(&self, _: &str, _: &[u8; 32]) -> HostMembership {
        HostMembership::Unknown("simulated hosts have no certificates".to_owned())
    }

    fn has_valid_token(&self, _: &[u8]) -> bool {
        false
    }

    fn join(&self, _: Bytes, _: IpAddr, _: Deadline) -> BoxFuture<'_, Result<Value, Status>> {
        self.reject()
    }

    fn handle_request(
        &self,
        _: ClusterRequest,
        _: Deadline,
    ) -> BoxFuture<'_, Result<Value, Status>> {
        self.reject()
    }
}
