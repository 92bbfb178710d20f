//! Runs admission, the strategy's preparation, validation and the RBAC escalation check on an object that is to be
//! stored.
//!
//! The order is upstream's: mutating plugins, mutating webhooks, both again if a webhook changed the object, then
//! preparation, validation, validating plugins and validating webhooks. Cluster IPs, node ports and quota are allocated
//! later, in `write/`, after the last await.

use kactor_json::Value;
use kactor_objects::status::Status;
use kactor_objects::writes::{self, CreateContext, Update};
use kactor_protocol::ids::Uid;

use crate::admission_output::AdmissionOutput;
use crate::authorize::escalation;
use crate::kind_rules::KindRules;
use crate::request::DryRun;
use crate::stage;
use crate::user_info::to_user_info;
use crate::webhooks::{AdmissionAttributes, AdmissionOperation, nulls};
use crate::write::WriteContext;
use crate::write::owners::{self, DedupStage};

/// Whether an object is being created or updated.
pub(crate) enum WriteOperation<'a> {
    /// `suffix` is empty unless the client asked for a generated name.
    Create {
        namespace: &'a str,
        uid: &'a Uid,
        suffix: &'a str,
    },
    Update {
        old: &'a Value,
        steps: Update<'a>,
    },
}

impl<'a> WriteOperation<'a> {
    fn old(&self) -> Option<&'a Value> {
        match self {
            Self::Create { .. } => None,
            Self::Update { old, .. } => Some(old),
        }
    }

    fn operation(&self) -> AdmissionOperation {
        match self {
            Self::Create { .. } => AdmissionOperation::Create,
            Self::Update { .. } => AdmissionOperation::Update,
        }
    }
}

impl WriteContext<'_> {
    /// Mutates, prepares and validates the object. An error has the warnings of `output`.
    pub async fn admit(
        &self,
        object: &mut Value,
        operation: &WriteOperation<'_>,
        output: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let result = self.run_admission(object, operation, output).await;
        result.map_err(|it| it.after_warnings(&output.warnings))
    }

    async fn run_admission(
        &self,
        object: &mut Value,
        operation: &WriteOperation<'_>,
        output: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let old = operation.old();
        self.accept(object, operation)?;
        self.admission(old).mutate(object)?;
        let attributes = self.admission_attributes(operation.operation());
        let is_mutated = self.run_mutating_webhooks(&attributes, object, operation, output).await?;
        self.prepare(object, operation)?;
        self.admission(old).complete(object)?;
        let subresource = self.subresource.map(|it| it.name);
        (KindRules::of(self.kind).default_after_admission)(object, old, subresource);
        stage::begin_next().await;
        owners::drop_duplicates(object, DedupStage::Admitted, output);
        let errors = match operation {
            WriteOperation::Create { .. } => writes::check_create(self.kind, object),
            WriteOperation::Update { steps, .. } => steps.check(object),
        };
        writes::reject_if_invalid(self.kind, object, &errors)?;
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
            permissions.run_until_resolved((authorizer, request.deadline), output, |output| {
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
            .validate(self.api.admission_config(), Some(&*body), old_body.as_deref(), output)
            .await?;
        // A webhook for another version may have added fields. `put` prunes only if the versions differ.
        if is_mutated
            && let Some(custom) = &self.kind.custom
            && self.kind.storage_info().is_some_and(|it| it.api_version == self.kind.api_version())
        {
            custom.prune(object);
        }
        Ok(())
    }

    fn accept(&self, object: &mut Value, operation: &WriteOperation<'_>) -> Result<(), Status> {
        match operation {
            WriteOperation::Create { namespace, .. } => {
                writes::accept_create(self.kind, object, namespace)
            }
            WriteOperation::Update { steps, .. } => steps.accept(object),
        }
    }

    fn prepare(&self, object: &mut Value, operation: &WriteOperation<'_>) -> Result<(), Status> {
        match *operation {
            WriteOperation::Create { namespace, uid, suffix } => {
                let suffix = &match suffix {
                    "" => self.unused_name_suffix(object, namespace)?, // A webhook may have set `generateName`.
                    chosen => chosen.to_owned(),
                };
                let now = self.retry_state.started_at;
                let context = CreateContext { namespace, uid: uid.clone(), now, suffix };
                writes::prepare_accepted(self.kind, object, &context);
                if let Some(set_requestor) = self.kind.strategy.set_requestor {
                    set_requestor(object, &to_user_info(&self.request.caller.user));
                }
                Ok(())
            }
            WriteOperation::Update { ref steps, .. } => steps.prepare(object),
        }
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
        let mut submitted = Some(self.object_for_webhooks(object));
        if !attributes.mutate(&mut mutation, &mut submitted, old_body, output).await? {
            return Ok(false);
        }
        *object = self.accept_mutated(object, submitted, operation)?;
        let before = object.clone();
        self.admission(operation.old()).mutate(object)?;
        if *object != before {
            mutation.record_change();
        }
        let mut submitted = Some(self.object_for_webhooks(object));
        if attributes.mutate(&mut mutation, &mut submitted, old_body, output).await? {
            *object = self.accept_mutated(object, submitted, operation)?;
        }
        Ok(true)
    }

    fn object_for_webhooks(&self, object: &Value) -> Value {
        let mut submitted = self.as_body_kind(object).into_owned();
        (KindRules::of(self.kind).default_for_webhooks)(&mut submitted);
        submitted
    }

    /// Accepts the object that the webhooks returned, as if the client had sent it.
    fn accept_mutated(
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
        nulls::keep(self.kind, &mut object, |it| self.accept(it, operation))?;
        Ok(object)
    }
}
