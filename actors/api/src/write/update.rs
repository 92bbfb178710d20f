//! From what stands and what shall to the plan that changes it, or that ends a deletion.

use kactor_objects::registry::PutWithoutRevision;
use kactor_objects::status::Status;
use kactor_objects::{FieldError, Path, meta, scale, tree};
use kactor_protocol::store::{Precondition, Write};
use kactor_store::Stored;
use serde_json::{Value, json};

use super::{Decided, Writing};
use crate::admission;
use crate::commit::Plan;
use crate::delete::is_finished;
use crate::fields::{self, Author};
use crate::identity;
use crate::request::Operation;
use crate::settle::Life;
use crate::told::Told;

/// What stands and what shall, before anybody has judged it.
pub(crate) struct Change {
    old: Value,
    new: Value,
    author: Author,
}

impl Writing<'_> {
    /// What stands, and the object that `make` wants in its place.
    pub fn change(
        &self,
        current: &Stored,
        make: impl FnOnce(&Value) -> Result<Value, Status>,
        author: Author,
    ) -> Result<Change, Status> {
        let old = self.api.tree(self.kind, current, current.modified)?;
        let made = make(&old)?;
        match author {
            Author::Update => identity::check(&self.request.resource, &made)?,
            Author::Apply => identity::check_applied(&self.request.resource, &made)?,
        }
        self.check_revision(&made, current)?;
        let new = match (author, self.scale()) {
            (Author::Update, None) => made,
            (Author::Update, Some(_)) => self.scaled(&old, &made)?,
            (Author::Apply, None) => fields::apply(Some(&old), &made, &self.author())?,
            (Author::Apply, Some(_)) => {
                fields::apply(Some(&old), &self.applied_by(&old, made)?, &self.author())?
            }
        };
        Ok(Change { old, new, author })
    }

    /// What an applied `Scale` says of its object: the replicas, if it names them, and nothing else.
    fn applied_by(&self, old: &Value, mut scale: Value) -> Result<Value, Status> {
        let mut bare = json!({});
        for field in ["apiVersion", "kind", "metadata.name"] {
            tree::copy(&mut bare, old, field);
        }
        tree::fill(&mut scale, "metadata.name", meta::name(old));
        match tree::at(&scale, "spec.replicas").is_null() {
            true => Ok(bare),
            false => self.scaled(&bare, &scale),
        }
    }

    pub async fn decide_update(
        &self,
        current: &Stored,
        change: Change,
    ) -> Result<(Plan, Decided), Status> {
        let Change { old, mut new, author } = change;
        let told = self.settle(&mut new, &Life::Change(&old)).await?;
        if author == Author::Update {
            fields::track(Some(&old), &mut new, &self.author())?;
        }
        let (plan, decided) = self.plan_update(current, old, new)?;
        Ok((plan, Decided { told, ..decided }))
    }

    /// The object with the replicas that a `Scale` wishes. A built-in kind's refusal speaks of the `Scale`.
    pub fn scaled(&self, old: &Value, scale: &Value) -> Result<Value, Status> {
        let mut object = old.clone();
        let kind = self.kind;
        scale::apply(kind, &mut object, scale).map_err(|errors| match kind.custom.is_some() {
            true => Status::invalid(kind, meta::name(old), &errors),
            false => Status::invalid(&scale::KIND, meta::name(old), &errors),
        })?;
        Ok(object)
    }

    fn plan_update(
        &self,
        current: &Stored,
        old: Value,
        new: Value,
    ) -> Result<(Plan, Decided), Status> {
        let mut new = new;
        let unchanged = Decided {
            object: Value::Null,
            revision: Some(current.modified),
            code: 200,
            told: Told::default(),
        };
        if fields::is_unchanged(&new, &old) && self.api.is_stored_as_now(self.kind, current) {
            return Ok((Plan::default(), Decided { object: old, ..unchanged }));
        }
        let precondition =
            Precondition::UidAndRevision(current.value.uid.clone(), current.modified);
        let mut plan = Plan::default();
        let beside = self.admission(Some(&old)).allocate(&mut new)?;
        if is_finished(self.kind, &new) {
            plan.writes.push(Write::Delete { key: current.key.clone(), precondition });
            plan.writes.extend(admission::release(self.api, self.kind, &old));
            plan.writes.extend(self.admission(Some(&old)).give_back()?);
            return Ok((plan, Decided { object: new, ..unchanged }));
        }
        plan.writes.push(self.put(&current.key, &mut new, precondition)?);
        plan.writes.extend(beside);
        Ok((plan, Decided { object: new, ..unchanged }))
    }

    /// The client's resourceVersion, if it sent one, must be the stored one.
    fn check_revision(&self, new: &Value, current: &Stored) -> Result<(), Status> {
        let name = current.key.name();
        let given = tree::text(new, "metadata.resourceVersion");
        if given.is_empty() || given == "0" {
            let refuses = self.kind.strategy.put_without_revision == PutWithoutRevision::Refuse;
            if refuses && self.sub.is_none() && self.request.operation == Operation::Update {
                let path = Path::new("metadata.resourceVersion");
                let error = FieldError::invalid(path, 0, "must be specified for an update");
                return Err(Status::invalid(self.kind, name, &[error]));
            }
            return Ok(());
        }
        if given.parse::<u64>().is_err() {
            let path = Path::new("metadata.resourceVersion");
            let error = FieldError::invalid(path, given, "must be a number as the server gave it");
            return Err(Status::invalid(self.kind, name, &[error]));
        }
        if given == current.modified.to_string() {
            return Ok(());
        }
        Err(Status::modified(self.kind, name))
    }
}
