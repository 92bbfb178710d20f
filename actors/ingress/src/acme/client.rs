//! The requests to the CA (RFC 8555). No function waits for the CA to finish its work, and calls may overlap.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, LOCATION, USER_AGENT};
use http::{Method, Request, Response, Uri};
use kactor_protocol::Timestamp;
use kactor_runtime::env::Env;
use kactor_runtime::retry;
use parking_lot::Mutex;
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::certificate::CertificateId;
use super::error::{FailureKind, IssueError, MESSAGE_BYTES_MAX, Problem};
use super::jws::Signer;
use super::network::AcmeNetwork;
use super::schedule::RenewalAdvice;
use super::settings::AcmeSettings;
use super::state::PendingOrder;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// A CA may validate or sign before it responds. step-ca waits 30 s for a name that does not answer.
const WORK_TIMEOUT: Duration = Duration::from_secs(90);
const NONCE_HEADER: &str = "replay-nonce";
const NONCE_ATTEMPTS_MAX: u32 = 5;
/// An older nonce would probably be rejected.
const NONCE_LIFETIME: Duration = Duration::from_secs(60);
const URL_BYTES_MAX: usize = 1024;
/// The bounds on the CA's interval for renewal information, and the interval if it gives none.
const ADVICE_INTERVALS: (Duration, Duration) =
    (Duration::from_secs(60), Duration::from_secs(24 * 3600));
const ADVICE_INTERVAL: Duration = Duration::from_secs(6 * 3600);

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Directory {
    new_nonce: String,
    new_account: String,
    new_order: String,
    renewal_info: Option<String>,
}

/// The status of an order, an authorization or a challenge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum AcmeStatus {
    Pending,
    Ready,
    Processing,
    Valid,
    /// Also expired, revoked and deactivated.
    #[serde(other)]
    Invalid,
}

#[derive(Deserialize)]
pub(super) struct OrderResource {
    pub status: AcmeStatus,
    pub authorizations: Option<Vec<String>>,
    pub finalize: Option<String>,
    pub certificate: Option<String>,
    pub error: Option<Problem>,
    #[serde(skip)]
    pub retry_after: Option<Duration>,
}

#[derive(Deserialize)]
pub(super) struct Authorization {
    pub identifier: Identifier,
    pub status: AcmeStatus,
    #[serde(default)]
    pub challenges: Vec<Challenge>,
}

#[derive(Deserialize)]
pub(super) struct Identifier {
    pub value: String,
}

#[derive(Deserialize)]
pub(super) struct Challenge {
    pub r#type: String,
    pub url: String,
    #[serde(default)]
    pub token: String,
    pub status: AcmeStatus,
    pub error: Option<Problem>,
}

impl Challenge {
    /// Why the validation has ended without success. step-ca leaves such a challenge pending. One that is processing is
    /// being tried again.
    pub fn failure(&self) -> Option<IssueError> {
        let has_ended = matches!(self.status, AcmeStatus::Pending | AcmeStatus::Invalid);
        self.error.as_ref().filter(|_| has_ended).map(|it| IssueError::fatal(&it.describe()))
    }
}

pub(super) struct AcmeClient {
    env: Env,
    settings: AcmeSettings,
    network: Arc<dyn AcmeNetwork>,
    directory: Mutex<Option<Directory>>,
    /// The nonce of the last response, and when it came.
    nonce: Mutex<Option<(String, Duration)>>,
}

fn parse<T: DeserializeOwned>(response: &Response<Bytes>) -> Result<T, IssueError> {
    let parsed = serde_json::from_slice(response.body());
    parsed.map_err(|it| {
        IssueError::new(FailureKind::NoResponse, &format!("the CA's response is invalid: {it}"))
    })
}

fn header(response: &Response<Bytes>, name: &str) -> Option<String> {
    let text = response.headers().get(name)?.to_str().ok()?;
    (text.len() <= URL_BYTES_MAX).then(|| text.to_owned())
}

fn location(response: &Response<Bytes>) -> Result<String, IssueError> {
    header(response, LOCATION.as_str())
        .ok_or_else(|| IssueError::fatal("the CA's response has no usable Location"))
}

fn signing_request(order: &PendingOrder) -> Result<String, rcgen::Error> {
    let mut params = CertificateParams::new(order.names.iter().cloned().collect::<Vec<String>>())?;
    params.distinguished_name = DistinguishedName::new();
    Ok(URL_SAFE_NO_PAD.encode(params.serialize_request(&KeyPair::from_pem(&order.key)?)?.der()))
}

impl AcmeClient {
    pub fn new(env: &Env, settings: &AcmeSettings, network: Arc<dyn AcmeNetwork>) -> Self {
        let (env, settings) = (env.clone(), settings.clone());
        Self { env, settings, network, directory: Mutex::default(), nonce: Mutex::default() }
    }

    async fn send(
        &self,
        method: Method,
        url: &str,
        body: Option<Value>,
        timeout: Duration,
    ) -> Result<Response<Bytes>, IssueError> {
        let url = url.parse::<Uri>().ok().filter(|it| it.scheme_str() == Some("https"));
        let url = url.ok_or_else(|| IssueError::fatal("the CA names a URL that is not https"))?;
        let mut request = Request::builder().method(method).uri(url);
        request = request.header(USER_AGENT, concat!("kactor/", env!("CARGO_PKG_VERSION")));
        if body.is_some() {
            request = request.header(CONTENT_TYPE, "application/jose+json");
        }
        let body = body.map(|it| Bytes::from(it.to_string())).unwrap_or_default();
        let request = request.body(body).expect("the URL is parsed, and the headers are constants");
        let response = tokio::select! {
            biased;
            response = self.network.send(request) => response.map_err(|it| format!("the CA cannot be reached: {it}")),
            () = self.env.sleep(timeout) => Err(format!("the CA did not respond within {timeout:?}")),
        };
        // The next step then starts with requests that name no host, which tells an outage from one order's trouble.
        if !response.as_ref().is_ok_and(|it| it.status().is_success() || it.status() == 400) {
            (*self.directory.lock(), *self.nonce.lock()) = (None, None);
        }
        response.map_err(|it| IssueError::new(FailureKind::NoResponse, &it))
    }

    fn retry_after(&self, response: &Response<Bytes>) -> Option<Duration> {
        retry::retry_after(response.headers(), Some(self.env.wall()))
    }

    fn check(&self, response: Response<Bytes>) -> Result<Response<Bytes>, IssueError> {
        if response.status().is_success() {
            return Ok(response);
        }
        let (status, problem) = (response.status().as_u16(), Problem::parse(response.body()));
        // Let's Encrypt explains a paused name with a link that is too long for an Event.
        let text = problem.describe();
        if text.len() > MESSAGE_BYTES_MAX {
            tracing::warn!(error = ?format!("{text:.4096}"), "the CA refused a request");
        }
        Err(IssueError::of_response(status, &problem, self.retry_after(&response)))
    }

    async fn send_unsigned(
        &self,
        method: Method,
        url: &str,
    ) -> Result<Response<Bytes>, IssueError> {
        self.check(self.send(method, url, None, REQUEST_TIMEOUT).await?)
    }

    async fn directory(&self) -> Result<Directory, IssueError> {
        if let Some(directory) = self.directory.lock().clone() {
            return Ok(directory);
        }
        let response = self.send_unsigned(Method::GET, &self.settings.directory).await;
        let directory = response.and_then(|it| parse(&it)).map_err(IssueError::into_outage)?;
        Ok(self.directory.lock().insert(directory).clone())
    }

    async fn take_nonce(&self) -> Result<String, IssueError> {
        let last = self.nonce.lock().take();
        if let Some((nonce, _)) = last.filter(|it| self.env.monotonic() < it.1 + NONCE_LIFETIME) {
            return Ok(nonce);
        }
        let response = self.send_unsigned(Method::HEAD, &self.directory().await?.new_nonce).await;
        let nonce = header(&response.map_err(IssueError::into_outage)?, NONCE_HEADER);
        nonce.ok_or_else(|| IssueError::new(FailureKind::Outage, "the CA provides no nonce"))
    }

    async fn post(
        &self,
        signer: &Signer,
        url: &str,
        payload: Option<&Value>,
        timeout: Duration,
    ) -> Result<Response<Bytes>, IssueError> {
        let mut n_attempts = 0;
        loop {
            n_attempts += 1;
            let body = signer.sign(url, &self.take_nonce().await?, payload);
            let response = self.send(Method::POST, url, Some(body), timeout).await?;
            let is_bad_nonce = response.status() == 400
                && Problem::parse(response.body()).kind() == Some("badNonce");
            if response.status().is_success() || is_bad_nonce {
                *self.nonce.lock() =
                    header(&response, NONCE_HEADER).map(|it| (it, self.env.monotonic()));
            }
            if !is_bad_nonce || n_attempts == NONCE_ATTEMPTS_MAX {
                return self.check(response);
            }
        }
    }

    fn contact(&self) -> Value {
        json!({"contact": [format!("mailto:{}", self.settings.email)]})
    }

    /// Returns the URL of the key's account, which may exist already.
    pub async fn register(&self, key: &str) -> Result<String, IssueError> {
        let (signer, url) = (Signer::new(key, None)?, self.directory().await?.new_account);
        let (mut payload, external) = (self.contact(), self.settings.external_account.as_ref());
        payload["termsOfServiceAgreed"] = true.into();
        if let Some(external) = external {
            payload["externalAccountBinding"] = signer.bind(external, &url);
        }
        let response = match self.post(&signer, &url, Some(&payload), REQUEST_TIMEOUT).await {
            // A binding may work only once, and an attempt whose response was lost may have used it.
            Err(error) if error.kind == FailureKind::Refused && external.is_some() => {
                let lookup = json!({"onlyReturnExisting": true});
                let found = self.post(&signer, &url, Some(&lookup), REQUEST_TIMEOUT).await;
                let advice = "check --acme-eab-key-id and --acme-eab-key-file";
                found.map_err(|_| IssueError::new(error.kind, &format!("{error}; {advice}")))
            }
            response => response,
        };
        location(&response?)
    }

    pub async fn update_contact(&self, key: &str, url: &str) -> Result<(), IssueError> {
        let signer = Signer::new(key, Some(url))?;
        self.post(&signer, url, Some(&self.contact()), REQUEST_TIMEOUT).await.map(drop)
    }

    fn parse_order(&self, response: &Response<Bytes>) -> Result<OrderResource, IssueError> {
        Ok(OrderResource { retry_after: self.retry_after(response), ..parse(response)? })
    }

    /// Returns the order's URL too. An order that `replaces` a certificate is exempt from Let's Encrypt's rate limits.
    pub async fn create_order(
        &self,
        signer: &Signer,
        names: &BTreeSet<String>,
        replaces: Option<&CertificateId>,
    ) -> Result<(String, OrderResource), IssueError> {
        let directory = self.directory().await?;
        let mut replaces = replaces.filter(|_| directory.renewal_info.is_some());
        let identifiers: Vec<Value> =
            names.iter().map(|it| json!({"type": "dns", "value": it})).collect();
        loop {
            let mut payload = json!({"identifiers": identifiers});
            if let Some(id) = replaces {
                payload["replaces"] = id.to_string().into();
            }
            match self.post(signer, &directory.new_order, Some(&payload), REQUEST_TIMEOUT).await {
                Ok(response) => return Ok((location(&response)?, self.parse_order(&response)?)),
                // The certificate may be of another account, or an abandoned order may have replaced it.
                Err(error) if error.kind == FailureKind::Refused && replaces.is_some() => {
                    replaces = None
                }
                Err(error) => return Err(error),
            }
        }
    }

    pub async fn read_order(
        &self,
        signer: &Signer,
        url: &str,
    ) -> Result<OrderResource, IssueError> {
        self.parse_order(&self.post(signer, url, None, REQUEST_TIMEOUT).await?)
    }

    pub async fn read_authorization(
        &self,
        signer: &Signer,
        url: &str,
    ) -> Result<Authorization, IssueError> {
        parse(&self.post(signer, url, None, REQUEST_TIMEOUT).await?)
    }

    /// Tells the CA that the challenge is being answered.
    pub async fn start_validation(&self, signer: &Signer, url: &str) -> Result<(), IssueError> {
        let challenge: Challenge =
            parse(&self.post(signer, url, Some(&json!({})), WORK_TIMEOUT).await?)?;
        challenge.failure().map_or(Ok(()), Err)
    }

    pub async fn finalize(
        &self,
        signer: &Signer,
        url: &str,
        order: &PendingOrder,
    ) -> Result<OrderResource, IssueError> {
        let request =
            signing_request(order).map_err(|_| IssueError::fatal("the order's key is damaged"))?;
        self.parse_order(
            &self.post(signer, url, Some(&json!({"csr": request})), WORK_TIMEOUT).await?,
        )
    }

    pub async fn download(&self, signer: &Signer, url: &str) -> Result<String, IssueError> {
        let response = self.post(signer, url, None, REQUEST_TIMEOUT).await?;
        Ok(String::from_utf8_lossy(response.body()).into_owned())
    }

    async fn read_advice(&self, id: &CertificateId) -> Option<Response<Bytes>> {
        let base = self.directory().await.ok()?.renewal_info?;
        let url = format!("{}/{id}", base.trim_end_matches('/'));
        self.send(Method::GET, &url, None, REQUEST_TIMEOUT).await.ok()
    }

    /// Asks when to renew (RFC 9773). A failure only means that there is no advice.
    pub async fn renewal_advice(&self, id: &CertificateId) -> RenewalAdvice {
        let response = self.read_advice(id).await.unwrap_or_default();
        let body: Value = parse(&response).unwrap_or_default();
        let read = |name: &str| body["suggestedWindow"][name].as_str()?.parse::<Timestamp>().ok();
        // A random time in the window spreads the CA's load.
        let renew_at = read("start").zip(read("end")).and_then(|(start, end)| {
            let offset = self.env.random_u64().checked_rem(end.since(start).as_secs())?;
            Some(start.plus(Duration::from_secs(offset)))
        });
        let interval = self.retry_after(&response).unwrap_or(ADVICE_INTERVAL);
        let interval = interval.clamp(ADVICE_INTERVALS.0, ADVICE_INTERVALS.1);
        RenewalAdvice { renew_at, refresh_at: self.env.wall().plus(interval) }
    }
}
