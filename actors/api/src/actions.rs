//! Action subresources and virtual kinds: binding, eviction, token, scale and reviews.
//!
//! The body must refer to the object in the URL (`identity.rs`), because that is the object that was authorized.

use std::sync::LazyLock;

use kactor_json::{Value, json};
use kactor_objects::kinds::review;
use kactor_objects::registry::{Kind, Subresource};
use kactor_objects::status::Status;
use kactor_objects::{json, meta, scale, writes};
use kactor_protocol::ids::Revision;

use crate::admission;
use crate::api::Api;
use crate::fields::{self, BodyKind, FieldManagerContext};
use crate::identity;
use crate::invalid_field::invalid_field;
use crate::request::{ApiResponseBody, Request, Resource, Response};
use crate::reviews;

mod admit;
mod binding;
mod eviction;

impl Api {
    /// Handles a create of a kind that is never stored, such as TokenReview or SubjectAccessReview.
    pub(crate) async fn create_virtual(
        &self,
        request: &Request,
        kind: &Kind,
    ) -> Result<Response, Status> {
        let (mut request_object, warnings) = fields::decode(request, BodyKind::of_kind(kind))?;
        identity::check_namespace(&request.resource, &request_object)?;
        if let Some(namespace) = request.resource.namespace.as_deref() {
            json::default_if_empty(&mut request_object, "metadata.namespace", namespace);
        }
        let errors =
            [(kind.strategy.validate)(&request_object), review::validate_metadata(&request_object)];
        writes::reject_if_invalid(kind, &request_object, &errors.concat())?;
        if kind.kind == "Binding" {
            let mut binding_request = request.clone();
            binding_request.resource = Resource::new("", "v1", "pods")
                .named(meta::name(&request_object))
                .subresource("binding");
            binding_request.resource.namespace.clone_from(&request.resource.namespace);
            let pods = self.resolve_kind(&binding_request.resource, request.deadline).await?;
            if let Some(subresource) = pods.subresource("binding") {
                self.admit_action(&binding_request, &pods, subresource, &mut request_object)
                    .await?;
            }
            return self.bind_pod(&binding_request, &pods, request_object).await;
        }
        let field_manager = FieldManagerContext {
            kind,
            manager: request.caller.field_manager_name(),
            subresource: None,
            now: self.env().wall(),
            conflicts: request.options.conflicts,
        };
        fields::update_managed_fields(None, &mut request_object, &field_manager)?;
        let result = reviews::review(self, request, kind, &request_object)
            .await
            .unwrap_or_else(|| Err(Status::method_not_allowed(kind, request.operation.verb())))?;
        Ok(Response { warnings, ..Response::new(201, ApiResponseBody::from_json(&result)) })
    }

    /// Handles the `binding`, `eviction` and `token` subresources.
    pub(crate) async fn run_action(
        &self,
        request: &Request,
        kind: &Kind,
        subresource: &'static Subresource,
    ) -> Result<Response, Status> {
        let converted =
            if subresource.kind == "Eviction" { eviction::convert_to_v1(request) } else { None };
        let request = converted.as_ref().unwrap_or(request);
        let (mut request_object, warnings) =
            fields::decode(request, BodyKind::of_subresource(subresource))?;
        let output = self.admit_action(request, kind, subresource, &mut request_object).await?;
        let with_warnings = |status: Status| status.after_warnings(&output.warnings);
        let mut response = match subresource.kind {
            "Binding" => {
                self.bind_pod(request, kind, request_object).await.map_err(with_warnings)?
            }
            "Eviction" => {
                self.evict(request, kind, &request_object).await.map_err(with_warnings)?
            }
            "TokenRequest" => {
                check_token_request_metadata(&request.resource, &request_object)?;
                // The ServiceAccount and the bound object are read from this host's state.
                self.catch_up(request.deadline).await?;
                admission::check_token_request(self.admission_deps(), request, &request_object)
                    .await?;
                let result =
                    self.service_account_tokens().issue_token(request, kind, &request_object)?;
                Response { warnings, ..Response::new(201, ApiResponseBody::from_json(&result)) }
            }
            _ => return Err(Status::method_not_allowed(kind, request.operation.verb())),
        };
        response.warnings.extend(output.warnings);
        response.annotations.extend(output.annotations);
        Ok(response)
    }

    pub(crate) async fn get_scale(
        &self,
        request: &Request,
        kind: &Kind,
    ) -> Result<Response, Status> {
        let version = crate::resource_version::RequestedVersion::parse(
            request.options.resource_version.as_deref(),
        )?;
        self.wait_for_version(version, request.deadline).await?;
        let current = self.stored_object(request, kind)?;
        let stored = self.converter().convert_object(kind, &current).await?;
        let decoded = self.codec().decode_object(kind, &stored, stored.modified)?;
        let scale_object = scale::from_object(kind, &decoded);
        let object = ApiResponseBody::from(self.codec().encode_as(
            &scale::KIND,
            &scale_object,
            request.options.format,
        ));
        Ok(Response { revision: Some(stored.modified), ..Response::new(200, object) })
    }
}

/// Checks that the name and namespace of a TokenRequest, if set, match the URL.
fn check_token_request_metadata(url: &Resource, request_object: &Value) -> Result<(), Status> {
    for (field, url_value) in [("name", &url.name), ("namespace", &url.namespace)] {
        let path = format!("metadata.{field}");
        let body_value = json::text(request_object, &path);
        if !body_value.is_empty() && Some(body_value) != url_value.as_deref() {
            let problem = format!(
                "Invalid value: {body_value:?}: must match the service account {field} if specified"
            );
            return Err(invalid_field("TokenRequest.authentication.k8s.io", &path, &problem));
        }
    }
    Ok(())
}

/// Sets a pod condition. `lastTransitionTime` changes only if the status changes.
fn set_pod_condition(pod: &mut Value, mut condition: Value, now: &str) {
    let mut conditions = json::list(pod, "status.conditions").to_vec();
    let index =
        conditions.iter().position(|it| json::get(it, "type") == json::get(&condition, "type"));
    let old_condition = index.map(|index| &conditions[index]);
    let unchanged =
        old_condition.filter(|it| json::get(it, "status") == json::get(&condition, "status"));
    let last_transition_time = unchanged.map_or("", |it| json::text(it, "lastTransitionTime"));
    condition["lastTransitionTime"] =
        json!(if last_transition_time.is_empty() { now } else { last_transition_time });
    match index {
        Some(index) => conditions[index] = condition,
        None => conditions.push(condition),
    }
    json::set(pod, "status.conditions", conditions);
}

/// The response to a binding or an eviction: 201 with a success `Status`.
fn action_response(revision: Option<Revision>) -> Response {
    static BODY: LazyLock<ApiResponseBody> = LazyLock::new(|| {
        let mut status = Status::success().to_json();
        status["code"] = json!(201);
        ApiResponseBody::from_json(&status)
    });
    Response { revision, ..Response::new(201, BODY.clone()) }
}
