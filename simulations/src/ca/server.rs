//! The accounts, orders and authorizations of the simulated CA, and its responses (RFC 8555). No IO.

use std::collections::BTreeSet;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::{Request, Response};
use kactor_protocol::Timestamp;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use super::{CaCounts, CaEndpoint, CaFlavor, keys};

/// How long a validation or a signature takes.
const WORK_TIME: Duration = Duration::from_secs(2);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(31);
const NONCES_MAX: usize = 1000;
const DEACTIVATED: &str = "the account is deactivated";

/// Requests a name's challenge by its token.
type Fetch<'a> = &'a dyn Fn(&str, &str) -> Option<String>;

pub(super) struct CaRequest {
    pub endpoint: CaEndpoint,
    pub name: String,
    index: usize,
    header: Value,
    payload: Value,
}

struct CaAuthorization {
    account: usize,
    name: String,
    /// When the validation ends, and whether it succeeds.
    result: Option<(Timestamp, bool)>,
}

struct CaOrder {
    account: usize,
    names: Vec<String>,
    authorizations: Vec<usize>,
    /// With the time from which it is available.
    certificate: Option<(Timestamp, String)>,
}

pub(super) struct CaServer {
    flavor: CaFlavor,
    lifetime: Duration,
    now: Timestamp,
    /// The thumbprint of each account's key.
    accounts: Vec<String>,
    /// The accounts before this index are deactivated.
    first_active: usize,
    authorizations: Vec<CaAuthorization>,
    orders: Vec<CaOrder>,
    nonces: BTreeSet<u64>,
    last_nonce: u64,
}

pub(super) fn response(status: u16, body: &dyn ToString) -> Response<Bytes> {
    Response::builder().status(status).body(body.to_string().into()).expect("the status is valid")
}

fn problem_body(kind: &str, detail: &str) -> Value {
    json!({"type": format!("urn:ietf:params:acme:error:{kind}"), "detail": detail})
}

pub(super) fn problem(status: u16, kind: &str, detail: &str) -> Response<Bytes> {
    response(status, &problem_body(kind, detail))
}

fn created(url: &str, body: &Value) -> Response<Bytes> {
    let mut response = response(201, body);
    response.headers_mut().insert(http::header::LOCATION, url.parse().expect("the URL is ASCII"));
    response
}

fn decode(text: &Value) -> Vec<u8> {
    URL_SAFE_NO_PAD.decode(text.as_str().unwrap_or_default()).unwrap_or_default()
}

fn last_number(text: &str) -> Option<usize> {
    text.rsplit('/').next()?.parse().ok()
}

impl CaServer {
    pub fn new(flavor: CaFlavor, lifetime: Duration) -> Self {
        Self {
            flavor,
            lifetime,
            now: Timestamp::EPOCH,
            accounts: Vec::new(),
            first_active: 0,
            authorizations: Vec::new(),
            orders: Vec::new(),
            nonces: BTreeSet::new(),
            last_nonce: 0,
        }
    }

    pub fn deactivate_accounts(&mut self) {
        self.first_active = self.accounts.len();
    }

    pub fn counts(&self) -> CaCounts {
        let n_certificates = self.orders.iter().filter(|it| it.certificate.is_some()).count();
        CaCounts { n_accounts: self.accounts.len(), n_orders: self.orders.len(), n_certificates }
    }

    pub fn parse(&self, request: &Request<Bytes>) -> Option<CaRequest> {
        let url = request.uri().to_string();
        let index = last_number(&url)?;
        let endpoint = CaEndpoint::ALL.into_iter().find(|it| it.url(index) == url)?;
        let parse = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).unwrap_or_default();
        let body = parse(request.body());
        let [header, payload] = ["protected", "payload"].map(|it| parse(&decode(&body[it])));
        let name = match endpoint {
            CaEndpoint::Directory | CaEndpoint::Nonce | CaEndpoint::NewAccount => "",
            CaEndpoint::NewOrder => payload["identifiers"][0]["value"].as_str()?,
            CaEndpoint::Authorization | CaEndpoint::Challenge => {
                &self.authorizations.get(index)?.name
            }
            CaEndpoint::Order | CaEndpoint::Finalize | CaEndpoint::Certificate => {
                &self.orders.get(index)?.names[0]
            }
        };
        Some(CaRequest { endpoint, name: name.to_owned(), index, header, payload })
    }

    /// Returns the response, and how long the CA works before it sends it.
    pub fn handle(
        &mut self,
        request: &CaRequest,
        now: Timestamp,
        fetch: Fetch<'_>,
    ) -> (Response<Bytes>, Duration) {
        self.now = now;
        let mut response = self.route(request, fetch);
        self.last_nonce += 1;
        self.nonces.insert(self.last_nonce);
        if self.nonces.len() > NONCES_MAX {
            self.nonces.pop_first();
        }
        response.headers_mut().insert("replay-nonce", self.last_nonce.into());
        (response, self.now.since(now))
    }

    fn route(&mut self, request: &CaRequest, fetch: Fetch<'_>) -> Response<Bytes> {
        let CaRequest { index, header, payload, .. } = request;
        let nonce = header["nonce"].as_str().and_then(|it| it.parse().ok());
        let has_nonce = nonce.is_some_and(|it| self.nonces.remove(&it));
        let account =
            header["kid"].as_str().and_then(last_number).filter(|it| *it < self.accounts.len());
        match (request.endpoint, account) {
            (CaEndpoint::Directory, _) => {
                let [nonce, account, order] =
                    [CaEndpoint::Nonce, CaEndpoint::NewAccount, CaEndpoint::NewOrder]
                        .map(|it| it.url(0));
                response(200, &json!({"newNonce": nonce, "newAccount": account, "newOrder": order}))
            }
            (CaEndpoint::Nonce, _) => response(200, &""),
            _ if !has_nonce => problem(400, "badNonce", "the nonce is used or unknown"),
            (CaEndpoint::NewAccount, _) => self.register(&header["jwk"], payload),
            (_, None) => problem(400, "accountDoesNotExist", "no such account"),
            (_, Some(it)) if it < self.first_active => problem(403, "unauthorized", DEACTIVATED),
            (CaEndpoint::NewOrder, Some(account)) => self.create_order(account, payload),
            (CaEndpoint::Order, _) => response(200, &self.order(*index)),
            (CaEndpoint::Authorization, _) => {
                let (status, challenge) = (self.validation_status(*index), self.challenge(*index));
                let identifier = json!({"type": "dns", "value": request.name});
                response(
                    200,
                    &json!({"identifier": identifier, "status": status, "challenges": [challenge]}),
                )
            }
            (CaEndpoint::Challenge, _) => self.validate(*index, fetch),
            (CaEndpoint::Finalize, _) => self.finalize(*index, decode(&payload["csr"])),
            (CaEndpoint::Certificate, _) => match &self.orders[*index].certificate {
                Some((_, chain)) => response(200, chain),
                None => problem(404, "malformed", "no such certificate"),
            },
        }
    }

    fn register(&mut self, key: &Value, payload: &Value) -> Response<Bytes> {
        let thumbprint = URL_SAFE_NO_PAD.encode(digest(&SHA256, key.to_string().as_bytes()));
        let is_lookup = payload["onlyReturnExisting"] == true;
        let can_bind = payload["externalAccountBinding"].is_object() && self.accounts.is_empty();
        if self.flavor == CaFlavor::StepCa && !is_lookup && !can_bind {
            return problem(401, "unauthorized", "the binding is missing or used");
        }
        let index = match self.accounts.iter().position(|it| *it == thumbprint) {
            Some(it) if it < self.first_active => return problem(403, "unauthorized", DEACTIVATED),
            Some(it) => it,
            None if is_lookup => return problem(400, "accountDoesNotExist", "no such account"),
            None => {
                self.accounts.push(thumbprint);
                self.accounts.len() - 1
            }
        };
        created(&CaEndpoint::NewAccount.url(index), &json!({"status": "valid"}))
    }

    fn create_order(&mut self, account: usize, payload: &Value) -> Response<Bytes> {
        let identifiers = payload["identifiers"].as_array().into_iter().flatten();
        let names: Vec<String> =
            identifiers.filter_map(|it| it["value"].as_str().map(str::to_owned)).collect();
        let reused = self.orders.iter().position(|it| {
            it.account == account
                && it.names == names
                && matches!(self.order_status(it), "pending" | "ready")
        });
        let index = reused.filter(|_| self.flavor == CaFlavor::Boulder).unwrap_or_else(|| {
            let authorizations = names.iter().map(|it| self.authorize(account, it)).collect();
            self.orders.push(CaOrder { account, names, authorizations, certificate: None });
            self.orders.len() - 1
        });
        created(&CaEndpoint::Order.url(index), &self.order(index))
    }

    fn authorize(&mut self, account: usize, name: &str) -> usize {
        let last =
            self.authorizations.iter().rposition(|it| it.account == account && it.name == name);
        let reused = last.filter(|it| {
            self.flavor == CaFlavor::Boulder && self.validation_status(*it) != "invalid"
        });
        reused.unwrap_or_else(|| {
            self.authorizations.push(CaAuthorization {
                account,
                name: name.to_owned(),
                result: None,
            });
            self.authorizations.len() - 1
        })
    }

    fn validate(&mut self, index: usize, fetch: Fetch<'_>) -> Response<Bytes> {
        let authorization = &mut self.authorizations[index];
        if self.flavor == CaFlavor::Boulder && authorization.result.is_some() {
            return problem(409, "conflict", "the validation has already started");
        }
        let answer = fetch(&authorization.name, &format!("token{index}"));
        let is_valid =
            answer == Some(format!("token{index}.{}", self.accounts[authorization.account]));
        let ends_at = self.now.plus(if answer.is_some() { WORK_TIME } else { CONNECT_TIMEOUT });
        authorization.result = Some((ends_at, is_valid));
        if self.flavor == CaFlavor::StepCa {
            self.now = ends_at;
        }
        response(200, &self.challenge(index))
    }

    fn finalize(&mut self, index: usize, request: Vec<u8>) -> Response<Bytes> {
        if self.order_status(&self.orders[index]) != "ready" {
            return problem(403, "orderNotReady", "the order is not ready");
        }
        let Some(chain) = keys::sign(request, self.now, self.lifetime) else {
            return problem(400, "badCSR", "the request is invalid");
        };
        let delay = if self.flavor == CaFlavor::Boulder { WORK_TIME } else { Duration::ZERO };
        self.orders[index].certificate = Some((self.now.plus(delay), chain));
        response(200, &self.order(index))
    }

    fn validation_result(&self, index: usize) -> Option<bool> {
        self.authorizations[index].result.filter(|it| it.0 <= self.now).map(|it| it.1)
    }

    fn validation_status(&self, index: usize) -> &'static str {
        match self.validation_result(index) {
            Some(true) => "valid",
            Some(false) if self.flavor == CaFlavor::Boulder => "invalid",
            _ => "pending",
        }
    }

    fn challenge(&self, index: usize) -> Value {
        let has_failed = self.validation_result(index) == Some(false);
        json!({
            "type": "http-01",
            "url": CaEndpoint::Challenge.url(index),
            "token": format!("token{index}"),
            "status": self.validation_status(index),
            "error": has_failed.then(|| problem_body("connection", "the name does not answer")),
        })
    }

    fn order_status(&self, order: &CaOrder) -> &'static str {
        let has = |status: &&str| {
            order.authorizations.iter().any(|it| self.validation_status(*it) == *status)
        };
        match &order.certificate {
            Some((at, _)) if *at <= self.now => "valid",
            Some(_) => "processing",
            None => ["invalid", "pending"].into_iter().find(has).unwrap_or("ready"),
        }
    }

    fn order(&self, index: usize) -> Value {
        let order = &self.orders[index];
        let status = self.order_status(order);
        let urls = order.authorizations.iter().map(|it| CaEndpoint::Authorization.url(*it));
        json!({
            "status": status,
            "authorizations": urls.collect::<Vec<_>>(),
            "finalize": CaEndpoint::Finalize.url(index),
            "certificate": (status == "valid").then(|| CaEndpoint::Certificate.url(index)),
        })
    }
}
