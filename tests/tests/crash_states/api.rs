//! A blocking client of the API that returns failures as text.

use std::path::Path;

use futures::future::try_join_all;
use kactor_tests::harness::rest::RestResponse;
use kactor_tests::harness::{ClientAccess, RestConnection, RestRequest};
use serde_json::Value;

/// Concurrent writes share their syncs, which keeps a record short.
const CONNECTIONS_MAX: usize = 8;

#[derive(Clone)]
pub struct ApiClient(ClientAccess);

impl ApiClient {
    pub fn from_kubeconfig(path: &Path) -> Result<Self, String> {
        let access = ClientAccess::from_kubeconfig(path);
        access.map(Self).map_err(|it| format!("failed to read the kubeconfig {path:?}: {it:#}"))
    }

    /// Returns the response if it reports success.
    pub fn send(&self, request: RestRequest) -> Result<RestResponse, String> {
        block_on(async { send_on(&mut self.connect().await?, &request).await })
    }

    pub fn get(&self, path: &str) -> Result<Value, String> {
        Ok(self.send(RestRequest::get(path))?.json())
    }

    pub fn post(&self, path: &str, object: &Value) -> Result<Value, String> {
        Ok(self.send(RestRequest::post(path, object))?.json())
    }

    /// Sends the requests concurrently, and calls `acknowledge` with the index of each as soon as it has succeeded.
    pub fn send_all(&self, requests: &[RestRequest], acknowledge: impl Fn(usize)) {
        let acknowledge = &acknowledge;
        let clients = (0..CONNECTIONS_MAX.min(requests.len())).map(|first| async move {
            let mut connection = self.connect().await?;
            for index in (first..requests.len()).step_by(CONNECTIONS_MAX) {
                send_on(&mut connection, &requests[index]).await?;
                acknowledge(index);
            }
            Ok::<(), String>(())
        });
        block_on(try_join_all(clients)).unwrap();
    }

    async fn connect(&self) -> Result<RestConnection, String> {
        RestConnection::open(&self.0).await.map_err(|it| format!("failed to connect: {it:#}"))
    }
}

async fn send_on(
    connection: &mut RestConnection,
    request: &RestRequest,
) -> Result<RestResponse, String> {
    let failure = |cause: String| format!("{} {}: {cause}", request.method, request.path);
    let response = connection.send(request).await.map_err(|it| failure(format!("{it:#}")))?;
    match response.is_ok() {
        true => Ok(response),
        false => Err(failure(format!("{} {}", response.code, response.text()))),
    }
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}
