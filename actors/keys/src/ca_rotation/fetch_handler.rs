//! Serves the cluster's CAs to other hosts (`ca_sync.rs`), and passes all other connections to the API.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use kactor_apiserver::tls::ClientIdentity;
use kactor_apiserver::{ApiServer, ConnectionInfo, HttpHandler, ReplyBody};
use kactor_data_dir::shared_pki::SharedPki;
use kactor_json::{Value, json};
use kactor_protocol::certificates::{RenewError, RenewedCertificate};
use kactor_runtime::env::Env;
use kactor_transport::{HostCertificateIssuer, HostDirectory};

use crate::ca_sync::{CaRequest, CaUpdate, FETCH_PATH};

const BODY_BYTES_MAX: usize = 8 << 10;
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const CSRS_MAX: usize = 2;

pub struct CaFetchHandler {
    pub env: Env,
    pub api_server: Arc<ApiServer>,
    pub pki: SharedPki,
    pub directory: HostDirectory,
    pub issuer: Arc<dyn HostCertificateIssuer>,
}

/// An error's HTTP status code and message.
type ErrorResponse = (u16, String);

impl HttpHandler for CaFetchHandler {
    fn handle_http(
        self: Arc<Self>,
        request: Request<Incoming>,
        connection: Arc<ConnectionInfo>,
    ) -> Pin<Box<dyn Future<Output = Response<ReplyBody>> + Send>> {
        let ClientIdentity::HostKey { key_hash, is_trusted } = connection.peer else {
            return self.api_server.clone().handle_http(request, connection);
        };
        Box::pin(async move {
            let request = self.read_request(request).await;
            let (code, body) = match request.and_then(|it| self.respond(&it, key_hash, is_trusted))
            {
                Ok(body) => (200, body),
                Err((code, message)) => (code, json!({ "kind": "Status", "message": message })),
            };
            let reply = Response::builder().status(code).header("content-type", "application/json");
            let reply = reply.body(ReplyBody::from_chunks([Bytes::from(body.to_string())]));
            reply.expect("the status code and header are valid")
        })
    }
}

impl CaFetchHandler {
    async fn read_request(&self, request: Request<Incoming>) -> Result<CaRequest, ErrorResponse> {
        if request.uri().path() != FETCH_PATH {
            return Err((404, format!("this connection serves only {FETCH_PATH}")));
        }
        let body = tokio::select! {
            biased;
            it = Limited::new(request.into_body(), BODY_BYTES_MAX).collect() => it.ok(),
            () = self.env.sleep(READ_TIMEOUT) => None,
        };
        let request = body.and_then(|it| serde_json::from_slice(&it.to_bytes()).ok());
        request.ok_or_else(|| (400, "invalid or incomplete request body".to_owned()))
    }

    fn respond(
        &self,
        request: &CaRequest,
        key_hash: [u8; 32],
        is_trusted: bool,
    ) -> Result<Value, ErrorResponse> {
        let host = &request.host;
        let Some(entry) = self.directory.get(host).filter(|it| it.key_hash == Some(key_hash))
        else {
            return Err((403, format!("the client's key is not registered for host {host}")));
        };
        let mut file = self.pki.export();
        if file.ca_set.version <= request.version {
            return Ok(Value::Null);
        }
        // A host key that leaked together with the old CA, as in a snapshot, must not be enough to fetch the new CAs.
        if !is_trusted && !file.ca_set.offline_hosts.contains(&host.to_string()) {
            let message = format!(
                "the certificate of {host} is from a revoked CA. On a control host, stop kactor and copy \
                 pki/ca-rotation.json from another one; on a worker, run `kactor recover --join-again`"
            );
            return Err((401, message));
        }
        // Only control hosts get the private keys. `dial` is set only for control hosts, including those that have yet
        // to rejoin after a restore.
        if !entry.dial {
            file.keys.clear();
        }
        let mut certificates = Vec::new();
        for csr in request.csrs.iter().take(CSRS_MAX) {
            let issued = self.issuer.issue(host, csr).map_err(|error| match error {
                RenewError::Rejected { reason } | RenewError::Unavailable { reason } => {
                    (400, reason)
                }
            })?;
            if issued.key_hash != key_hash {
                return Err((403, format!("the name {host} is bound to another key")));
            }
            certificates
                .push(RenewedCertificate { certificate: issued.certificate, ca: issued.ca });
        }
        Ok(json!(CaUpdate { file, certificates }))
    }
}
