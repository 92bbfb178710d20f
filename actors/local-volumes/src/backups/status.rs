//! Collects the state of all volumes and their backups from the cache, for `kactor status` and `/metrics`.

use kactor_cache::ClusterCache;
use kactor_cache::reflector::SharedCache;
use kactor_metrics::MetricsPage;
use kactor_model::well_known::{
    COPY_ANNOTATION, RESTORE_ANNOTATION, STANDBY_ANNOTATION, SURVEY_ANNOTATION,
};
use kactor_protocol::node::LOCAL_PV_NODE_LABEL;
use kactor_protocol::node_calls::ClaimName;
use kactor_protocol::store::Key;
use kactor_runtime::env::Env;
use kactor_volume_model::failover::{StrandedCause, StrandedVolume};
use kactor_volume_model::identity::CopyIdentity;
use kactor_volume_model::report::{HostSummary, SUMMARY_ANNOTATION};
use kactor_volume_model::standby::StandbyRecord;
use kactor_volume_model::survey::{
    BACKUP_CHECK_ANNOTATION, BackupCheck, NEWER_BACKUP_ANNOTATION, SurveyRecord,
    UNCONFIRMED_ANNOTATION,
};

use crate::report::{BackupReporter, CopyStatus, UNSEEN_AGE_MAX, VolumeState, rejected_backup};
use crate::settings::BACKUP_LABEL;
use kactor_volume_model::records::{BackupRecord, RECORD_ANNOTATION, RestoreOrder};

fn reporter(env: &Env) -> BackupReporter {
    BackupReporter { now: env.wall(), uptime: env.monotonic() }
}

fn volume_states(cache: Option<&SharedCache>) -> Vec<VolumeState> {
    let Some(cache) = cache.map(|it| it.snapshot()) else { return Vec::new() };
    let volumes = cache.persistent_volumes().iter().filter(|it| it.phase != "Released");
    let states = volumes.filter_map(|volume| {
        let record = BackupRecord::parse(volume.meta.annotation(RECORD_ANNOTATION));
        let order = RestoreOrder::parse(volume.meta.annotation(RESTORE_ANNOTATION));
        let claim = volume.claim_ref().filter(|_| record.is_some() || order.is_some())?;
        Some(VolumeState {
            volume: volume.name().to_owned(),
            claim: ClaimName { namespace: claim.namespace.clone(), name: claim.name.clone() },
            host: volume.meta.labels.get(LOCAL_PV_NODE_LABEL)?.clone(),
            record: record.unwrap_or_default(),
            order,
        })
    });
    states.collect()
}

pub fn problems(env: &Env, cache: Option<&SharedCache>) -> Vec<String> {
    let (reporter, states) = (reporter(env), volume_states(cache));
    let mut problems: Vec<String> = states.iter().filter_map(|it| reporter.problem(it)).collect();
    let Some(cache) = cache.map(|it| it.snapshot()) else { return problems };
    problems.extend(cache.persistent_volumes().iter().filter_map(|volume| {
        let current = CopyIdentity::parse(volume.meta.annotation(COPY_ANNOTATION))?;
        rejected_backup(states.iter().find(|it| it.volume == volume.name())?, &current)
    }));
    for claim in cache.persistent_volume_claims().iter() {
        let is_expected = claim.meta.labels.get(BACKUP_LABEL).is_some_and(|it| it == "true")
            && claim.is_bound()
            && reporter.now.since(claim.meta.created) > UNSEEN_AGE_MAX;
        let is_covered = |it: &VolumeState| {
            claim.volume.as_deref() == Some(it.volume.as_str()) && reporter.is_covered(it)
        };
        if is_expected && !states.iter().any(is_covered) {
            problems.push(format!(
                "PVC {}/{} has the label {BACKUP_LABEL} but no schedule has backed it up; it must be a local \
                 volume in a cluster with --volume-backup-schedule, and match its --volume-backup-selector",
                claim.meta.namespace(),
                claim.meta.name()
            ));
        }
    }
    problems
}

pub fn write_metrics(page: &mut MetricsPage, env: &Env, cache: Option<&SharedCache>) {
    reporter(env).write_metrics(page, &volume_states(cache));
    CopyStatus { now: env.wall(), ..copy_status(cache) }.write_metrics(page);
}

pub fn copy_problems(env: &Env, cache: Option<&SharedCache>) -> Vec<String> {
    CopyStatus { now: env.wall(), ..copy_status(cache) }.problems()
}

fn copy_status(cache: Option<&SharedCache>) -> CopyStatus {
    cache.map(|it| copy_status_of(&it.snapshot())).unwrap_or_default()
}

/// A failed disk is reported once for its host.
fn stranded_cause(cache: &ClusterCache, host: &str) -> Option<StrandedCause> {
    let Some(node) = cache.nodes().get(&Key::new("", "nodes", "", host).ok()?) else {
        return Some(StrandedCause::HostRemoved);
    };
    (node.ready()?.status == "Unknown").then_some(StrandedCause::HostDown)
}

fn copy_status_of(cache: &ClusterCache) -> CopyStatus {
    let mut status = CopyStatus::default();
    for volume in cache.persistent_volumes().iter().filter(|it| it.phase != "Released") {
        let Some(claim) = volume.claim_ref() else { continue };
        let claim = || ClaimName { namespace: claim.namespace.clone(), name: claim.name.clone() };
        let survey = SurveyRecord::parse(volume.meta.annotation(SURVEY_ANNOTATION));
        let is_ordered = volume.meta.annotation(RESTORE_ANNOTATION).is_some();
        if let Some(hosts) = volume.meta.annotation(UNCONFIRMED_ANNOTATION)
            && survey.is_none()
        {
            status.unconfirmed.push((claim(), volume.name().to_owned(), hosts.to_owned()));
        }
        if survey.is_none() && !is_ordered {
            let check = BackupCheck::parse(volume.meta.annotation(BACKUP_CHECK_ANNOTATION));
            if check.is_some_and(|it| it.has_failed) {
                status.unchecked.push((claim(), volume.name().to_owned()));
            }
            let standby = StandbyRecord::parse(volume.meta.annotation(STANDBY_ANNOTATION));
            if let Some(host) = volume.meta.labels.get(LOCAL_PV_NODE_LABEL)
                && volume.phase == "Bound"
                && let Some(cause) = stranded_cause(cache, host)
            {
                let record = BackupRecord::parse(volume.meta.annotation(RECORD_ANNOTATION));
                let (host, last_backup) = (host.clone(), record.and_then(|it| it.last_success));
                status.stranded.push(StrandedVolume {
                    claim: claim(),
                    host,
                    cause,
                    last_backup,
                    standby,
                });
            } else {
                status.standbys.extend(standby.map(|it| (claim(), it)));
            }
        }
        status.surveys.extend(survey.filter(|_| !is_ordered).map(|it| (claim(), it)));
        let newer = volume.meta.annotation(NEWER_BACKUP_ANNOTATION);
        status
            .newer_backups
            .extend(newer.map(|id| (claim(), volume.name().to_owned(), id.to_owned())));
    }
    for node in cache.nodes().iter().filter(|it| it.is_kactor_host()) {
        let summary = HostSummary::parse(node.meta.annotation(SUMMARY_ANNOTATION));
        status.hosts.extend(summary.map(|it| (node.name().to_owned(), it)));
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_of_a_removed_host_is_reported() {
        for (host, expected) in [("n1", false), ("n2", true)] {
            let fixture = kactor_cache::fixture::parse(&format!(
                "node/n1\npv/v label=kactor.dev/node:{host} claim=default/c@u phase=Bound"
            ));
            let text = copy_status_of(fixture.cache()).problems().concat();
            assert_eq!(text.contains("has left the cluster"), expected, "{text}");
        }
    }

    #[test]
    fn volume_of_a_host_that_is_down_is_reported_with_its_backup_and_the_failover() {
        let mut fixture = kactor_cache::fixture::parse(
            "node/n2 ready=Unknown\npv/v label=kactor.dev/node:n2 claim=default/c@u phase=Bound",
        );
        let text = copy_status_of(fixture.cache()).problems().concat();
        assert!(text.contains("the only copy") && !text.contains("delete"), "{text}");
        let key = kactor_cache::fixture::key_of("pv/v");
        let mut volume = fixture.body(&key).unwrap().clone();
        let last_success = Some(kactor_protocol::Timestamp::from_seconds(60));
        let record = serde_json::to_string(&BackupRecord { last_success, ..Default::default() });
        volume["metadata"]["annotations"][RECORD_ANNOTATION] = record.unwrap().into();
        fixture.put(&key, volume);
        let now = kactor_protocol::Timestamp::from_seconds(5460);
        let text = CopyStatus { now, ..copy_status_of(fixture.cache()) }.problems().concat();
        for part in ["default/c is on n2", "1h30m old", "restore -n default c --host NAME"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
