//! The context that all writes share: the kind, admission, encoding for storage, and the response.
//!
//! A create, update or patch is planned against the current object and retried after a conflict (`commit.rs`).
//! `write/requests.rs` decodes the request, and `write/create.rs` and `write/update.rs` turn it into a `WritePlan`: the
//! store writes and their preconditions. The steps are in upstream's order: decoding, strict check, defaults,
//! managedFields, preparation, admission and validation (`admit.rs`), and the transaction. A no-op write stores nothing
//! and returns the current object.

use std::borrow::Cow;

use bytes::Bytes;
use kactor_json::Value;
use kactor_objects::registry::{Kind, StorageInfo, Subresource, SubresourceAccess};
use kactor_objects::status::Status;
use kactor_objects::{json, meta, scale, writes};
use kactor_protocol::ids::{Revision, Uid};
use kactor_protocol::store::{Key, Precondition, StoreValue, Write};
use kactor_runtime::work::ChangedField;
use kactor_schema::decode::{DEPTH_MAX, depth};
use parking_lot::Mutex;

use crate::admission::plugin::AdmissionContext;
use crate::admission_output::AdmissionOutput;
use crate::api::Api;
use crate::commit::{CommitOutcome, WritePlan};
use crate::conversion::conversion_webhook;
use crate::fields::{self, BodyKind};
use crate::kind_rules::KindRules;
use crate::representation::{is_encrypted, storage_of, to_json_bytes, to_served_form};
use crate::request::{DryRun, Operation, Request, Response, ResponseFormat};
use crate::splice;
use crate::webhooks::{self, AdmissionAttributes, RetryState};

mod changed_fields;
mod create;
pub(crate) mod owners;
mod requests;
mod update;

/// The object that a write will store, and the response to send once the write is committed.
pub(crate) struct PlannedObject {
    pub object: PlannedBody,
    /// The revision to return if nothing is written.
    pub revision: Option<Revision>,
    pub code: u16,
    /// Warnings and audit annotations from admission and the kind's strategy.
    pub output: AdmissionOutput,
}

/// The object of a response, before its revision is known.
pub(crate) enum PlannedBody {
    Decoded(Value),
    /// The bytes that the write stores, if the response differs from them only in the resourceVersion.
    Stored {
        body: Bytes,
        name: String,
    },
}

/// The context of a write, shared by all its attempts.
pub(crate) struct WriteContext<'a> {
    pub api: &'a Api,
    pub request: &'a Request,
    pub kind: &'a Kind,
    pub subresource: Option<&'static Subresource>,
    pub retry_state: RetryState,
    /// What the last attempt changes, if it is an update.
    changed_fields: Mutex<Option<(Key, Vec<ChangedField>)>>,
}

/// Adds what admission has produced to a plan, or its warnings to an error.
fn with_output(
    result: Result<(WritePlan, PlannedObject), Status>,
    output: AdmissionOutput,
) -> Result<(WritePlan, PlannedObject), Status> {
    match result {
        Ok((plan, planned)) => Ok((plan, PlannedObject { output, ..planned })),
        Err(status) => Err(status.after_warnings(&output.warnings)),
    }
}

impl<'a> WriteContext<'a> {
    pub fn new(
        api: &'a Api,
        request: &'a Request,
        kind: &'a Kind,
        subresource: Option<&'static Subresource>,
    ) -> Self {
        let retry_state = RetryState::new(api.env().wall());
        Self { api, request, kind, subresource, retry_state, changed_fields: Mutex::default() }
    }

    /// Returns the kind of the body: the object's, or Scale for the scale subresource.
    pub fn body_kind(&self) -> BodyKind<'a> {
        match self.scale_subresource() {
            Some(subresource) => BodyKind::of_subresource(subresource),
            None => BodyKind::of_kind(self.kind),
        }
    }

    pub fn scale_subresource(&self) -> Option<&'static Subresource> {
        self.subresource.filter(|it| matches!(it.access, SubresourceAccess::Scale))
    }

    /// Converts the object to the body's kind.
    pub fn as_body_kind<'v>(&self, object: &'v Value) -> Cow<'v, Value> {
        match self.scale_subresource() {
            Some(_) => Cow::Owned(scale::from_object(self.kind, object)),
            None => Cow::Borrowed(object),
        }
    }

    /// Returns the write that stores the object in its storage version. Removes the resourceVersion from `object`. An
    /// object that needs a conversion webhook is converted later (`conversion.rs`).
    pub fn put(
        &self,
        key: &Key,
        object: &mut Value,
        precondition: Precondition,
    ) -> Result<Write, Status> {
        let storage = storage_of(self.kind)?;
        meta::remove_resource_version(object);
        if let (Some(custom), None) = (&self.kind.custom, conversion_webhook(self.kind)) {
            custom.prune_as(storage.api_version, object);
        }
        let mut stored = Cow::Borrowed(&*object);
        if !self.is_in_storage_version(storage, object) {
            let api_version = match conversion_webhook(self.kind) {
                Some(_) => self.kind.api_version(),
                None => storage.api_version.to_owned(),
            };
            let mut converted = (storage.to_storage)(object.clone());
            json::set(&mut converted, "apiVersion", api_version);
            json::set(&mut converted, "kind", storage.kind);
            stored = Cow::Owned(converted);
        }
        // Reject an object that is nested too deeply, because neither it nor a list that contains it could be parsed
        // again.
        if depth(&stored) > DEPTH_MAX {
            let message = format!("the object is nested deeper than {DEPTH_MAX} levels");
            return Err(Status::bad_request(message));
        }
        self.put_encoded(key, Uid::from(meta::uid(object)), to_json_bytes(&stored), precondition)
    }

    /// Whether the object needs no conversion to its storage version.
    fn is_in_storage_version(&self, storage: &StorageInfo, object: &Value) -> bool {
        storage.api_version == self.kind.api_version()
            && (meta::api_version(object), meta::kind(object))
                == (storage.api_version, storage.kind)
    }

    /// Returns the body for the response, which is what a read returns after `write`.
    fn planned_body(&self, object: Value, write: &Write) -> PlannedBody {
        let storage = self.kind.storage_info().filter(|it| !is_encrypted(it));
        let (Write::Put { value, .. }, Some(storage)) = (write, storage) else {
            return PlannedBody::Decoded(object);
        };
        // A read converts the stored object, and applies a CRD's defaults to what the write has dropped.
        if self.kind.custom.is_some() || !self.is_in_storage_version(storage, &object) {
            let stored = kactor_json::parse(&value.body);
            let served = stored.map(|it| to_served_form(self.kind, storage, it));
            return PlannedBody::Decoded(served.unwrap_or(object));
        }
        match (self.request.options.format, self.scale_subresource()) {
            (ResponseFormat::Object | ResponseFormat::CompleteObject, None) => {
                PlannedBody::Stored {
                    body: value.body.clone(),
                    name: meta::name(&object).to_owned(),
                }
            }
            _ => PlannedBody::Decoded(object),
        }
    }

    /// A dry run does not reach the storage layer of kube-apiserver, so it skips the checks of that layer.
    fn is_dry_run(&self) -> bool {
        self.request.options.dry_run == DryRun::All
    }

    /// Returns the write that stores these bytes, encrypted if the kind requires it.
    pub fn put_encoded(
        &self,
        key: &Key,
        uid: Uid,
        plaintext: Vec<u8>,
        precondition: Precondition,
    ) -> Result<Write, Status> {
        let storage = storage_of(self.kind)?;
        if plaintext.len() > kactor_protocol::store::OBJECT_BYTES_MAX && !self.is_dry_run() {
            return Err(Status::request_too_large(kactor_protocol::store::OBJECT_BYTES_MAX));
        }
        let (body, flags) = if is_encrypted(storage) {
            self.api.keyring().encrypt(self.api.env(), key, &plaintext)?
        } else {
            (plaintext.into(), 0)
        };
        let value = StoreValue { storage_version: storage.version, flags, uid, body };
        let expires_at = KindRules::of(self.kind).ttl.map(|it| self.api.env().wall().plus(it));
        Ok(Write::Put { key: key.clone(), precondition, value, expires_at })
    }

    pub fn admission<'b>(&'b self, old: Option<&'b Value>) -> AdmissionContext<'b> {
        AdmissionContext {
            deps: self.api.admission_deps(),
            request: self.request,
            kind: self.kind,
            subresource: self.subresource,
            old,
            name_suffix: &self.retry_state.name_suffix,
            permissions: &self.retry_state.permissions,
        }
    }

    /// Returns the write's attributes for dynamic admission.
    pub fn admission_attributes(
        &self,
        operation: webhooks::AdmissionOperation,
    ) -> AdmissionAttributes<'_> {
        AdmissionAttributes {
            deps: self.api.admission_deps(),
            request: self.request,
            options: &self.request.options,
            kind: self.kind,
            subresource: self.subresource,
            operation,
            state: &self.retry_state,
        }
    }

    /// Records ownership of the fields that the client sent. Fields that admission and the strategy add later have no
    /// owner, because they would otherwise be removed when the client switches to server-side apply.
    fn record_field_ownership(
        &self,
        old: Option<&Value>,
        new: &mut Value,
    ) -> Result<AdmissionOutput, Status> {
        let mut output = AdmissionOutput::default();
        writes::normalize(self.kind, new);
        if !matches!(self.request.operation, Operation::Patch(_)) {
            owners::drop_duplicates(new, owners::DedupStage::Decoded, &mut output);
        }
        let writer = self.field_manager_context();
        fields::update_managed_fields(old, new, &writer)?;
        if let Some(former) = &self.request.options.former_managers {
            crate::former_managers::return_fields(new, &writer.manager, former);
        }
        Ok(output)
    }

    fn field_manager_context(&self) -> fields::FieldManagerContext<'_> {
        fields::FieldManagerContext {
            kind: self.kind,
            manager: self.request.caller.field_manager_name(),
            subresource: self.subresource.map(|it| it.name),
            // Use the same time in every attempt, so that cached webhook responses stay valid.
            now: self.retry_state.started_at,
            conflicts: self.request.options.conflicts,
        }
    }

    /// Builds the response: the object with its committed revision.
    pub fn response(
        &self,
        (planned, outcome): (PlannedObject, CommitOutcome),
        warnings: Vec<String>,
    ) -> Response {
        let PlannedObject { object, revision, code, output } = planned;
        let mut merged = AdmissionOutput::from(warnings);
        merged.extend(output);
        if let Some(revision) = outcome.first_revision() {
            self.record_changed_fields(revision);
        }
        let revision = match outcome {
            CommitOutcome::Committed { revisions, .. } => revisions.first().copied(),
            CommitOutcome::NotWritten => revision,
        };
        let (name, bytes) = match (object, revision) {
            (PlannedBody::Stored { body, name }, None) => (name, body),
            (PlannedBody::Stored { body, name }, Some(revision)) => {
                (name, splice::with_sorted_revision(&body, revision))
            }
            (PlannedBody::Decoded(object), _) => {
                (meta::name(&object).to_owned(), self.encode_response(object, revision))
            }
        };
        let name = (self.request.operation == Operation::Create).then_some(name);
        let AdmissionOutput { warnings, annotations } = merged;
        Response { warnings, annotations, revision, name, ..Response::new(code, bytes.into()) }
    }

    fn encode_response(&self, mut object: Value, revision: Option<Revision>) -> Bytes {
        match revision {
            Some(new_revision) => meta::set_resource_version(&mut object, new_revision),
            None => meta::remove_resource_version(&mut object),
        }
        let body = self.as_body_kind(&object);
        let format = self.request.options.format;
        match self.scale_subresource() {
            Some(_) => self.api.codec().encode_as(&scale::KIND, &body, format),
            None => self.api.codec().encode_as(self.kind, &body, format),
        }
    }
}
