//! Rejects the requests about hosts, because the API server of envtest has none.

use std::future::ready;
use std::net::IpAddr;

use bytes::Bytes;
use kactor_api::Status;
use kactor_apiserver::work_inspection::HostReports;
use kactor_apiserver::{
    AdminBackend, ByteStream, ClusterHandler, ClusterRequest, HostMembership, ImageRequest,
};
use kactor_json::Value;
use kactor_protocol::Deadline;
use kactor_protocol::inspection::{InspectionQuery, InspectionReply};
use kactor_protocol::work::WorkQuery;
use kactor_runtime::ActorSystem;
use kactor_streams::BoxFuture;

pub(super) struct NoHost {
    pub system: ActorSystem,
    pub ca_pem: String,
}

fn not_found<T: Send + 'static>() -> BoxFuture<'static, Result<T, Status>> {
    Box::pin(ready(Err(Status::path_not_found())))
}

impl AdminBackend for NoHost {
    fn inspect(&self, query: InspectionQuery) -> BoxFuture<'_, InspectionReply> {
        Box::pin(self.system.query(query))
    }

    fn inspect_work(
        &self,
        _: Option<String>,
        query: WorkQuery,
    ) -> BoxFuture<'_, Result<HostReports, Status>> {
        let system = &self.system;
        Box::pin(async { Ok(vec![(system.host().clone(), Ok(system.query_work(query).await))]) })
    }

    fn status(&self) -> BoxFuture<'_, Value> {
        Box::pin(ready(Value::Null))
    }

    fn snapshot(&self) -> BoxFuture<'_, Result<ByteStream, Status>> {
        not_found()
    }

    fn images(&self, _: ImageRequest) -> BoxFuture<'_, Result<Value, Status>> {
        not_found()
    }
}

impl ClusterHandler for NoHost {
    fn ca_pem(&self) -> String {
        self.ca_pem.clone()
    }

    /// As with kube-apiserver, every valid certificate for `system:node:NAME` is accepted.
    fn membership(&self, _: &str, _: &[u8; 32]) -> HostMembership {
        HostMembership::Member
    }

    fn has_valid_token(&self, _: &[u8]) -> bool {
        false
    }

    fn join(&self, _: Bytes, _: IpAddr, _: Deadline) -> BoxFuture<'_, Result<Value, Status>> {
        not_found()
    }

    fn handle_request(
        &self,
        _: ClusterRequest,
        _: Deadline,
    ) -> BoxFuture<'_, Result<Value, Status>> {
        not_found()
    }
}
