//! Fetches and caches the discovery and OpenAPI documents of aggregated API servers, on demand.
//!
//! A client waits at most a few seconds for all servers together. If a server does not respond, its last document is
//! served as stale.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kactor_api::{AggregatedApi, Api, ApiServices};
use kactor_json::Value;
use kactor_protocol::ErrorChain;
use kactor_protocol::time::Deadline;
use parking_lot::Mutex;

/// How long a document is cached, and how long to wait before retrying a failed fetch.
const CACHE_TTL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct RemoteDocumentCache {
    /// Keyed by server and path. Concurrent callers wait for the same fetch.
    entries: Mutex<BTreeMap<String, SharedEntry>>,
}

type SharedEntry = Arc<tokio::sync::Mutex<CacheEntry>>;

#[derive(Default)]
struct CacheEntry {
    /// When the document is fetched again.
    refresh_at: Duration,
    document: Option<Arc<Value>>,
    is_stale: bool,
}

/// The document of the server that serves one API version.
pub(crate) struct RemoteDocument {
    pub aggregated_api: Arc<AggregatedApi>,
    /// `None` if no fetch has ever succeeded.
    pub document: Option<Arc<Value>>,
    /// Whether the server is currently not responding.
    pub is_stale: bool,
}

impl RemoteDocumentCache {
    /// Returns the document at `path` from every server.
    pub async fn fetch_all(
        &self,
        api: &Api,
        api_services: &ApiServices,
        path: fn(&AggregatedApi) -> String,
    ) -> Vec<RemoteDocument> {
        self.evict_unused(api_services);
        let fetches: Vec<_> =
            api_services.iter().map(|it| self.fetch(api, it.clone(), path(it))).collect();
        join_all(fetches).await
    }

    /// Drops the entries of servers that no longer serve anything.
    fn evict_unused(&self, api_services: &ApiServices) {
        let urls: Vec<String> = api_services.iter().map(|it| it.server.url()).collect();
        let mut entries = self.entries.lock();
        entries.retain(|url, _| urls.iter().any(|it| url.starts_with(it)));
    }

    async fn fetch(
        &self,
        api: &Api,
        aggregated_api: Arc<AggregatedApi>,
        path: String,
    ) -> RemoteDocument {
        let url = format!("{}{path}", aggregated_api.server.url());
        let slot = {
            let mut entries = self.entries.lock();
            entries.entry(url.clone()).or_default().clone()
        };
        let mut entry = slot.lock().await;
        let now = api.env().monotonic();
        if !aggregated_api.is_available {
            entry.is_stale = true;
            entry.refresh_at = now; // Fetch as soon as it becomes available.
        } else if entry.refresh_at <= now {
            let deadline = Deadline::after(now, FETCH_TIMEOUT);
            match api.fetch_discovery_document(&aggregated_api, &path, deadline).await {
                Ok(document) => {
                    // Keep the same `Arc` if the content is unchanged, so that documents merged from it stay cached.
                    let unchanged = entry.document.take().filter(|it| **it == document);
                    let document = Some(unchanged.unwrap_or_else(|| Arc::new(document)));
                    *entry = CacheEntry { refresh_at: now + CACHE_TTL, document, is_stale: false };
                }
                Err(error) => {
                    tracing::debug!(
                        url,
                        error = %ErrorChain(&error),
                        "failed to fetch a discovery or OpenAPI document from an aggregated API server"
                    );
                    (entry.refresh_at, entry.is_stale) = (now + RETRY_INTERVAL, true);
                }
            }
        }
        RemoteDocument {
            aggregated_api,
            document: entry.document.clone(),
            is_stale: entry.is_stale,
        }
    }
}
