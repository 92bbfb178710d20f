//! The task that orders certificates while this host is the leader. It exists only with `--acme-email`.
//!
//! The stored state is updated before each step that the CA would count, so neither a crash loop nor a change of leader
//! can exceed a rate limit. What is only in memory can be found out again.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use kactor_api::{Api, Status};
use kactor_cache::events::writer::EventWriter;
use kactor_cache::events::{EventSeverity, ObjectEvent};
use kactor_cache::reflector::{CacheSubscription, ChangeBatch, SharedCache};
use kactor_cache::watches::Watches;
use kactor_json::Value;
use kactor_model::meta;
use kactor_protocol::ids::LeaderEpoch;
use kactor_protocol::store::Key;
use kactor_protocol::{Revision, Timestamp};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::watch;

use super::certificate::{self, CertificateId, SEAL_ANNOTATION, SecretContent};
use super::certificate_requests::{CertificateRequest, CertificateRequests};
use super::client::{AcmeClient, FailureScope, IssueError};
use super::schedule::{Decision, RenewalAdvice, Schedule};
use super::secrets::{NAME, SecretClient};
use super::self_check::{self, CheckVerdict};
use super::settings::AcmeSettings;
use super::state::{
    AcmeState, CHALLENGES_ENTRY, PendingOrder, SHARED_ACCOUNT, STATE_ENTRY, StateError,
    account_name, state_key,
};

/// The delay after the state could not be read or written.
const RESTART_DELAY: Duration = Duration::from_secs(5);
/// An order is polled at a quarter of its age, within these bounds.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(30));
const ORDER_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Events expire after an hour, so a lasting problem is reported again. This also bounds the effect of a clock change.
const REPORT_INTERVAL: Duration = Duration::from_secs(30 * 60);

pub(crate) struct IssuerConfig {
    pub settings: AcmeSettings,
    pub api: Api,
    pub cache: SharedCache,
    pub events: EventWriter,
    /// The addresses of the hosts that should serve Ingresses.
    pub serving_hosts: Arc<dyn Fn() -> BTreeSet<IpAddr> + Send + Sync>,
    pub http_port: u16,
}

/// `None` until the ingress controller has read all objects.
type PublishedRequests = Option<Arc<CertificateRequests>>;

#[derive(Clone)]
pub(crate) struct IssuerHandle(watch::Sender<PublishedRequests>);

impl IssuerHandle {
    pub fn start(config: IssuerConfig) -> Self {
        let (sender, receiver) = watch::channel(None);
        let env = config.api.env().clone();
        env.spawn(Executor::Control, follow_leadership(config, receiver));
        Self(sender)
    }

    pub fn publish(&self, requests: CertificateRequests) {
        self.0.send_if_modified(|current| {
            let is_changed = current.as_deref() != Some(&requests);
            if is_changed {
                *current = Some(Arc::new(requests));
            }
            is_changed
        });
    }
}

#[derive(Debug, thiserror::Error)]
enum IssuerError {
    #[error("failed to access the Secret kube-system/kactor-acme: {0}")]
    Api(#[from] Status),
    #[error("the Secret kube-system/kactor-acme cannot be used: {0}")]
    State(#[from] StateError),
}

async fn follow_leadership(config: IssuerConfig, mut requests: watch::Receiver<PublishedRequests>) {
    let mut leadership = config.api.store().leadership();
    loop {
        let epoch = leadership.current().local_epoch;
        let changed = async {
            while leadership.current().local_epoch == epoch {
                leadership.changed().await?;
            }
            Some(())
        };
        let changed = tokio::select! {
            biased;
            changed = changed => changed,
            () = lead(&config, epoch, &mut requests) => None,
        };
        if changed.is_none() {
            return; // The store has stopped.
        }
    }
}

/// Never returns.
async fn lead(
    config: &IssuerConfig,
    epoch: Option<LeaderEpoch>,
    requests: &mut watch::Receiver<PublishedRequests>,
) {
    let Some(epoch) = epoch else { return std::future::pending().await };
    let mut reporter = Reporter { events: config.events.clone(), reported: BTreeMap::new() };
    let mut failed_at: Option<Duration> = None;
    loop {
        let Err(error) = Issuer::run(config, epoch, requests, &mut reporter).await;
        // A single failure is usually a change of leader, or a role that is not yet stored after an upgrade.
        let now = config.api.env().monotonic();
        if failed_at.replace(now).is_some_and(|it| now < it + 4 * RESTART_DELAY) {
            let current = requests.borrow().clone().unwrap_or_default();
            for (secret, request) in current.iter() {
                let message =
                    format!("secret {:?} gets no new certificate: {error}", secret.name());
                reporter.warn(
                    (secret, request),
                    "CertificateFailed",
                    message,
                    config.api.env().wall(),
                );
            }
        }
        tracing::debug!(%error, "the ACME controller failed; will retry");
        config.api.env().sleep(RESTART_DELAY).await;
    }
}

struct Reporter {
    events: EventWriter,
    /// For each Secret, its last warning, the objects that got it, and when.
    reported: BTreeMap<Key, (String, BTreeSet<Key>, Timestamp)>,
}

impl Reporter {
    fn record(
        &self,
        request: &CertificateRequest,
        severity: EventSeverity,
        reason: &'static str,
        message: &str,
    ) {
        let reporter: Arc<str> = NAME.into();
        for object in &request.objects {
            self.events.record(&reporter, &ObjectEvent::new(object, severity, reason, message));
        }
    }

    fn warn(
        &mut self,
        (secret, request): (&Key, &CertificateRequest),
        reason: &'static str,
        message: String,
        now: Timestamp,
    ) {
        let is_known = self.reported.get(secret).is_some_and(|(text, objects, at)| {
            *text == message && *objects == request.objects && now.since(*at) < REPORT_INTERVAL / 2
        });
        if !is_known {
            self.record(request, EventSeverity::Warning, reason, &message);
            self.reported.insert(secret.clone(), (message, request.objects.clone(), now));
        }
    }

    /// `kactor why` reads this Event as the end of the Secret's last problem.
    fn inform(
        &mut self,
        (secret, request): (&Key, &CertificateRequest),
        reason: &'static str,
        message: &str,
    ) {
        self.reported.remove(secret);
        self.record(request, EventSeverity::Normal, reason, message);
    }
}

/// This leader's progress with an order.
#[derive(Clone, Copy)]
struct OrderProgress {
    /// When this leader began to work on the order.
    since: Timestamp,
    poll_at: Timestamp,
    is_validating: bool,
}

struct Issuer<'a> {
    config: &'a IssuerConfig,
    env: Env,
    api: SecretClient,
    reporter: &'a mut Reporter,
    state: AcmeState,
    /// The state as it is stored, and its Secret.
    saved: (AcmeState, Value),
    /// Keyed by `account_name`.
    clients: BTreeMap<String, AcmeClient>,
    /// The requested Secrets, each with the revision that was read.
    contents: BTreeMap<Key, (Option<Revision>, SecretContent)>,
    progress: BTreeMap<Key, OrderProgress>,
    advice: BTreeMap<CertificateId, RenewalAdvice>,
}

async fn wait_for_secret(subscription: &CacheSubscription, requests: &CertificateRequests) {
    while let ChangeBatch::Changes(changes) = subscription.next().await {
        if changes.iter().any(|it| requests.contains_key(&it.key)) {
            return;
        }
    }
}

impl<'a> Issuer<'a> {
    async fn run(
        config: &'a IssuerConfig,
        epoch: LeaderEpoch,
        requests: &mut watch::Receiver<PublishedRequests>,
        reporter: &'a mut Reporter,
    ) -> Result<Infallible, IssuerError> {
        let (api, key) = (SecretClient { api: config.api.clone(), epoch }, state_key());
        let directory = &config.settings.directory;
        let saved = match api.read(&key).await? {
            Some(secret) => (
                AcmeState::parse(&certificate::secret_entry(&secret, STATE_ENTRY), directory)?,
                secret,
            ),
            None => (AcmeState::new(directory), certificate::new_secret(&key, "Opaque")),
        };
        config.cache.wait_for_revision(config.api.store().revision()).await;
        let subscription = config.cache.subscribe_to(Watches::Only(&[("", "secrets")]));
        let mut issuer = Self {
            config,
            env: config.api.env().clone(),
            api,
            reporter,
            state: saved.0.clone(),
            saved,
            clients: BTreeMap::new(),
            contents: BTreeMap::new(),
            progress: BTreeMap::new(),
            advice: BTreeMap::new(),
        };
        loop {
            let published = requests.borrow_and_update().clone();
            let mut delay = None;
            if let Some(current) = &published {
                let wake_at = issuer.reconcile(current).await?;
                delay = wake_at.map(|it| it.since(issuer.env.wall()).min(REPORT_INTERVAL));
            }
            let (current, timer) =
                (published.unwrap_or_default(), delay.map(|it| issuer.env.sleep(it)));
            let timer = async move {
                match timer {
                    Some(timer) => timer.await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Ok(()) = requests.changed() => {}
                () = wait_for_secret(&subscription, &current) => {}
                () = timer => {}
            }
        }
    }

    async fn save(&mut self) -> Result<(), Status> {
        if self.state == self.saved.0 {
            return Ok(());
        }
        let mut secret = self.saved.1.clone();
        let state = serde_json::to_string(&self.state).expect("the state serializes");
        let challenges =
            serde_json::to_string(&self.state.challenges()).expect("challenges serialize");
        certificate::set_secret_entry(&mut secret, STATE_ENTRY, &state);
        certificate::set_secret_entry(&mut secret, CHALLENGES_ENTRY, &challenges);
        let written = self.api.write(&state_key(), secret).await?;
        self.saved = (self.state.clone(), written);
        Ok(())
    }

    /// Takes the steps that are due, and returns when the next one is.
    async fn reconcile(
        &mut self,
        requests: &CertificateRequests,
    ) -> Result<Option<Timestamp>, Status> {
        self.state.prune(requests, self.env.wall());
        self.save().await?;
        for (secret, request) in requests {
            self.advance_order(secret, request).await?;
        }
        // A later poll was planned before the clock was set back.
        let (state, last_poll) = (&self.state, self.env.wall().plus(ORDER_TIMEOUT));
        self.progress.retain(|key, it| state.orders.contains_key(key) && it.poll_at <= last_poll);
        // The first account asks for renewal information.
        self.clients.retain(|name, _| {
            state.accounts.keys().next() == Some(name)
                || state.orders.values().any(|it| it.account() == name.as_str())
        });
        self.reporter.reported.retain(|key, _| requests.contains_key(key));
        self.read_secrets(requests).await;
        let (next_order, wake_at) = self.plan(requests);
        if let Some((secret, is_renewal)) = next_order {
            self.start_order(&secret, &requests[&secret], is_renewal).await?;
            return Ok(Some(self.env.wall()));
        }
        let refresh_at = self.refresh_advice().await?;
        Ok(wake_at.into_iter().chain(refresh_at).min())
    }

    async fn read_secrets(&mut self, requests: &CertificateRequests) {
        self.contents.retain(|key, _| requests.contains_key(key));
        for key in requests.keys() {
            let revision = self.config.cache.snapshot().meta(key).map(|it| it.revision);
            let is_current = self.contents.get(key).is_some_and(|(read, content)| {
                *read == revision && !matches!(content, SecretContent::Unreadable(_))
            });
            if is_current {
                continue;
            }
            let directory = &self.config.settings.directory;
            let read = match self.api.read(key).await {
                Ok(Some(it)) => (meta::resource_version(&it), SecretContent::parse(&it, directory)),
                Ok(None) => (None, SecretContent::Empty),
                Err(status) => (None, SecretContent::Unreadable(status.to_string())),
            };
            self.contents.insert(key.clone(), read);
        }
    }

    /// Reports what is blocked. Returns the order to start, and the next time at which there is something to do.
    fn plan(&mut self, requests: &CertificateRequests) -> (Option<(Key, bool)>, Option<Timestamp>) {
        let now = self.env.wall();
        let schedule = Schedule { state: &self.state, advice: &self.advice, now };
        let paused_until = self.state.active_pause(now).map_or(Timestamp::EPOCH, |it| it.retry_at);
        let poll_at =
            |key: &Key| self.progress.get(key).map_or(now, |it| it.poll_at).max(paused_until);
        let mut times: Vec<Timestamp> = self.state.orders.keys().map(poll_at).collect();
        let mut candidates = Vec::new();
        for (secret, request) in requests {
            match schedule.decide(secret, &request.names, &self.contents[secret].1) {
                Decision::Keep(renew_at) => {
                    times.push(renew_at);
                    if self.reporter.reported.contains_key(secret) {
                        let message = format!("secret {:?} has a valid certificate", secret.name());
                        self.reporter.inform((secret, request), "CertificateIssued", &message);
                    }
                }
                Decision::Wait => {}
                Decision::Order { is_renewal } => candidates.push((secret.clone(), is_renewal)),
                Decision::Blocked { until, reason, message } => {
                    times.push(until.unwrap_or(now.plus(REPORT_INTERVAL)));
                    self.reporter.warn((secret, request), reason, message, now);
                }
            }
        }
        (schedule.pick(candidates), times.into_iter().min())
    }

    /// Returns the client, after it has registered the account if necessary.
    async fn connect(&mut self, name: &str) -> Result<&AcmeClient, IssueError> {
        let client = match self.clients.remove(name) {
            Some(client) => client,
            None => {
                let stored = self.state.accounts.get(name).cloned();
                let connected = AcmeClient::connect(&self.env, &self.config.settings, stored).await;
                // A refused registration of one namespace must not stop the others.
                let (client, account) = connected.map_err(|it| match name {
                    SHARED_ACCOUNT => IssueError { scope: FailureScope::AllOrders, ..it },
                    _ => it,
                })?;
                self.state.accounts.insert(name.to_owned(), account);
                client
            }
        };
        Ok(&*self.clients.entry(name.to_owned()).or_insert(client))
    }

    fn record_error(&mut self, secret: &Key, request: &CertificateRequest, error: &IssueError) {
        tracing::warn!(%secret, error = ?error.message, "failed to get a certificate; will retry");
        let now = self.env.wall();
        if error.scope == FailureScope::Order {
            self.state.record_failure(
                (secret, &request.names),
                &error.message,
                error.retry_after,
                now,
            );
            return;
        }
        // The next connection reads the directory again.
        self.clients.clear();
        self.state.record_pause(&error.message, error.retry_after, now);
        if error.scope == FailureScope::Account {
            let account = account_name(secret.namespace(), &request.private_names);
            self.state.accounts.remove(account);
            self.state.orders.retain(|_, it| it.account() != account);
        }
    }

    async fn start_order(
        &mut self,
        secret: &Key,
        request: &CertificateRequest,
        is_renewal: bool,
    ) -> Result<(), Status> {
        let budgets = self.state.budgets.clone();
        self.state.budgets.record_order(secret.namespace(), self.env.wall());
        self.save().await?;
        let replaces = match &self.contents[secret].1 {
            SecretContent::Certificate(it) if is_renewal => it.id.clone(),
            _ => None,
        };
        let replaces =
            replaces.filter(|id| self.advice.get(id).is_some_and(|it| it.renew_at.is_some()));
        let account = account_name(secret.namespace(), &request.private_names);
        let created = match self.connect(account).await {
            Ok(client) => {
                client
                    .create_order((secret.namespace(), request), is_renewal, replaces.as_ref())
                    .await
            }
            Err(error) => Err(error),
        };
        match created {
            Ok(order) => {
                self.state.pause = None;
                self.state.orders.insert(secret.clone(), order);
                // Other CAs have no such limit.
                if !is_renewal && self.config.settings.directory == AcmeSettings::LETS_ENCRYPT {
                    let now = self.env.wall();
                    self.state.budgets.record_certificate(secret.namespace(), &request.names, now);
                }
                let message = format!("ordered a certificate for secret {:?}", secret.name());
                self.reporter.inform((secret, request), "CertificateOrdered", &message);
            }
            Err(error) => {
                // An outage of the CA must not use up a namespace's share. The pause limits the attempts.
                if error.scope != FailureScope::Order {
                    self.state.budgets = budgets;
                }
                self.record_error(secret, request, &error);
            }
        }
        self.save().await
    }

    /// Takes the next step of the Secret's order, if there is one and the step is due.
    async fn advance_order(
        &mut self,
        secret: &Key,
        request: &CertificateRequest,
    ) -> Result<(), Status> {
        let Some(order) = self.state.orders.get(secret).cloned() else { return Ok(()) };
        let now = self.env.wall();
        let new = OrderProgress { since: now, poll_at: now, is_validating: false };
        let mut progress = self.progress.get(secret).copied().unwrap_or(new);
        if now < progress.poll_at || self.state.active_pause(now).is_some() {
            return Ok(());
        }
        let age = now.since(progress.since);
        let result = match self.poll_order(&order, request, &mut progress).await {
            Ok(Some(chain)) => self.finish_order((secret, request), &order, &chain, age).await,
            Ok(None) if age < ORDER_TIMEOUT => Ok(()),
            Ok(None) => {
                Err(IssueError::of_order("the CA did not finish the order in time".to_owned()))
            }
            Err(error) => {
                if error.scope == FailureScope::Order && !order.is_renewal {
                    self.state.budgets.refund_certificate(secret.namespace(), &order.names);
                }
                Err(error)
            }
        };
        if let Err(error) = result {
            self.record_error(secret, request, &error);
        }
        let interval = (age / 4).clamp(POLL_INTERVALS.0, POLL_INTERVALS.1);
        progress.poll_at = progress.poll_at.max(self.env.wall().plus(interval));
        self.progress.insert(secret.clone(), progress);
        self.save().await
    }

    /// Returns the chain once it is issued.
    async fn poll_order(
        &mut self,
        order: &PendingOrder,
        request: &CertificateRequest,
        progress: &mut OrderProgress,
    ) -> Result<Option<String>, IssueError> {
        // A proxy gets all challenges of an order together, so one stands for all.
        if !progress.is_validating
            && let Some((_, answer)) = order.challenges.answers.first_key_value()
        {
            let port = self.config.http_port;
            let hosts = (self.config.serving_hosts)();
            let addresses: BTreeSet<SocketAddr> =
                hosts.into_iter().map(|it| SocketAddr::new(it, port)).collect();
            let results = self_check::probe_all(&self.env, addresses, answer).await;
            let elapsed = self.env.wall().since(progress.since);
            match self_check::judge(&results, &request.addresses, elapsed) {
                CheckVerdict::Passed => {}
                CheckVerdict::Retry => return Ok(None),
                CheckVerdict::Failed(message) => return Err(IssueError::of_order(message)),
            }
            self.connect(order.account()).await?.start_validation(order).await?;
            progress.is_validating = true;
            return Ok(None);
        }
        let client = self.connect(order.account()).await?;
        let chain = client.poll(order).await?;
        if let Some(retry_after) = client.retry_after() {
            progress.poll_at = retry_after.min(progress.since.plus(ORDER_TIMEOUT));
        }
        self.state.pause = None;
        Ok(chain)
    }

    async fn finish_order(
        &mut self,
        (secret, request): (&Key, &CertificateRequest),
        order: &PendingOrder,
        chain: &str,
        age: Duration,
    ) -> Result<(), IssueError> {
        let (config, now, name) = (self.config, self.env.wall(), secret.name());
        let validity =
            certificate::check_chain(chain, &order.key, &order.names, now).map_err(|it| {
                IssueError::of_order(format!("the CA returned an unusable certificate: {it}"))
            })?;
        let directory = &config.settings.directory;
        let written = match self.api.read(secret).await {
            Ok(Some(it))
                if matches!(SecretContent::parse(&it, directory), SecretContent::Foreign(_)) =>
            {
                Ok(false)
            }
            Ok(current) => {
                let mut object =
                    current.unwrap_or_else(|| certificate::new_secret(secret, "kubernetes.io/tls"));
                certificate::fill_secret(
                    &mut object,
                    (chain, order.key.as_str()),
                    validity,
                    directory,
                );
                if let Some(seal) = self.state.seal(order.account(), &order.names) {
                    meta::set_annotation(&mut object, SEAL_ANNOTATION, &seal);
                }
                self.api.write(secret, object).await.map(|_| true)
            }
            Err(status) => Err(status),
        };
        // The next plan must see the write, or it would order again.
        self.contents.remove(secret);
        match written {
            Ok(true) => {
                let message = format!(
                    "secret {name:?} has a new certificate, valid until {}",
                    validity.not_after
                );
                self.reporter.inform((secret, request), "CertificateIssued", &message);
            }
            Ok(false) => {}
            // The order is kept for a while, because fetching its certificate again costs nothing.
            Err(status) if age < ORDER_TIMEOUT => {
                let message = format!("secret {name:?} cannot be written: {status}");
                self.reporter.warn((secret, request), "CertificateFailed", message, now);
                return Ok(());
            }
            Err(status) => {
                return Err(IssueError::of_order(format!(
                    "the Secret cannot be written: {status}"
                )));
            }
        }
        self.state.orders.remove(secret);
        self.state.failures.remove(secret);
        Ok(())
    }

    /// Refreshes the renewal information of at most one certificate, and returns when the next one is due.
    async fn refresh_advice(&mut self) -> Result<Option<Timestamp>, Status> {
        let now = self.env.wall();
        let mut ids = BTreeSet::new();
        for (_, content) in self.contents.values() {
            if let SecretContent::Certificate(it) = content
                && now < it.validity.not_after
            {
                ids.extend(it.id.clone());
            }
        }
        self.advice.retain(|id, _| ids.contains(id));
        let paused_until = self.state.active_pause(now).map_or(Timestamp::EPOCH, |it| it.retry_at);
        let due_at = |id: &CertificateId| {
            self.advice.get(id).map_or(now, |it| it.refresh_at).max(paused_until)
        };
        let next = ids.into_iter().map(|id| (due_at(&id), id)).min();
        let Some(((due_at, id), account)) = next.zip(self.state.accounts.keys().next().cloned())
        else {
            return Ok(None);
        };
        if now < due_at {
            return Ok(Some(due_at));
        }
        let env = self.env.clone();
        let advice = match self.connect(&account).await {
            Ok(client) => Ok(client.renewal_advice(&env, &id).await),
            Err(error) => Err(error),
        };
        match advice {
            Ok(mut advice) => {
                advice.renew_at =
                    advice.renew_at.or(self.advice.get(&id).and_then(|it| it.renew_at));
                self.advice.insert(id, advice);
            }
            Err(error) => self.state.record_pause(&error.message, error.retry_after, now),
        }
        self.save().await?;
        // A tenant can create any number of such Secrets, so the requests are spaced out.
        Ok(Some(self.env.wall().plus(POLL_INTERVALS.0)))
    }
}
