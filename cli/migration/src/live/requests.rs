//! The requests to a live source: retries, paged lists, and what each error status means for an import.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use kactor_client::{ApiClient, ApiResponse};
use kactor_json::Value;
use kactor_objects::json;
use kactor_runtime::env::Env;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::discovery::ListedResource;
use crate::inventory::InvalidObjectError;

const PAGE_LEN: usize = 500;
/// A page of large objects can exceed the client's limit or the server's time, so each retry asks for fewer. The last
/// one asks for a single object.
const PAGE_LEN_DIVISOR: usize = 8;
const REQUESTS_MAX: usize = 4;
const RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(
        "the kubeconfig's user may not read {0}; an import must read everything, so use an \
         administrator's kubeconfig"
    )]
    Forbidden(String),
    #[error("the source rejected the kubeconfig's credentials; they may have expired")]
    Unauthorized,
    /// The revision was compacted, or the resource was removed.
    #[error("{0} was not found, or changed while the source was read")]
    Outdated(String),
    #[error("the source cannot list resources at a given revision")]
    RevisionUnsupported,
    #[error("failed to read {what} from the source: {cause}")]
    Failed { what: String, cause: String },
    #[error(transparent)]
    InvalidObject(#[from] InvalidObjectError),
}

impl ReadError {
    fn failed(what: &str, cause: String) -> Self {
        Self::Failed { what: what.to_owned(), cause }
    }

    fn from_response(what: &str, response: &ApiResponse) -> Self {
        match response.code {
            401 => Self::Unauthorized,
            403 => Self::Forbidden(what.to_owned()),
            404 | 410 => Self::Outdated(what.to_owned()),
            code => {
                let message = response.message();
                let hint = match message.contains("conversion webhook") {
                    true => "; the CRD's conversion webhook must be running during the import",
                    false => "",
                };
                Self::failed(what, format!("status {code}: {message}{hint}"))
            }
        }
    }
}

/// Sends GET requests to the source.
#[async_trait(?Send)]
pub(super) trait Transport {
    async fn get(&self, path: &str) -> anyhow::Result<ApiResponse>;
}

#[async_trait(?Send)]
impl Transport for ApiClient {
    async fn get(&self, path: &str) -> anyhow::Result<ApiResponse> {
        ApiClient::get(self, path).await
    }
}

/// One page of a list. Its items are parsed one at a time.
#[derive(Deserialize)]
struct ListPage {
    metadata: Value,
    items: Option<Vec<Box<RawValue>>>,
}

pub(super) struct ApiReader {
    env: Env,
    transport: Box<dyn Transport>,
}

impl ApiReader {
    pub fn new(env: &Env, transport: Box<dyn Transport>) -> Self {
        Self { env: env.clone(), transport }
    }

    pub async fn get(&self, path: &str) -> Result<Bytes, ReadError> {
        let response = self.send(path, &mut |_| path.to_owned()).await?;
        match response.code {
            200 => Ok(response.body),
            _ => Err(ReadError::from_response(path, &response)),
        }
    }

    pub async fn get_json(&self, path: &str) -> Result<Value, ReadError> {
        let body = self.get(path).await?;
        kactor_json::parse(&body)
            .map_err(|it| ReadError::failed(path, format!("invalid JSON: {it}")))
    }

    pub async fn current_revision(&self) -> Result<String, ReadError> {
        let list = self.get_json("/api/v1/namespaces?limit=1").await?;
        Ok(json::text(&list, "metadata.resourceVersion").to_owned())
    }

    /// Passes each object of a resource to `on_object`, with its `apiVersion` and `kind`.
    pub async fn list(
        &self,
        resource: &ListedResource,
        revision: Option<&str>,
        on_object: &mut dyn FnMut(Value) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        let name = resource.name();
        let invalid =
            |error: serde_json::Error| ReadError::failed(&name, format!("invalid JSON: {error}"));
        let (mut page_len, mut token) = (PAGE_LEN, String::new());
        loop {
            let mut path = |is_retry: bool| {
                if is_retry {
                    page_len = (page_len / PAGE_LEN_DIVISOR).max(1);
                }
                page_path(resource, page_len, revision, &token)
            };
            let response = self.send(&name, &mut path).await?;
            if revision.is_some() && token.is_empty() && rejects_revision(&response) {
                return Err(ReadError::RevisionUnsupported);
            }
            if response.code != 200 {
                return Err(ReadError::from_response(&name, &response));
            }
            let page: ListPage = serde_json::from_slice(&response.body).map_err(invalid)?;
            for item in page.items.unwrap_or_default() {
                let mut object = kactor_json::parse(item.get().as_bytes()).map_err(invalid)?;
                // The items of a built-in kind's list have neither.
                json::set(&mut object, "apiVersion", resource.api_version());
                json::set(&mut object, "kind", &*resource.kind);
                on_object(object)?;
            }
            let next = json::text(&page.metadata, "continue");
            if next.is_empty() {
                return Ok(());
            }
            if next == token {
                return Err(ReadError::failed(&name, "the server repeats a page".to_owned()));
            }
            token = next.to_owned();
        }
    }

    /// Repeats a request while its failure may be temporary. `path` is told whether the request is a retry.
    async fn send(
        &self,
        what: &str,
        path: &mut dyn FnMut(bool) -> String,
    ) -> Result<ApiResponse, ReadError> {
        let mut result = self.transport.get(&path(false)).await;
        for _ in 1..REQUESTS_MAX {
            let is_final =
                |it: &ApiResponse| !matches!(it.code, 429 | 502..=504) || rejects_revision(it);
            if result.as_ref().is_ok_and(is_final) {
                break;
            }
            self.env.sleep(RETRY_DELAY).await;
            result = self.transport.get(&path(true)).await;
        }
        result.map_err(|it| ReadError::failed(what, format!("{it:#}")))
    }
}

/// A resource that is stored in another etcd has other revisions.
fn rejects_revision(response: &ApiResponse) -> bool {
    matches!(response.code, 400 | 422)
        || (response.code >= 500 && response.message().contains("Too large resource version"))
}

fn page_path(resource: &ListedResource, len: usize, revision: Option<&str>, token: &str) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.append_pair("limit", &len.to_string());
    if !token.is_empty() {
        query.append_pair("continue", token); // The token holds the revision.
    } else if let Some(revision) = revision {
        query.append_pair("resourceVersion", revision).append_pair("resourceVersionMatch", "Exact");
    }
    format!("{}?{}", resource.path(), query.finish())
}
