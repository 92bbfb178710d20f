//! What every write is made with: the object's row, admission, the bytes that are stored, and the answer.
//!
//! A create, update or patch is a decision on the present object, made anew when somebody was faster (`commit.rs`):
//! `write/requests.rs` decodes what a client sent, `write/create.rs` and `write/update.rs` turn it into a plan for the store.
//! Steps, in upstream's order: decode, strict check, preparation, admission and checks (`settle.rs`), managedFields, and the
//! transaction. A write that would change nothing writes nothing and answers what stands.

use std::borrow::Cow;

use kactor_objects::registry::{Access, Kind, Subresource};
use kactor_objects::status::Status;
use kactor_objects::{meta, scale, tree};
use kactor_protocol::ids::{Revision, Uid};
use kactor_protocol::store::{Key, Precondition, Value as StoreValue, Write};
use kactor_schema::decode::{DEPTH_MAX, depth};
use serde_json::Value;

use crate::admission::Admission;
use crate::api::Api;
use crate::commit::Fate;
use crate::conversion::webhook_of;
use crate::fields::{self, BodyKind};
use crate::representation::{is_encrypted, print, stored_row};
use crate::request::{Operation, Request, Response};
use crate::told::Told;
use crate::webhooks::{self, Memory, Occasion};

mod create;
mod requests;
mod update;

/// How long events are kept.
const EVENT_LIFE: std::time::Duration = std::time::Duration::from_secs(3600);

/// An object that a decision came to, and what is answered when it is committed.
pub(crate) struct Decided {
    pub object: Value,
    /// The revision to answer when nothing is written.
    pub revision: Option<Revision>,
    pub code: u16,
    /// What admission and the kind say beside it.
    pub told: Told,
}

/// What a write is made with; the same for every attempt.
pub(crate) struct Writing<'a> {
    pub api: &'a Api,
    pub request: &'a Request,
    pub kind: &'a Kind,
    pub sub: Option<&'static Subresource>,
    pub memory: Memory,
}

impl<'a> Writing<'a> {
    pub fn new(
        api: &'a Api,
        request: &'a Request,
        kind: &'a Kind,
        sub: Option<&'static Subresource>,
    ) -> Self {
        Self { api, request, kind, sub, memory: Memory::new(api.env().wall()) }
    }

    /// The kind of the body: of the object, or of a subresource that has its own (Scale).
    pub fn body_kind(&self) -> BodyKind<'a> {
        match self.scale() {
            Some(sub) => BodyKind::of_subresource(sub),
            None => BodyKind::of(self.kind),
        }
    }

    pub fn scale(&self) -> Option<&'static Subresource> {
        self.sub.filter(|it| matches!(it.access, Access::Scale))
    }

    /// The object as the body's kind shows it.
    pub fn shown<'v>(&self, object: &'v Value) -> Cow<'v, Value> {
        match self.scale() {
            Some(_) => Cow::Owned(scale::of(self.kind, object)),
            None => Cow::Borrowed(object),
        }
    }

    /// The write that stores the object: in its stored version, and without the revision, which it loses here. What a webhook
    /// converts keeps the version that it has until then (`conversion.rs`).
    pub fn put(
        &self,
        key: &Key,
        object: &mut Value,
        precondition: Precondition,
    ) -> Result<Write, Status> {
        let row = stored_row(self.kind)?;
        meta::remove_resource_version(object);
        let api_version = match webhook_of(self.kind) {
            Some(_) => self.kind.api_version(),
            None => row.api_version.to_owned(),
        };
        let mut stored = Cow::Borrowed(&*object);
        let is_as_stored = row.api_version == self.kind.api_version()
            && (meta::api_version(object), meta::kind(object)) == (row.api_version, row.kind);
        if !is_as_stored {
            let mut converted = (row.to_storage)(object.clone());
            tree::put(&mut converted, "apiVersion", api_version);
            tree::put(&mut converted, "kind", row.kind);
            stored = Cow::Owned(converted);
        }
        // Nobody could read it again, nor a list that it is in.
        if depth(&stored) > DEPTH_MAX {
            let why = format!("the object is nested deeper than {DEPTH_MAX} levels");
            return Err(Status::bad_request(why));
        }
        self.put_printed(key, Uid::from(meta::uid(object)), print(&stored), precondition)
    }

    /// The write that stores these bytes, encrypted when their kind is.
    pub fn put_printed(
        &self,
        key: &Key,
        uid: Uid,
        plain: Vec<u8>,
        precondition: Precondition,
    ) -> Result<Write, Status> {
        let row = stored_row(self.kind)?;
        if plain.len() > kactor_protocol::store::OBJECT_BYTES_MAX {
            return Err(Status::request_too_large(kactor_protocol::store::OBJECT_BYTES_MAX));
        }
        let (body, flags) = if is_encrypted(row) {
            let sealed = self.api.cipher().seal(self.api.env(), key, &plain);
            sealed.map_err(|error| Status::internal(&error.to_string()))?
        } else {
            (plain.into(), 0)
        };
        let value = StoreValue { storage_version: row.version, flags, uid, body };
        let is_event = row.group.is_empty() && row.resource == "events";
        let expires_at = is_event.then(|| self.api.env().wall().plus(EVENT_LIFE));
        Ok(Write::Put { key: key.clone(), precondition, value, expires_at })
    }

    pub fn admission<'b>(&'b self, old: Option<&'b Value>) -> Admission<'b> {
        Admission {
            api: self.api,
            request: self.request,
            kind: self.kind,
            sub: self.sub,
            old,
            letters: &self.memory.letters,
            rights: &self.memory.rights,
        }
    }

    /// The write as webhooks know it.
    pub fn occasion(&self, operation: webhooks::Operation) -> Occasion<'_> {
        Occasion {
            api: self.api,
            request: self.request,
            options: &self.request.options,
            kind: self.kind,
            sub: self.sub,
            operation,
            memory: &self.memory,
        }
    }

    fn author(&self) -> fields::Authorship<'_> {
        fields::Authorship {
            kind: self.kind,
            manager: self.request.caller.manager(),
            subresource: self.sub.map(|it| it.name),
            now: self.api.env().wall(),
            conflicts: self.request.options.conflicts,
        }
    }

    /// What the client gets: the object with the revision that the commit gave it.
    pub fn answer(&self, (decided, fate): (Decided, Fate), warnings: Vec<String>) -> Response {
        let Decided { mut object, revision, code, told } = decided;
        let mut all = Told::from(warnings);
        all.extend(told);
        let revision = match fate {
            Fate::Committed { revisions, .. } => revisions.first().copied(),
            Fate::NotWritten => revision,
        };
        match revision {
            Some(at) => meta::put_resource_version(&mut object, at),
            None => meta::remove_resource_version(&mut object),
        }
        let shown = self.shown(&object);
        let form = self.request.options.form;
        let bytes = match self.scale() {
            Some(_) => self.api.formed(&scale::KIND, &shown, form),
            None => self.api.formed(self.kind, &shown, form),
        };
        let is_created = self.request.operation == Operation::Create;
        let name = is_created.then(|| meta::name(&object).to_owned());
        let Told { warnings, annotations } = all;
        Response { warnings, annotations, revision, name, ..Response::new(code, bytes.into()) }
    }
}
