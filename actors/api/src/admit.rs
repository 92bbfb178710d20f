//! Runs the strategy's `prepare_*` step, admission, validation and the RBAC escalation check on an object that is to be
//! stored.
//!
//! The order is upstream's: mutating plugins, mutating webhooks, both again if a webhook changed the object, then
//! validation, validating plugins and validating webhooks. An object that a webhook changed is prepared again, as if
//! the client had sent it. Cluster IPs, node ports and quota are allocated later, in `write/`, after the last await.

use kactor_json::Value;
use kactor_objects::registry::{Subresource, SubresourceAccess};
use kactor_objects::status::Status;
use kactor_objects::writes::{self, CreateContext};
use kactor_objects::{FieldError, json, meta};

use crate::admission_output::AdmissionOutput;
use crate::authorize::escalation;
use crate::kind_rules::KindRules;
use crate::request::DryRun;
use crate::stage;
use crate::user_info::to_user_info;
use crate::webhooks::{AdmissionAttributes, AdmissionOperation, nulls};
use crate::write::WriteContext;
use crate::write::owners::{self, DedupStage};

const RESOURCE_VERSION: &str = "metadata.resourceVersion";

/// Whether an object is being created or updated.
pub(crate) enum WriteOperation<'a> {
    Create(CreateContext<'a>),
    /// Holds the old object.
    Update(&'a Value),
}

impl<'a> WriteOperation<'a> {
    fn old(&self) -> Option<&'a Value> {
        match self {
            Self::Create(_) => None,
            Self::Update(old) => Some(old),
        }
    }

    fn operation(&self) -> AdmissionOperation {
        match self {
            Self::Create(_) => AdmissionOperation::Create,
            Self::Update(_) => AdmissionOperation::Update,
        }
    }
}

impl WriteContext<'_> {
    /// Prepares, mutates and validates the object.
    pub async fn admit(
        &self,
        object: &mut Value,
        operation: &WriteOperation<'_>,
    ) -> Result<AdmissionOutput, Status> {
        let old = operation.old();
        self.prepare(object, operation)?;
        self.admission(old).mutate(object)?;
        let mut output = AdmissionOutput::default();
        let attributes = self.admission_attributes(operation.operation());
        let is_mutated =
            self.run_mutating_webhooks(&attributes, object, operation, &mut output).await?;
        let subresource = self.subresource.map(|it| it.name);
        (KindRules::of(self.kind).default_after_admission)(object, old, subresource);
        stage::begin_next().await;
        owners::drop_duplicates(object, DedupStage::Admitted, &mut output);
        writes::reject_if_invalid(self.kind, object, &self.field_errors(object, old))?;
        if let Some(subresource) = self.subresource {
            output.extend(writes::subresource_warnings(self.kind, subresource.name, object).into());
        } else {
            output.extend(writes::warnings(self.kind, object, old).into());
            // In Kubernetes a controller sets this status after the write, so the response to a dry run must not
            // contain it.
            if let Some(set_derived_status) = self.kind.strategy.set_derived_status
                && self.request.options.dry_run != DryRun::All
            {
                set_derived_status(object, old, &self.api.kinds());
            }
        }
        let (request, permissions) = (self.request, &self.retry_state.permissions);
        let authorizer = self.api.authorizer();
        let validation =
            permissions.run_until_resolved((authorizer, request.deadline), &mut output, |output| {
                self.admission(old).validate(object, output)?;
                escalation::check(
                    (authorizer, permissions),
                    &request.caller.user,
                    &request.resource,
                    old,
                    object,
                )
            });
        validation.await?;
        let (body, old_body) = (self.as_body_kind(object), old.map(|it| self.as_body_kind(it)));
        attributes
            .validate(self.api.admission_config(), Some(&*body), old_body.as_deref(), &mut output)
            .await?;
        // A webhook for another version may have added fields. `put` prunes only if the versions differ.
        if is_mutated
            && let Some(custom) = &self.kind.custom
            && self.kind.storage_info().is_some_and(|it| it.api_version == self.kind.api_version())
        {
            custom.prune(object);
        }
        Ok(output)
    }

    fn prepare(&self, object: &mut Value, operation: &WriteOperation<'_>) -> Result<(), Status> {
        match (operation, self.object_subresource()) {
            (WriteOperation::Create(params), _) => {
                // `prepare_create` rejects an object that has a resourceVersion. That error must come after admission,
                // so remove the field here and restore it afterwards.
                let sent_version = json::text(object, RESOURCE_VERSION).to_owned();
                meta::remove_resource_version(object);
                writes::prepare_create(self.kind, object, params)?;
                if !sent_version.is_empty() {
                    json::set(object, RESOURCE_VERSION, sent_version);
                }
                if let Some(set_requestor) = self.kind.strategy.set_requestor {
                    set_requestor(object, &to_user_info(&self.request.caller.user));
                }
                Ok(())
            }
            (WriteOperation::Update(old), Some(subresource)) => {
                writes::prepare_subresource(self.kind, subresource.name, object, old)
            }
            (WriteOperation::Update(old), None) => writes::prepare_update(self.kind, object, old),
        }
    }

    fn field_errors(&self, object: &Value, old: Option<&Value>) -> Vec<FieldError> {
        match (old, self.object_subresource()) {
            (None, _) => writes::check_create(self.kind, object),
            (Some(old), Some(subresource)) => {
                writes::check_subresource(self.kind, subresource.name, object, old)
            }
            (Some(old), None) => writes::check_update(self.kind, object, old),
        }
    }

    /// Returns the subresource if its request body is the whole object, as for `status`. Such a subresource has its own
    /// update strategy.
    fn object_subresource(&self) -> Option<&'static Subresource> {
        self.subresource.filter(|it| matches!(it.access, SubresourceAccess::Object(_)))
    }

    /// Runs mutating webhooks. If one changes the object, plugins and webhooks are reinvoked and the result
    /// is true.
    async fn run_mutating_webhooks(
        &self,
        attributes: &AdmissionAttributes<'_>,
        object: &mut Value,
        operation: &WriteOperation<'_>,
        output: &mut AdmissionOutput,
    ) -> Result<bool, Status> {
        let mut mutation = attributes.start_mutation(self.api.admission_config());
        if mutation.is_empty() {
            return Ok(false);
        }
        let old_body = operation.old().map(|it| self.as_body_kind(it));
        let old_body = old_body.as_deref();
        let mut submitted = Some(self.object_for_webhooks(object, operation));
        if !attributes.mutate(&mut mutation, &mut submitted, old_body, output).await? {
            return Ok(false);
        }
        *object = self.prepare_mutated(object, submitted, operation)?;
        let before = object.clone();
        self.admission(operation.old()).mutate(object)?;
        if *object != before {
            mutation.record_change();
        }
        let mut submitted = Some(self.object_for_webhooks(object, operation));
        if attributes.mutate(&mut mutation, &mut submitted, old_body, output).await? {
            *object = self.prepare_mutated(object, submitted, operation)?;
        }
        Ok(true)
    }

    /// Returns the object as mutating webhooks see it. A new object has no UID, creation time or generated name yet.
    fn object_for_webhooks(&self, object: &Value, operation: &WriteOperation<'_>) -> Value {
        let mut submitted = self.as_body_kind(object).into_owned();
        if let WriteOperation::Create(params) = operation {
            json::remove(&mut submitted, "metadata.uid");
            json::remove(&mut submitted, "metadata.creationTimestamp");
            if !params.suffix.is_empty() {
                json::remove(&mut submitted, "metadata.name");
            }
        }
        submitted
    }

    /// Prepares the object that the webhooks returned.
    fn prepare_mutated(
        &self,
        before: &Value,
        submitted: Option<Value>,
        operation: &WriteOperation<'_>,
    ) -> Result<Value, Status> {
        let mutated = submitted.unwrap_or_default();
        let mut object = match self.scale_subresource() {
            Some(_) => self.apply_scale(before, &mutated)?,
            None => mutated,
        };
        if let WriteOperation::Create(CreateContext { suffix: "", namespace, .. }) = operation {
            self.generate_late_name(&mut object, namespace)?;
        }
        let patched = self.kind.custom.is_some().then(|| object.clone());
        self.prepare(&mut object, operation)?;
        if let Some(patched) = patched {
            nulls::restore(&mut object, &patched, |it| self.writes_field(it));
        }
        Ok(object)
    }

    /// Whether the request can change this top-level field of a custom resource.
    fn writes_field(&self, name: &str) -> bool {
        match self.subresource {
            Some(subresource) => name == subresource.name,
            None => name != "status" || self.kind.subresource("status").is_none(),
        }
    }
}
