//! Generates the discovery (legacy and aggregated) and OpenAPI v2 and v3 documents from the list of served kinds.
//!
//! Only served kinds and the definitions that they reference are included. OpenAPI documents are large and rarely
//! requested, often only by hash. They are therefore generated on first use, streamed without building one JSON value,
//! and cached in compressed form. Hashes are computed from the inputs, so serving the `/openapi/v3` index generates no
//! documents. When kinds change, the documents of unchanged groups are reused.

mod custom;
mod descriptions;
mod discovery;
mod keywords;
mod openapi_v2;
mod openapi_v3;
mod operations;
mod protobuf;
mod rendering;

use kactor_json::{Map, Value};
use serde::Serialize;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::ops::Range;
use std::sync::{Arc, LazyLock, OnceLock};

/// A kind in one served version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ServedKind {
    /// `""` for the core group.
    pub group: String,
    pub version: String,
    pub kind: String,
    pub resource: String,
    pub singular: String,
    pub namespaced: bool,
    pub short_names: Vec<String>,
    pub categories: Vec<String>,
    /// The supported verbs: create, delete, deletecollection, get, list, patch, update or watch.
    pub verbs: Vec<String>,
    pub subresources: Vec<ServedSubresource>,
    /// The `apiVersion` and `kind` that the objects are stored as. `None` for a virtual kind.
    pub stored_as: Option<(String, String)>,
    /// For a custom resource, a string that changes whenever its CRD schema may have changed. `None` for a built-in
    /// kind.
    pub custom: Option<String>,
}

/// Returns a custom resource's `openAPIV3Schema`. It is called during generation, so that the schemas need not be kept
/// in memory.
pub type CrdSchemaLookup = Arc<dyn Fn(&ServedKind) -> Option<Value> + Send + Sync>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ServedSubresource {
    /// `status`, `scale`, `log`, …
    pub name: String,
    /// The group and version of the subresource's body, if they differ from the resource's (`autoscaling/v1` for
    /// Scale).
    pub group_version: Option<(String, String)>,
    pub kind: String,
    pub verbs: Vec<String>,
}

/// One of the two roots of the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiscoveryRoot {
    /// `/api`: the core group.
    Core,
    /// `/apis`: all other groups.
    Groups,
}

/// A gzip-compressed OpenAPI document with a strong ETag.
#[derive(Debug, Clone)]
pub struct OpenApiDocument {
    /// Upper-case hex, without the quotes of the HTTP header.
    pub etag: String,
    /// The gzip stream, which can be sent as is to clients that accept gzip.
    pub gzip: Arc<[u8]>,
}

impl OpenApiDocument {
    /// Returns the decompressed bytes.
    pub fn decompressed(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        flate2::read::GzDecoder::new(&*self.gzip)
            .read_to_end(&mut bytes)
            .expect("this process compressed the stream");
        bytes
    }
}

/// The OpenAPI v2 paths and definitions of extension API servers, to merge into the single document.
#[derive(Debug, Clone, Default)]
pub struct AggregatedOpenApi {
    pub paths: Map,
    pub definitions: Map,
}

/// The encoding of the OpenAPI v2 document.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OpenApiEncoding {
    Json,
    Protobuf,
}

/// The discovery and OpenAPI documents for one list of served kinds.
pub struct ApiDocuments {
    /// Groups keep their given order. Within a group, kinds are sorted by version and resource.
    kinds: Vec<ServedKind>,
    schemas: CrdSchemaLookup,
    v3: BTreeMap<GroupVersion, GroupVersionEntry>,
    v2: OnceLock<OpenApiDocument>,
    v2_protobuf: OnceLock<OpenApiDocument>,
}

type GroupVersion = (String, String);

/// The range of one group version's kinds, and its cached document.
struct GroupVersionEntry {
    range: Range<usize>,
    cache: Arc<CachedDocument>,
}

#[derive(Default)]
struct CachedDocument {
    hash: OnceLock<String>,
    document: OnceLock<OpenApiDocument>,
}

impl ApiDocuments {
    /// Creates the documents without CRD schemas, so custom resources have only metadata.
    pub fn new(kinds: Vec<ServedKind>) -> ApiDocuments {
        ApiDocuments::with_schemas(kinds, Arc::new(|_| None))
    }

    pub fn with_schemas(mut kinds: Vec<ServedKind>, schemas: CrdSchemaLookup) -> ApiDocuments {
        let mut order: BTreeMap<String, usize> = BTreeMap::new();
        for kind in &kinds {
            let next = order.len();
            order.entry(kind.group.clone()).or_insert(next);
        }
        kinds.sort_by(|a, b| {
            (order[&a.group], &a.version, &a.resource).cmp(&(
                order[&b.group],
                &b.version,
                &b.resource,
            ))
        });
        let mut v3 = BTreeMap::new();
        let mut start = 0;
        for chunk in kinds.chunk_by(|a, b| (&a.group, &a.version) == (&b.group, &b.version)) {
            let range = start..start + chunk.len();
            start = range.end;
            let name = (chunk[0].group.clone(), chunk[0].version.clone());
            v3.insert(name, GroupVersionEntry { range, cache: Arc::default() });
        }
        ApiDocuments { kinds, schemas, v3, v2: OnceLock::new(), v2_protobuf: OnceLock::new() }
    }

    /// Reuses the cached documents of `previous` for unchanged group versions.
    pub fn with_cache_from(mut self, previous: &ApiDocuments) -> ApiDocuments {
        for (name, entry) in &mut self.v3 {
            if let Some(old) = previous.v3.get(name)
                && self.kinds[entry.range.clone()] == previous.kinds[old.range.clone()]
            {
                entry.cache = old.cache.clone();
            }
        }
        self
    }

    /// `/api`: `APIVersions`. `address` is where clients reach this server, `host:port`.
    pub fn api_versions(&self, address: &str) -> Value {
        discovery::api_versions(&self.kinds, address)
    }

    /// `/apis`: `APIGroupList`.
    pub fn api_groups(&self) -> Value {
        discovery::api_groups(&self.kinds)
    }

    /// `/apis/{group}`: `APIGroup`.
    pub fn api_group(&self, group: &str) -> Option<Value> {
        discovery::api_group(&self.kinds, group)
    }

    /// `/api/v1` and `/apis/{group}/{version}`: `APIResourceList`, as JSON with Kubernetes' order of keys.
    pub fn api_resources(&self, group: &str, version: &str) -> Option<Vec<u8>> {
        discovery::api_resources(self.kinds_in(group, version))
    }

    /// `/api` and `/apis` as `application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList`.
    pub fn aggregated_discovery(&self, root: DiscoveryRoot) -> Value {
        discovery::aggregated_discovery(&self.kinds, root)
    }

    /// `/openapi/v3`.
    pub fn openapi_v3_index(&self) -> Value {
        let paths = self.v3.iter().map(|((group, version), entry)| {
            let path = group_version_path(group, version);
            let hash = self.hash_of(entry);
            let url = format!("/openapi/v3/{path}?hash={hash}");
            (path, kactor_json::json!({ "serverRelativeURL": url }))
        });
        kactor_json::json!({ "paths": paths.collect::<kactor_json::Map>() })
    }

    /// `/openapi/v3/api/v1`, `/openapi/v3/apis/apps/v1`. The etag is the index's hash.
    pub fn openapi_v3(&self, group: &str, version: &str) -> Option<OpenApiDocument> {
        let entry = self.v3.get(&(group.to_owned(), version.to_owned()))?;
        let document = entry.cache.document.get_or_init(|| {
            let kinds = &self.kinds[entry.range.clone()];
            let write = |out: &mut dyn Write| openapi_v3::write(kinds, &self.schemas, out);
            compress_document(self.hash_of(entry), write)
        });
        Some(document.clone())
    }

    /// `/openapi/v2` as JSON.
    pub fn openapi_v2(&self) -> OpenApiDocument {
        let generate = || {
            self.generate_v2(
                hash(&self.kinds),
                &AggregatedOpenApi::default(),
                OpenApiEncoding::Json,
            )
        };
        self.v2.get_or_init(generate).clone()
    }

    /// `/openapi/v2` in protobuf.
    pub fn openapi_v2_protobuf(&self) -> OpenApiDocument {
        let generate = || {
            self.generate_v2(
                hash(&self.kinds),
                &AggregatedOpenApi::default(),
                OpenApiEncoding::Protobuf,
            )
        };
        self.v2_protobuf.get_or_init(generate).clone()
    }

    /// `/openapi/v2` merged with aggregated APIs. Returns `previous` if it is still current.
    pub fn openapi_v2_with(
        &self,
        aggregated: &AggregatedOpenApi,
        encoding: OpenApiEncoding,
        previous: Option<&OpenApiDocument>,
    ) -> OpenApiDocument {
        let mut hasher = Sha256::new();
        hasher.update(hash(&self.kinds));
        for entry in [&aggregated.paths, &aggregated.definitions] {
            hasher.update(serde_json::to_vec(entry).expect("serializing a JSON value cannot fail"));
        }
        let etag = hex::encode_upper(hasher.finalize());
        match previous.filter(|it| it.etag == etag) {
            Some(it) => it.clone(),
            None => self.generate_v2(etag, aggregated, encoding),
        }
    }

    fn generate_v2(
        &self,
        etag: String,
        aggregated: &AggregatedOpenApi,
        encoding: OpenApiEncoding,
    ) -> OpenApiDocument {
        let (kinds, schemas) = (&self.kinds, &self.schemas);
        compress_document(etag, |out: &mut dyn Write| match encoding {
            OpenApiEncoding::Json => openapi_v2::write(kinds, schemas, aggregated, out),
            OpenApiEncoding::Protobuf => {
                out.write_all(&openapi_v2::protobuf(kinds, schemas, aggregated))
            }
        })
    }

    fn kinds_in(&self, group: &str, version: &str) -> &[ServedKind] {
        let entry = self.v3.get(&(group.to_owned(), version.to_owned()));
        entry.map_or(&[], |it| &self.kinds[it.range.clone()])
    }

    fn hash_of(&self, entry: &GroupVersionEntry) -> String {
        entry.cache.hash.get_or_init(|| hash(&self.kinds[entry.range.clone()])).clone()
    }
}

fn compress_document(
    etag: String,
    write: impl FnOnce(&mut dyn Write) -> std::io::Result<()>,
) -> OpenApiDocument {
    let encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    // JSON is written token by token, and each call of the compressor has a high fixed cost.
    let mut buffered = std::io::BufWriter::new(encoder);
    let written = write(&mut buffered).and_then(|()| buffered.into_inner()?.finish());
    let gzip = written.expect("writing to memory does not fail");
    OpenApiDocument { etag, gzip: gzip.into() }
}

/// Hashes all inputs of a document for these kinds.
fn hash(kinds: &[ServedKind]) -> String {
    static SOURCES: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let mut hash = Sha256::new();
        hash.update(env!("CARGO_PKG_VERSION"));
        hash.update(crate::schema::SCHEMA_DATA);
        hash.update(descriptions::DESCRIPTIONS);
        hash.update(keywords::KEYWORDS);
        hash.finalize().to_vec()
    });
    let mut hash = Sha256::new();
    hash.update(&*SOURCES);
    hash.update(serde_json::to_vec(kinds).expect("serializing served kinds cannot fail"));
    hex::encode_upper(hash.finalize())
}

fn group_version_path(group: &str, version: &str) -> String {
    match group {
        "" => format!("api/{version}"),
        group => format!("apis/{group}/{version}"),
    }
}

#[cfg(test)]
mod tests;
