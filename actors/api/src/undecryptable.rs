//! Finds and deletes the objects that cannot be decrypted. One of them makes every list of its kind fail. So does an
//! Event that is damaged on this host's disk, which can be deleted in the same way.
//!
//! The deletion follows Kubernetes (KEP-3926, registry/generic/registry/corrupt_obj_deleter.go). It skips finalizers
//! and admission, which need the object, so it has its own authorization verb and refuses a readable object. It
//! also refuses an object that another host may be able to read, because the deletion is replicated to all.

use std::collections::BTreeSet;

use kactor_objects::registry::Kind;
use kactor_objects::status::{Status, StatusCause, StatusDetails, StatusReason};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::{Key, Precondition, Write};
use kactor_store::{MirrorEvent, MirrorWatch, StoredObject};

use crate::api::Api;
use crate::authorize::attributes::Attributes;
use crate::commit::{Transaction, WritePlan};
use crate::invalid_field::invalid_options;
use crate::keyring::KeyTrust;
use crate::request::{ApiResponseBody, Options, Request, Response};
use crate::selection::Selection;

/// Secrets are the only encrypted objects.
pub(crate) const SECRETS_PREFIX: &str = "//secrets/";
/// The field of `DeleteOptions` that deletes an object that cannot be read.
pub const IGNORE_READ_ERROR_OPTION: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";
const UNSAFE_DELETE_VERB: &str = "unsafe-delete-ignore-read-errors";
const UNSAFE_DELETE_ANNOTATION: &str = "apiserver.k8s.io/unsafe-delete-ignore-read-error";
const PAGE_LEN: usize = 64;
/// Maximum number of unreadable objects that the error of a list names.
const NAMED_OBJECTS_MAX: usize = 100;

/// Why this host cannot read a stored object.
#[derive(Debug, Clone, Copy)]
enum ReadFailure {
    /// This host's copy has a wrong checksum.
    Damaged,
    Undecryptable,
}

impl ReadFailure {
    /// Explains why the object may be readable on another host, or with the right key.
    fn reason_to_keep(self, trust: KeyTrust, has_other_voters: bool) -> Option<&'static str> {
        match (self, trust, has_other_voters) {
            (Self::Damaged, _, true) => Some("only this host's copy is damaged"),
            (Self::Undecryptable, KeyTrust::Unverified, _)
            | (Self::Undecryptable, KeyTrust::SecretsKeyInDoubt | KeyTrust::Unconfirmed, true) => {
                Some("this host may have the wrong key")
            }
            _ => None,
        }
    }
}

/// Tracks the Secrets that cannot be decrypted. Each version of a Secret is tried once.
pub struct UndecryptableSecrets {
    mirror: MirrorWatch,
    keys: BTreeSet<Key>,
}

impl Default for UndecryptableSecrets {
    fn default() -> Self {
        Self { mirror: MirrorWatch::new(SECRETS_PREFIX), keys: BTreeSet::new() }
    }
}

impl UndecryptableSecrets {
    /// Returns the Secrets that this replica cannot decrypt now.
    pub fn refresh(&mut self, api: &Api) -> &BTreeSet<Key> {
        // Without the keys, nothing can be said about a Secret. The changes wait in the watch until they are back.
        if api.keyring().current().is_err() {
            return &self.keys;
        }
        self.mirror.drain(api.store(), |event| match event {
            MirrorEvent::Reset => self.keys.clear(),
            MirrorEvent::Put(it) if api.keyring().is_undecryptable(it) => {
                self.keys.insert(it.key.clone());
            }
            MirrorEvent::Put(it) => _ = self.keys.remove(&it.key),
            MirrorEvent::Delete(key) => _ = self.keys.remove(key),
        });
        &self.keys
    }
}

struct UnsafeDelete<'a> {
    api: &'a Api,
    kind: &'a Kind,
    key: &'a Key,
}

impl Transaction for UnsafeDelete<'_> {
    /// The object's UID.
    type Output = String;

    async fn plan(&self) -> Result<(WritePlan, String), Status> {
        let stored = self.api.store().get(self.key);
        let stored = stored.ok_or_else(|| Status::not_found(self.kind, self.key.name()))?;
        let Some(failure) = self.api.read_failure(&stored) else {
            return Err(invalid_option(
                "is exclusively used to delete corrupt object(s), try again by removing this option",
            ));
        };
        if let Some(reason) =
            failure.reason_to_keep(self.api.keyring().trust(), self.api.has_other_voters())
        {
            return Err(invalid_option(&format!(
                "the object may still be readable, because {reason}; `kactor status` on this host shows what to do"
            )));
        }
        let precondition = Precondition::UidAndRevision(stored.value.uid.clone(), stored.modified);
        let writes = vec![Write::Delete { key: stored.key.clone(), precondition }];
        Ok((WritePlan { guards: Vec::new(), writes }, stored.value.uid.as_str().to_owned()))
    }
}

impl Api {
    fn read_failure(&self, stored: &StoredObject) -> Option<ReadFailure> {
        if stored.verify_body().is_err() {
            return Some(ReadFailure::Damaged);
        }
        self.keyring().is_undecryptable(stored).then_some(ReadFailure::Undecryptable)
    }

    fn has_other_voters(&self) -> bool {
        let Some(members) = self.members() else { return false };
        let own = self.store().status().replica;
        members.state().voters.iter().flatten().any(|it| *it != own)
    }

    /// Returns an error that names the unreadable objects of a failed list, or `None` if it has none.
    pub(crate) fn unreadable_objects_error(
        &self,
        kind: &Kind,
        selection: &Selection,
        revision: Revision,
        mut after: Option<Key>,
    ) -> Option<Status> {
        let mut causes: Vec<StatusCause> = Vec::new();
        while causes.len() <= NAMED_OBJECTS_MAX {
            let page = selection.scan(self.store(), after.as_ref(), PAGE_LEN, revision).ok()?;
            let unreadable = page.items.iter().filter(|it| self.read_failure(it).is_some());
            causes.extend(unreadable.filter_map(|it| {
                let message = self.codec().plaintext(it).err()?.message;
                let reason = "UnexpectedServerResponse".to_owned();
                Some(StatusCause { reason, message, field: it.key.to_string() })
            }));
            after = page.resume_after;
            if after.is_none() {
                break;
            }
        }
        let is_truncated = causes.len() > NAMED_OBJECTS_MAX;
        causes.truncate(NAMED_OBJECTS_MAX);
        let first = &causes.first()?.message;
        let mut message =
            format!("failed to read one or more {} from the storage: {first}", kind.resource);
        if causes.len() > 1 {
            message = format!("{message} (and {} more)", causes.len() - 1);
        }
        causes.extend(is_truncated.then(|| StatusCause {
            reason: "FieldValueTooMany".to_owned(),
            message: "too many errors, the list is truncated".to_owned(),
            field: String::new(),
        }));
        let details = StatusDetails {
            name: "list".to_owned(),
            group: kind.group.to_owned(),
            kind: kind.resource.to_owned(),
            causes,
            ..StatusDetails::default()
        };
        Some(Status {
            details: Some(Box::new(details)),
            ..Status::new(StatusReason::StoreReadError, message)
        })
    }

    /// Whether there are Secrets and none of them can be decrypted.
    pub fn decrypts_no_secret(&self) -> bool {
        let mut after: Option<Key> = None;
        while let Ok(page) = self.store().range(SECRETS_PREFIX, after.as_ref(), PAGE_LEN, None) {
            let Some(last) = page.items.last() else { return after.is_some() };
            if page.items.iter().any(|it| !self.keyring().is_undecryptable(it)) {
                break;
            }
            after = Some(last.key.clone());
        }
        false
    }

    /// Handles a delete request with `IGNORE_READ_ERROR_OPTION`.
    pub(crate) async fn delete_undecryptable(
        &self,
        request: &Request,
        kind: &Kind,
        key: &Key,
        options: &Options,
    ) -> Result<Response, Status> {
        let preconditions = &options.preconditions;
        for (field, is_set) in [
            ("propagationPolicy", options.propagation.is_some()),
            ("gracePeriodSeconds", options.grace_period_seconds.is_some()),
            (
                "preconditions",
                preconditions.uid.is_some() || preconditions.resource_version.is_some(),
            ),
        ] {
            if is_set {
                return Err(invalid_option(&format!("cannot be set together with .{field}")));
            }
        }
        let attributes =
            Attributes::new(&request.caller.user, UNSAFE_DELETE_VERB, &request.resource);
        let decision = self.authorize_with_webhooks(&attributes, request.deadline).await;
        if decision.to_result(&attributes).is_err() {
            let reason = format!("not permitted to do {UNSAFE_DELETE_VERB:?}");
            return Err(Status::forbidden(kind, key.name(), &reason));
        }
        let mut request = request.clone();
        request.options.dry_run = options.dry_run;
        let (uid, outcome) =
            self.commit(&request, kind, &UnsafeDelete { api: self, kind, key }).await?;
        let status = ApiResponseBody::from_json(&Status::deleted(kind, key.name(), &uid).to_json());
        let annotations = [(UNSAFE_DELETE_ANNOTATION.to_owned(), String::new())].into();
        Ok(Response {
            revision: outcome.first_revision(),
            annotations,
            ..Response::new(200, status)
        })
    }
}

fn invalid_option(problem: &str) -> Status {
    let problem = format!("Invalid value: true: {problem}");
    invalid_options("DeleteOptions", IGNORE_READ_ERROR_OPTION, &problem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_what_may_be_readable_elsewhere() {
        for (failure, trust, is_kept_alone, is_kept_among_others) in [
            (ReadFailure::Damaged, KeyTrust::Trusted, false, true),
            (ReadFailure::Undecryptable, KeyTrust::Trusted, false, false),
            (ReadFailure::Undecryptable, KeyTrust::Unconfirmed, false, true),
            (ReadFailure::Undecryptable, KeyTrust::SecretsKeyInDoubt, false, true),
            (ReadFailure::Undecryptable, KeyTrust::Unverified, true, true),
        ] {
            let is_kept = [false, true].map(|it| failure.reason_to_keep(trust, it).is_some());
            assert_eq!(is_kept, [is_kept_alone, is_kept_among_others], "{failure:?} {trust:?}");
        }
    }
}
