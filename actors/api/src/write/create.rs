//! Plans the creation of an object, including name generation.

use kactor_json::Value;
use kactor_objects::registry::Verb;
use kactor_objects::status::Status;
use kactor_objects::{meta, names};
use kactor_protocol::ids::Uid;
use kactor_protocol::store::{Key, Precondition};

use super::{PlannedObject, WriteContext, with_output};
use crate::admission_output::AdmissionOutput;
use crate::admit::WriteOperation;
use crate::authorize::attributes::Attributes;
use crate::commit::WritePlan;
use crate::fields;
use crate::generated_name::random_suffix;
use crate::identity;
use crate::kinds;
use crate::representation::storage_of;
use crate::request::{Operation, Request};

impl WriteContext<'_> {
    pub async fn plan_create(
        &self,
        mut object: Value,
        uid: &Uid,
        code: u16,
    ) -> Result<(WritePlan, PlannedObject), Status> {
        let mut output = self.record_field_ownership(None, &mut object)?;
        self.admit_create(&mut object, uid, &mut output).await?;
        // Only a POST rejects a resourceVersion, and only after admission, which sees the field and may remove it.
        let has_revision = meta::resource_version(&object).is_some_and(|it| it.0 != 0);
        if has_revision && self.request.operation == Operation::Create && !self.is_dry_run() {
            let message = "resourceVersion should not be set on objects to be created";
            return Err(Status::bad_request(message));
        }
        with_output(self.build_create_plan(object, code), output)
    }

    pub async fn plan_apply_create(
        &self,
        patch: &fields::ParsedPatch,
        uid: &Uid,
    ) -> Result<(WritePlan, PlannedObject), Status> {
        if !meta::uid(&patch.value).is_empty() {
            let name = self.request.resource.name.as_deref().unwrap_or_default();
            return Err(Status::conflict(
                self.kind,
                name,
                "uid mismatch: the provided object specified a uid, but the object does not exist",
            ));
        }
        let mut object = fields::apply(None, &patch.value, &self.field_manager_context())?;
        let mut output = AdmissionOutput::default();
        self.admit_create(&mut object, uid, &mut output).await?;
        with_output(self.build_create_plan(object, 201), output)
    }

    /// Admits, prepares and validates a new object.
    async fn admit_create(
        &self,
        object: &mut Value,
        uid: &Uid,
        output: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        if !self.kind.allows(Verb::Create) {
            return Err(kinds::not_allowed(self.kind, Verb::Create));
        }
        if self.request.operation != Operation::Create {
            identity::check_name_and_namespace(&self.request.resource, object)?;
            // Creating through an update or an apply also requires the `create` permission.
            let Request { caller, resource, deadline, .. } = self.request;
            let attributes = Attributes::new(&caller.user, "create", resource);
            self.api.check_access(caller, attributes, *deadline).await?;
        }
        let namespace = self.request.resource.namespace.as_deref().unwrap_or_default();
        if self.kind.is_namespaced() && namespace.is_empty() {
            return Err(Status::bad_request("an empty namespace may not be set during creation"));
        }
        self.admission(None).wait_for_dependencies(object).await;
        let suffix = &self.unused_name_suffix(object, namespace)?;
        self.admit(object, &WriteOperation::Create { namespace, uid, suffix }, output).await
    }

    fn build_create_plan(
        &self,
        object: Value,
        code: u16,
    ) -> Result<(WritePlan, PlannedObject), Status> {
        let storage = storage_of(self.kind)?;
        let name = meta::name(&object);
        let key = Key::new(storage.group, storage.resource, meta::namespace(&object), name)
            .map_err(|error| Status::bad_request(error.to_string()))?;
        if self.api.store().get(&key).is_some() {
            return Err(match meta::generate_name(&object) {
                "" => Status::already_exists(self.kind, name),
                _ => Status::generated_name_exists(self.kind, name),
            });
        }
        // The response to a dry run has the resourceVersion that was sent, because no write replaces it.
        let revision = meta::resource_version(&object).filter(|_| self.is_dry_run());
        let mut object = object;
        let mut plan =
            WritePlan { guards: self.admission(None).guards(&object)?, writes: Vec::new() };
        let extra_writes = self.admission(None).allocate(&mut object)?;
        let put = self.put(&key, &mut object, Precondition::Absent)?;
        let object = self.planned_body(object, &put);
        plan.writes.push(put);
        plan.writes.extend(extra_writes);
        Ok((plan, PlannedObject { object, revision, code, output: AdmissionOutput::default() }))
    }

    /// Returns a `generateName` suffix for which the name is free in the local state.
    pub(crate) fn unused_name_suffix(
        &self,
        object: &Value,
        namespace: &str,
    ) -> Result<String, Status> {
        let base = meta::generate_name(object);
        if !meta::name(object).is_empty() || base.is_empty() {
            return Ok(String::new());
        }
        let storage = storage_of(self.kind)?;
        for attempt in 0..8 {
            let generated = random_suffix(self.api.env());
            let suffix = match attempt {
                0 => self.retry_state.generate_name_suffix.get_or_init(|| generated).clone(),
                _ => generated,
            };
            let name = names::generate_name(base, &suffix);
            let is_taken = Key::new(storage.group, storage.resource, namespace, &name)
                .is_ok_and(|key| self.api.store().get(&key).is_some());
            if !is_taken {
                return Ok(suffix);
            }
        }
        Err(Status::generated_name_exists(self.kind, base))
    }
}
