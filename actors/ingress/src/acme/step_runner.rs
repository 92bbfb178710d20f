//! Performs the issuer's steps. Each has a time limit, and any number of them can run at once.

use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::FutureExt;
use kactor_api::Status;
use kactor_model::meta;
use kactor_protocol::ids::LeaderEpoch;
use kactor_protocol::store::Key;

use super::certificate::{
    self, CertificateId, ChainError, SEAL_ANNOTATION, SecretContent, Validity,
};
use super::client::{AcmeClient, Challenge};
use super::error::IssueError;
use super::issuer_actor::IssuerConfig;
use super::jws::Signer;
use super::network::{AcmeNetwork, SocketNetwork};
use super::order::{OpenChallenges, OrderReply, OrderStep};
use super::secrets::SecretClient;
use super::self_check;
use super::state::{PendingOrder, state_key};
use super::step::{AccountReply, AccountStep, CreatedOrder, OrderContext, Step, StepOutcome};

pub(super) struct StepRunner {
    config: Arc<IssuerConfig>,
    secrets: SecretClient,
    network: Arc<dyn AcmeNetwork>,
    client: AcmeClient,
}

/// A panic over one order must not restart the actor, because that would cancel the requests of the others.
async fn isolate<T>(work: impl Future<Output = Result<T, IssueError>>) -> Result<T, IssueError> {
    let result = AssertUnwindSafe(work).catch_unwind().await;
    result.unwrap_or_else(|_| Err(IssueError::temporary("kactor panicked; see the leader's log")))
}

impl StepRunner {
    pub fn new(config: &Arc<IssuerConfig>, epoch: LeaderEpoch) -> Self {
        let (env, settings) = (config.api.env(), &config.settings);
        let network = config.network.clone();
        let network = network
            .unwrap_or_else(|| Arc::new(SocketNetwork::new(env, settings.ca_bundle.clone())));
        Self {
            config: config.clone(),
            secrets: SecretClient { api: config.api.clone(), epoch },
            client: AcmeClient::new(env, settings, network.clone()),
            network,
        }
    }

    pub async fn run(&self, step: Step) -> StepOutcome {
        match step {
            Step::LoadState => StepOutcome::LoadState(self.secrets.read(&state_key()).await),
            Step::SaveState(secret) => {
                StepOutcome::SaveState(self.secrets.write(&state_key(), secret).await)
            }
            Step::ReadSecrets(keys) => {
                let mut contents = Vec::new();
                for key in keys {
                    let content = isolate(self.read_secret(&key)).await;
                    contents.push((
                        key,
                        content.unwrap_or_else(|it| SecretContent::Unreadable(it.message)),
                    ));
                }
                StepOutcome::ReadSecrets(contents)
            }
            Step::Account { name, step } => {
                StepOutcome::Account { name, result: isolate(self.run_account_step(step)).await }
            }
            Step::CreateOrder { context, replaces } => {
                let result = isolate(self.create_order(&context, replaces.as_ref())).await;
                StepOutcome::CreateOrder { secret: context.secret, result }
            }
            Step::Order { context, step } => {
                let result = isolate(self.run_order_step(&context, step)).await;
                StepOutcome::Order { secret: context.secret, result }
            }
            Step::ReadAdvice(id) => {
                let advice = self.client.renewal_advice(&id).await;
                StepOutcome::ReadAdvice(id, advice)
            }
        }
    }

    async fn read_secret(&self, key: &Key) -> Result<SecretContent, IssueError> {
        let secret =
            self.secrets.read(key).await.map_err(|it| IssueError::temporary(&it.to_string()))?;
        let directory = &self.config.settings.directory;
        Ok(secret.map_or(SecretContent::Empty, |it| SecretContent::parse(&it, directory)))
    }

    async fn run_account_step(&self, step: AccountStep) -> Result<AccountReply, IssueError> {
        Ok(match step {
            AccountStep::GenerateKey => {
                AccountReply::Key(STANDARD.encode(self.network.generate_key().serialize_der()))
            }
            AccountStep::Register { key } => {
                AccountReply::Registered { url: self.client.register(&key).await?, key }
            }
            AccountStep::UpdateContact(account) => {
                let result = self.client.update_contact(&account.key, &account.url).await;
                // The account still works, so this must not stop renewals.
                if let Err(error) = &result {
                    tracing::warn!(%error, "failed to update the ACME account's contact address");
                }
                AccountReply::Contact { is_updated: result.is_ok() }
            }
        })
    }

    async fn create_order(
        &self,
        context: &OrderContext,
        replaces: Option<&CertificateId>,
    ) -> Result<Box<CreatedOrder>, IssueError> {
        let signer = Signer::new(&context.account.key, Some(&context.account.url))?;
        let key = self.network.generate_key().serialize_pem();
        let (url, resource) =
            self.client.create_order(&signer, &context.order.names, replaces).await?;
        Ok(Box::new(CreatedOrder { url, key, resource }))
    }

    async fn run_order_step(
        &self,
        context: &OrderContext,
        step: OrderStep,
    ) -> Result<OrderReply, IssueError> {
        let signer = &Signer::new(&context.account.key, Some(&context.account.url))?;
        let (client, order) = (&self.client, &context.order);
        Ok(match step {
            OrderStep::Poll => OrderReply::Order(client.read_order(signer, &order.url).await?),
            OrderStep::ReadChallenges { authorizations } => {
                let mut open = OpenChallenges::default();
                for url in &authorizations {
                    open.add(signer, &order.names, client.read_authorization(signer, url).await?)?;
                }
                OrderReply::Challenges(open)
            }
            OrderStep::SelfCheck { .. } => {
                // A proxy gets all challenges of an order together, so one stands for all.
                let answer = order.challenges.answers.values().next().expect("a challenge is open");
                let hosts = (self.config.serving_hosts)().into_iter();
                let addresses =
                    hosts.map(|it| SocketAddr::new(it, self.config.http_port)).collect();
                let env = self.config.api.env();
                OrderReply::Probes(
                    self_check::probe_all(env, &*self.network, addresses, answer).await,
                )
            }
            OrderStep::Validate { challenges } => {
                for url in &challenges {
                    client.start_validation(signer, url).await?;
                }
                OrderReply::ValidationStarted
            }
            OrderStep::Finalize(url) => {
                OrderReply::Order(client.finalize(signer, &url, order).await?)
            }
            OrderStep::Download(url) => {
                self.check_chain(order, client.download(signer, &url).await?)?
            }
            OrderStep::Store { chain, validity } => {
                let stored = self.store(context, &chain, validity).await;
                stored.map_err(|it| {
                    IssueError::temporary(&format!("the Secret cannot be written: {it}"))
                })?
            }
            OrderStep::Explain { authorizations, message } => {
                for url in &authorizations {
                    let Ok(authorization) = client.read_authorization(signer, url).await else {
                        break;
                    };
                    if let Some(failure) =
                        authorization.challenges.iter().find_map(Challenge::failure)
                    {
                        return Err(failure);
                    }
                }
                return Err(IssueError::fatal(&message));
            }
        })
    }

    fn check_chain(&self, order: &PendingOrder, chain: String) -> Result<OrderReply, IssueError> {
        let now = self.config.api.env().wall();
        let error = match certificate::check_chain(&chain, &order.key, &order.names, now) {
            Ok(validity) => return Ok(OrderReply::Certificate { chain, validity }),
            Err(error) => error,
        };
        let message = format!("the CA returned an unusable certificate: {error}");
        Err(match error {
            ChainError::Malformed => IssueError::temporary(&message),
            ChainError::Validity(it) if now < it.not_before => IssueError::temporary(&message),
            _ => IssueError::fatal(&message),
        })
    }

    async fn store(
        &self,
        context: &OrderContext,
        chain: &str,
        validity: Validity,
    ) -> Result<OrderReply, Status> {
        let (key, directory) = (&context.secret, &self.config.settings.directory);
        let mut secret = match self.secrets.read(key).await? {
            Some(it)
                if matches!(SecretContent::parse(&it, directory), SecretContent::Foreign(_)) =>
            {
                return Ok(OrderReply::Stored(None));
            }
            Some(it) => it,
            None => certificate::new_secret(key, "kubernetes.io/tls"),
        };
        certificate::fill_secret(&mut secret, (chain, &context.order.key), validity, directory);
        meta::set_annotation(&mut secret, SEAL_ANNOTATION, &context.seal);
        self.secrets.write(key, secret).await?;
        Ok(OrderReply::Stored(Some(validity)))
    }
}
