//! Conversion webhooks: bring objects of custom kinds from the version that they are stored in to the one that is asked for,
//! and back.
//!
//! What reads an object has its stored bytes converted first; everything behind that is as for objects that were stored in
//! the asked version. Kinds without such a webhook pass at once. A conversion is kept by key, revision and version for as
//! long as the definition stays as it is. Rules follow apiextensions-apiserver, pkg/apiserver/conversion.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, select};
use kactor_objects::custom::Custom;
use kactor_objects::registry::Kind;
use kactor_objects::status::{Reason, Status};
use kactor_objects::tree;
use kactor_protocol::store::{OBJECT_BYTES_MAX, Write};
use kactor_protocol::time::Deadline;
use kactor_store::{Change, Stored};
use serde_json::{Value, json};

use crate::api::Api;
use crate::commit::Plan;
use crate::outside::Target;
use crate::representation::{Slot, print, stored_version};
use crate::request::Form;

mod answer;

/// A webhook that has not answered by then has failed.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Objects of one call, and their bytes: the answer must be short enough to be read.
const OBJECTS_MAX: usize = 100;
const BYTES_MAX: usize = 2 << 20;
/// Versions of ConversionReview that are spoken here.
const SPOKEN: &[&str] = &["v1", "v1beta1"];

/// `spec.conversion.webhook` of the kind's definition, where it names one.
pub(crate) fn webhook_of(kind: &Kind) -> Option<&Value> {
    kind.custom.as_deref().and_then(Custom::converter)
}

impl Api {
    /// The stored object with its body in the asked version.
    pub(crate) async fn converted<'s>(
        &self,
        kind: &Kind,
        stored: &'s Stored,
    ) -> Result<Cow<'s, Stored>, Status> {
        if webhook_of(kind).is_none() {
            return Ok(Cow::Borrowed(stored));
        }
        let mut items = [stored.clone()];
        self.convert(kind, &mut items).await?;
        let [converted] = items;
        Ok(Cow::Owned(converted))
    }

    /// Both sides of a change in the asked version.
    pub(crate) async fn converted_change(
        &self,
        kind: &Kind,
        change: &Change,
    ) -> Result<Arc<Change>, Status> {
        let mut change = change.clone();
        for side in [&mut change.previous, &mut change.current] {
            self.convert(kind, side.as_mut_slice()).await?;
        }
        Ok(Arc::new(change))
    }

    /// Brings the bodies of stored objects into the asked version: many in one call, and each revision once.
    pub(crate) async fn convert(&self, kind: &Kind, items: &mut [Stored]) -> Result<(), Status> {
        let Some(webhook) = webhook_of(kind) else { return Ok(()) };
        let wanted = kind.api_version();
        let mut due: Vec<(Slot, &mut Bytes)> = Vec::new();
        for it in items {
            let body = &mut it.value.body;
            if stored_version(body).is_some_and(|version| version == wanted) {
                continue;
            }
            let slot = Slot::of(kind, &it.key, it.modified, Form::Object);
            match self.conversions().get(&slot) {
                Some(known) => *body = known,
                None => due.push((slot, body)),
            }
        }
        let mut from = 0;
        while from < due.len() {
            let to = from + piece_len(due[from..].iter().map(|(_, body)| body.len()));
            let mut objects = Vec::with_capacity(to - from);
            for (_, body) in &due[from..to] {
                let mut object = parse(body)?;
                if let Some(custom) = &kind.custom {
                    custom.default_as_stored(&mut object);
                }
                objects.push(object);
            }
            let converted = self.ask_converter(webhook, &wanted, &objects).await?;
            for ((slot, body), object) in due[from..to].iter_mut().zip(converted) {
                **body = Bytes::from(print(&object));
                self.conversions().put(slot.clone(), (**body).clone());
            }
            from = to;
        }
        Ok(())
    }

    /// Brings what a plan puts under the kind's keys into the version that is stored.
    pub(crate) async fn convert_to_stored(
        &self,
        kind: &Kind,
        plan: &mut Plan,
    ) -> Result<(), Status> {
        let (Some(webhook), Some(row)) = (webhook_of(kind), kind.stored()) else { return Ok(()) };
        for write in &mut plan.writes {
            let Write::Put { key, value, .. } = write else { continue };
            let is_of_kind = (key.group(), key.resource()) == (row.group, row.resource);
            if !is_of_kind || kind.api_version() == row.api_version {
                continue;
            }
            let object = parse(&value.body)?;
            let converted = self.convert_tree(webhook, row.api_version, object).await?;
            value.body = Bytes::from(print(&converted));
            if value.body.len() > OBJECT_BYTES_MAX {
                return Err(Status::request_too_large(OBJECT_BYTES_MAX));
            }
        }
        Ok(())
    }

    /// One object in the version `wanted`.
    pub(crate) async fn convert_tree(
        &self,
        webhook: &Value,
        wanted: &str,
        object: Value,
    ) -> Result<Value, Status> {
        let mut converted = self.ask_converter(webhook, wanted, &[object]).await?;
        Ok(converted.pop().expect("an answer of another length is refused"))
    }

    /// One call. Gives as many objects as it was asked about.
    async fn ask_converter(
        &self,
        webhook: &Value,
        wanted: &str,
        objects: &[Value],
    ) -> Result<Vec<Value>, Status> {
        let said = self.call_converter(webhook, wanted, objects).await;
        let judged = match said {
            Ok(converted) => answer::judge(converted, objects, wanted),
            Err(why) => Err(format!("failed: {why}")),
        };
        judged.map_err(|why| {
            let of = objects.first().map(answer::kind_of).unwrap_or_default();
            Status::new(Reason::InternalError, format!("conversion webhook for {of} {why}"))
        })
    }

    async fn call_converter(
        &self,
        webhook: &Value,
        wanted: &str,
        objects: &[Value],
    ) -> Result<Vec<Value>, String> {
        let listed = tree::list(webhook, "conversionReviewVersions");
        let version = listed.iter().filter_map(Value::as_str).find(|it| SPOKEN.contains(it));
        let version = version.ok_or("no supported conversion review versions")?;
        let target = Target::parse(tree::at(webhook, "clientConfig"));
        let target = target.ok_or("the webhook names nobody")?;
        let env = self.env();
        let uid = env.random_uuid();
        let review = json!({
            "kind": "ConversionReview",
            "apiVersion": format!("apiextensions.k8s.io/{version}"),
            "request": {"uid": uid, "desiredAPIVersion": wanted, "objects": objects},
        });
        let post = format!("Post \"{}?timeout={}s\"", target.url(), TIMEOUT.as_secs());
        let deadline = Deadline::after(env.monotonic(), TIMEOUT);
        let late = env.clock.sleep_until(deadline.at());
        let body = Bytes::from(print(&review));
        let said = match select(self.config().outside.call(target, body, deadline), late).await {
            Either::Left((said, _)) => said.map_err(|it| it.to_string()),
            Either::Right(_) => Err("context deadline exceeded".to_owned()),
        };
        let said = said.map_err(|why| format!("{post}: {why}"))?;
        answer::read(&said, version, &uid)
    }
}

/// How many objects of these lengths go into one call: at least one.
fn piece_len(lens: impl Iterator<Item = usize>) -> usize {
    let mut sum = 0_usize;
    let fits = |len: &usize| {
        sum += len;
        sum <= BYTES_MAX
    };
    lens.take(OBJECTS_MAX).take_while(fits).count().max(1)
}

fn parse(body: &[u8]) -> Result<Value, Status> {
    serde_json::from_slice(body)
        .map_err(|error| Status::internal(&format!("what is stored is no object: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_bounded_by_objects_and_by_bytes() {
        for (n, len, expected) in
            [(1, 10, 1), (250, 10, OBJECTS_MAX), (5, BYTES_MAX / 2, 2), (2, BYTES_MAX + 1, 1)]
        {
            assert_eq!(piece_len(std::iter::repeat_n(len, n)), expected, "{n} of {len}");
        }
    }
}
