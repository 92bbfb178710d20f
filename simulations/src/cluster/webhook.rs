//! The simulator's own admission webhook, which allows everything unless a fault makes it slow or unreachable.

use std::sync::Arc;

use bytes::Bytes;
use kactor_api::egress::{
    Egress, EgressError, EgressResponse, EgressTarget, ExtensionRequest, ExtensionServer, SendError,
};
use kactor_api::{MockEgress, WebhookEndpoint};
use kactor_json::{Value, json};
use kactor_objects::json;
use kactor_protocol::Deadline;
use kactor_runtime::env::{BoxFuture, Env};
use parking_lot::Mutex;

use crate::faults::{ActiveFaults, WebhookFault};

/// The name of the ValidatingWebhookConfiguration, and of its webhook.
pub(crate) const WEBHOOK_NAME: &str = "faults.simulation.kactor.dev";
const URL: &str = "https://webhook.simulation.invalid/";

pub(crate) fn webhook_manifest<'a>(resources: impl IntoIterator<Item = &'a str>) -> Value {
    let rule = json!({
        "apiGroups": ["*"],
        "apiVersions": ["*"],
        "operations": ["CREATE", "UPDATE", "DELETE"],
        "resources": Vec::from_iter(resources),
    });
    json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": WEBHOOK_NAME},
        "webhooks": [{
            "name": WEBHOOK_NAME,
            "clientConfig": {"url": URL},
            "rules": [rule],
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
        }],
    })
}

/// Serves the webhook, and leaves all other calls to the mocks.
pub(super) struct SimEgress {
    pub env: Env,
    pub faults: Arc<Mutex<ActiveFaults>>,
    pub mocks: MockEgress,
}

impl Egress for SimEgress {
    fn call(
        &self,
        target: EgressTarget,
        body: Bytes,
        deadline: Deadline,
    ) -> BoxFuture<Result<Bytes, EgressError>> {
        if target.url() != URL {
            return self.mocks.call(target, body, deadline);
        }
        let review = kactor_json::parse(&body).unwrap_or_default();
        let resource = json::text(&review, "request.resource.resource");
        let (fault, env) = (self.faults.lock().webhooks.get(resource).copied(), self.env.clone());
        let response = json!({
            "apiVersion": "admission.k8s.io/v1",
            "kind": "AdmissionReview",
            "response": {"uid": review["request"]["uid"], "allowed": true},
        });
        Box::pin(async move {
            match fault {
                Some(WebhookFault::Fails) => return Err(EgressError("connection refused".into())),
                Some(WebhookFault::Slow(delay)) => env.sleep(delay).await,
                None => {}
            }
            Ok(response.to_string().into())
        })
    }

    fn fetch(
        &self,
        target: EgressTarget,
        deadline: Deadline,
    ) -> BoxFuture<Result<Bytes, EgressError>> {
        self.mocks.fetch(target, deadline)
    }

    fn forward(
        &self,
        server: ExtensionServer,
        request: ExtensionRequest,
        deadline: Deadline,
    ) -> BoxFuture<Result<EgressResponse, EgressError>> {
        self.mocks.forward(server, request, deadline)
    }

    fn post(
        &self,
        target: Arc<WebhookEndpoint>,
        body: Bytes,
    ) -> BoxFuture<Result<EgressResponse, SendError>> {
        self.mocks.post(target, body)
    }
}
