//! From an object that somebody wants to one that may be stored: preparation, admission, checks and escalation.
//!
//! In upstream's order: all plugins, mutating webhooks, once more both if a webhook changed the object, then checks, plugins
//! that only look, and validating webhooks. What a webhook changed is prepared anew, as if the client had sent it. What is
//! given out to the object comes later, below `write/`, after the last wait.

use kactor_objects::registry::{Access, Subresource};
use kactor_objects::status::Status;
use kactor_objects::writes::{self, Birth};
use kactor_objects::{FieldError, tree};
use serde_json::Value;

use crate::authorize::escalation;
use crate::reviews::user_tree;
use crate::told::Told;
use crate::webhooks::{Occasion, Operation};
use crate::write::Writing;

/// How an object comes to stand.
pub(crate) enum Life<'a> {
    Birth(Birth<'a>),
    /// In place of this one.
    Change(&'a Value),
}

impl<'a> Life<'a> {
    fn old(&self) -> Option<&'a Value> {
        match self {
            Self::Birth(_) => None,
            Self::Change(old) => Some(old),
        }
    }

    fn operation(&self) -> Operation {
        match self {
            Self::Birth(_) => Operation::Create,
            Self::Change(_) => Operation::Update,
        }
    }
}

impl Writing<'_> {
    /// Completes the object, or says why it cannot stand.
    pub async fn settle(&self, object: &mut Value, life: &Life<'_>) -> Result<Told, Status> {
        let old = life.old();
        self.prepare(object, life)?;
        self.admission(old).mutate(object)?;
        let mut told = Told::default();
        let occasion = self.occasion(life.operation());
        self.ask_mutating(&occasion, object, life, &mut told).await?;
        writes::refuse(self.kind, object, &self.faults(object, old))?;
        if let Some(sub) = self.sub {
            told.extend(writes::subresource_warnings(self.kind, sub.name, object).into());
        } else {
            told.extend(writes::warnings(self.kind, object, old).into());
            if let Some(put_findings) = self.kind.strategy.put_findings {
                put_findings(object, old, &self.api.kinds());
            }
        }
        let (api, request, rights) = (self.api, self.request, &self.memory.rights);
        let checked = rights.work((api, request.deadline), &mut told, |told| {
            self.admission(old).validate(object, told)?;
            escalation::check((api, rights), &request.caller.user, &request.resource, old, object)
        });
        checked.await?;
        let (body, old_body) = (self.shown(object), old.map(|it| self.shown(it)));
        occasion.validate(Some(&*body), old_body.as_deref(), &mut told).await?;
        Ok(told)
    }

    fn prepare(&self, object: &mut Value, life: &Life<'_>) -> Result<(), Status> {
        match (life, self.object_sub()) {
            (Life::Birth(birth), _) => {
                writes::prepare_create(self.kind, object, birth)?;
                if let Some(put_author) = self.kind.strategy.put_author {
                    put_author(object, &user_tree(&self.request.caller.user));
                }
                Ok(())
            }
            (Life::Change(old), Some(sub)) => {
                writes::prepare_subresource(self.kind, sub.name, object, old)
            }
            (Life::Change(old), None) => writes::prepare_update(self.kind, object, old),
        }
    }

    fn faults(&self, object: &Value, old: Option<&Value>) -> Vec<FieldError> {
        match (old, self.object_sub()) {
            (None, _) => writes::check_create(self.kind, object),
            (Some(old), Some(sub)) => writes::check_subresource(self.kind, sub.name, object, old),
            (Some(old), None) => writes::check_update(self.kind, object, old),
        }
    }

    /// The subresource that is the object itself, through rules of its own.
    fn object_sub(&self) -> Option<&'static Subresource> {
        self.sub.filter(|it| matches!(it.access, Access::Object(_)))
    }

    /// Lets webhooks change the object. Once one did, plugins and webhooks have a second word.
    async fn ask_mutating(
        &self,
        occasion: &Occasion<'_>,
        object: &mut Value,
        life: &Life<'_>,
        told: &mut Told,
    ) -> Result<(), Status> {
        let mut mutation = occasion.mutation();
        if mutation.concerns_nobody() {
            return Ok(());
        }
        let old_body = life.old().map(|it| self.shown(it));
        let old_body = old_body.as_deref();
        let mut seen = Some(self.unborn(object, life));
        if !occasion.mutate(&mut mutation, &mut seen, old_body, told).await? {
            return Ok(());
        }
        *object = self.taken(object, seen, life)?;
        let before = object.clone();
        self.admission(life.old()).mutate(object)?;
        if *object != before {
            mutation.note_change();
        }
        let mut seen = Some(self.unborn(object, life));
        if occasion.mutate(&mut mutation, &mut seen, old_body, told).await? {
            *object = self.taken(object, seen, life)?;
        }
        Ok(())
    }

    /// What the request is about, for who may still change it: a new object has no identity yet.
    fn unborn(&self, object: &Value, life: &Life<'_>) -> Value {
        let mut seen = self.shown(object).into_owned();
        if let Life::Birth(birth) = life {
            tree::remove(&mut seen, "metadata.uid");
            tree::remove(&mut seen, "metadata.creationTimestamp");
            if !birth.suffix.is_empty() {
                tree::remove(&mut seen, "metadata.name");
            }
        }
        seen
    }

    /// The object that webhooks made of it, prepared.
    fn taken(&self, before: &Value, seen: Option<Value>, life: &Life<'_>) -> Result<Value, Status> {
        let changed = seen.unwrap_or_default();
        let mut object = match self.scale() {
            Some(_) => self.scaled(before, &changed)?,
            None => changed,
        };
        self.prepare(&mut object, life)?;
        Ok(object)
    }
}
