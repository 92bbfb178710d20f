//! Plans an update of an existing object. An update that removes the last finalizer deletes the object.

use kactor_json::{Value, json};
use kactor_objects::registry::UnconditionalUpdate;
use kactor_objects::status::Status;
use kactor_objects::{FieldError, FieldPath, json, meta, scale, writes};
use kactor_protocol::store::{Precondition, Write};
use kactor_store::StoredObject;

use super::{PlannedBody, PlannedObject, WriteContext, with_output};
use crate::admission;
use crate::admission_output::AdmissionOutput;
use crate::admit::WriteOperation;
use crate::commit::WritePlan;
use crate::delete::is_ready_for_removal;
use crate::fields::{self, ManagedFieldsOperation};
use crate::identity;
use crate::request::Operation;

/// The old and the new object of an update, before admission.
pub(crate) struct ObjectUpdate {
    old: Value,
    new: Value,
    operation: ManagedFieldsOperation,
}

impl WriteContext<'_> {
    /// Decodes the current object and builds the new one with `build`.
    pub fn prepare_update(
        &self,
        current: &StoredObject,
        build: impl FnOnce(&Value) -> Result<Value, Status>,
        operation: ManagedFieldsOperation,
    ) -> Result<ObjectUpdate, Status> {
        let old = self.api.codec().decode_object(self.kind, current, current.modified)?;
        let requested = build(&old)?;
        match operation {
            ManagedFieldsOperation::Update => {
                identity::check_name_and_namespace(&self.request.resource, &requested)?
            }
            ManagedFieldsOperation::Apply => {
                identity::check_applied(&self.request.resource, &requested)?
            }
        }
        let (requested_uid, uid) = (meta::uid(&requested), meta::uid(&old));
        let is_uid_precondition =
            self.request.operation == Operation::Update || self.scale_subresource().is_some();
        if is_uid_precondition && !requested_uid.is_empty() && requested_uid != uid {
            return Err(Status::uid_precondition(self.kind, meta::name(&old), requested_uid, uid));
        }
        self.check_revision(&requested, current)?;
        let new = match (operation, self.scale_subresource()) {
            (ManagedFieldsOperation::Update, None) => requested,
            (ManagedFieldsOperation::Update, Some(_)) => self.apply_scale(&old, &requested)?,
            (ManagedFieldsOperation::Apply, None) => {
                fields::apply(Some(&old), &requested, &self.field_manager_context())?
            }
            (ManagedFieldsOperation::Apply, Some(_)) => fields::apply(
                Some(&old),
                &self.scale_apply_config(&old, requested)?,
                &self.field_manager_context(),
            )?,
        };
        Ok(ObjectUpdate { old, new, operation })
    }

    /// Converts an applied `Scale` to an applied configuration of its object, with only the replicas, if set.
    fn scale_apply_config(&self, old: &Value, mut scale: Value) -> Result<Value, Status> {
        let mut minimal = json!({});
        for field in ["apiVersion", "kind", "metadata.name"] {
            json::copy(&mut minimal, old, field);
        }
        json::default_if_empty(&mut scale, "metadata.name", meta::name(old));
        match json::get(&scale, "spec.replicas").is_null() {
            true => Ok(minimal),
            false => self.apply_scale(&minimal, &scale),
        }
    }

    pub async fn plan_update(
        &self,
        current: &StoredObject,
        change: ObjectUpdate,
    ) -> Result<(WritePlan, PlannedObject), Status> {
        let ObjectUpdate { old, mut new, operation } = change;
        let mut output = match (operation, self.subresource) {
            (ManagedFieldsOperation::Update, None) => {
                self.record_field_ownership(Some(&old), &mut new)?
            }
            _ => AdmissionOutput::default(),
        };
        let steps = writes::Update::new(self.kind, self.subresource, &old);
        self.admit(&mut new, &WriteOperation::Update { old: &old, steps }, &mut output).await?;
        // A write to a subresource ignores most fields of the request, so compute ownership only after those have been
        // discarded.
        if operation == ManagedFieldsOperation::Update && self.subresource.is_some() {
            fields::update_managed_fields(Some(&old), &mut new, &self.field_manager_context())?;
        }
        with_output(self.build_update_plan(current, old, new), output)
    }

    /// Returns the object with the replicas of a `Scale`. For a built-in kind, errors refer to the `Scale`.
    pub fn apply_scale(&self, old: &Value, scale: &Value) -> Result<Value, Status> {
        let mut object = old.clone();
        let kind = self.kind;
        scale::apply(kind, &mut object, scale).map_err(|errors| match kind.custom.is_some() {
            true => Status::invalid(kind, meta::name(old), &errors),
            false => Status::invalid(&scale::KIND, meta::name(old), &errors),
        })?;
        Ok(object)
    }

    fn build_update_plan(
        &self,
        current: &StoredObject,
        old: Value,
        new: Value,
    ) -> Result<(WritePlan, PlannedObject), Status> {
        let mut new = new;
        writes::set_timestamps(self.kind, &mut new, &old, self.api.env().wall());
        let planned = |object| PlannedObject {
            object,
            revision: Some(current.modified),
            code: 200,
            output: AdmissionOutput::default(),
        };
        if fields::is_unchanged(&new, &old)
            && self.api.codec().is_in_storage_version(self.kind, current)
        {
            return Ok((WritePlan::default(), planned(PlannedBody::Decoded(old))));
        }
        let precondition =
            Precondition::UidAndRevision(current.value.uid.clone(), current.modified);
        let mut plan = WritePlan::default();
        let extra_writes = self.admission(Some(&old)).allocate(&mut new)?;
        if is_ready_for_removal(self.kind, &new) {
            plan.writes.push(Write::Delete { key: current.key.clone(), precondition });
            plan.writes.extend(admission::release_allocations(
                self.api.admission_deps(),
                self.kind,
                &old,
            ));
            plan.writes.extend(self.admission(Some(&old)).release_quota()?);
            return Ok((plan, planned(PlannedBody::Decoded(new))));
        }
        self.find_changed_fields(&current.key, &old, &new);
        let put = self.put(&current.key, &mut new, precondition)?;
        let object = self.planned_body(new, &put);
        plan.writes.push(put);
        plan.writes.extend(extra_writes);
        Ok((plan, planned(object)))
    }

    /// The client's resourceVersion, if it sent one, must be the stored one.
    fn check_revision(&self, new: &Value, current: &StoredObject) -> Result<(), Status> {
        let name = current.key.name();
        let requested_version = json::text(new, "metadata.resourceVersion");
        if requested_version.is_empty() || requested_version == "0" {
            let is_required =
                self.kind.strategy.unconditional_update == UnconditionalUpdate::Reject;
            if is_required
                && self.subresource.is_none_or(|it| it.name == "status")
                && self.request.operation == Operation::Update
            {
                let path = FieldPath::new("metadata.resourceVersion");
                let error = FieldError::invalid(path, 0, "must be specified for an update");
                return Err(Status::invalid(self.kind, name, &[error]));
            }
            return Ok(());
        }
        if requested_version.parse::<u64>().is_err() {
            let path = FieldPath::new("metadata.resourceVersion");
            let error = FieldError::invalid(
                path,
                requested_version,
                "must be a number, as returned by the server",
            );
            return Err(Status::invalid(self.kind, name, &[error]));
        }
        if requested_version == current.modified.to_string() {
            return Ok(());
        }
        Err(Status::object_modified(self.kind, name))
    }
}
