//! CRD conversion webhooks: convert custom resources between their stored version and the requested version.
//!
//! A read converts the stored bytes first; the rest of the pipeline then treats the object as if it were stored in the
//! requested version. Kinds without a webhook skip this step. Results are cached by key, revision and version until the
//! CRD changes. The rules follow apiextensions-apiserver, pkg/apiserver/conversion.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_json::{Value, json};
use kactor_objects::custom::CustomResourceInfo;
use kactor_objects::json;
use kactor_objects::registry::{Kind, split_api_version};
use kactor_objects::status::{Status, StatusReason};
use kactor_protocol::store::{OBJECT_BYTES_MAX, Write};
use kactor_protocol::time::Deadline;
use kactor_protocol::work::RequestStage;
use kactor_store::{Change, DerivedData, StoredObject};

use crate::egress::{CallError, EgressContext, EgressTarget};
use crate::kinds::KindCache;
use crate::representation::{EncodingCache, EncodingKey, stored_version, to_json_bytes};
use crate::request::ResponseFormat;

mod response;

use response::ResponseError;

/// The timeout of a webhook call.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Limits on the objects and bytes in one call, which keep the response within its size limit.
const OBJECTS_MAX: usize = 100;
const BYTES_MAX: usize = 2 << 20;
/// The supported ConversionReview versions.
const REVIEW_VERSIONS: &[&str] = &["v1", "v1beta1"];

/// Returns `spec.conversion.webhook` of the kind's CRD, if any.
pub(crate) fn conversion_webhook(kind: &Kind) -> Option<&Value> {
    kind.custom.as_deref().and_then(CustomResourceInfo::conversion_webhook)
}

/// Calls conversion webhooks and caches their results.
pub(crate) struct Converter {
    client: EgressContext,
    cache: EncodingCache,
    /// The kinds of the real cluster, set only for a what-if query (`Api::sandbox`), which simulates a change on a
    /// private copy of the store. Only these kinds' webhooks are then called: writes in a what-if query are not
    /// audited, so they must not be able to send objects to a new URL.
    cluster_kinds: Option<Arc<KindCache>>,
}

/// A failed call to a conversion webhook. The messages are upstream's.
#[derive(Debug, thiserror::Error)]
enum ConversionError {
    #[error("no supported conversion review versions")]
    NoReviewVersion,
    #[error("the webhook's clientConfig has no url or service")]
    NoTarget,
    #[error(
        "a simulation calls only the conversion webhooks that are already configured in the cluster; apply the CRD \
         first"
    )]
    NotInCluster,
    #[error("Post \"{url}?timeout={}s\": {source}", TIMEOUT.as_secs())]
    Call { url: String, source: CallError },
    #[error(transparent)]
    InvalidResponse(#[from] ResponseError),
}

impl Converter {
    pub fn new(client: EgressContext, cluster_kinds: Option<Arc<KindCache>>) -> Self {
        Self { client, cache: EncodingCache::default(), cluster_kinds }
    }

    /// Returns the stored object with its body converted to the requested version.
    pub async fn convert_object<'s>(
        &self,
        kind: &Kind,
        stored: &'s StoredObject,
    ) -> Result<Cow<'s, StoredObject>, Status> {
        if conversion_webhook(kind).is_none() {
            return Ok(Cow::Borrowed(stored));
        }
        let mut items = [stored.clone()];
        self.convert(kind, &mut items).await?;
        let [result] = items;
        Ok(Cow::Owned(result))
    }

    /// Converts the old and the new object of a change to the requested version.
    pub async fn convert_change(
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

    /// Converts stored objects to the requested version, in batches and with caching.
    pub async fn convert(&self, kind: &Kind, items: &mut [StoredObject]) -> Result<(), Status> {
        let Some(webhook) = conversion_webhook(kind) else { return Ok(()) };
        let desired_version = kind.api_version();
        let mut pending: Vec<(EncodingKey, &mut Bytes)> = Vec::new();
        for it in items {
            it.verify_body().map_err(|error| Status::internal(&error.to_string()))?;
            let body = &mut it.value.body;
            if stored_version(body).is_some_and(|version| version == desired_version) {
                continue;
            }
            it.derived = DerivedData::default(); // Drop data cached for the unconverted body.
            let cache_key = EncodingKey::new(kind, &it.key, it.modified, ResponseFormat::Object);
            match self.cache.get(&cache_key) {
                Some(cached) => *body = cached,
                None => pending.push((cache_key, body)),
            }
        }
        let mut start = 0;
        while start < pending.len() {
            let end = start + batch_len(pending[start..].iter().map(|(_, body)| body.len()));
            let mut objects = Vec::with_capacity(end - start);
            for (_, body) in &pending[start..end] {
                let mut object = parse(body)?;
                if let Some(custom) = &kind.custom {
                    custom.apply_stored_version_defaults(&mut object);
                }
                objects.push(object);
            }
            let converted = self.convert_batch(webhook, &desired_version, &objects).await?;
            for ((cache_key, body), object) in pending[start..end].iter_mut().zip(converted) {
                **body = Bytes::from(to_json_bytes(&object));
                self.cache.put(cache_key.clone(), (**body).clone());
            }
            start = end;
        }
        Ok(())
    }

    /// Converts the kind's objects in a transaction to the storage version.
    pub async fn convert_to_stored(&self, kind: &Kind, writes: &mut [Write]) -> Result<(), Status> {
        let (Some(webhook), Some(storage)) = (conversion_webhook(kind), kind.storage_info()) else {
            return Ok(());
        };
        for write in writes {
            let Write::Put { key, value, .. } = write else { continue };
            let is_of_kind = (key.group(), key.resource()) == (storage.group, storage.resource);
            if !is_of_kind || kind.api_version() == storage.api_version {
                continue;
            }
            let object = parse(&value.body)?;
            let mut converted = self.convert_json(webhook, storage.api_version, object).await?;
            if let Some(custom) = &kind.custom {
                custom.prune_as(storage.api_version, &mut converted);
            }
            value.body = Bytes::from(to_json_bytes(&converted));
            if value.body.len() > OBJECT_BYTES_MAX {
                return Err(Status::request_too_large(OBJECT_BYTES_MAX));
            }
        }
        Ok(())
    }

    /// Converts one object to `desired_version`.
    pub async fn convert_json(
        &self,
        webhook: &Value,
        desired_version: &str,
        object: Value,
    ) -> Result<Value, Status> {
        let mut converted = self.convert_batch(webhook, desired_version, &[object]).await?;
        Ok(converted.pop().expect("the response length was validated"))
    }

    /// Makes one webhook call and validates the response. Returns as many objects as it was given.
    async fn convert_batch(
        &self,
        webhook: &Value,
        desired_version: &str,
        objects: &[Value],
    ) -> Result<Vec<Value>, Status> {
        let failure = |cause: String| {
            let kind = objects.first().map(response::group_version_kind).unwrap_or_default();
            Status::new(
                StatusReason::InternalError,
                format!("conversion webhook for {kind} {cause}"),
            )
        };
        let response = self.call_conversion_webhook(webhook, desired_version, objects).await;
        let converted = response.map_err(|error| failure(format!("failed: {error}")))?;
        response::validate(converted, objects, desired_version)
            .map_err(|error| failure(error.to_string()))
    }

    async fn call_conversion_webhook(
        &self,
        webhook: &Value,
        desired_version: &str,
        objects: &[Value],
    ) -> Result<Vec<Value>, ConversionError> {
        let registry = self.cluster_kinds.as_ref().map(|it| it.current());
        let webhook = match (&registry, objects.first()) {
            (Some(registry), Some(object)) => {
                let group = split_api_version(json::text(object, "apiVersion")).0;
                let name = json::text(object, "kind");
                let kind = registry.iter().find(|it| it.group == group && it.kind == name);
                kind.and_then(|it| conversion_webhook(it)).ok_or(ConversionError::NotInCluster)?
            }
            _ => webhook,
        };
        let review_versions = json::list(webhook, "conversionReviewVersions");
        let version = review_versions
            .iter()
            .filter_map(Value::as_str)
            .find(|it| REVIEW_VERSIONS.contains(it));
        let version = version.ok_or(ConversionError::NoReviewVersion)?;
        let target = EgressTarget::parse(json::get(webhook, "clientConfig"));
        let target = target.ok_or(ConversionError::NoTarget)?;
        let env = &self.client.env;
        let uid = env.random_uuid();
        let review = json!({
            "kind": "ConversionReview",
            "apiVersion": format!("apiextensions.k8s.io/{version}"),
            "request": {"uid": uid, "desiredAPIVersion": desired_version, "objects": objects},
        });
        let (url, deadline) = (target.url(), Deadline::after(env.monotonic(), TIMEOUT));
        let _stage = env.work.track_call(RequestStage::ConversionWebhook, &url);
        let response =
            self.client.call(target, Bytes::from(to_json_bytes(&review)), deadline).await;
        let response = response.map_err(|source| ConversionError::Call { url, source })?;
        response::parse(&response, version, &uid).map_err(ConversionError::InvalidResponse)
    }
}

/// Returns how many of the objects with these sizes fit into one webhook call. The result is at least one.
fn batch_len(object_sizes: impl Iterator<Item = usize>) -> usize {
    let mut sum = 0_usize;
    let fits = |len: &usize| {
        sum += len;
        sum <= BYTES_MAX
    };
    object_sizes.take(OBJECTS_MAX).take_while(fits).count().max(1)
}

fn parse(body: &[u8]) -> Result<Value, Status> {
    serde_json::from_slice(body)
        .map_err(|error| Status::internal(&format!("failed to decode the stored object: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_is_limited_by_count_and_bytes() {
        for (n, len, expected) in
            [(1, 10, 1), (250, 10, OBJECTS_MAX), (5, BYTES_MAX / 2, 2), (2, BYTES_MAX + 1, 1)]
        {
            assert_eq!(batch_len(std::iter::repeat_n(len, n)), expected, "{n} of {len}");
        }
    }
}
