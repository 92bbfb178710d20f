//! The work that the issuer asks for, and what comes of it. These hold private keys, so they have no `Debug`.

use std::collections::BTreeSet;
use std::fmt;

use kactor_api::Status;
use kactor_json::Value;
use kactor_protocol::store::Key;

use super::certificate::{CertificateId, SecretContent};
use super::client::OrderResource;
use super::error::IssueError;
use super::order::{OrderReply, OrderStep};
use super::schedule::RenewalAdvice;
use super::state::{AccountRecord, PendingOrder};

pub(super) enum Step {
    LoadState,
    /// Writes this Secret.
    SaveState(Value),
    ReadSecrets(BTreeSet<Key>),
    Account {
        name: String,
        step: AccountStep,
    },
    CreateOrder {
        context: Box<OrderContext>,
        replaces: Option<CertificateId>,
    },
    Order {
        context: Box<OrderContext>,
        step: OrderStep,
    },
    ReadAdvice(CertificateId),
}

pub(super) enum AccountStep {
    GenerateKey,
    Register { key: String },
    UpdateContact(AccountRecord),
}

pub(super) struct OrderContext {
    pub secret: Key,
    /// For `CreateOrder`, it has no URL and no key yet.
    pub order: PendingOrder,
    pub account: AccountRecord,
    pub seal: String,
}

/// One variant for each of `Step`.
pub(super) enum StepOutcome {
    LoadState(Result<Option<Value>, Status>),
    SaveState(Result<Value, Status>),
    ReadSecrets(Vec<(Key, SecretContent)>),
    Account { name: String, result: Result<AccountReply, IssueError> },
    CreateOrder { secret: Key, result: Result<Box<CreatedOrder>, IssueError> },
    Order { secret: Key, result: Result<OrderReply, IssueError> },
    ReadAdvice(CertificateId, RenewalAdvice),
}

pub(super) enum AccountReply {
    Key(String),
    Registered { key: String, url: String },
    Contact { is_updated: bool },
}

pub(super) struct CreatedOrder {
    pub url: String,
    pub key: String,
    pub resource: OrderResource,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LoadState => f.write_str("LoadState"),
            Self::SaveState(_) => f.write_str("SaveState"),
            Self::ReadSecrets(keys) => write!(f, "ReadSecrets ({})", keys.len()),
            Self::Account { name, step } => match step {
                AccountStep::GenerateKey => write!(f, "GenerateKey for account {name}"),
                AccountStep::Register { .. } => write!(f, "Register account {name}"),
                AccountStep::UpdateContact(_) => write!(f, "UpdateContact of account {name}"),
            },
            Self::CreateOrder { context, .. } => write!(f, "CreateOrder for {}", context.secret),
            Self::Order { context, step } => write!(f, "{} for {}", step.name(), context.secret),
            Self::ReadAdvice(_) => f.write_str("ReadAdvice"),
        }
    }
}
