//! What the owner holds in memory about standby copies, on both of their ends.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::frame::Rejection;
use kactor_protocol::standby::{MirrorGoal, StandbyOutcome};
use kactor_protocol::volumes::VOLUMES_ACTOR;
use kactor_protocol::{ActorAddress, ActorName, HostId, Incarnation, Timestamp};
use kactor_runtime::env::Env;
use kactor_runtime::{ActorMessage, ActorSystem};
use tokio::sync::Mutex;

use super::promise::Promise;
use super::protection::Protection;
use crate::ports::{Inventory, MirrorSource};
use crate::store::standbys::{SavedLeases, StoredCopies};

pub(crate) struct Standbys {
    env: Env,
    system: Option<ActorSystem>,
    /// Tells readings of this actor's clock from earlier ones. Drawn when first needed.
    run: Cell<Option<u64>>,
    /// Held during a call to a control host and until its reply is taken in, so that the records never go back.
    pub(super) turn: Mutex<()>,
    /// `None` until read.
    pub(super) leases: RefCell<Option<SavedLeases>>,
    pub(super) saved_leases: RefCell<SavedLeases>,
    pub(super) sources: RefCell<BTreeMap<String, Rc<Source>>>,
    /// kactor is about to stop, while pods that use its volumes run on.
    pub(super) is_stopping: Cell<bool>,
    /// kactor is about to stop, so the copies that it keeps protect nothing.
    pub(super) is_leaving: Cell<bool>,
    /// As they are on the disk. `None` until read, and after a write whose result is unknown.
    pub(super) stored: RefCell<Option<StoredCopies>>,
    /// Held while that file is read or written.
    pub(super) store_turn: Mutex<()>,
    pub(super) copies: RefCell<BTreeMap<String, Rc<KeptCopy>>>,
}

impl Standbys {
    pub fn new(env: &Env, system: Option<ActorSystem>) -> Self {
        Self {
            env: env.clone(),
            system,
            run: Cell::default(),
            turn: Mutex::default(),
            leases: RefCell::default(),
            saved_leases: RefCell::default(),
            sources: RefCell::default(),
            is_stopping: Cell::default(),
            is_leaving: Cell::default(),
            stored: RefCell::default(),
            store_turn: Mutex::default(),
            copies: RefCell::default(),
        }
    }

    pub(super) fn run(&self) -> u64 {
        let run = self.run.get().unwrap_or_else(|| self.env.random_u64());
        self.run.set(Some(run));
        run
    }

    pub(super) async fn ask<M: ActorMessage>(
        &self,
        host: &str,
        message: M,
        timeout: Duration,
    ) -> Result<M::Reply, Rejection> {
        let (Some(system), Ok(id)) = (&self.system, HostId::new(host)) else {
            return Err(Rejection::Unreachable {
                host: host.to_owned(),
                reason: "there is no such host".to_owned(),
            });
        };
        let name = ActorName::new(VOLUMES_ACTOR).expect("the name is a constant");
        let address = ActorAddress { host: id, name, incarnation: Incarnation::default() };
        system.remote_request_sender::<M>(address).ask(message, system.deadline(timeout)).await
    }
}

/// What is only in memory of a volume of this host that has a standby.
#[derive(Default)]
pub(super) struct Source {
    pub protection: RefCell<Protection>,
    /// Held while the guard's deadline is set or lifted, so that a late renewal cannot follow the end of the lease.
    pub guard_turn: Mutex<()>,
    /// Locked during a round.
    pub session: Mutex<Option<Session>>,
    pub request: RefCell<Option<MoveRequest>>,
    /// The rounds in a row that have lost their session.
    pub n_failures: Cell<u32>,
}

/// While it lasts, the source knows what the standby has.
pub(super) struct Session {
    pub link: Link,
    /// `None` while it works on the disk.
    pub source: Option<Box<dyn MirrorSource>>,
}

pub(super) struct Link {
    pub volume: String,
    pub standby: String,
    pub id: u64,
    pub sequence: u64,
}

pub(super) struct MoveRequest {
    pub id: u64,
    pub goal: MirrorGoal,
    pub outcome: Option<Result<StandbyOutcome, String>>,
}

/// What is only in memory of a standby copy.
pub(super) struct KeptCopy {
    pub promise: Cell<Promise>,
    /// Set before the withdrawal is on the disk.
    pub withdrawn_term: Cell<Option<u64>>,
    /// The last time at which the copy was found to equal the volume, by the source's clock.
    pub confirmed_at: Cell<Option<Timestamp>>,
    /// The source's name for that time. The record has an earlier instant if nothing has changed since.
    pub confirmed_instant: Cell<Option<u64>>,
    pub received_bytes: Cell<u64>,
    pub is_expendable: Cell<bool>,
    /// Locked while the copy or its journals are used.
    pub receiver: Mutex<Option<Receiver>>,
}

#[derive(Default)]
pub(super) struct Receiver {
    pub session: u64,
    /// Of the next step.
    pub sequence: u64,
    pub last_reply: Bytes,
    pub inventory: Option<Inventory>,
    pub is_in_pass: bool,
    /// Since the last commit.
    pub n_passes: u32,
    pub unapplied_bytes: u64,
}
