//! The create, update and patch handlers. Each attempt to commit computes the store writes (`WritePlan`) from the
//! request body and the current state.

use kactor_json::Value;
use kactor_objects::meta;
use kactor_objects::registry::{CreateOnUpdate, Kind, Subresource};
use kactor_objects::status::Status;
use kactor_protocol::ids::Uid;
use parking_lot::Mutex;

use super::{PlannedObject, WriteContext};
use crate::api::Api;
use crate::commit::{Transaction, WritePlan};
use crate::fields::{self, BodyKind, ManagedFieldsOperation};
use crate::identity;
use crate::request::{Operation, PatchType, Request, Response};
use crate::unset_fields;

struct CreateTransaction<'a> {
    context: WriteContext<'a>,
    /// The first commit attempt consumes this object, and a retry decodes the request again. Retries are rare, so that
    /// is cheaper than cloning the object for every request.
    request_object: Mutex<Option<Value>>,
    uid: Uid,
}

impl Transaction for CreateTransaction<'_> {
    type Output = PlannedObject;

    async fn plan(&self) -> Result<(WritePlan, PlannedObject), Status> {
        let decoded = self.request_object.lock().take();
        let object = match decoded {
            Some(object) => object,
            None => fields::decode(self.context.request, self.context.body_kind())?.0,
        };
        self.context.plan_create(object, &self.uid, 201).await
    }
}

/// An update. `uid` is used if the kind allows create on update.
struct UpdateTransaction<'a> {
    context: WriteContext<'a>,
    request_object: Value,
    uid: Uid,
}

impl Transaction for UpdateTransaction<'_> {
    type Output = PlannedObject;

    async fn plan(&self) -> Result<(WritePlan, PlannedObject), Status> {
        let WriteContext { api, request, kind, subresource, .. } = self.context;
        let key = api.object_key(request, kind)?;
        if let Some(current) = api.store().get(&key) {
            let converted = api.converter().convert_object(kind, &current).await?;
            let build = |_: &Value| Ok(self.request_object.clone());
            let change =
                self.context.prepare_update(&converted, build, ManagedFieldsOperation::Update)?;
            return self.context.plan_update(&current, change).await;
        }
        if subresource.is_none() && kind.strategy.create_on_update == CreateOnUpdate::Allow {
            // A UID in the body is a precondition. Otherwise a client that read the object earlier would undo its
            // deletion.
            let uid = meta::uid(&self.request_object);
            if !uid.is_empty() {
                return Err(Status::uid_precondition(kind, key.name(), uid, ""));
            }
            return self.context.plan_create(self.request_object.clone(), &self.uid, 201).await;
        }
        Err(Status::not_found(kind, key.name()))
    }
}

/// A patch. An apply creates the object if it does not exist.
struct PatchTransaction<'a> {
    context: WriteContext<'a>,
    patch: fields::ParsedPatch,
    operation: ManagedFieldsOperation,
    uid: Uid,
    /// The warnings of the last attempt. A mutex instead of a cell, because the request's future moves between threads.
    warnings: Mutex<Vec<String>>,
}

impl Transaction for PatchTransaction<'_> {
    type Output = PlannedObject;

    async fn plan(&self) -> Result<(WritePlan, PlannedObject), Status> {
        let (context, patch) = (&self.context, &self.patch);
        let WriteContext { api, request, kind, subresource, .. } = *context;
        let key = api.object_key(request, kind)?;
        let Some(current) = api.store().get(&key) else {
            if request.operation == Operation::Patch(PatchType::Apply) && subresource.is_none() {
                return context.plan_apply_create(patch, &self.uid).await;
            }
            return Err(Status::not_found(kind, key.name()));
        };
        let converted = api.converter().convert_object(kind, &current).await?;
        let build = |old: &Value| {
            let base = context.as_body_kind(old);
            let apply_to = |base: &Value| patch.apply_to(base, request, context.body_kind());
            let mut outcome = apply_to(&base);
            // The paths of a JSON patch can name the unset fields that a read shows.
            if outcome.is_err() && request.operation == Operation::Patch(PatchType::Json) {
                outcome = apply_to(&unset_fields::add_to_value(kind, &base)).or(outcome);
            }
            let (patched, warnings) = outcome?;
            *self.warnings.lock() = warnings;
            Ok(patched)
        };
        let change = context.prepare_update(&converted, build, self.operation)?;
        context.plan_update(&current, change).await
    }
}

impl Api {
    pub(crate) async fn create(&self, request: &Request, kind: &Kind) -> Result<Response, Status> {
        let context = WriteContext::new(self, request, kind, None);
        let (request_object, warnings) = fields::decode(request, BodyKind::of_kind(kind))?;
        let request_object = Mutex::new(Some(request_object));
        let create =
            CreateTransaction { context, request_object, uid: Uid::from(self.env().random_uuid()) };
        let commit =
            self.commit(request, kind, &create).await.map_err(|it| it.after_warnings(&warnings))?;
        Ok(create.context.response(commit, warnings))
    }

    pub(crate) async fn update(
        &self,
        request: &Request,
        kind: &Kind,
        subresource: Option<&'static Subresource>,
    ) -> Result<Response, Status> {
        let context = WriteContext::new(self, request, kind, subresource);
        let (request_object, warnings) = fields::decode(request, context.body_kind())?;
        identity::check_name_and_namespace(&request.resource, &request_object)?;
        let update =
            UpdateTransaction { context, request_object, uid: Uid::from(self.env().random_uuid()) };
        let commit =
            self.commit(request, kind, &update).await.map_err(|it| it.after_warnings(&warnings))?;
        Ok(update.context.response(commit, warnings))
    }

    pub(crate) async fn patch(
        &self,
        request: &Request,
        kind: &Kind,
        subresource: Option<&'static Subresource>,
        patch_type: PatchType,
    ) -> Result<Response, Status> {
        if patch_type == PatchType::Strategic && kind.custom.is_some() {
            return Err(fields::strategic_merge_unsupported());
        }
        let context = WriteContext::new(self, request, kind, subresource);
        let operation = match patch_type {
            PatchType::Json | PatchType::Merge | PatchType::Strategic => {
                ManagedFieldsOperation::Update
            }
            PatchType::Apply => ManagedFieldsOperation::Apply,
        };
        let patch = fields::decode_patch(request, patch_type, context.body_kind())?;
        let uid = Uid::from(self.env().random_uuid());
        let transaction =
            PatchTransaction { context, patch, operation, uid, warnings: Mutex::default() };
        let commit = self.commit(request, kind, &transaction).await;
        let PatchTransaction { context, patch, warnings: patch_warnings, .. } = transaction;
        let mut warnings = patch.warnings;
        warnings.extend(patch_warnings.into_inner());
        let commit = commit.map_err(|it| it.after_warnings(&warnings))?;
        Ok(context.response(commit, warnings))
    }
}
