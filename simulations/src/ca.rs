//! A model of an ACME certificate authority (CA), with the faults and habits of real ones.
//!
//! A cluster whose `SimInstruments` have one runs the production ingress controller and ACME actor against it. The CA
//! validates a challenge at the proxy of a random host, and issues real certificates. It does not check signatures.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use kactor_ingress::{AcmeSettings, ExternalAccount};
use kactor_protocol::HostId;
use kactor_runtime::env::Env;
use parking_lot::Mutex;

use self::server::{CaServer, problem};
use crate::{SimRng, SimWorld, Trace};

mod keys;
mod server;

const URL: &str = "https://ca.test";
const LATENCY_MS_MAX: u64 = 80;

/// A host's proxy, as the CA and the other hosts see it.
pub(crate) trait ChallengeServer: Send + Sync {
    fn is_up(&self) -> bool;

    fn is_reachable_from(&self, host: &HostId) -> bool;

    /// Returns the body of the response to a challenge, or `None` if the port is closed.
    fn answer(&self, name: &str, token: &str) -> Option<String>;
}

/// The real CA whose habits the model has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaFlavor {
    /// Reuses unfinished orders and authorizations, and validates and signs in the background.
    Boulder,
    /// Validates before it responds, and leaves a failed challenge pending. Its external account binding works once.
    StepCa,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CaEndpoint {
    Directory,
    Nonce,
    NewAccount,
    NewOrder,
    Order,
    Authorization,
    Challenge,
    Finalize,
    Certificate,
}

impl CaEndpoint {
    pub const ALL: [Self; 9] = [
        Self::Directory,
        Self::Nonce,
        Self::NewAccount,
        Self::NewOrder,
        Self::Order,
        Self::Authorization,
        Self::Challenge,
        Self::Finalize,
        Self::Certificate,
    ];

    fn url(self, index: usize) -> String {
        format!("{URL}/{self:?}/{index}")
    }
}

/// What happens to one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaFault {
    Unreachable,
    /// No response ever comes.
    Silence,
    /// The request takes effect, and then the connection breaks.
    LostResponse,
    /// A proxy in front of the CA responds with a web page and this status.
    WebPage(u16),
    Problem {
        status: u16,
        kind: &'static str,
        retry_after_seconds: u64,
    },
}

impl CaFault {
    /// The faults that must cost no order and no certificate.
    pub const PASSING: [Self; 10] = [
        Self::Unreachable,
        Self::Silence,
        Self::LostResponse,
        Self::WebPage(200),
        Self::WebPage(502),
        Self::Problem { status: 500, kind: "serverInternal", retry_after_seconds: 60 },
        Self::Problem { status: 429, kind: "rateLimited", retry_after_seconds: 10 },
        Self::Problem { status: 404, kind: "malformed", retry_after_seconds: 0 },
        Self::Problem { status: 400, kind: "badNonce", retry_after_seconds: 0 },
        Self::Problem { status: 400, kind: "accountDoesNotExist", retry_after_seconds: 0 },
    ];
}

/// What a real CA would count against its rate limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CaCounts {
    pub n_accounts: usize,
    pub n_orders: usize,
    pub n_certificates: usize,
}

type FaultRule = Box<dyn FnMut(CaEndpoint, &str) -> Option<CaFault> + Send>;

pub struct SimCa {
    env: Env,
    trace: Trace,
    rng: SimRng,
    flavor: CaFlavor,
    server: Mutex<CaServer>,
    fault_rule: Mutex<FaultRule>,
    pub(crate) proxies: Mutex<BTreeMap<IpAddr, Arc<dyn ChallengeServer>>>,
}

impl SimCa {
    /// The CA cannot connect to the names below this domain.
    pub const UNREACHABLE_DOMAIN: &str = ".unreachable.test";

    pub fn new(world: &SimWorld, flavor: CaFlavor, certificate_lifetime: Duration) -> Arc<Self> {
        Arc::new(Self {
            env: world.host("ca").env().clone(),
            trace: world.trace().clone(),
            rng: world.rng("ca"),
            flavor,
            server: Mutex::new(CaServer::new(flavor, certificate_lifetime)),
            fault_rule: Mutex::new(Box::new(|_, _| None)),
            proxies: Mutex::default(),
        })
    }

    /// From now on, `rule` gets each request's endpoint, and the first host name that it concerns, or "".
    pub fn inject(&self, rule: impl FnMut(CaEndpoint, &str) -> Option<CaFault> + Send + 'static) {
        *self.fault_rule.lock() = Box::new(rule);
    }

    /// Gives this share of the requests a passing fault.
    pub fn inject_randomly(&self, rng: SimRng, percent: u64) {
        self.inject(move |_, _| {
            let fault = CaFault::PASSING[rng.below(CaFault::PASSING.len() as u64) as usize];
            rng.percent_chance(percent).then_some(fault)
        });
    }

    pub fn deactivate_accounts(&self) {
        self.server.lock().deactivate_accounts();
    }

    pub fn counts(&self) -> CaCounts {
        self.server.lock().counts()
    }

    /// The flags of a host that uses this CA.
    pub(crate) fn settings(&self) -> AcmeSettings {
        let external =
            ExternalAccount::new("simulated", "c2ltdWxhdGVk").expect("the key is base64");
        AcmeSettings {
            email: "admin@example.com".to_owned(),
            directory: CaEndpoint::Directory.url(0),
            ca_bundle: None,
            external_account: (self.flavor == CaFlavor::StepCa).then_some(external),
        }
    }

    pub(crate) fn generate_key(&self) -> rcgen::KeyPair {
        keys::generate(&*self.env.entropy)
    }

    fn fetch_answer(&self, name: &str, token: &str) -> Option<String> {
        let proxies = self.proxies.lock();
        let live: Vec<_> = proxies.values().filter(|it| it.is_up()).collect();
        let proxy = live.get(self.rng.below(live.len().max(1) as u64) as usize)?;
        proxy.answer(name, token).filter(|_| !name.ends_with(Self::UNREACHABLE_DOMAIN))
    }

    pub(crate) async fn respond(&self, request: Request<Bytes>) -> Result<Response<Bytes>, String> {
        let latency = Duration::from_millis(1 + self.rng.below(LATENCY_MS_MAX));
        self.env.sleep(latency).await;
        let request = self.server.lock().parse(&request).ok_or("no such URL")?;
        let (endpoint, name) = (request.endpoint, &request.name);
        let fault = self.fault_rule.lock()(endpoint, name);
        let suffix = fault.map(|it| format!(", and fails with {it:?}")).unwrap_or_default();
        self.trace
            .write(self.env.monotonic(), format_args!("ca gets {endpoint:?} {name:?}{suffix}"));
        let (response, work) = match fault {
            Some(CaFault::Unreachable) => return Err("connection refused".to_owned()),
            Some(CaFault::Silence) => std::future::pending().await,
            Some(CaFault::WebPage(status)) => (server::response(status, &"<html>"), Duration::ZERO),
            Some(CaFault::Problem { status, kind, retry_after_seconds }) => {
                let mut response = problem(status, kind, "injected");
                response
                    .headers_mut()
                    .insert(http::header::RETRY_AFTER, retry_after_seconds.into());
                (response, Duration::ZERO)
            }
            Some(CaFault::LostResponse) | None => {
                let fetch = |name: &str, token: &str| self.fetch_answer(name, token);
                self.server.lock().handle(&request, self.env.wall(), &fetch)
            }
        };
        self.env.sleep(work + latency).await;
        match fault {
            Some(CaFault::LostResponse) => Err("connection reset".to_owned()),
            _ => Ok(response),
        }
    }
}
