//! Watches one of kactor's nftables tables in each family, so that it is rewritten if something else changes or deletes
//! it.

use std::collections::BTreeMap;

use kactor_runtime::watch;
use tokio::sync::Notify;

use super::NodeNetwork;
use crate::nft::fingerprint::{self, TableFingerprint};
use crate::nft::message::NftFamily;

pub(super) struct TableMonitor {
    table: String,
    /// A chain of the table that always has rules.
    chain: &'static str,
    /// The fingerprint of each table when it was last written.
    fingerprints: BTreeMap<NftFamily, TableFingerprint>,
    notifications: watch::Receiver<()>,
}

impl TableMonitor {
    pub(super) fn new(network: &NodeNetwork, table: &str, chain: &'static str) -> Self {
        let notifications = network.tables_changed.subscribe();
        Self { table: table.to_owned(), chain, fingerprints: BTreeMap::new(), notifications }
    }

    /// Waits for `wake` or for a table to be changed externally. Returns true in the latter case, when all tables must
    /// be rewritten even if their desired state is unchanged.
    pub(super) async fn wait_for_change(&mut self, network: &NodeNetwork, wake: &Notify) -> bool {
        tokio::select! { biased;
            () = self.wait_for_damage(network) => true,
            () = wake.notified() => false,
        }
    }

    pub(super) async fn wait_for_damage(&mut self, network: &NodeNetwork) {
        loop {
            self.notifications.next_change().await;
            for (family, written) in &self.fingerprints {
                match self.read_fingerprint(*family) {
                    Some(current) if current == *written => {}
                    Some(_) => {
                        return network
                            .report_repair(&format!("the nftables table {}", self.table));
                    }
                    None => return, // No later notification may come, so assume the worst.
                }
            }
        }
    }

    /// Records the table's fingerprint after a write.
    pub(super) fn record_write(&mut self, family: impl Into<NftFamily>) {
        let family = family.into();
        self.fingerprints.remove(&family);
        let fingerprint = self.read_fingerprint(family);
        self.fingerprints.extend(fingerprint.map(|it| (family, it)));
    }

    fn read_fingerprint(&self, family: NftFamily) -> Option<TableFingerprint> {
        fingerprint::read_in(family, &self.table, self.chain).ok()
    }
}
