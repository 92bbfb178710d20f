//! Keeps the ways to pods of other nodes in the kernel: after every change, and now and then, because a link that
//! goes down takes its routes along and nobody tells.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::select;
use kactor_drivers::error::chain;
use kactor_quic::pipes::SecretKey;
use kactor_runtime::env::{Env, Lane};
use kactor_runtime::watch;
use sha2::{Digest, Sha256};

use super::telling::Subject;
use super::{Network, RETRY_MAX, RETRY_MIN, carrier};
use crate::cidr::{Cidr, Family};
use crate::conntrack::{self, kernel};
use crate::links::remote::{self, TunnelEnd};
use crate::nft::TableId;
use crate::ways::{self, Place, Ways, encrypted};
use crate::{encryption, nft};

const LOOK_EVERY: Duration = Duration::from_secs(15);

/// What a host that encrypts has.
pub(super) struct Encryption {
    /// Of this start alone, and nowhere but here.
    pub(super) key: SecretKey,
    cluster: Vec<Cidr>,
    /// For the carrier.
    ways: watch::Sender<encrypted::Ways>,
}

impl Encryption {
    /// `None` if the switch in this folder is off.
    pub(super) fn of(env: &Env, folder: &Path) -> io::Result<Option<Self>> {
        Ok(encryption::read(&*env.disk, folder)?.map(|cluster| {
            let mut seed = [0; 32];
            env.entropy.fill(&mut seed);
            Self { key: SecretKey::new(seed), cluster, ways: watch::Sender::default() }
        }))
    }
}

/// What the kernel was last told.
#[derive(PartialEq, Eq)]
struct Held {
    ways: Planned,
    is_whole: bool,
}

#[derive(PartialEq, Eq)]
enum Planned {
    Clear(Ways),
    Encrypted(encrypted::Ways),
}

impl Network {
    /// Takes away what an earlier start with encryption left.
    pub(super) fn open_clear_ways(&self) -> Result<(), String> {
        if self.encryption.is_none() && !self.started.load(Ordering::SeqCst) {
            nft::remove(&self.names.encrypted_table).map_err(|it| chain(&it))?;
            remote::remove_encrypted(&self.names).map_err(|it| chain(&it))?;
        }
        Ok(())
    }

    /// At once, since the API may be away for long: the routes of an earlier start without encryption still carry pods' packets.
    /// A host without rules of such a start is left alone, for nobody has checked yet that the networks are free on it.
    pub(super) fn close_earlier_ways(&self) {
        let Some(encryption) = self.encryption.as_ref().filter(|_| self.plugins.is_none()) else {
            return;
        };
        let close = |family| {
            let has = |name: &str| nft::exists(TableId { family, name });
            if has(&self.names.table)? && !has(&self.names.encrypted_table)? {
                return nft::table::encrypted::close(&self.names, family, &encryption.cluster);
            }
            Ok(())
        };
        // `close_clear_ways` tries again, and keeps the node from being ready.
        for error in Family::BOTH.into_iter().filter_map(|it| close(it).err()) {
            tracing::error!(text = chain(&error), "pods' packets may still leave in clear");
        }
    }

    /// Before the node takes pods: from their first packet on none leaves in clear, and a host that cannot see to it is not ready.
    pub(super) fn close_clear_ways(&self) -> Result<(), String> {
        if self.encryption.is_some() && !self.started.load(Ordering::SeqCst) {
            // Without a ledger no pod is connected.
            self.hold_ways(None).inspect_err(|_| *self.ledger() = None)?;
            self.forget_clear_flows();
        }
        Ok(())
    }

    /// Behind the rules: the next packet of such a flow gets a source that the other host believes.
    fn forget_clear_flows(&self) {
        let Some(encryption) = &self.encryption else { return };
        for own in self.families().iter().filter_map(|it| Some(self.site(*it)?.pod_cidr)) {
            let cleared = kernel::clear_where(own.family(), &|it| {
                conntrack::is_of_clear_ways(it, own, &encryption.cluster)
            });
            if let Err(error) = cleared {
                let text = chain(&error);
                tracing::warn!(text, "UDP flows of before the encryption may get no answers");
            }
        }
    }

    pub(super) async fn keep_ways(self: Arc<Self>) {
        if let Some(encryption) = &self.encryption {
            let orders = carrier::Orders {
                env: self.env.clone(),
                device: self.names.encrypted.clone(),
                key: encryption.key.clone(),
                ways: encryption.ways.subscribe(),
                telling: self.telling.clone(),
            };
            self.env.spawn(Lane::Node, carrier::keep(orders));
        }
        let mut held: Option<Held> = None;
        let mut retry = RETRY_MIN;
        let mut looked = self.env.monotonic();
        loop {
            let is_alone = held
                .as_ref()
                .is_none_or(|it| matches!(&it.ways, Planned::Clear(it) if it.is_empty()));
            if is_alone {
                self.wake_ways.notified().await;
            } else {
                let told = std::pin::pin!(self.wake_ways.notified());
                let later = std::pin::pin!(self.env.sleep(LOOK_EVERY));
                select(told, later).await;
            }
            // A large cluster has news all the time: these must not put the look off.
            let now = self.env.monotonic();
            let is_due = !is_alone && now.saturating_sub(looked) >= LOOK_EVERY;
            if is_due {
                looked = now;
            }
            let wanted = self.wanted.load(Ordering::SeqCst);
            match self.hold_ways(held.as_ref().filter(|_| !is_due)) {
                Ok(now) => {
                    let (Planned::Clear(Ways { left_out, .. })
                    | Planned::Encrypted(encrypted::Ways { left_out, .. })) = &now.ways;
                    self.note_ways((!left_out.is_empty()).then(|| left_out.join("; ")));
                    held = Some(now);
                    retry = RETRY_MIN;
                    self.ways_written.send_replace(wanted);
                }
                Err(text) => {
                    self.note_ways(Some(text));
                    held = None;
                    self.env.sleep(retry).await;
                    retry = (retry * 2).min(RETRY_MAX);
                    self.wake_ways.notify_one();
                }
            }
        }
    }

    /// Brings the kernel up to date, unless what is wanted is what `held` has.
    fn hold_ways(&self, held: Option<&Held>) -> Result<Held, String> {
        let (end, pod_cidr6) = {
            let ledger = self.ledger();
            let ledger = ledger.as_ref().ok_or("the node has no pod CIDR yet")?;
            let end = TunnelEnd {
                pod_cidr: ledger.cidr(),
                gateway: ledger.gateway(),
                gateway6: ledger.gateway6(),
                network_id: self.network_id(),
            };
            (end, ledger.cidr6())
        };
        let host = remote::host_addresses(&self.names).map_err(|it| chain(&it))?;
        let place = Place {
            node_name: &self.config.node_name,
            pod_cidr: end.pod_cidr,
            service_cidr: self.service_cidr,
            ipv6: pod_cidr6.zip(self.service_cidr6).map(<[_; 2]>::from),
            host: &host,
        };
        let now = {
            let view = self.view();
            let ways = match &self.encryption {
                None => Planned::Clear(ways::plan(&place, &view)),
                Some(it) => Planned::Encrypted(encrypted::plan(&place, &view, &it.cluster)),
            };
            Held { ways, is_whole: view.has_all_nodes() }
        };
        match &now.ways {
            _ if held == Some(&now) => {}
            Planned::Clear(ways) => {
                remote::hold(&self.names, &end, ways, now.is_whole).map_err(|it| chain(&it))?;
            }
            Planned::Encrypted(ways) => self.hold_encrypted(&end, ways, now.is_whole)?,
        }
        Ok(now)
    }

    /// The carrier first: a node that is gone loses its pipe whatever the kernel says. Routes and rules each close the way out, so
    /// a refusal of one does not keep the other back.
    fn hold_encrypted(
        &self,
        end: &TunnelEnd,
        ways: &encrypted::Ways,
        is_whole: bool,
    ) -> Result<(), String> {
        if let Some(encryption) = &self.encryption {
            encryption.ways.send_replace(ways.clone());
        }
        let led = remote::hold_encrypted(&self.names, end, ways, is_whole);
        let networks =
            led.as_ref().map_or_else(|_| ways.networks.iter().copied().collect(), Vec::clone);
        for own in &ways.own {
            nft::table::encrypted::replace(&self.names, *own, &networks)
                .map_err(|it| chain(&it))?;
        }
        led.map(drop).map_err(|it| chain(&it))
    }

    /// All hosts of a cluster have one network of services, and two clusters on one host cannot.
    fn network_id(&self) -> u32 {
        let digest = Sha256::digest(self.service_cidr.to_string().as_bytes());
        u32::from_be_bytes([0, digest[0], digest[1], digest[2]]).max(1)
    }

    fn note_ways(&self, problem: Option<String>) {
        self.telling.note(Subject::Ways, problem.clone().filter(|_| self.encryption.is_some()));
        self.telling.wake.notify_one(); // Nodes may have other keys.
        let mut noted = self.ways_problem.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if problem.is_some() && *noted != problem {
            let text = problem.as_deref().unwrap_or_default();
            tracing::warn!(text, "not all pods of other nodes are reached from this host");
        }
        *noted = problem;
    }
}
