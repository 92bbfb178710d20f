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
        let result = self.call(operation, key, Some(secret)).await;
        result.map_err(|it| Status { message: describe_write_error(key.name(), &it), ..it })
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

/// A webhook or a policy may quote the Secret, and the text reaches Events, `kactor status` and the REPL.
fn describe_write_error(name: &str, status: &Status) -> String {
    let Status { code, reason, message, .. } = status;
    let cause = message.strip_prefix(&format!("secrets {name:?} is forbidden: "));
    if cause.is_some_and(|it| it.starts_with("exceeded quota")) {
        return message.clone();
    }
    match message.strip_prefix("admission webhook \"").and_then(|it| it.split_once('"')) {
        Some((webhook, _)) => format!("admission webhook {webhook:?} denied the request"),
        None => format!("the API responds with the status {code} ({reason:?})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_errors_do_not_quote_the_secret() {
        for (message, expected) in [
            (r#"admission webhook "w" denied the request: "KEY""#, r#"webhook "w""#),
            (r#"secrets "s" is forbidden: ValidatingAdmissionPolicy 'p': KEY"#, "400"),
            (r#"secrets "s" is forbidden: exceeded quota: q"#, "exceeded quota: q"),
        ] {
            let text = describe_write_error("s", &Status::bad_request(message.to_owned()));
            assert!(text.contains(expected) && !text.contains("KEY"), "{text}");
        }
    }
}
