//! Caches merged discovery and OpenAPI documents for as long as their inputs are unchanged.
//!
//! The documents of aggregated API servers are refetched periodically (`remote_documents.rs`), but keep the same `Arc`
//! until their content changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_api::ApiServices;
use kactor_json::Value;
use kactor_objects::registry::Registry;
use parking_lot::Mutex;

use crate::remote_documents::RemoteDocument;

/// The inputs of a merged document. Each is replaced when it changes, so comparing pointers is enough.
pub(crate) struct MergeInputs {
    kinds: Arc<Registry>,
    api_services: Arc<ApiServices>,
    remote: Vec<(Option<Arc<Value>>, bool)>,
}

impl MergeInputs {
    pub fn new(
        kinds: &Arc<Registry>,
        api_services: &Arc<ApiServices>,
        remote: &[RemoteDocument],
    ) -> Self {
        let remote = remote.iter().map(|it| (it.document.clone(), it.is_stale)).collect();
        Self { kinds: kinds.clone(), api_services: api_services.clone(), remote }
    }

    fn is_same(&self, other: &Self) -> bool {
        let is_same_document =
            |left: &Option<Arc<Value>>, other: &Option<Arc<Value>>| match (left, other) {
                (Some(left), Some(other)) => Arc::ptr_eq(left, other),
                (None, None) => true,
                _ => false,
            };
        Arc::ptr_eq(&self.kinds, &other.kinds)
            && Arc::ptr_eq(&self.api_services, &other.api_services)
            && self.remote.len() == other.remote.len()
            && self.remote.iter().zip(&other.remote).all(
                |((left, is_stale), (other, was_stale))| {
                    is_stale == was_stale && is_same_document(left, other)
                },
            )
    }
}

/// The latest document for each name.
pub(crate) struct MergeCache<K, T>(Mutex<BTreeMap<K, (MergeInputs, T)>>);

impl<K, T> Default for MergeCache<K, T> {
    fn default() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }
}

impl<K: Ord, T: Clone> MergeCache<K, T> {
    /// Returns the cached document if its inputs are the same; otherwise builds it, with access to the previous one.
    /// Concurrent callers wait.
    pub fn get(&self, name: K, inputs: MergeInputs, build: impl FnOnce(Option<&T>) -> T) -> T {
        let mut cache = self.0.lock();
        let previous = cache.get(&name);
        if let Some((_, document)) =
            previous.filter(|(cached_inputs, _)| cached_inputs.is_same(&inputs))
        {
            return document.clone();
        }
        let document = build(previous.map(|(_, it)| it));
        cache.insert(name, (inputs, document.clone()));
        document
    }
}

#[cfg(test)]
mod tests {
    use kactor_api::AggregatedApi;
    use kactor_api::egress::ExtensionServer;
    use kactor_json::json;

    use super::*;

    #[test]
    fn rebuilds_document_only_when_input_changes() {
        let server = ExtensionServer {
            namespace: "default".to_owned(),
            name: "server".to_owned(),
            port: 443,
            ca_bundle: Vec::new(),
            skip_tls_verify: false,
        };
        let aggregated_api = Arc::new(AggregatedApi {
            group: "example.com".to_owned(),
            version: "v1".to_owned(),
            server,
            is_available: true,
        });
        let remote = |document: &Arc<Value>, is_stale| {
            [RemoteDocument {
                aggregated_api: aggregated_api.clone(),
                document: Some(document.clone()),
                is_stale,
            }]
        };
        let (kinds, api_services) =
            (Arc::new(Registry::new(vec![])), Arc::new(ApiServices::default()));
        let (first, second) = (Arc::new(json!(1)), Arc::new(json!(2)));
        let other_services = Arc::new(ApiServices::default());
        let cache = MergeCache::<&str, usize>::default();
        for (inputs, expected) in [
            (MergeInputs::new(&kinds, &api_services, &remote(&first, false)), 1),
            (MergeInputs::new(&kinds, &api_services, &remote(&first, false)), 1),
            (MergeInputs::new(&kinds, &api_services, &remote(&first, true)), 2),
            (MergeInputs::new(&kinds, &api_services, &remote(&second, true)), 3),
            (MergeInputs::new(&kinds, &other_services, &remote(&second, true)), 4),
            (MergeInputs::new(&kinds, &other_services, &remote(&second, true)), 4),
            (MergeInputs::new(&kinds, &other_services, &[]), 5),
        ] {
            let document =
                cache.get("a", inputs, |previous| previous.copied().unwrap_or_default() + 1);
            assert_eq!(document, expected);
        }
    }
}
