//! Deletion: immediate, after a grace period, or when the last finalizer is removed.
//!
//! A delete is planned like any other write. An object with a grace period or finalizers (its own, those added by the
//! propagation policy, or a namespace's `spec.finalizers`) gets a `deletionTimestamp`. Any other object is removed, and
//! its allocations are released in the same transaction. An object with finalizers is never removed. Reference:
//! Kubernetes registry/rest/delete.go and registry/generic/registry/store.go.

use bytes::Bytes;
use kactor_json::{Value, json};
use kactor_objects::registry::Kind;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};
use kactor_protocol::store::{Key, Precondition, Write};
use kactor_store::StoredObject;

use crate::admission;
use crate::admission_output::AdmissionOutput;
use crate::api::Api;
use crate::body;
use crate::commit::{CommitOutcome, Transaction, WritePlan};
use crate::invalid_field::invalid_options;
use crate::kind_rules::KindRules;
use crate::request::{
    ApiResponseBody, DeletionPropagation, DryRun, Options, Preconditions, Request, Response,
    ResponseFormat,
};
use crate::selection::Selection;
use crate::undecryptable::IGNORE_READ_ERROR_OPTION;
use crate::webhooks::{AdmissionAttributes, AdmissionOperation};
use crate::write::WriteContext;

mod propagation;

const MANAGED_FIELDS: &str = "metadata.managedFields";

/// The parameters of one deletion.
pub(crate) struct DeleteParams<'a> {
    pub key: &'a Key,
    pub options: &'a Options,
    /// Modifies an object that is marked for deletion and not removed yet.
    pub on_mark_deleted: &'a (dyn Fn(&mut Value) + Sync),
    /// Returns preconditions and writes to add to the delete's transaction, or an error if the object may not be
    /// deleted now.
    pub extend_transaction: &'a (dyn Fn(&StoredObject) -> Result<WritePlan, Status> + Sync),
    pub admission: DeleteAdmission,
}

/// Whether admission webhooks run for a deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeleteAdmission {
    Run,
    /// The webhooks have already run for the request that causes the deletion, such as an eviction.
    Skip,
}

impl<'a> DeleteParams<'a> {
    fn new(key: &'a Key, options: &'a Options) -> Self {
        Self {
            key,
            options,
            on_mark_deleted: &|_| {},
            extend_transaction: &|_| Ok(WritePlan::default()),
            admission: DeleteAdmission::Run,
        }
    }
}

/// The result of a deletion.
pub(crate) struct DeleteResult {
    object: Value,
    /// Whether the object was removed, as opposed to marked for deletion.
    is_removed: bool,
    /// Warnings and audit annotations from admission.
    output: AdmissionOutput,
}

/// The transaction that deletes one object.
struct DeleteTransaction<'a> {
    context: WriteContext<'a>,
    deletion: &'a DeleteParams<'a>,
}

impl Transaction for DeleteTransaction<'_> {
    type Output = DeleteResult;

    async fn plan(&self) -> Result<(WritePlan, DeleteResult), Status> {
        let (context, deletion) = (&self.context, self.deletion);
        let (kind, key) = (context.kind, deletion.key);
        let current =
            context.api.store().get(key).ok_or_else(|| Status::not_found(kind, key.name()))?;
        let converted = context.api.converter().convert_object(kind, &current).await?;
        let old = check_deletable(context, &converted, deletion)?;
        let mut output = match deletion.admission {
            DeleteAdmission::Run => {
                let attributes = context.admission_attributes(AdmissionOperation::Delete);
                let attributes = AdmissionAttributes { options: deletion.options, ..attributes };
                attributes.admit(context.api.admission_config(), &mut None, Some(&old)).await?
            }
            DeleteAdmission::Skip => AdmissionOutput::default(),
        };
        output.warn(propagation::warning(kind, deletion.options.propagation));
        let (mut plan, deleted) = plan_delete(context, &current, old, deletion)?;
        let extra = (deletion.extend_transaction)(&current)?;
        plan.guards.extend(extra.guards);
        if !plan.writes.is_empty() {
            plan.writes.extend(extra.writes);
        }
        Ok((plan, DeleteResult { output, ..deleted }))
    }
}

impl Api {
    pub(crate) async fn delete(&self, request: &Request, kind: &Kind) -> Result<Response, Status> {
        let options = delete_options(request)?;
        let key = self.object_key(request, kind)?;
        if options.ignore_read_error {
            return self.delete_undecryptable(request, kind, &key, &options).await;
        }
        let mut deletion = DeleteParams::new(&key, &options);
        // As in Kubernetes, only the deletion of the CRD is admitted. The operator's webhook is often gone by now.
        if kind.custom.is_some() && request.caller.is_crd_controller() {
            deletion.admission = DeleteAdmission::Skip;
        }
        let commit = self.commit_delete(request, kind, &deletion).await?;
        Ok(self.delete_response(kind, commit, request.options.format))
    }

    /// Deletes one object. Evictions use this too.
    pub(crate) async fn commit_delete(
        &self,
        request: &Request,
        kind: &Kind,
        deletion: &DeleteParams<'_>,
    ) -> Result<(DeleteResult, CommitOutcome), Status> {
        let mut effective_request = request.clone();
        effective_request.options.dry_run = deletion.options.dry_run;
        let delete = DeleteTransaction {
            context: WriteContext::new(self, &effective_request, kind, None),
            deletion,
        };
        self.commit(&effective_request, kind, &delete).await
    }

    fn delete_response(
        &self,
        kind: &Kind,
        (deleted, outcome): (DeleteResult, CommitOutcome),
        format: ResponseFormat,
    ) -> Response {
        let revision = outcome.first_revision();
        let DeleteResult { mut object, is_removed, output } = deleted;
        let AdmissionOutput { warnings, annotations } = output;
        let returns_object = KindRules::of(kind).returns_deleted_object;
        if is_removed && !returns_object {
            let status = Status::deleted(kind, meta::name(&object), meta::uid(&object));
            let object = ApiResponseBody::from_json(&status.to_json());
            return Response { revision, warnings, annotations, ..Response::new(200, object) };
        }
        if let (Some(new_revision), false) = (revision, is_removed) {
            meta::set_resource_version(&mut object, new_revision);
        }
        let object = ApiResponseBody::from(self.codec().encode_as(kind, &object, format));
        Response { revision, warnings, annotations, ..Response::new(200, object) }
    }

    /// Deletes the objects that a list with the same options would return, one by one. The response lists the deleted
    /// objects.
    pub(crate) async fn delete_collection(
        &self,
        request: &Request,
        kind: &Kind,
    ) -> Result<Response, Status> {
        let options = delete_options(request)?;
        if options.ignore_read_error {
            let problem = "Invalid value: true: is not allowed with DELETECOLLECTION, try again \
                 after removing the option";
            return Err(invalid_options("DeleteOptions", IGNORE_READ_ERROR_OPTION, problem));
        }
        let query = &request.options;
        let (labels, fields) = (query.label_selector.as_deref(), query.field_selector.as_deref());
        let selection = Selection::new(kind, &request.resource, labels, fields)?;
        let (_, mut after) = self.list_position(request, &selection).await?;
        let mut n_remaining = match query.limit {
            0 => usize::MAX,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        };
        let mut items = Vec::new();
        loop {
            let (page, last_key) = self.selected_page(kind, &selection, after.as_ref()).await?;
            for stored in page.into_iter().take(n_remaining) {
                n_remaining -= 1;
                // Skip an object that was recreated under the same name, since it was not selected.
                let check_uid = |it: &StoredObject| match it.value.uid == stored.value.uid {
                    true => Ok(WritePlan::default()),
                    false => Err(Status::not_found(kind, stored.key.name())),
                };
                let defaults = DeleteParams::new(&stored.key, &options);
                let deletion = DeleteParams { extend_transaction: &check_uid, ..defaults };
                match self.commit_delete(request, kind, &deletion).await {
                    Ok(_) => {
                        items.push(self.listed_item(kind, &stored, request.options.format).await?)
                    }
                    Err(status) if status.code == 404 => {} // It was deleted concurrently.
                    Err(status) => return Err(status),
                }
            }
            if last_key.is_none() || n_remaining == 0 {
                break;
            }
            after = last_key;
        }
        let list_prefix = format!(
            r#"{{"kind":{},"apiVersion":{},"metadata":{{"resourceVersion":"{}"}},"items":["#,
            json!(kind.list_kind()),
            json!(kind.api_version()),
            self.store().revision(),
        );
        let mut chunks = vec![Bytes::from(list_prefix)];
        for (index, item) in items.into_iter().enumerate() {
            chunks.extend((index > 0).then(|| Bytes::from_static(b",")));
            chunks.push(item);
        }
        chunks.push(Bytes::from_static(b"]}"));
        Ok(Response::new(200, ApiResponseBody::from_chunks(chunks)))
    }

    /// Returns the object as it was listed before its deletion. It is kept as JSON bytes, because a parsed value is
    /// many times larger.
    async fn listed_item(
        &self,
        kind: &Kind,
        stored: &StoredObject,
        format: ResponseFormat,
    ) -> Result<Bytes, Status> {
        let converted = self.converter().convert_object(kind, stored).await?;
        let mut object = self.codec().decode_object(kind, &converted, converted.modified)?;
        if format == ResponseFormat::CompleteObject {
            object = crate::unset_fields::add_to_value(kind, &object);
        }
        if kind.custom.is_none() {
            json::remove(&mut object, "apiVersion");
            json::remove(&mut object, "kind");
        }
        Ok(object.to_string().into())
    }
}

/// Runs the checks that webhooks cannot override, and returns the object.
fn check_deletable(
    context: &WriteContext<'_>,
    current: &StoredObject,
    deletion: &DeleteParams<'_>,
) -> Result<Value, Status> {
    let kind = context.kind;
    let old = context.api.codec().decode_object(kind, current, current.modified)?;
    check_preconditions(kind, current, &deletion.options.preconditions)?;
    context.admission(Some(&old)).validate_delete()?;
    Ok(old)
}

/// Plans the deletion of one object.
fn plan_delete(
    context: &WriteContext<'_>,
    current: &StoredObject,
    mut old: Value,
    deletion: &DeleteParams<'_>,
) -> Result<(WritePlan, DeleteResult), Status> {
    let (kind, options) = (context.kind, deletion.options);
    let deleted = |object, is_removed| DeleteResult {
        object,
        is_removed,
        output: AdmissionOutput::default(),
    };
    // A deletion neither reads nor changes the managedFields, which are half of most objects, so they are not copied.
    let managed_fields = json::find_mut(&mut old, MANAGED_FIELDS).map(Value::take);
    let restore = |mut object| {
        if let Some(fields) = managed_fields {
            json::set(&mut object, MANAGED_FIELDS, fields);
        }
        object
    };
    let mut new = old.clone();
    let is_marked = (KindRules::of(kind).begin_deletion)(kind, &mut new, context.api.env().wall());
    if !is_marked {
        propagation::set_finalizers(
            &mut new,
            propagation::effective_policy(kind, &old, options.propagation),
        );
    }
    let grace = grace_seconds(kind, &old, options.grace_period_seconds);
    let is_deferred = grace > 0 || !is_finalized(kind, &new);
    if is_deferred {
        if !is_marked {
            // Call `on_mark_deleted` first, because the conditions that it sets refer to the current generation, and
            // `mark_for_deletion` increments that.
            (deletion.on_mark_deleted)(&mut new);
            mark_for_deletion(context, &mut new, &old, grace);
        }
        // The deletion is already in progress, and nothing has changed.
        if new == old {
            return Ok((WritePlan::default(), deleted(restore(old), false)));
        }
        let precondition =
            Precondition::UidAndRevision(current.value.uid.clone(), current.modified);
        let mut new = restore(new);
        let put = match kind.custom {
            // `put` prunes a custom resource to its storage version, which must not affect the response.
            Some(_) => context.put(&current.key, &mut new.clone(), precondition)?,
            None => context.put(&current.key, &mut new, precondition)?,
        };
        // `put` removes the resourceVersion, but a dry run returns it.
        json::copy(&mut new, &old, "metadata.resourceVersion");
        return Ok((WritePlan { guards: Vec::new(), writes: vec![put] }, deleted(new, false)));
    }
    let precondition = Precondition::UidAndRevision(current.value.uid.clone(), current.modified);
    let mut writes = vec![Write::Delete { key: current.key.clone(), precondition }];
    writes.extend(admission::release_allocations(context.api.admission_deps(), kind, &old));
    writes.extend(context.admission(Some(&old)).release_quota()?);
    // Kubernetes sets a pod's `deletionTimestamp` before it removes the pod, even without a grace period, and returns
    // the marked pod.
    let mut returned = if new == old { new } else { old.clone() };
    if kind.strategy.grace_period_seconds.is_some() {
        mark_for_deletion(context, &mut returned, &old, 0);
    }
    Ok((WritePlan { guards: Vec::new(), writes }, deleted(restore(returned), true)))
}

/// Marks the object for deletion, or shortens its grace period if it is already marked.
fn mark_for_deletion(context: &WriteContext<'_>, new: &mut Value, old: &Value, grace: i64) {
    let now = context.api.env().wall();
    match meta::deletion_grace_period_seconds(old) {
        Some(current_grace) if meta::is_terminating(old) && current_grace <= grace => {}
        _ => {
            if meta::is_terminating(old) {
                // Like the old deadline, the new one counts from the original deletion request.
                let old_deadline = meta::deletion_timestamp(old).unwrap_or(now);
                let current_grace =
                    meta::deletion_grace_period_seconds(old).unwrap_or(0).max(0).unsigned_abs();
                let requested_at =
                    old_deadline.minus(std::time::Duration::from_secs(current_grace));
                meta::mark_deleted(new, requested_at, grace);
            } else {
                meta::mark_deleted(new, now, grace);
                if meta::generation(new) > 0 {
                    meta::set_generation(new, meta::generation(new) + 1);
                }
            }
        }
    }
    (KindRules::of(context.kind).mark_terminating)(new);
}

/// Returns the effective grace period: the kind's own rule, capped by the grace period of a deletion that is already in
/// progress.
fn grace_seconds(kind: &Kind, object: &Value, requested: Option<i64>) -> i64 {
    let Some(rule) = kind.strategy.grace_period_seconds else {
        return 0;
    };
    let grace = rule(object, requested);
    match meta::deletion_grace_period_seconds(object) {
        Some(current_grace) if meta::is_terminating(object) => grace.min(current_grace),
        _ => grace,
    }
}

/// Whether no finalizer blocks the object's removal.
fn is_finalized(kind: &Kind, object: &Value) -> bool {
    !(KindRules::of(kind).has_own_finalizers)(object) && meta::finalizers(object).is_empty()
}

/// Whether the object is terminating, with no grace period and no finalizers. An update that produces this state
/// deletes it.
pub(crate) fn is_ready_for_removal(kind: &Kind, object: &Value) -> bool {
    meta::is_terminating(object)
        && meta::deletion_grace_period_seconds(object).unwrap_or(0) == 0
        && is_finalized(kind, object)
}

fn check_preconditions(
    kind: &Kind,
    current: &StoredObject,
    preconditions: &Preconditions,
) -> Result<(), Status> {
    let name = current.key.name();
    if let Some(uid) = &preconditions.uid
        && *uid != current.value.uid.as_str()
    {
        return Err(Status::uid_precondition(kind, name, uid, current.value.uid.as_str()));
    }
    if let Some(revision) = &preconditions.resource_version
        && *revision != current.modified.to_string()
    {
        return Err(Status::resource_version_precondition(
            kind,
            name,
            revision,
            &current.modified.to_string(),
        ));
    }
    Ok(())
}

/// Returns the query's options, overridden by a `DeleteOptions` body.
pub(crate) fn delete_options(request: &Request) -> Result<Options, Status> {
    let mut options = request.options.clone();
    if let Some(request_body) = &request.body {
        let parsed = body::parse(request_body)?;
        merge_delete_options(&mut options, &parsed.value)?;
    }
    if options.grace_period_seconds.is_some_and(|it| it < 0) {
        options.grace_period_seconds = Some(1);
    }
    Ok(options)
}

pub(crate) fn merge_delete_options(options: &mut Options, body: &Value) -> Result<(), Status> {
    if body.is_null() {
        return Ok(());
    }
    let kind = meta::kind(body);
    if !body.is_object() || !(kind.is_empty() || kind == "DeleteOptions") {
        return Err(Status::bad_request(format!(
            "the body of a delete must be DeleteOptions, not {kind:?}"
        )));
    }
    check_option_types(body)?;
    if let Some(grace) = json::integer(body, "gracePeriodSeconds") {
        options.grace_period_seconds = Some(grace);
    }
    options.ignore_read_error |= json::is_true(body, IGNORE_READ_ERROR_OPTION);
    let text = |path: &str| Some(json::text(body, path).to_owned()).filter(|it| !it.is_empty());
    if let Some(uid) = text("preconditions.uid") {
        options.preconditions.uid = Some(uid);
    }
    if let Some(revision) = text("preconditions.resourceVersion") {
        options.preconditions.resource_version = Some(revision);
    }
    for it in json::list(body, "dryRun") {
        if it != "All" {
            return Err(invalid_options(
                "DeleteOptions",
                "dryRun",
                &format!("Unsupported value: {it}: supported values: \"All\""),
            ));
        }
        options.dry_run = DryRun::All;
    }
    if let Some(propagation) = parse_propagation(body)? {
        options.propagation = Some(propagation);
    }
    Ok(())
}

type TypeCheck = fn(&Value) -> bool;

/// Rejects values of the wrong type instead of ignoring them. Otherwise `dryRun: "All"` would delete the object.
fn check_option_types(body: &Value) -> Result<(), Status> {
    let is_string_list: TypeCheck =
        |it| it.as_array().is_some_and(|items| items.iter().all(Value::is_string));
    let checks: [(&str, &str, TypeCheck); 8] = [
        (IGNORE_READ_ERROR_OPTION, "a boolean", Value::is_boolean),
        ("gracePeriodSeconds", "an integer", Value::is_i64),
        ("preconditions", "an object", Value::is_object),
        ("preconditions.uid", "a string", Value::is_string),
        ("preconditions.resourceVersion", "a string", Value::is_string),
        ("dryRun", "a list of strings", is_string_list),
        ("orphanDependents", "a boolean", Value::is_boolean),
        ("propagationPolicy", "a string", Value::is_string),
    ];
    for (path, expected_type, has_type) in checks {
        let value = json::get(body, path);
        if !value.is_null() && !has_type(value) {
            return Err(Status::bad_request(format!(
                "DeleteOptions in version \"v1\" cannot be handled as a DeleteOptions: {path} must be {expected_type}"
            )));
        }
    }
    Ok(())
}

fn parse_propagation(body: &Value) -> Result<Option<DeletionPropagation>, Status> {
    let orphan = json::get(body, "orphanDependents").as_bool();
    match json::text(body, "propagationPolicy") {
        "" => Ok(orphan.map(|it| match it {
            true => DeletionPropagation::Orphan,
            false => DeletionPropagation::Background,
        })),
        policy if orphan.is_some() => Err(invalid_options(
            "DeleteOptions",
            "propagationPolicy",
            &format!(
                "Invalid value: {policy:?}: orphanDependents and deletionPropagation cannot be both set"
            ),
        )),
        "Orphan" => Ok(Some(DeletionPropagation::Orphan)),
        "Foreground" => Ok(Some(DeletionPropagation::Foreground)),
        "Background" => Ok(Some(DeletionPropagation::Background)),
        other => Err(invalid_options(
            "DeleteOptions",
            "propagationPolicy",
            &format!(
                "Unsupported value: {other:?}: supported values: \"Foreground\", \"Background\", \"Orphan\", \"nil\""
            ),
        )),
    }
}
