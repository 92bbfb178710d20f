//! From a new object to the plan that stores it, under a name that is free.

use kactor_objects::registry::Verb;
use kactor_objects::status::Status;
use kactor_objects::writes::Birth;
use kactor_objects::{meta, names, tree};
use kactor_protocol::ids::Uid;
use kactor_protocol::store::{Key, Precondition};
use serde_json::Value;

use super::{Decided, Writing};
use crate::api::Api;
use crate::authorize::attributes::Attributes;
use crate::commit::Plan;
use crate::fields;
use crate::identity;
use crate::kinds;
use crate::representation::stored_row;
use crate::request::{Operation, Request};
use crate::settle::Life;
use crate::told::Told;

impl Writing<'_> {
    pub async fn decide_create(
        &self,
        posted: &Value,
        uid: &Uid,
        code: u16,
    ) -> Result<(Plan, Decided), Status> {
        let mut object = posted.clone();
        let told = self.create_from(&mut object, uid).await?;
        fields::track(None, &mut object, &self.author())?;
        self.plan_create(object, code, told)
    }

    pub async fn decide_apply_create(
        &self,
        patch: &fields::Patch,
        uid: &Uid,
    ) -> Result<(Plan, Decided), Status> {
        if !meta::uid(&patch.tree).is_empty() {
            let name = self.request.resource.name.as_deref().unwrap_or_default();
            return Err(Status::conflict(
                self.kind,
                name,
                "uid mismatch: the provided object specified a uid, but there is no object",
            ));
        }
        let mut object = fields::apply(None, &patch.tree, &self.author())?;
        let managed = tree::at(&object, "metadata.managedFields").clone();
        let told = self.create_from(&mut object, uid).await?;
        if !managed.is_null() {
            tree::put(&mut object, "metadata.managedFields", managed);
        }
        self.plan_create(object, 201, told)
    }

    /// Preparation, admission and checks of a new object.
    async fn create_from(&self, object: &mut Value, uid: &Uid) -> Result<Told, Status> {
        if !self.kind.allows(Verb::Create) {
            return Err(kinds::not_allowed(self.kind, Verb::Create));
        }
        if self.request.operation != Operation::Create {
            identity::check(&self.request.resource, object)?;
            // Who may change what is there may not, for that alone, make what is not.
            let Request { caller, resource, deadline, .. } = self.request;
            let question = Attributes::new(&caller.user, "create", resource);
            self.api.permit(caller, question, *deadline).await?;
        }
        let namespace = self.request.resource.namespace.as_deref().unwrap_or_default();
        if self.kind.is_namespaced() && namespace.is_empty() {
            return Err(Status::bad_request("an empty namespace may not be set during creation"));
        }
        let suffix = self.free_suffix(object, namespace)?;
        let now = self.memory.born;
        let birth = Birth { namespace, uid: uid.clone(), now, suffix: &suffix };
        self.settle(object, &Life::Birth(birth)).await
    }

    fn plan_create(&self, object: Value, code: u16, told: Told) -> Result<(Plan, Decided), Status> {
        let row = stored_row(self.kind)?;
        let name = meta::name(&object);
        let key = Key::new(row.group, row.resource, meta::namespace(&object), name)
            .map_err(|error| Status::bad_request(error.to_string()))?;
        if self.api.store().get(&key).is_some() {
            return Err(match meta::generate_name(&object) {
                "" => Status::already_exists(self.kind, name),
                _ => Status::generated_name_exists(self.kind, name),
            });
        }
        let mut object = object;
        let mut plan = Plan { guards: self.admission(None).guards(&object)?, writes: Vec::new() };
        let beside = self.admission(None).allocate(&mut object)?;
        plan.writes.push(self.put(&key, &mut object, Precondition::Absent)?);
        plan.writes.extend(beside);
        Ok((plan, Decided { object, revision: None, code, told }))
    }

    /// Letters for `generateName` whose name is free as far as this host knows.
    fn free_suffix(&self, object: &Value, namespace: &str) -> Result<String, Status> {
        let base = meta::generate_name(object);
        if !meta::name(object).is_empty() || base.is_empty() {
            return Ok(String::new());
        }
        let row = stored_row(self.kind)?;
        for attempt in 0..8 {
            let drawn = self.api.random_suffix();
            let suffix = match attempt {
                0 => self.memory.suffix.get_or_init(|| drawn).clone(),
                _ => drawn,
            };
            let name = names::generated(base, &suffix);
            let taken = Key::new(row.group, row.resource, namespace, &name)
                .is_ok_and(|key| self.api.store().get(&key).is_some());
            if !taken {
                return Ok(suffix);
            }
        }
        Err(Status::generated_name_exists(self.kind, base))
    }
}

impl Api {
    /// Letters for a generated name.
    pub(crate) fn random_suffix(&self) -> String {
        let alphabet = names::GENERATED_SUFFIX_ALPHABET.as_bytes();
        let letter =
            |_| char::from(alphabet[(self.env().random_u64() % alphabet.len() as u64) as usize]);
        (0..names::GENERATED_SUFFIX_LEN).map(letter).collect()
    }
}
