//! Serves the commands of `kactor sim debug` from a stopped simulation, without letting time pass.

use std::sync::Arc;

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::Full;
use kactor_apiserver::ApiServer;
use kactor_client::{ApiResponse, SimulatedServer};
use kactor_protocol::Timestamp;
use kactor_runtime::env::{BoxFuture, Env};

use super::{SimApiClient, SimCluster};

struct Lookout {
    client: SimApiClient,
    env: Env,
    server: Option<Arc<ApiServer>>,
}

impl SimCluster {
    /// Returns the API of a control host, or of the most up-to-date one. Using it changes the run, so it is for a copy
    /// of the process.
    ///
    /// # Errors
    /// Fails if that host does not run.
    pub fn lookout(&self, host: Option<&str>) -> Result<Arc<dyn SimulatedServer>, String> {
        let host = match host {
            Some(name) => self
                .control_host(name)
                .filter(|it| it.is_up())
                .ok_or_else(|| format!("{name} is not a control host that runs at this time"))?,
            None => self.most_up_to_date().ok_or("no control host runs at this time")?,
        };
        host.host().exempt_new_tasks();
        let client = SimApiClient::new(self.simulator_host.env().clone());
        Ok(Arc::new(Lookout { client, env: host.host().env().clone(), server: host.api_server() }))
    }
}

/// Makes a read use the host's own copy of the store. Asking the leader would take time, and needs a quorum.
fn read_locally(path: &str) -> String {
    let is_object = path.starts_with("/api/") || path.starts_with("/apis/");
    match path {
        _ if !is_object || path.contains("resourceVersion=") || path.contains("continue=") => {
            path.to_owned()
        }
        _ if path.contains('?') => format!("{path}&resourceVersion=0"),
        _ => format!("{path}?resourceVersion=0"),
    }
}

impl SimulatedServer for Lookout {
    fn respond(&self, mut request: Request<Bytes>) -> BoxFuture<anyhow::Result<ApiResponse>> {
        let (client, env, server) = (self.client.clone(), self.env.clone(), self.server.clone());
        Box::pin(async move {
            let path = request.uri().path();
            // A simulated node has no kubelet API and no logs.
            if path.contains("/proxy/") || (path.contains("/pods/") && path.ends_with("/log")) {
                return Ok(ApiResponse { code: 404, body: Bytes::new() });
            }
            if request.method() == Method::GET {
                *request.uri_mut() = read_locally(&request.uri().to_string()).parse()?;
            }
            let (code, body) = client.send((&env, server), request.map(Full::new)).await?;
            Ok(ApiResponse { code, body })
        })
    }

    fn now(&self) -> Timestamp {
        self.env.wall()
    }
}
