//! Create, update and patch: what a client sent, decoded once and decided on whatever stands.

use std::sync::{Mutex, PoisonError};

use kactor_objects::registry::{Kind, PutOfAbsent, Subresource};
use kactor_objects::status::Status;
use kactor_protocol::ids::Uid;
use serde_json::Value;

use super::{Decided, Writing};
use crate::api::Api;
use crate::commit::{Decide, Plan};
use crate::fields::{self, Author, BodyKind};
use crate::identity;
use crate::request::{Operation, PatchType, Request, Response};

/// A create of the posted object.
struct Create<'a> {
    writing: Writing<'a>,
    posted: Value,
    uid: Uid,
}

impl Decide for Create<'_> {
    type Done = Decided;

    async fn decide(&self) -> Result<(Plan, Decided), Status> {
        self.writing.decide_create(&self.posted, &self.uid, 201).await
    }
}

/// An update to the posted object. `uid` is for kinds whose absent objects are made by it.
struct Update<'a> {
    writing: Writing<'a>,
    posted: Value,
    uid: Uid,
}

impl Decide for Update<'_> {
    type Done = Decided;

    async fn decide(&self) -> Result<(Plan, Decided), Status> {
        let Writing { api, request, kind, sub, .. } = self.writing;
        let key = api.key_of(request, kind)?;
        if let Some(current) = api.store().get(&key) {
            let shown = api.converted(kind, &current).await?;
            let make = |_: &Value| Ok(self.posted.clone());
            let change = self.writing.change(&shown, make, Author::Update)?;
            return self.writing.decide_update(&current, change).await;
        }
        if sub.is_none() && kind.strategy.put_of_absent == PutOfAbsent::Create {
            return self.writing.decide_create(&self.posted, &self.uid, 201).await;
        }
        Err(Status::not_found(kind, key.name()))
    }
}

/// A patch of what stands; an apply makes what does not.
struct Patching<'a> {
    writing: Writing<'a>,
    patch: fields::Patch,
    author: Author,
    uid: Uid,
    /// What the last decision said of the patched object. A lock, not a cell: the request's future moves between threads.
    noted: Mutex<Vec<String>>,
}

impl Decide for Patching<'_> {
    type Done = Decided;

    async fn decide(&self) -> Result<(Plan, Decided), Status> {
        let (writing, patch) = (&self.writing, &self.patch);
        let Writing { api, request, kind, sub, .. } = *writing;
        let key = api.key_of(request, kind)?;
        let Some(current) = api.store().get(&key) else {
            if request.operation == Operation::Patch(PatchType::Apply) && sub.is_none() {
                return writing.decide_apply_create(patch, &self.uid).await;
            }
            return Err(Status::not_found(kind, key.name()));
        };
        let shown = api.converted(kind, &current).await?;
        let make = |old: &Value| {
            let base = writing.shown(old);
            let (patched, told) = patch.apply_to(&base, request, writing.body_kind())?;
            *self.noted.lock().unwrap_or_else(PoisonError::into_inner) = told;
            Ok(patched)
        };
        let change = writing.change(&shown, make, self.author)?;
        writing.decide_update(&current, change).await
    }
}

impl Api {
    pub(crate) async fn create(&self, request: &Request, kind: &Kind) -> Result<Response, Status> {
        let writing = Writing::new(self, request, kind, None);
        let (posted, warnings) = fields::decode(request, BodyKind::of(kind))?;
        let create = Create { writing, posted, uid: Uid::from(self.env().random_uuid()) };
        let commit = self.commit(request, kind, &create).await?;
        Ok(create.writing.answer(commit, warnings))
    }

    pub(crate) async fn update(
        &self,
        request: &Request,
        kind: &Kind,
        sub: Option<&'static Subresource>,
    ) -> Result<Response, Status> {
        let writing = Writing::new(self, request, kind, sub);
        let (posted, warnings) = fields::decode(request, writing.body_kind())?;
        identity::check(&request.resource, &posted)?;
        let update = Update { writing, posted, uid: Uid::from(self.env().random_uuid()) };
        let commit = self.commit(request, kind, &update).await?;
        Ok(update.writing.answer(commit, warnings))
    }

    pub(crate) async fn patch(
        &self,
        request: &Request,
        kind: &Kind,
        sub: Option<&'static Subresource>,
        patch_type: PatchType,
    ) -> Result<Response, Status> {
        if patch_type == PatchType::Strategic && kind.custom.is_some() {
            return Err(fields::no_strategic_merge());
        }
        let writing = Writing::new(self, request, kind, sub);
        let author = match patch_type {
            PatchType::Json | PatchType::Merge | PatchType::Strategic => Author::Update,
            PatchType::Apply => Author::Apply,
        };
        let patch = fields::decode_patch(request, patch_type, writing.body_kind())?;
        let uid = Uid::from(self.env().random_uuid());
        let patching = Patching { writing, patch, author, uid, noted: Mutex::default() };
        let commit = self.commit(request, kind, &patching).await?;
        let Patching { writing, patch, noted, .. } = patching;
        let mut warnings = patch.warnings;
        warnings.extend(noted.into_inner().unwrap_or_else(PoisonError::into_inner));
        Ok(writing.answer(commit, warnings))
    }
}
