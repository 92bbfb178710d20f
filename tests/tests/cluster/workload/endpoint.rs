//! The API of one host, with a pool of connections. It never repeats a request that the host may have received.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use kactor_tests::harness::{ClientAccess, RestConnection, RestRequest};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::timeout;

use crate::cluster::checker::history::HostIdentity;

/// More idle connections than this are closed.
const IDLE_CONNECTIONS_MAX: usize = 16;

#[derive(Debug, Clone)]
pub struct ServerAddress {
    pub address: String,
    /// A name in the server's certificate.
    pub name: String,
}

#[derive(Debug)]
pub struct SendFailure {
    /// Whether the host may have received the request.
    pub is_sent: bool,
    pub cause: String,
}

pub struct HostEndpoint {
    index: usize,
    server: ServerAddress,
    admin: ClientAccess,
    generation: AtomicU32,
    responses: AtomicUsize,
    idle: Mutex<Vec<RestConnection>>,
}

impl HostEndpoint {
    pub fn new(index: usize, server: ServerAddress, admin: ClientAccess) -> Self {
        Self {
            index,
            server,
            admin,
            generation: AtomicU32::new(0),
            responses: AtomicUsize::new(0),
            idle: Mutex::default(),
        }
    }

    pub fn identity(&self) -> HostIdentity {
        HostIdentity { index: self.index, generation: self.generation.load(Ordering::SeqCst) }
    }

    pub fn next_generation(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns the number of responses so far, including errors.
    pub fn responses(&self) -> usize {
        self.responses.load(Ordering::SeqCst)
    }

    /// Opens a connection outside the pool, as the administrator unless `credentials` are given.
    pub async fn connect(
        &self,
        credentials: Option<&ClientAccess>,
        limit: Duration,
    ) -> Result<RestConnection, SendFailure> {
        let ServerAddress { address, name } = &self.server;
        let access = credentials.unwrap_or(&self.admin).clone().with_server(address, name);
        let cause = match timeout(limit, RestConnection::open(&access)).await {
            Ok(Ok(connection)) => return Ok(connection),
            Ok(Err(error)) => format!("failed to connect: {error:#}"),
            Err(_) => "timed out connecting".to_owned(),
        };
        Err(SendFailure { is_sent: false, cause })
    }

    /// Returns the status code and the body, which is null if it is not JSON.
    pub async fn send(
        &self,
        request: &RestRequest,
        limit: Duration,
    ) -> Result<(u16, Value), SendFailure> {
        loop {
            let pooled = self.idle.lock().pop();
            let is_pooled = pooled.is_some();
            let mut connection = match pooled {
                Some(connection) => connection,
                None => self.connect(None, limit).await?,
            };
            let cause = match timeout(limit, connection.send(request)).await {
                Ok(Ok(response)) => {
                    self.responses.fetch_add(1, Ordering::SeqCst);
                    let mut idle = self.idle.lock();
                    if idle.len() < IDLE_CONNECTIONS_MAX {
                        idle.push(connection);
                    }
                    return Ok((response.code, response.text().parse().unwrap_or_default()));
                }
                Ok(Err(error)) if is_pooled && was_closed_before(&error) => continue,
                Ok(Err(error)) => format!("{error:#}"),
                Err(_) => "timed out".to_owned(),
            };
            return Err(SendFailure { is_sent: true, cause });
        }
    }
}

/// Whether hyper found the connection closed before it began to write the request.
fn was_closed_before(error: &anyhow::Error) -> bool {
    error.downcast_ref::<hyper::Error>().is_some_and(|it| it.is_closed() || it.is_canceled())
}
