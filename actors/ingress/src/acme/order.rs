//! The state machine of one order that the CA has created. No IO.
//!
//! ```text
//! Poll ─┬─ pending ─► ReadChallenges ─► SelfCheck ─► Validate ─► Poll
//!       ├─ ready ───► Finalize ─► Poll
//!       ├─ valid ───► Download ─► Store
//!       └─ invalid ─► Explain
//! ```
//!
//! None of this is stored. After a failed request, and on a new leader, `Poll` finds out what has taken effect.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use kactor_runtime::retry::{Retries, RetryPolicy};

use super::certificate::Validity;
use super::client::{AcmeStatus, Authorization, OrderResource};
use super::error::{FailureKind, IssueError, Problem};
use super::jws::Signer;
use super::self_check::{self, CheckVerdict, ProbeResult};
use super::state::PendingOrder;

const STEP_RETRIES: Retries = Retries::new(RetryPolicy::from_secs(1, 60));
/// An order is polled at a quarter of its age, within these bounds.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(30));
const ORDER_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The CA counts a certificate once the order is finalized, so such an order is worth more patience.
const FINALIZED_TIMEOUT: Duration = Duration::from_secs(2 * 3600);
/// Boulder validates in the background, and leaves the challenge pending if it restarts in the meantime.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(120);
const TOKEN_BYTES_MAX: usize = 128;

/// In the order of progress. The strings are URLs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OrderStep {
    Poll,
    ReadChallenges {
        authorizations: Vec<String>,
    },
    SelfCheck {
        challenges: Vec<String>,
    },
    Validate {
        challenges: Vec<String>,
    },
    Finalize(String),
    Download(String),
    Store {
        chain: String,
        validity: Validity,
    },
    /// Looks for a better reason than `message` in the challenges.
    Explain {
        authorizations: Vec<String>,
        message: String,
    },
}

impl OrderStep {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Poll => "Poll",
            Self::ReadChallenges { .. } => "ReadChallenges",
            Self::SelfCheck { .. } => "SelfCheck",
            Self::Validate { .. } => "Validate",
            Self::Finalize(_) => "Finalize",
            Self::Download(_) => "Download",
            Self::Store { .. } => "Store",
            Self::Explain { .. } => "Explain",
        }
    }
}

pub(super) enum OrderReply {
    Order(OrderResource),
    Challenges(OpenChallenges),
    Probes(Vec<(SocketAddr, ProbeResult)>),
    ValidationStarted,
    Certificate {
        chain: String,
        validity: Validity,
    },
    /// Has no validity if somebody else has taken the Secret in the meantime.
    Stored(Option<Validity>),
}

/// What the CA has yet to validate.
#[derive(Default)]
pub(super) struct OpenChallenges {
    answers: BTreeMap<String, String>,
    /// Of the challenges that the CA is not working on.
    urls: Vec<String>,
    failure: Option<IssueError>,
}

fn is_valid_token(token: &str) -> bool {
    (1..=TOKEN_BYTES_MAX).contains(&token.len())
        && token.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-' || it == b'_')
}

impl OpenChallenges {
    pub fn add(
        &mut self,
        signer: &Signer,
        names: &BTreeSet<String>,
        authorization: Authorization,
    ) -> Result<(), IssueError> {
        if authorization.status != AcmeStatus::Pending {
            return Ok(());
        }
        let name = authorization.identifier.value;
        let Some(challenge) =
            authorization.challenges.into_iter().find(|it| it.r#type == "http-01")
        else {
            return Err(IssueError::fatal("the CA does not offer the HTTP-01 challenge"));
        };
        // The answer is served for this name, so it must be one that the namespace owns.
        if !names.contains(&name) || !is_valid_token(&challenge.token) {
            return Err(IssueError::fatal("a challenge of the CA has an invalid name or token"));
        }
        self.answers.insert(name, signer.key_authorization(&challenge.token));
        self.failure = self.failure.take().or_else(|| challenge.failure());
        if challenge.status == AcmeStatus::Pending {
            self.urls.push(challenge.url);
        }
        Ok(())
    }
}

/// All times are monotonic.
pub(super) struct OrderProgress {
    pub step: OrderStep,
    pub due_at: Duration,
    pub is_finalized: bool,
    pub retries: Retries,
    /// The furthest step that has failed and has not succeeded since, and the last error.
    pub failure: Option<(OrderStep, String)>,
    /// When this leader began to work on the order, or when the last outage ended.
    since: Duration,
    checking_since: Option<Duration>,
    /// Whether the CA may have got a request to validate.
    has_asked: bool,
    validating_since: Option<Duration>,
}

impl OrderProgress {
    pub fn new(now: Duration) -> Self {
        Self {
            step: OrderStep::Poll,
            due_at: now,
            is_finalized: false,
            retries: STEP_RETRIES,
            failure: None,
            since: now,
            checking_since: None,
            has_asked: false,
            validating_since: None,
        }
    }

    fn timeout(&self) -> Duration {
        if self.is_finalized { FINALIZED_TIMEOUT } else { ORDER_TIMEOUT }
    }

    fn wait(&mut self, now: Duration, retry_after: Option<Duration>) {
        let interval =
            (now.saturating_sub(self.since) / 4).clamp(POLL_INTERVALS.0, POLL_INTERVALS.1);
        self.due_at = now + interval.max(retry_after.unwrap_or_default().min(self.timeout() / 4));
    }

    /// Chooses the next step. `listed` are the addresses in the status of the objects. An error ends the order.
    pub fn advance(
        &mut self,
        order: &mut PendingOrder,
        listed: &BTreeSet<IpAddr>,
        reply: OrderReply,
        now: Duration,
    ) -> Result<(), IssueError> {
        if self.failure.take_if(|it| it.0 <= self.step).is_some() {
            self.retries = STEP_RETRIES;
        }
        self.due_at = now;
        self.step = match reply {
            OrderReply::Order(resource) => self.follow(order, resource, now)?,
            OrderReply::Challenges(open) => {
                // Otherwise the failure is that of an earlier order with the same authorization.
                if let Some(failure) = open.failure.filter(|_| self.has_asked) {
                    return Err(failure);
                }
                order.challenges.answers = open.answers;
                self.checking_since = None;
                match open.urls.is_empty() {
                    true => self.await_validation(now),
                    false => OrderStep::SelfCheck { challenges: open.urls },
                }
            }
            OrderReply::Probes(results) => {
                let OrderStep::SelfCheck { challenges } = self.step.clone() else {
                    unreachable!("only a self-check probes the hosts")
                };
                let elapsed = now.saturating_sub(*self.checking_since.get_or_insert(now));
                match self_check::judge(&results, listed, elapsed) {
                    CheckVerdict::Passed => {
                        self.has_asked = true;
                        OrderStep::Validate { challenges }
                    }
                    CheckVerdict::Retry => {
                        self.wait(now, None);
                        OrderStep::SelfCheck { challenges }
                    }
                    CheckVerdict::Failed(message) => return Err(IssueError::fatal(&message)),
                }
            }
            OrderReply::ValidationStarted => self.await_validation(now),
            OrderReply::Certificate { chain, validity } => OrderStep::Store { chain, validity },
            OrderReply::Stored(_) => unreachable!("a stored certificate has no next step"),
        };
        Ok(())
    }

    fn await_validation(&mut self, now: Duration) -> OrderStep {
        self.validating_since = Some(now);
        self.wait(now, None);
        OrderStep::Poll
    }

    fn follow(
        &mut self,
        order: &PendingOrder,
        resource: OrderResource,
        now: Duration,
    ) -> Result<OrderStep, IssueError> {
        let OrderResource { status, authorizations, finalize, certificate, error, retry_after } =
            resource;
        let authorizations = authorizations.unwrap_or_default();
        if authorizations.len() > order.names.len() {
            return Err(IssueError::fatal("the CA's order has more authorizations than names"));
        }
        if matches!(status, AcmeStatus::Processing | AcmeStatus::Valid) && !self.is_finalized {
            (self.is_finalized, self.failure, self.retries) = (true, None, STEP_RETRIES);
        }
        let is_validating = self.validating_since.is_some_and(|it| now < it + VALIDATION_TIMEOUT);
        Ok(match (status, finalize, certificate) {
            (AcmeStatus::Valid, _, Some(url)) => OrderStep::Download(url),
            (AcmeStatus::Invalid, ..) => {
                self.is_finalized = false;
                let message = error.as_ref().map(Problem::describe);
                let message =
                    message.unwrap_or_else(|| "the order is invalid or has expired".to_owned());
                OrderStep::Explain { authorizations, message }
            }
            _ if now > self.since + self.timeout() => {
                let cause = self.failure.as_ref().map(|it| it.1.as_str());
                return Err(IssueError::fatal(
                    cause.unwrap_or("the CA did not finish the order in time"),
                ));
            }
            (AcmeStatus::Pending, ..) if !is_validating => {
                OrderStep::ReadChallenges { authorizations }
            }
            (AcmeStatus::Ready, Some(url), _) if self.step == OrderStep::Poll => {
                OrderStep::Finalize(url)
            }
            _ => {
                self.wait(now, retry_after);
                OrderStep::Poll
            }
        })
    }

    /// Plans another attempt after a failed step. An error ends the order.
    pub fn retry(&mut self, error: IssueError, now: Duration) -> Result<(), IssueError> {
        // Orders share authorizations, and the CA refuses to validate one that another order has just started.
        let is_race =
            matches!(self.step, OrderStep::Validate { .. }) && self.retries.n_failures() < 3;
        let timeout = match error.kind {
            FailureKind::Fatal => return Err(error),
            // A new order would have to wait just as long.
            _ if self.is_finalized => self.timeout() + error.retry_after.unwrap_or_default(),
            FailureKind::Refused if !is_race => return Err(error),
            _ => self.timeout(),
        };
        let Some(delay) = self.retries.next_delay(now, error.retry_after, timeout) else {
            return Err(error);
        };
        let earlier = self.failure.take().map_or(OrderStep::Poll, |it| it.0);
        self.failure = Some((earlier.max(self.step.clone()), error.message));
        if !matches!(self.step, OrderStep::Store { .. }) {
            self.step = OrderStep::Poll;
        }
        self.due_at = now + delay;
        Ok(())
    }

    /// Starts again at `at`. An outage is not the order's fault, so it does not count against the order's time.
    pub fn suspend(&mut self, at: Duration) {
        *self = Self { is_finalized: self.is_finalized, ..Self::new(at) };
    }
}
