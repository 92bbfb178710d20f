//! The issuer's API requests. They use a service account of its own, so that the ingress controller, which runs on
//! every control host, cannot write Secrets.

use std::time::Duration;

use kactor_api::{Api, Body, Caller, Operation, Options, Request, Resource, Status, User};
use kactor_json::Value;
use kactor_model::meta;
use kactor_protocol::ids::LeaderEpoch;
use kactor_protocol::store::Key;
use kactor_protocol::{Deadline, TraceId};

/// The name of the service account in kube-system, and the reporting component of Events.
pub(super) const NAME: &str = "acme-controller";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Its writes are rejected once there is a newer leader.
pub(super) struct SecretClient {
    pub api: Api,
    pub epoch: LeaderEpoch,
}

impl SecretClient {
    /// Reads the latest version, not this host's possibly stale one.
    pub async fn read(&self, key: &Key) -> Result<Option<Value>, Status> {
        match self.call(Operation::Get, key, None).await {
            Ok(secret) => Ok(Some(secret)),
            Err(status) if status.code == 404 => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// Updates a Secret that was read, or creates a new one. Fails if somebody else has written it in the meantime.
    pub async fn write(&self, key: &Key, secret: Value) -> Result<Value, Status> {
        let exists = meta::resource_version(&secret).is_some();
        let operation = if exists { Operation::Update } else { Operation::Create };
        self.call(operation, key, Some(secret)).await
    }

    async fn call(
        &self,
        operation: Operation,
        key: &Key,
        body: Option<Value>,
    ) -> Result<Value, Status> {
        let mut resource = Resource::new("", "v1", "secrets").in_namespace(key.namespace());
        if operation != Operation::Create {
            resource = resource.named(key.name());
        }
        let mut caller = Caller::internal(User::controller(NAME), NAME, TraceId::NONE);
        caller.leader_epoch = Some(self.epoch);
        let request = Request {
            caller,
            resource,
            operation,
            options: Options::default(),
            body: body.map(Body::Json),
            deadline: Deadline::after(self.api.env().monotonic(), REQUEST_TIMEOUT),
        };
        Ok(self.api.handle(request).await?.object.to_json())
    }
}
