//! Collects the evidence for `crate::survey` from the hosts, and writes its verdicts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use kactor_json::{Value, json};
use kactor_model::hosts::is_kactor_host;
use kactor_model::volume_transfer::affinity_hostname;
use kactor_model::well_known::{PROVISIONED_BY_ANNOTATION, SURVEY_ANNOTATION};
use kactor_model::{json, meta};
use kactor_protocol::node::{LOCAL_PV_NODE_LABEL, LOCAL_PV_PROVISIONER};
use kactor_protocol::node_calls::ClaimName;
use kactor_store::StoredObject;
use kactor_text::format::error_chain;
use kactor_volume_model::backup::Backup;
use kactor_volume_model::commands::BackupListing;
use kactor_volume_model::records::{
    KEY_SECRET_NAME, KEY_SECRET_NAMESPACE, RestoreOrder, claim_of, host_of,
};
use kactor_volume_model::report::SUMMARY_ANNOTATION;
use kactor_volume_model::survey::{
    BACKUP_CHECK_ANNOTATION, BackupCheck, REPLACED_NODE, SurveyRecord, UNCONFIRMED_ANNOTATION,
};
use tokio::sync::Mutex;

use super::queue::StepOutcome;
use super::state::{api_error, core};
use super::{Coordinator, parse_if_annotated};
use crate::backup_check;
use crate::evidence::{Candidate, Evidence, HostAnswer, is_released};
use crate::plan::{Stamp, annotate};
use crate::survey::{self, Survey, Verdict};

const CONCURRENT_HOSTS: usize = 32;
/// The volumes of a survey share the hosts' answers for this long.
const EVIDENCE_AGE_MAX: Duration = Duration::from_secs(1);
/// While a volume waits. Each listing costs its host a process.
const LISTING_AGE_MAX: Duration = Duration::from_secs(60);
const SLOW_FAILURE: Duration = Duration::from_secs(5);
const CHECK_RETRY: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct HostQueries {
    /// By host.
    summaries: parking_lot::Mutex<BTreeMap<String, String>>,
    /// With the time at which it was complete.
    evidence: Mutex<Option<(Duration, Evidence)>>,
    /// Held during a listing.
    listing: Mutex<Option<ListingFailure>>,
    /// From the last check of the copies.
    backup_hosts: Mutex<BackupHosts>,
}

impl HostQueries {
    /// Returns whether the host's summary of its copies has changed.
    pub fn observe_node(&self, host: &str, node: Option<&StoredObject>) -> bool {
        let summary = node.and_then(summary_of);
        let earlier = match summary.clone() {
            Some(summary) => self.summaries.lock().insert(host.to_owned(), summary),
            None => self.summaries.lock().remove(host),
        };
        earlier != summary
    }
}

/// A bucket that is down takes long to fail, so the volumes that have queued meanwhile share that failure.
struct ListingFailure {
    host: String,
    at: Duration,
    error: String,
}

/// The hosts that have made a volume's backups, by its name and its unconfirmed copies.
type BackupHosts = BTreeMap<(String, String), BTreeSet<String>>;

/// What the survey of one volume remembers between its looks.
#[derive(Default)]
pub(super) struct SurveyProgress {
    /// With its host and time.
    listing: Option<(String, Duration, BackupListing)>,
}

/// The host that lists the volume's backups: if possible, the one that would restore them.
fn backup_reader(evidence: &Evidence, volume: &Value, record: &SurveyRecord) -> Option<String> {
    let destination = record.destination(host_of(volume));
    let mut hosts = std::iter::once(destination).chain(evidence.hosts.keys().map(String::as_str));
    let reader = hosts.find(|host| match evidence.report(host) {
        Some(report) => report.has_backup_store,
        None => record.expects_backup && evidence.runs_0_2(host),
    });
    reader.filter(|_| !claim_of(volume).name.is_empty()).map(str::to_owned)
}

/// How the backup that a volume would get fits the other claims of its group.
enum Instants {
    Same,
    /// One of them has no volume, so there is nothing to choose. Holds the warning.
    Incomplete(String),
    /// Describes the backups among which the user must choose.
    Different(Vec<String>),
}

/// `own` are the volume's backups, and `others` those of the PVC `name`.
fn instant_choices(
    newest: &Backup,
    own: &[Candidate],
    name: &str,
    others: &[Backup],
) -> Vec<String> {
    let first = format!(
        "{}, but PVC {name:?} of the same pod has data of another instant",
        Candidate::backup(newest)
    );
    let common = own
        .iter()
        .filter_map(Candidate::as_backup)
        .filter(|it| others.iter().any(|other| other.is_same_instant(it)))
        .max_by_key(|it| it.time);
    let common =
        common.map(|it| format!("{} is from their last common instant", Candidate::backup(it)));
    std::iter::once(first).chain(common).collect()
}

fn summary_of(node: &StoredObject) -> Option<String> {
    let node = parse_if_annotated(node, &[SUMMARY_ANNOTATION]).filter(is_kactor_host)?;
    meta::annotation(&node, SUMMARY_ANNOTATION).map(str::to_owned)
}

impl Coordinator {
    /// Returns whether to look at the volume again at once.
    pub(super) async fn survey(
        &self,
        volume: &Value,
        record: &SurveyRecord,
        progress: &mut SurveyProgress,
    ) -> anyhow::Result<bool> {
        let began = self.now();
        let mut evidence = self.shared_evidence().await?;
        let mut backups_error = None;
        let reader = backup_reader(&evidence, volume, record);
        let listing = match reader.clone() {
            Some(host) => self.list_backups(host, volume, progress).await,
            None => Err("no host has --s3 or --volume-backup-dir".to_owned()),
        };
        match listing {
            Ok(listing) => evidence = evidence.with_backups(listing),
            Err(error) => {
                let answer = self.may_have_backups(&evidence, volume, reader).await?;
                // Nothing can have taken over from an only host.
                backups_error = answer.unwrap_or(evidence.hosts.len() > 1).then_some(error);
            }
        }
        let (backups_error, stamp) = (backups_error.as_deref(), Stamp::new(self.client.api.env()));
        let mut verdict =
            Survey { volume, record, evidence: &evidence, backups_error, stamp }.decide();
        let patch = annotate(volume, &verdict.annotations);
        // A backup that began before the cluster was restored may have ended since an earlier look.
        let lacks_backup = SurveyRecord::of(&patch).is_some_and(|it| it.is_diverged())
            && evidence.backup_gap(meta::name(volume)).is_some();
        if (SurveyRecord::of(&patch).is_none() || lacks_backup)
            && progress.listing.take_if(|it| it.1 < began).is_some()
        {
            return Ok(true);
        }
        let mut warning = None;
        if let Some(order) = RestoreOrder::of(&patch) {
            match self.compare_instants(&evidence, volume, &order).await? {
                Instants::Same => {}
                Instants::Incomplete(message) => warning = Some(message),
                Instants::Different(choices) => {
                    verdict = survey::diverge(volume, record.clone(), choices)
                }
            }
        }
        let next = SurveyRecord::of(&annotate(volume, &verdict.annotations));
        // A check that was open in the snapshot is about an earlier restore.
        if next.is_none()
            && evidence.is_listed
            && BackupCheck::of(volume) == Some(BackupCheck::default())
        {
            verdict.annotations[BACKUP_CHECK_ANNOTATION] = Value::Null;
        }
        if next.as_ref() != Some(record) {
            self.apply(volume, verdict).await?;
        }
        if let Some(message) = warning {
            self.record_event(volume, "Warning", "VolumeInstantsDiffer", &message).await;
        }
        Ok(next.is_none_or(|it| it.is_diverged()))
    }

    /// Returns whether the check has ended.
    pub(super) async fn check_backups(
        &self,
        volume: &Value,
        check: BackupCheck,
    ) -> anyhow::Result<bool> {
        let mut evidence = self.shared_evidence().await?;
        let record = SurveyRecord { expects_backup: true, ..SurveyRecord::default() };
        let reader = backup_reader(&evidence, volume, &record);
        let mut progress = SurveyProgress::default();
        if let Some(host) = reader.clone()
            && let Ok(listing) = self.list_backups(host, volume, &mut progress).await
        {
            evidence = evidence.with_backups(listing);
        } else if reader.is_none() && evidence.report(host_of(volume)).is_none() {
            return Ok(false);
        } else if self.may_have_backups(&evidence, volume, reader).await? != Some(false) {
            if !check.has_failed {
                let failed = BackupCheck { has_failed: true, ..check }.to_annotation();
                let annotations = json!({ BACKUP_CHECK_ANNOTATION: failed });
                self.apply(volume, Verdict { annotations, event: None }).await?;
            }
            return Ok(false);
        }
        self.apply(volume, backup_check::decide(&evidence, volume, check)).await?;
        Ok(true)
    }

    /// For a volume whose backups cannot be listed. With a bucket for snapshots alone, that lasts forever.
    /// Returns `None` if only the bucket could tell, and it is down.
    async fn may_have_backups(
        &self,
        evidence: &Evidence,
        volume: &Value,
        reader: Option<String>,
    ) -> anyhow::Result<Option<bool>> {
        let ClaimName { namespace, name } = claim_of(volume);
        if name.is_empty() {
            return Ok(Some(false));
        }
        let key = core("secrets").in_namespace(KEY_SECRET_NAMESPACE).named(KEY_SECRET_NAME);
        if evidence.last_successes.contains_key(meta::name(volume))
            || self.client.get(key).await.map_err(api_error)?.is_some()
        {
            return Ok(Some(true));
        }
        let Some(host) = reader else { return Ok(Some(false)) };
        // The key may be newer than the snapshot. The names of the repositories need none.
        let claims = self.ask_for_claims(&host, namespace).await.ok();
        Ok(claims.map(|it| it.iter().any(|it| it.name == name)))
    }

    /// Looks at the next claim of the backup's group. The claims form a ring, so one listing for each finds any
    /// difference.
    async fn compare_instants(
        &self,
        evidence: &Evidence,
        volume: &Value,
        order: &RestoreOrder,
    ) -> anyhow::Result<Instants> {
        let backup = evidence.backups.iter().find(|it| order.backup.as_ref() == Some(&it.id));
        let Some(backup) = backup.filter(|it| !it.companions().is_empty()) else {
            return Ok(Instants::Same);
        };
        let volumes = self.list("persistentvolumes", LOCAL_PV_NODE_LABEL).await?;
        let mut result = Instants::Same;
        for name in backup.companions() {
            let claim =
                ClaimName { namespace: order.source.namespace.clone(), name: name.to_owned() };
            let Some(other) = volumes.iter().find(|it| claim_of(it) == claim && !is_released(it))
            else {
                result = Instants::Incomplete(format!(
                    "the volume gets its backup of {}, but PVC {name:?} of the same pod has no volume",
                    backup.time
                ));
                continue;
            };
            let mut progress = SurveyProgress::default();
            let listing = self.list_backups(order.host.clone(), other, &mut progress).await;
            let theirs = evidence.clone().with_backups(listing.map_err(anyhow::Error::msg)?);
            if !survey::shares_instant(&theirs, other, backup) {
                let own = evidence.own_backups(volume);
                result = Instants::Different(instant_choices(backup, &own, name, &theirs.backups));
            }
            break;
        }
        Ok(result)
    }

    async fn list_backups(
        &self,
        host: String,
        volume: &Value,
        progress: &mut SurveyProgress,
    ) -> Result<BackupListing, String> {
        let queued = self.now();
        if let Some((reader, at, listing)) = &progress.listing
            && *reader == host
            && queued < *at + LISTING_AGE_MAX
        {
            return Ok(listing.clone());
        }
        let mut failure = self.host_queries.listing.lock().await;
        if let Some(it) = failure.as_ref().filter(|it| it.host == host && it.at > queued) {
            return Err(it.error.clone());
        }
        let started = self.now();
        let listing = self.ask_for_backups(&host, claim_of(volume)).await;
        let (listing, at) = (listing.map_err(|it| it.to_string()), self.now());
        match &listing {
            Ok(listing) => progress.listing = Some((host, at, listing.clone())),
            Err(_) if at > started + SLOW_FAILURE => {
                let error = format!("the backups do not respond to host {host}");
                *failure = Some(ListingFailure { host, at, error });
            }
            Err(_) => {}
        }
        listing
    }

    pub(super) async fn apply(&self, volume: &Value, verdict: Verdict) -> anyhow::Result<()> {
        let (name, patch) = (meta::name(volume), annotate(volume, &verdict.annotations));
        self.client
            .merge_patch(core("persistentvolumes").named(name), patch)
            .await
            .map_err(api_error)?;
        if let Some((severity, reason, message)) = verdict.event {
            tracing::info!(
                volume = name,
                reason,
                detail = message,
                "compared the copies of a volume"
            );
            self.record_event(volume, severity, reason, &message).await;
        }
        Ok(())
    }

    pub(super) async fn list(&self, resource: &str, selector: &str) -> anyhow::Result<Vec<Value>> {
        let list =
            self.client.list(core(resource), selector.to_owned()).await.map_err(api_error)?;
        Ok(json::list(&list, "items").to_vec())
    }

    async fn shared_evidence(&self) -> anyhow::Result<Evidence> {
        let mut shared = self.host_queries.evidence.lock().await;
        if let Some((_, evidence)) =
            shared.as_ref().filter(|it| self.now() < it.0 + EVIDENCE_AGE_MAX)
        {
            return Ok(evidence.clone());
        }
        let nodes = self.list("nodes", "").await?;
        let hosts: Vec<String> = nodes
            .iter()
            .filter(|it| is_kactor_host(it))
            .map(|it| meta::name(it).to_owned())
            .collect();
        let volumes = self.list("persistentvolumes", LOCAL_PV_NODE_LABEL).await?;
        let mut evidence = Evidence::new(self.ask_hosts(&hosts).await, &volumes);
        evidence.replaced = nodes
            .iter()
            .filter(|it| meta::annotation(it, SURVEY_ANNOTATION) == Some(REPLACED_NODE))
            .map(|it| meta::name(it).to_owned())
            .collect();
        *shared = Some((self.now(), evidence.clone()));
        Ok(evidence)
    }

    async fn ask_hosts(&self, hosts: &[String]) -> BTreeMap<String, HostAnswer> {
        let mut answers = Vec::new();
        for chunk in hosts.chunks(CONCURRENT_HOSTS) {
            let requests: Vec<_> = chunk.iter().map(|it| self.ask_host(it)).collect();
            answers.extend(join_all(requests).await);
        }
        hosts.iter().cloned().zip(answers).collect()
    }

    /// Compares the idle volumes with the copies that hosts report.
    pub(super) async fn check_copies(&self) -> StepOutcome {
        let mut backup_hosts = self.host_queries.backup_hosts.lock().await;
        match self.check_once(&mut backup_hosts).await {
            Ok(true) => StepOutcome::Idle,
            Ok(false) => StepOutcome::Waiting { delay_max: CHECK_RETRY },
            Err(error) => StepOutcome::Failed {
                error: format!("failed to check the copies of volumes: {}", error_chain(&error)),
                delay_max: CHECK_RETRY,
            },
        }
    }

    /// Only the volume's own host is believed. Returns `None` if it cannot tell now.
    async fn find_backup_hosts(
        &self,
        evidence: &Evidence,
        volume: &Value,
    ) -> Option<BTreeSet<String>> {
        let host = host_of(volume);
        if evidence.report(host).is_some_and(|it| !it.has_backup_store) {
            return Some(BTreeSet::new());
        }
        let mut progress = SurveyProgress::default();
        let listing = self.list_backups(host.to_owned(), volume, &mut progress).await.ok()?;
        let (mut backups, lineage) = (listing.backups, evidence.current(volume).lineage);
        backups.retain(|it| it.identity().is_some_and(|it| it.lineage == lineage));
        Some(backups.into_iter().map(|it| it.hostname).collect())
    }

    /// Makes the API server derive the host label again where it may be wrong. kactor 0.3 let other programs change it,
    /// and the real host then reports an orphan.
    async fn repair_host_labels(&self, volumes: &[Value]) -> anyhow::Result<()> {
        for volume in volumes {
            let is_local =
                meta::annotation(volume, PROVISIONED_BY_ANNOTATION) == Some(LOCAL_PV_PROVISIONER);
            if is_local && affinity_hostname(volume).is_some_and(|it| it != host_of(volume)) {
                let resource = core("persistentvolumes").named(meta::name(volume));
                self.client.merge_patch(resource, json!({})).await.map_err(api_error)?;
            }
        }
        Ok(())
    }

    /// Returns whether all hosts that were asked have answered, and nothing was left to write.
    async fn check_once(&self, backup_hosts: &mut BackupHosts) -> anyhow::Result<bool> {
        let hosts: Vec<String> = self.host_queries.summaries.lock().keys().cloned().collect();
        if hosts.is_empty() {
            return Ok(true);
        }
        let repaired = self.repair_host_labels(&self.list("persistentvolumes", "").await?).await;
        let volumes = self.list("persistentvolumes", LOCAL_PV_NODE_LABEL).await?;
        let mut evidence = Evidence::new(self.ask_hosts(&hosts).await, &volumes);
        // A host without a summary matters only if another one has a copy of one of its volumes.
        let lineages: BTreeSet<&str> = evidence
            .copies()
            .filter_map(|it| Some(it.1.identity.as_ref()?.lineage.as_str()))
            .collect();
        let others: BTreeSet<String> = volumes
            .iter()
            .filter(|it| {
                lineages.contains(meta::name(it)) && !evidence.hosts.contains_key(host_of(it))
            })
            .map(|it| host_of(it).to_owned())
            .collect();
        let answers = self.ask_hosts(&Vec::from_iter(others)).await;
        evidence.hosts.extend(answers);
        let mut result = Ok(!evidence.hosts.values().any(|it| matches!(it, HostAnswer::Silent(_))));
        let mut earlier = std::mem::take(backup_hosts);
        for volume in &volumes {
            let mut makers = None;
            if let Some(unconfirmed) = meta::annotation(volume, UNCONFIRMED_ANNOTATION) {
                let key = (meta::name(volume).to_owned(), unconfirmed.to_owned());
                makers = match earlier.remove(&key) {
                    None => self.find_backup_hosts(&evidence, volume).await,
                    known => known,
                };
                result = result.map(|is_done| is_done && makers.is_some());
                backup_hosts.extend(makers.clone().map(|it| (key, it)));
            }
            let (makers, stamp) = (makers.unwrap_or_default(), Stamp::new(self.client.api.env()));
            if let Some(verdict) = survey::check(&evidence, volume, &makers, stamp) {
                result = self.apply(volume, verdict).await.and(result).map(|_| false);
            }
        }
        repaired.and(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn choice_between_instants_names_the_last_common_one() {
        let backups =
            crate::fixture::evidence("a:backup:first a:backup:first a:backup:first").backups;
        let own: Vec<Candidate> = backups.iter().map(Candidate::backup).collect();
        let choices = instant_choices(&backups[2], &own, "wal", &backups[..2]);
        assert_eq!(choices[1], format!("{} is from their last common instant", own[1]));
        assert_eq!(instant_choices(&backups[2], &own, "wal", &[]).len(), 1);
    }
}
