//! The requests to the CA. Each function takes one step of an order and never waits for the CA to finish its work, so
//! that one task can serve many orders and another leader can take the next step.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error,
    Identifier, NewAccount, NewOrder, Order, OrderStatus, Problem,
};
use kactor_protocol::Timestamp;
use kactor_runtime::env::Env;
use rcgen::{CertificateParams, DistinguishedName, KeyPair};

use super::certificate::CertificateId;
use super::certificate_requests::CertificateRequest;
use super::schedule::RenewalAdvice;
use super::settings::AcmeSettings;
use super::state::{AccountRecord, PendingOrder};
use super::transport::{ResponseHead, Transport};
use crate::config::challenges::AcmeChallenges;
use crate::tls::AcmeConnector;

const ERROR_PREFIX: &str = "urn:ietf:params:acme:error:";
const TOKEN_BYTES_MAX: usize = 128;
const URL_BYTES_MAX: usize = 1024;
/// The bounds on the CA's interval for renewal information, and the interval if it gives none.
const ADVICE_INTERVALS: (Duration, Duration) =
    (Duration::from_secs(60), Duration::from_secs(24 * 3600));
const ADVICE_RETRY_DELAY: Duration = Duration::from_secs(6 * 3600);

/// What a failure affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureScope {
    Order,
    AllOrders,
    /// The CA no longer knows the account.
    Account,
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct IssueError {
    pub scope: FailureScope,
    pub message: String,
    pub retry_after: Option<Timestamp>,
}

fn describe(problem: &Problem) -> String {
    let kind = problem.r#type.as_deref().unwrap_or("error").trim_start_matches(ERROR_PREFIX);
    let details = problem.subproblems.iter().map(|it| &it.detail);
    let details = std::iter::once(&problem.detail).chain(details).flatten();
    let details: Vec<&str> = details.map(String::as_str).collect();
    format!("the CA reports {kind}: {}", details.join("; "))
}

impl IssueError {
    pub fn of_order(message: String) -> Self {
        Self { scope: FailureScope::Order, message, retry_after: None }
    }

    /// Only what a tenant cannot cause with its names affects all orders.
    pub fn classify(error: &Error, response: ResponseHead) -> Self {
        let ResponseHead { code, retry_after } = response;
        let (scope, message) = match error {
            Error::Api(problem) => {
                let detail = problem.detail.as_deref().unwrap_or_default();
                let kind = problem.r#type.as_deref().unwrap_or_default();
                let scope = match kind.trim_start_matches(ERROR_PREFIX) {
                    "accountDoesNotExist" => FailureScope::Account,
                    "badNonce" | "userActionRequired" => FailureScope::AllOrders,
                    "rateLimited" if detail.contains("too many new orders") => {
                        FailureScope::AllOrders
                    }
                    _ if code == 503 => FailureScope::AllOrders,
                    _ => FailureScope::Order,
                };
                (scope, describe(problem))
            }
            _ if code == 0 => (FailureScope::AllOrders, error.to_string()),
            _ if code == 429 || code >= 500 => {
                (FailureScope::AllOrders, format!("the CA responds with the status {code}"))
            }
            _ => (
                FailureScope::Order,
                format!("unexpected response from the CA (status {code}): {error}"),
            ),
        };
        Self { scope, message, retry_after }
    }
}

pub(super) struct AcmeClient {
    account: Account,
    transport: Transport,
}

fn identifier(id: &CertificateId) -> CertificateIdentifier<'static> {
    CertificateIdentifier {
        authority_key_identifier: id.authority_key.clone().into(),
        serial: id.serial.clone().into(),
    }
}

fn signing_request(order: &PendingOrder) -> Result<Vec<u8>, rcgen::Error> {
    let mut params = CertificateParams::new(order.names.iter().cloned().collect::<Vec<String>>())?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(&KeyPair::from_pem(&order.key)?)?.der().to_vec())
}

fn is_valid_token(token: &str) -> bool {
    (1..=TOKEN_BYTES_MAX).contains(&token.len())
        && token.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-' || it == b'_')
}

async fn open_account(
    transport: &Transport,
    settings: &AcmeSettings,
    stored: Option<AccountRecord>,
) -> Result<(Account, AccountRecord), Error> {
    let builder = Account::builder_with_http(Box::new(transport.clone()));
    let (directory, email) = (settings.directory.clone(), settings.email.clone());
    let mailto = format!("mailto:{email}");
    let contact = [mailto.as_str()];
    let Some(stored) = stored else {
        let new = NewAccount {
            contact: &contact,
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let (account, credentials) = builder.create(&new, directory, None).await?;
        let key = STANDARD.encode(credentials.private_key().secret_pkcs8_der());
        let url = account.id().to_owned();
        if url.len() > URL_BYTES_MAX {
            return Err(Error::Other("the account's URL is too long".into()));
        }
        return Ok((account, AccountRecord { url, key, email }));
    };
    let key = STANDARD.decode(&stored.key).map_err(|_| Error::KeyRejected)?;
    let account = builder.from_parts(stored.url.clone(), key.into(), directory).await?;
    if stored.email != email
        && let Err(error) = account.update_contacts(&contact).await
    {
        // The account still works, so this must not stop renewals.
        tracing::warn!(error = ?error.to_string(), "failed to update the ACME account's contact address");
        return Ok((account, stored));
    }
    Ok((account, AccountRecord { email, ..stored }))
}

/// Returns the key authorization for each name that has to be validated.
async fn read_challenges(
    order: &mut Order,
    names: &BTreeSet<String>,
) -> Result<BTreeMap<String, String>, Error> {
    let mut challenges = BTreeMap::new();
    if order.state().authorizations.len() > names.len() || order.url().len() > URL_BYTES_MAX {
        return Err(Error::Other("the order is too large".into()));
    }
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let name = authorization.identifier().to_string();
        let Some(challenge) = authorization.challenge(ChallengeType::Http01) else {
            return Err(Error::Unsupported("the HTTP-01 challenge"));
        };
        // The answer is served for this name, so it must be one that the namespace owns.
        if !names.contains(&name) || !is_valid_token(&challenge.token) {
            return Err(Error::Other("a challenge has an invalid name or token".into()));
        }
        challenges.insert(name, challenge.key_authorization().as_str().to_owned());
    }
    Ok(challenges)
}

async fn mark_ready(account: &Account, url: String) -> Result<(), Error> {
    let mut order = account.order(url).await?;
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let Some(mut challenge) = authorization.challenge(ChallengeType::Http01) else { continue };
        if challenge.status == ChallengeStatus::Pending {
            challenge.set_ready().await?;
        }
    }
    Ok(())
}

/// The explanation of an invalid order is usually in one of its challenges.
async fn find_problem(order: &mut Order) -> Error {
    let general = order.state().error.clone();
    let mut authorizations = order.authorizations();
    while let Some(Ok(authorization)) = authorizations.next().await {
        if let Some(problem) = authorization.challenges.iter().find_map(|it| it.error.clone()) {
            return Error::Api(problem);
        }
    }
    general.map_or_else(|| Error::Other("the order is invalid or has expired".into()), Error::Api)
}

async fn fetch_chain(account: &Account, pending: &PendingOrder) -> Result<Option<String>, Error> {
    let mut order = account.order(pending.url.clone()).await?;
    if order.state().status == OrderStatus::Ready {
        let request = signing_request(pending).map_err(|_| Error::Crypto)?;
        order.finalize_csr(&request).await?;
    }
    let status = order.state().status;
    match status {
        OrderStatus::Valid => order.certificate().await,
        OrderStatus::Invalid => Err(find_problem(&mut order).await),
        OrderStatus::Pending | OrderStatus::Ready | OrderStatus::Processing => Ok(None),
    }
}

impl AcmeClient {
    /// Uses the stored account or registers one. Also returns the record to store.
    pub async fn connect(
        env: &Env,
        settings: &AcmeSettings,
        stored: Option<AccountRecord>,
    ) -> Result<(Self, AccountRecord), IssueError> {
        let scope = FailureScope::AllOrders;
        let connector = AcmeConnector::new(settings.ca_bundle.as_deref());
        let connector =
            connector.map_err(|it| IssueError { scope, ..IssueError::of_order(it.to_string()) })?;
        let transport = Transport::new(env, connector);
        let opened = open_account(&transport, settings, stored).await;
        match opened {
            Ok((account, record)) => Ok((Self { account, transport }, record)),
            Err(error) => Err(IssueError::classify(&error, transport.last_response())),
        }
    }

    fn classify(&self, error: &Error) -> IssueError {
        IssueError::classify(error, self.transport.last_response())
    }

    /// The Retry-After of the last response.
    pub fn retry_after(&self) -> Option<Timestamp> {
        self.transport.last_response().retry_after
    }

    /// An order that `replaces` a certificate is exempt from the rate limits of Let's Encrypt.
    pub async fn create_order(
        &self,
        (namespace, request): (&str, &CertificateRequest),
        is_renewal: bool,
        replaces: Option<&CertificateId>,
    ) -> Result<PendingOrder, IssueError> {
        let names = &request.names;
        let key = KeyPair::generate().map_err(|_| self.classify(&Error::Crypto))?.serialize_pem();
        let identifiers: Vec<Identifier> = names.iter().cloned().map(Identifier::Dns).collect();
        let mut order = None;
        if let Some(id) = replaces {
            let new = NewOrder::new(&identifiers).replaces(identifier(id));
            match self.account.new_order(&new).await {
                Ok(created) => order = Some(created),
                Err(error) if matches!(self.transport.last_response().code, 0 | 429 | 503) => {
                    return Err(self.classify(&error));
                }
                // The certificate may be of another account, or an abandoned order may have replaced it.
                Err(_) => {}
            }
        }
        let mut order = match order {
            Some(order) => order,
            None => {
                let new = NewOrder::new(&identifiers);
                self.account.new_order(&new).await.map_err(|it| self.classify(&it))?
            }
        };
        let answers = read_challenges(&mut order, names).await.map_err(|it| self.classify(&it))?;
        let challenges = AcmeChallenges {
            namespace: namespace.to_owned(),
            answers,
            private_hosts: request.private_names.clone(),
        };
        Ok(PendingOrder {
            url: order.url().to_owned(),
            key,
            names: names.clone(),
            challenges,
            is_renewal,
        })
    }

    /// Tells the CA that the challenges are being answered.
    pub async fn start_validation(&self, order: &PendingOrder) -> Result<(), IssueError> {
        mark_ready(&self.account, order.url.clone()).await.map_err(|it| self.classify(&it))
    }

    /// Finalizes the order once it is validated. Returns the chain once it is issued.
    pub async fn poll(&self, order: &PendingOrder) -> Result<Option<String>, IssueError> {
        fetch_chain(&self.account, order).await.map_err(|it| self.classify(&it))
    }

    /// Asks when to renew. A CA without renewal information gets no request.
    pub async fn renewal_advice(&self, env: &Env, id: &CertificateId) -> RenewalAdvice {
        let id = identifier(id);
        let result = self.account.renewal_info(&id).await;
        let now = env.wall();
        let Ok((info, interval)) = result else {
            return RenewalAdvice { renew_at: None, refresh_at: now.plus(ADVICE_RETRY_DELAY) };
        };
        let window = info.suggested_window;
        let [start, end] =
            [window.start, window.end].map(|it| u64::try_from(it.unix_timestamp()).unwrap_or(0));
        // A random time in the window spreads the CA's load.
        let offset = env.random_u64().checked_rem(end.saturating_sub(start));
        RenewalAdvice {
            renew_at: offset.map(|it| Timestamp::from_seconds(start + it)),
            refresh_at: now.plus(interval.clamp(ADVICE_INTERVALS.0, ADVICE_INTERVALS.1)),
        }
    }
}
