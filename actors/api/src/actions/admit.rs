//! Dynamic admission for action subresources (binding, eviction, token) and connect subresources (exec, attach, proxy).
//! Their request objects are not stored, but webhooks may deny them.

use kactor_json::Value;
use kactor_objects::json;
use kactor_objects::registry::{Kind, Subresource};
use kactor_objects::status::Status;
use kactor_protocol::time::Deadline;

use crate::admission_output::AdmissionOutput;
use crate::api::Api;
use crate::request::{self, Caller, Options, Request, Resource};
use crate::webhooks::{AdmissionAttributes, AdmissionOperation, RetryState};

impl Api {
    /// Admits a Binding, an Eviction or a TokenRequest. Webhooks may also mutate it.
    pub(crate) async fn admit_action(
        &self,
        request: &Request,
        kind: &Kind,
        subresource: &'static Subresource,
        request_object: &mut Value,
    ) -> Result<AdmissionOutput, Status> {
        let state = RetryState::new(self.env().wall());
        let attributes = AdmissionAttributes {
            deps: self.admission_deps(),
            request,
            options: &request.options,
            kind,
            subresource: Some(subresource),
            operation: AdmissionOperation::Create,
            state: &state,
        };
        let mut object = Some(std::mem::take(request_object));
        let output = attributes.admit(self.admission_config(), &mut object, None).await?;
        *request_object = object.unwrap_or_default();
        Ok(output)
    }

    /// Admits a stream or a proxied request. `options` are its query parameters, such as `container` and `command`.
    pub async fn admit_connect(
        &self,
        caller: &Caller,
        resource: &Resource,
        mut options: Value,
        deadline: Deadline,
    ) -> Result<(), Status> {
        if self.admission_config().current().is_empty() {
            return Ok(());
        }
        let kind = self.resolve_kind(resource, deadline).await?;
        let subresource = resource.subresource.as_deref().and_then(|it| kind.subresource(it));
        let subresource = subresource.ok_or_else(Status::path_not_found)?;
        json::set(&mut options, "apiVersion", subresource.version);
        json::set(&mut options, "kind", subresource.kind);
        let request = Request {
            caller: caller.clone(),
            resource: resource.clone(),
            operation: request::Operation::Create,
            options: Options::default(),
            body: None,
            deadline,
        };
        let state = RetryState::new(self.env().wall());
        let attributes = AdmissionAttributes {
            deps: self.admission_deps(),
            request: &request,
            options: &request.options,
            kind: &kind,
            subresource: Some(subresource),
            operation: AdmissionOperation::Connect,
            state: &state,
        };
        attributes.admit(self.admission_config(), &mut Some(options), None).await.map(drop)
    }
}
