//! Watches one of kactor's nftables tables in each family, so that it is rewritten if something else changes or deletes
//! it.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use kactor_runtime::env::Env;
use tokio::sync::Notify;

use crate::nft::fingerprint::{self, TableFingerprint};
use crate::nft::message::NftFamily;

const CHECK_INTERVAL: Duration = Duration::from_secs(15);

pub(super) struct TableMonitor {
    table: String,
    /// A chain of the table that always has rules.
    chain: &'static str,
    /// The fingerprint of each table when it was last written.
    fingerprints: BTreeMap<NftFamily, TableFingerprint>,
    last_check: Duration,
}

impl TableMonitor {
    pub(super) fn new(table: &str, chain: &'static str) -> Self {
        Self {
            table: table.to_owned(),
            chain,
            fingerprints: BTreeMap::new(),
            last_check: Duration::ZERO,
        }
    }

    /// Waits for a notification or for a table to be changed externally. Returns true in the latter case, when all
    /// tables must be rewritten even if their desired state is unchanged.
    pub(super) async fn wait_for_change(&mut self, env: &Env, wake: &Notify) -> bool {
        if self.fingerprints.is_empty() {
            wake.notified().await;
            return false;
        }
        loop {
            let due = self.last_check + CHECK_INTERVAL;
            let notified = pin!(wake.notified());
            let timer = env.sleep(due.saturating_sub(env.monotonic()));
            let was_notified = matches!(select(notified, timer).await, Either::Left(_));
            // Check the deadline instead of the timer: in a large cluster, constant notifications would otherwise
            // postpone the check forever.
            if env.monotonic() >= due {
                self.last_check = env.monotonic();
                // A table that cannot be read now is checked next time.
                let has_changed = |(family, fingerprint): (&NftFamily, &TableFingerprint)| {
                    self.read_fingerprint(*family).is_some_and(|it| it != *fingerprint)
                };
                if self.fingerprints.iter().any(has_changed) {
                    tracing::warn!(
                        table = self.table,
                        "nftables table was changed by another process; rewriting it"
                    );
                    return true;
                }
            }
            if was_notified {
                return false;
            }
        }
    }

    /// Records the table's fingerprint after a successful write.
    pub(super) fn record_write(&mut self, env: &Env, family: impl Into<NftFamily>) {
        let family = family.into();
        self.fingerprints.remove(&family);
        // Restart the check interval only if no other family is being monitored. Otherwise, frequent writes in one
        // family would postpone the check of the other.
        if self.fingerprints.is_empty() {
            self.last_check = env.monotonic();
        }
        let fingerprint = self.read_fingerprint(family);
        self.fingerprints.extend(fingerprint.map(|it| (family, it)));
    }

    fn read_fingerprint(&self, family: NftFamily) -> Option<TableFingerprint> {
        fingerprint::read_in(family, &self.table, self.chain).ok()
    }
}
