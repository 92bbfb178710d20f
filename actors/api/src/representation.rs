//! Encodes stored objects for responses, as objects, Table rows or metadata.
//!
//! A stored body in the requested version is never parsed; the resourceVersion is inserted into its bytes
//! (`splice.rs`). Custom resources are always parsed, because the current CRD also applies to objects that were stored
//! earlier; the most recently parsed objects are cached. Secrets are decrypted here and never cached.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use kactor_json::{Value, json};
use kactor_objects::custom::CustomResourceInfo;
use kactor_objects::registry::{Kind, StorageInfo as StorageDescriptor};
use kactor_objects::status::Status;
use kactor_objects::table::{self, ColumnDefinitions};
use kactor_objects::{json, meta};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_protocol::time::Timestamp;
use kactor_runtime::env::Env;
use kactor_store::StoredObject;
use parking_lot::Mutex;
use serde::Deserialize;

use crate::body_layout::{BodyLayout, unset_fields_of};
use crate::encrypt::key_id;
use crate::keyring::Keyring;
use crate::request::{IncludeObject, ResponseFormat};
use crate::splice;
use crate::unset_fields;

/// Kinds whose bodies are stored encrypted, by stored group and resource.
const ENCRYPTED_RESOURCES: &[(&str, &str)] = &[("", "secrets")];

pub(crate) fn is_encrypted(stored: &StorageDescriptor) -> bool {
    ENCRYPTED_RESOURCES.iter().any(|it| it.1 == stored.resource && it.0 == stored.group)
}

/// Whether the kind's decrypted bodies need no change other than adding the revision.
fn is_verbatim(kind: &Kind, storage: &StorageDescriptor) -> bool {
    let is_storage_version = match storage.api_version.strip_suffix(kind.version) {
        Some(prefix) if kind.group.is_empty() => prefix.is_empty(),
        Some(prefix) => prefix.strip_suffix('/') == Some(kind.group),
        None => false,
    };
    kind.custom.is_none() && is_storage_version && storage.kind == kind.kind
}

/// Whether `ObjectCodec::verbatim_body` would return the kind's bodies as they are stored.
pub(crate) fn is_served_as_stored(kind: &Kind) -> bool {
    kind.storage_info().is_some_and(|it| is_verbatim(kind, it) && !is_encrypted(it))
}

/// Returns `Object` in place of `CompleteObject` if the two are equal for the kind, because it is cheaper.
pub(crate) fn effective_format(kind: &Kind, format: ResponseFormat) -> ResponseFormat {
    match format {
        ResponseFormat::CompleteObject if unset_fields::schema_of(kind).is_none() => {
            ResponseFormat::Object
        }
        _ => format,
    }
}

/// The API version of `meta.k8s.io` objects in responses.
const META_API_VERSION: &str = "meta.k8s.io/v1";

/// Decrypts and decodes stored objects, and encodes them for responses.
pub(crate) struct ObjectCodec {
    env: Env,
    keyring: Arc<Keyring>,
    encodings: EncodingCache,
}

impl ObjectCodec {
    pub fn new(env: Env, keyring: Keyring) -> Self {
        Self { env, keyring: Arc::new(keyring), encodings: EncodingCache::default() }
    }

    /// Returns a codec for `Store::detached_copy`. It needs its own cache, because the copy and the original assign
    /// the same revision numbers to different writes.
    pub fn with_own_cache(&self) -> Self {
        let (env, keyring) = (self.env.clone(), self.keyring.clone());
        Self { env, keyring, encodings: EncodingCache::default() }
    }

    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// Returns the object's canonical JSON in the requested version, with its revision.
    pub fn encode(
        &self,
        kind: &Kind,
        stored: &StoredObject,
        revision: Revision,
    ) -> Result<Bytes, Status> {
        Ok(match self.verbatim_body(kind, stored)? {
            Some(body) => splice::with_revision(&body, revision),
            None => Bytes::from(to_json_bytes(&self.decode_object(kind, stored, revision)?)),
        })
    }

    /// Like `encode`, for `ResponseFormat::CompleteObject`.
    pub fn encode_complete(
        &self,
        kind: &Kind,
        stored: &StoredObject,
        revision: Revision,
    ) -> Result<Bytes, Status> {
        match unset_fields::schema_of(kind) {
            Some(schema) if is_served_as_stored(kind) => {
                let body = self.plaintext(stored)?;
                let body = unset_fields_of(stored, &body, schema).apply(body.clone());
                Ok(splice::with_revision(&body, revision))
            }
            _ => Ok(unset_fields::add_to_text(kind, self.encode(kind, stored, revision)?)),
        }
    }

    /// Returns the decrypted stored bytes if they need no change other than adding the revision.
    pub fn verbatim_body(
        &self,
        kind: &Kind,
        stored: &StoredObject,
    ) -> Result<Option<Bytes>, Status> {
        is_verbatim(kind, storage_of(kind)?).then(|| self.plaintext(stored)).transpose()
    }

    /// Decodes the object into a JSON value in the requested version, with its resourceVersion.
    pub fn decode_object(
        &self,
        kind: &Kind,
        stored: &StoredObject,
        revision: Revision,
    ) -> Result<Value, Status> {
        let storage = storage_of(kind)?;
        let plaintext = self.plaintext(stored)?;
        let object = kactor_json::parse(&plaintext).map_err(|error| {
            Status::internal(&format!("failed to decode stored object {}: {error}", stored.key))
        })?;
        let mut object = to_served_form(kind, storage, object);
        meta::set_resource_version(&mut object, revision);
        Ok(object)
    }

    /// Returns the decoded object from a cache that all readers of this revision share.
    pub fn decode_cached(&self, kind: &Kind, stored: &StoredObject) -> Result<Arc<Value>, Status> {
        let cache_key =
            EncodingKey::new(kind, &stored.key, stored.modified, ResponseFormat::Object);
        if let Some(object) = self.encodings.get_decoded(&cache_key) {
            return Ok(object);
        }
        let object = Arc::new(self.decode_object(kind, stored, stored.modified)?);
        if !is_encrypted(storage_of(kind)?) {
            self.encodings.put_decoded(cache_key, object.clone());
        }
        Ok(object)
    }

    /// Whether the object is stored in the current storage version and with the current encryption key. Otherwise even
    /// a no-op write must be stored, since that is how objects are migrated.
    pub fn is_in_storage_version(&self, kind: &Kind, stored: &StoredObject) -> bool {
        if kind.storage_info().is_some_and(is_encrypted) {
            let id = key_id(stored.value.flags);
            return self.keyring.current().is_ok_and(|it| id == Some(it.secrets_key_id()));
        }
        let (Some(storage), Some(_)) = (kind.storage_info(), &kind.custom) else { return true };
        stored_version(&stored.value.body).is_some_and(|it| it == storage.api_version)
    }

    /// Returns the decrypted stored bytes.
    pub fn plaintext(&self, stored: &StoredObject) -> Result<Bytes, Status> {
        stored.verify_body().map_err(|error| Status::internal(&error.to_string()))?;
        self.keyring.decrypt(stored).map_err(|error| Status::internal(&error.to_string()))
    }

    /// Returns the object's `PartialObjectMetadata`, with this revision.
    pub fn encode_metadata(
        &self,
        kind: &Kind,
        stored: &StoredObject,
        revision: Revision,
    ) -> Result<Bytes, Status> {
        if let Some(body) = self.verbatim_body(kind, stored)?
            && let Some(layout) = BodyLayout::of(stored, &body)
        {
            let mut out = Vec::new();
            splice::append_partial_metadata(&mut out, layout.metadata(&body), revision);
            return Ok(Bytes::from(out));
        }
        let object = self.decode_object(kind, stored, revision)?;
        Ok(self.encode_as(kind, &object, ResponseFormat::Metadata))
    }

    /// Encodes a decoded object in the requested format. `Api::dispatch` adds the unset fields of a `CompleteObject`.
    pub fn encode_as(&self, kind: &Kind, object: &Value, format: ResponseFormat) -> Bytes {
        let bytes = match format {
            ResponseFormat::Object | ResponseFormat::CompleteObject => to_json_bytes(object),
            ResponseFormat::Metadata => {
                to_json_bytes(&table::partial_object_metadata(object, META_API_VERSION))
            }
            ResponseFormat::Table(include) => to_json_bytes(&single_row_table(
                kind,
                object,
                include,
                self.env.wall(),
                ColumnDefinitions::Included,
            )),
        };
        Bytes::from(bytes)
    }
}

/// Converts a parsed stored body to what a read returns, apart from the resourceVersion.
pub(crate) fn to_served_form(kind: &Kind, storage: &StorageDescriptor, stored: Value) -> Value {
    let mut object = (storage.from_storage)(stored);
    if let Some(custom) = &kind.custom {
        // The body may be in any former storage version. Either all versions have the same fields, or
        // `conversion.rs` has converted it.
        let stored_version = meta::api_version(&object).to_owned();
        custom.prune_as(&stored_version, &mut object);
        custom.apply_stored_version_defaults(&mut object);
        json::set(&mut object, "apiVersion", kind.api_version());
        custom.prune(&mut object);
    }
    object
}

/// The Table row of a decoded object.
pub(crate) fn table_row(
    kind: &Kind,
    object: &Value,
    include: IncludeObject,
    now: Timestamp,
) -> Value {
    let mut row = table::row(kind, object, include, now);
    if include == IncludeObject::Object {
        row["object"] = unset_fields::add_to_value(kind, object);
    }
    row
}

/// The `apiVersion` of a stored body.
pub(crate) fn stored_version(body: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct TypeMeta {
        api_version: String,
    }
    serde_json::from_slice(body).ok().map(|it: TypeMeta| it.api_version)
}

/// A Table of one object.
pub(crate) fn single_row_table(
    kind: &Kind,
    object: &Value,
    include: IncludeObject,
    now: Timestamp,
    columns: ColumnDefinitions,
) -> Value {
    let rows = vec![table_row(kind, object, include, now)];
    let metadata = json!({"resourceVersion": json::text(object, "metadata.resourceVersion")});
    table::table(kind, metadata, rows, columns)
}

pub(crate) fn to_json_bytes(value: &Value) -> Vec<u8> {
    let mut out = Vec::with_capacity(8 << 10);
    value.write(&mut out);
    // The store keeps most of these buffers, so copy to one of the exact size. `shrink_to_fit` would not do: mimalloc
    // keeps a block that is at least half used.
    out.as_slice().to_vec()
}

/// Returns the kind's storage descriptor, or 405 for a virtual kind.
pub(crate) fn storage_of(kind: &Kind) -> Result<&StorageDescriptor, Status> {
    kind.storage_info().ok_or_else(|| Status::method_not_allowed(kind, "get"))
}

/// The cache key of an encoding.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EncodingKey {
    key: Key,
    revision: Revision,
    group: &'static str,
    version: &'static str,
    format: ResponseFormat,
    custom: CrdIdentity,
}

impl EncodingKey {
    pub fn new(kind: &Kind, key: &Key, revision: Revision, format: ResponseFormat) -> Self {
        let Kind { group, version, .. } = *kind;
        let custom = CrdIdentity(kind.custom.clone());
        Self { key: key.clone(), revision, group, version, format, custom }
    }

    /// Whether `new` would return this key for the same revision of the same object.
    pub fn is_for(&self, kind: &Kind, format: ResponseFormat) -> bool {
        // With AVX-512, `memcmp` takes 200 ns for the dangling pointer of an empty string, such as the core group.
        let is_same_group = std::ptr::eq(self.group, kind.group) || self.group == kind.group;
        is_same_group
            && (self.version, self.format) == (kind.version, format)
            && self.custom.address() == kind.custom.as_ref().map(Arc::as_ptr)
    }
}

/// Identifies the CRD that a custom resource was decoded with, so that a changed CRD misses the cache. Holding the
/// `Arc` prevents reuse of its address.
#[derive(Debug, Clone)]
struct CrdIdentity(Option<Arc<CustomResourceInfo>>);

impl CrdIdentity {
    fn address(&self) -> Option<*const CustomResourceInfo> {
        self.0.as_ref().map(Arc::as_ptr)
    }
}

impl PartialEq for CrdIdentity {
    fn eq(&self, other: &Self) -> bool {
        self.address() == other.address()
    }
}

impl Eq for CrdIdentity {}

impl PartialOrd for CrdIdentity {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for CrdIdentity {
    fn cmp(&self, other: &Self) -> Ordering {
        self.address().cmp(&other.address())
    }
}

/// Maximum total size of cached encodings.
const CACHE_BYTES_MAX: usize = 32 << 20;
/// Maximum number of cached decoded objects.
const DECODED_OBJECTS_MAX: usize = 512;

/// A FIFO cache of encodings and decoded objects.
#[derive(Default)]
pub(crate) struct EncodingCache {
    inner: Mutex<CacheEntries>,
}

#[derive(Default)]
struct CacheEntries {
    bytes: BTreeMap<EncodingKey, Bytes>,
    order: VecDeque<EncodingKey>,
    size: usize,
    decoded: BTreeMap<EncodingKey, Arc<Value>>,
    decoded_order: VecDeque<EncodingKey>,
}

impl EncodingCache {
    fn get_decoded(&self, cache_key: &EncodingKey) -> Option<Arc<Value>> {
        self.inner.lock().decoded.get(cache_key).cloned()
    }

    fn put_decoded(&self, cache_key: EncodingKey, object: Arc<Value>) {
        let mut cache = self.inner.lock();
        if cache.decoded.insert(cache_key.clone(), object).is_none() {
            cache.decoded_order.push_back(cache_key);
        }
        while cache.decoded_order.len() > DECODED_OBJECTS_MAX {
            let oldest = cache.decoded_order.pop_front().expect("the queue is not empty");
            cache.decoded.remove(&oldest);
        }
    }

    pub fn get(&self, cache_key: &EncodingKey) -> Option<Bytes> {
        self.inner.lock().bytes.get(cache_key).cloned()
    }

    pub fn put(&self, cache_key: EncodingKey, bytes: Bytes) {
        let mut cache = self.inner.lock();
        let len = bytes.len();
        if len > CACHE_BYTES_MAX / 8 {
            return;
        }
        cache.size += len;
        match cache.bytes.insert(cache_key.clone(), bytes) {
            // The key was already cached. The size may differ, because a conversion webhook may return different
            // results for the same input.
            Some(replaced) => cache.size -= replaced.len(),
            None => cache.order.push_back(cache_key),
        }
        while cache.size > CACHE_BYTES_MAX {
            let oldest = cache.order.pop_front().expect("every counted entry is queued");
            let evicted = cache.bytes.remove(&oldest).expect("every queued key has an entry");
            cache.size -= evicted.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replacing_entry_updates_size() {
        let encodings = EncodingCache::default();
        let key = Key::new("example.com", "widgets", "a", "b").unwrap();
        let cache_key = EncodingKey::new(&Kind::DEFAULT, &key, Revision(7), ResponseFormat::Object);
        for text in ["long", "s", "longer"] {
            encodings.put(cache_key.clone(), Bytes::from_static(text.as_bytes()));
            let cache = encodings.inner.lock();
            assert_eq!((cache.size, cache.order.len()), (text.len(), 1));
        }
    }
}
