//! The entry point for requests: authorizes a request and dispatches it according to its kind's registry entry, never
//! by the kind's name.
//!
//! A rejection at any step is a `Status` and is recorded (`outcome.rs`), so that `kactor why` can show which request
//! was rejected and who sent it.

use std::pin::pin;

use futures::future::BoxFuture;
use kactor_objects::registry::{Kind, Storage, Subresource, SubresourceAccess, Verb};
use kactor_objects::status::{Status, StatusReason};
use kactor_runtime::work::TrackedRequest;
use tracing::Instrument;

use crate::api::Api;
use crate::authorize::attributes::Attributes;
use crate::kinds::not_allowed;
use crate::request::{Caller, Operation, Request, Resource, Response, ResponseFormat};
use crate::stage;
use crate::unset_fields;

/// Returns the authorization attributes of a request.
pub(crate) fn authorization_attributes(request: &Request) -> Attributes {
    let attributes =
        Attributes::new(&request.caller.user, request.operation.verb(), &request.resource)
            .with_namespace_scope();
    let selector = request.options.field_selector.as_deref();
    let labels = request.options.label_selector.as_deref();
    match request.operation {
        Operation::List => attributes.with_selected_name(selector).with_label_selector(labels),
        // A deletecollection is never authorized by `resourceNames`, even if its field selector selects one name.
        Operation::DeleteCollection => {
            attributes.with_field_selector(selector).with_label_selector(labels)
        }
        _ => attributes,
    }
}

/// Returns the tracing span of a request. The span holds only names, never a body or credentials. Its level is debug,
/// so by default it costs one comparison.
pub(crate) fn request_span(caller: &Caller, verb: &str, resource: &Resource) -> tracing::Span {
    tracing::debug_span!(
        "api_request",
        verb,
        group = resource.group.as_str(),
        resource = resource.resource.as_str(),
        subresource = resource.subresource.as_deref(),
        namespace = resource.namespace.as_deref(),
        name = resource.name.as_deref(),
        user = caller.user.name.as_str(),
        trace = %caller.trace,
    )
}

impl Operation {
    fn registry_verb(self) -> Verb {
        match self {
            Self::Get => Verb::Get,
            Self::List => Verb::List,
            Self::Create => Verb::Create,
            Self::Update => Verb::Update,
            Self::Patch(_) => Verb::Patch,
            Self::Delete => Verb::Delete,
            Self::DeleteCollection => Verb::DeleteCollection,
        }
    }
}

impl Api {
    /// Handles one request. If it fails, nothing was stored, unless the `Status` reports that the outcome is unknown.
    pub fn handle(&self, request: Request) -> BoxFuture<'_, Result<Response, Status>> {
        // An `async fn` is compiled in each crate that awaits it. Boxing keeps one copy of the whole pipeline.
        Box::pin(async move {
            let tracked = self.track(Some(&request));
            tracked.run(pin!(self.authorize_and_dispatch(request))).await
        })
    }

    /// Lists a request in `kactor requests`. The first request of a batch stands for all.
    pub(crate) fn track(&self, request: Option<&Request>) -> TrackedRequest {
        let request = request.filter(|_| !self.admission_deps().is_sandbox);
        request.map_or_else(TrackedRequest::default, |it| {
            self.env()
                .work
                .track_request(&it.caller.request_facts(it.operation.verb(), &it.resource))
        })
    }

    async fn authorize_and_dispatch(&self, mut request: Request) -> Result<Response, Status> {
        // Use the start time, so that the record sorts before anything that the request caused.
        let started_at = self.env().wall();
        let verb = request.operation.verb();
        self.auditor().record_received(started_at, &mut request.caller, verb, &request.resource);
        let attributes = authorization_attributes(&request);
        let span = request_span(&request.caller, verb, &request.resource);
        let decision = self
            .authorize_with_webhooks(&attributes, request.deadline)
            .instrument(span.clone())
            .await;
        let outcome = match decision.to_result(&attributes) {
            // Pinned, so that `instrument` does not copy the large future.
            Ok(()) => pin!(self.dispatch(&request)).instrument(span.clone()).await,
            Err(status) => Err(status),
        };
        span.in_scope(|| self.record_outcome(started_at, &request, Some(&decision), &outcome));
        outcome
    }

    async fn dispatch(&self, request: &Request) -> Result<Response, Status> {
        let shared_kind = match self.resolve_kind(&request.resource, request.deadline).await {
            Ok(shared_kind) => shared_kind,
            Err(not_found) => {
                let Resource { group, version, .. } = &request.resource;
                let aggregated = self.aggregated_api(group, version).ok_or(not_found)?;
                return self.forward_request(request, &aggregated).await;
            }
        };
        let kind = &*shared_kind;
        check_scope(kind, request)?;
        check_manager(request)?;
        if request.operation.is_write() {
            stage::begin_next().await;
        }
        let mut response = match request.resource.subresource.as_deref() {
            None => self.dispatch_resource(request, kind).await,
            Some(name) => {
                let subresource = kind.subresource(name).ok_or_else(Status::path_not_found)?;
                self.dispatch_subresource(request, kind, subresource).await
            }
        }?;
        // Reads of stored objects and collections add these fields themselves, object by object.
        if request.options.format == ResponseFormat::CompleteObject
            && request.operation.is_write()
            && request.operation != Operation::DeleteCollection
        {
            response.object = unset_fields::add_to_text(kind, response.object.to_bytes()).into();
        }
        response.warnings.extend(kind.deprecation_warning());
        Ok(response)
    }

    async fn dispatch_resource(&self, request: &Request, kind: &Kind) -> Result<Response, Status> {
        let verb = request.operation.registry_verb();
        if !kind.allows(verb) {
            return Err(not_allowed(kind, verb));
        }
        match (&kind.storage, request.operation) {
            (Storage::Stored(_), _) => {}
            (Storage::Health, _) => return self.read_component_statuses(request, kind).await,
            (Storage::Virtual, Operation::Get | Operation::List) => {
                return self.read_metrics(request, kind).await;
            }
            (Storage::Virtual, _) => return self.create_virtual(request, kind).await,
        }
        match request.operation {
            Operation::Get => self.get(request, kind).await,
            Operation::List => self.list(request, kind).await,
            Operation::Create => self.create(request, kind).await,
            Operation::Update => self.update(request, kind, None).await,
            Operation::Patch(patch_type) => self.patch(request, kind, None, patch_type).await,
            Operation::Delete => self.delete(request, kind).await,
            Operation::DeleteCollection => self.delete_collection(request, kind).await,
        }
    }

    async fn dispatch_subresource(
        &self,
        request: &Request,
        kind: &Kind,
        subresource: &'static Subresource,
    ) -> Result<Response, Status> {
        let verb = request.operation.registry_verb();
        if !subresource.verbs.contains(&verb) || request.resource.name.is_none() {
            return Err(Status::method_not_allowed(kind, verb.as_str()));
        }
        match (subresource.access, request.operation) {
            (SubresourceAccess::Connect, _) => Err(Status::bad_request(format!(
                "{}/{} is a streaming subresource and is available only over HTTP",
                kind.resource, subresource.name
            ))),
            (SubresourceAccess::Action, _) => self.run_action(request, kind, subresource).await,
            (SubresourceAccess::Object(_), Operation::Get) => self.get(request, kind).await,
            (SubresourceAccess::Scale, Operation::Get) => self.get_scale(request, kind).await,
            (_, Operation::Update) => self.update(request, kind, Some(subresource)).await,
            (_, Operation::Patch(patch_type)) => {
                self.patch(request, kind, Some(subresource), patch_type).await
            }
            _ => Err(Status::method_not_allowed(kind, verb.as_str())),
        }
    }
}

/// Limits the length of field manager names, which are stored in every object.
fn check_manager(request: &Request) -> Result<(), Status> {
    const MANAGER_BYTES_MAX: usize = 128;
    if request.caller.field_manager.as_ref().is_some_and(|it| it.len() > MANAGER_BYTES_MAX) {
        return Err(Status::new(
            StatusReason::Invalid,
            "fieldManager: Too long: may not be more than 128 bytes".to_owned(),
        ));
    }
    Ok(())
}

/// Checks that the request has a namespace and a name exactly where the kind and the verb require them.
pub(crate) fn check_scope(kind: &Kind, request: &Request) -> Result<(), Status> {
    let resource = &request.resource;
    let has_namespace = resource.namespace.as_deref().is_some_and(|it| !it.is_empty());
    if has_namespace && !kind.is_namespaced() {
        return Err(Status::path_not_found());
    }
    let is_collection = matches!(
        request.operation,
        Operation::List | Operation::DeleteCollection | Operation::Create
    );
    let has_name = resource.name.as_deref().is_some_and(|it| !it.is_empty());
    // A create is sent to the collection and takes the name from the body. A name in the URL is rejected, because
    // RBAC's `resourceNames` could then authorize the creation of an object with any name.
    let is_create = request.operation == Operation::Create && resource.subresource.is_none();
    if is_create && has_name {
        return Err(Status::new(
            StatusReason::MethodNotAllowed,
            "the server does not allow this method on the requested resource",
        ));
    }
    if !is_collection && !has_name {
        return Err(Status::method_not_allowed(kind, request.operation.verb()));
    }
    let allows_all_namespaces = matches!(request.operation, Operation::List);
    if kind.is_namespaced() && !has_namespace && !allows_all_namespaces {
        return Err(Status::bad_request(format!(
            "an empty namespace may not be set for a {} request on {}",
            request.operation.verb(),
            kind.resource
        )));
    }
    Ok(())
}
