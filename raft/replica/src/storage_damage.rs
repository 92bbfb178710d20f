//! The damage that a running replica has found in its files, and what `kactor status` says about it.
//!
//! The state is in memory, so a rewrite of the database repairs its files. That must wait while a version whose only
//! copy is damaged is still retained. Such versions are Events and replaced versions, which are compacted in time.

use std::error::Error;
use std::path::Path;
use std::sync::atomic::Ordering;

use kactor_protocol::ErrorChain;
use kactor_state::DamageFlag;
use parking_lot::{Mutex, MutexGuard};

const CHECK_DISK: &str = "Check the data directory's disk for errors (`dmesg`)";

#[derive(Default)]
pub(crate) struct StorageDamage {
    /// Whether the current generation is damaged. Readers of mapped bodies set it too.
    is_database_damaged: DamageFlag,
    findings: Mutex<Findings>,
}

#[derive(Default)]
struct Findings {
    database: Option<String>,
    journal: Option<String>,
    /// Why the last check could not restore the identity file or its copy.
    identity: Option<String>,
    /// The database is damaged, but none of the bodies that a rewrite would copy from it.
    is_repair_due: bool,
    /// Damage that is gone. It is still reported for a while, because the disk may be failing.
    repaired: Option<String>,
}

impl StorageDamage {
    pub fn new(is_database_damaged: DamageFlag) -> Self {
        Self { is_database_damaged, findings: Mutex::default() }
    }

    fn findings(&self) -> MutexGuard<'_, Findings> {
        self.findings.lock()
    }

    pub fn record_in_database(&self, error: &(dyn Error + 'static)) {
        let (mut findings, text) = (self.findings(), ErrorChain(error).to_string());
        self.is_database_damaged.store(true, Ordering::Relaxed);
        findings.is_repair_due = false;
        if findings.database.replace(text.clone()).is_none() {
            tracing::error!(error = text, "the store's database is damaged");
        }
    }

    /// Records the result of a check of the whole journal.
    pub fn record_journal_check(&self, damage: Option<String>) {
        let mut findings = self.findings();
        match (std::mem::replace(&mut findings.journal, damage.clone()), damage) {
            (None, Some(error)) => tracing::error!(error, "the store's journal is damaged"),
            (Some(purged), None) => findings.repaired = Some(purged),
            _ => {}
        }
    }

    pub fn record_identity_check(&self, failure: Option<String>) {
        self.findings().identity = failure;
    }

    /// Returns whether the database is damaged and a rewrite is not known to succeed.
    pub fn blocks_rewrite(&self) -> bool {
        self.is_database_damaged.load(Ordering::Relaxed) && !self.is_repair_due()
    }

    pub fn is_repair_due(&self) -> bool {
        self.findings().is_repair_due
    }

    /// Records that all retained bodies are intact.
    pub fn allow_repair(&self) {
        self.findings().is_repair_due = true;
    }

    /// Records that a new generation has replaced the current one.
    pub fn record_rewrite(&self) {
        let mut findings = self.findings();
        findings.is_repair_due = false;
        if self.is_database_damaged.swap(false, Ordering::Relaxed) {
            tracing::warn!("repaired the store's database by rewriting it");
            findings.repaired =
                Some(findings.database.take().unwrap_or("a damaged object version".into()));
        }
    }

    pub fn record_repaired(&self, damage: String) {
        self.findings().repaired = Some(damage);
    }

    pub fn has_repaired(&self) -> bool {
        self.findings().repaired.is_some()
    }

    pub fn forget_repaired(&self) {
        self.findings().repaired = None;
    }

    /// Describes damage that would prevent the next start of the store in `dir`.
    pub fn problem(&self, dir: &Path, has_other_voters: bool) -> Option<String> {
        let findings = self.findings();
        let (damage, remedy_alone) = if let Some(journal) = &findings.journal {
            let remedy = "save a snapshot now with `kactor snapshot save FILE`, stop kactor and run `kactor snapshot \
                          restore FILE --force`";
            (journal.clone(), remedy)
        } else if self.is_database_damaged.load(Ordering::Relaxed) {
            let found_by_reader = || {
                format!(
                    "an object in {}/applied/generation-*/versions has a wrong checksum",
                    dir.display()
                )
            };
            let remedy = "keep kactor running, because it repairs the file once the damaged Events and old versions \
                          have expired. If kactor stops before that and does not start, restore a snapshot with \
                          `kactor snapshot restore FILE --force`. If a list of Events fails, delete the Event that its \
                          error names with `kubectl delete --raw \
                          '/api/v1/namespaces/NS/events/NAME?ignoreStoreReadErrorWithClusterBreakingPotential=true'`";
            (findings.database.clone().unwrap_or_else(found_by_reader), remedy)
        } else {
            return None;
        };
        let remedy = match has_other_voters {
            true => {
                "run `kactor down && kactor recover --rebuild-store` on this host and start kactor"
            }
            false => remedy_alone,
        };
        Some(format!(
            "the store is damaged on this host's disk: {damage}. {CHECK_DISK}, and {remedy}"
        ))
    }

    /// Describes a failure to restore the identity file or its copy.
    pub fn identity_problem(&self) -> Option<String> {
        let failure = self.findings().identity.clone()?;
        Some(format!(
            "the store's identity cannot be repaired on this host's disk: {failure}. {CHECK_DISK}, and save a \
             snapshot before you stop kactor"
        ))
    }

    /// Describes damage that was recently repaired.
    pub fn repaired_problem(&self) -> Option<String> {
        let damage = self.findings().repaired.clone()?;
        Some(format!(
            "the store was damaged on this host's disk and has been repaired: {damage}. {CHECK_DISK}"
        ))
    }
}
