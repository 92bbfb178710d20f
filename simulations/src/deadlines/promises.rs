//! The times that the manual promises. Each promise lists what kactor owes at this instant. It shares no code with the
//! component that keeps it.

use std::time::Duration;

use kactor_json::Value;
use kactor_objects::{json, meta};
use kactor_protocol::HostId;
use kactor_protocol::certificates::renewal_time;
use kactor_rules::cron::{self, LocalTime};

use super::facts::{Facts, is_ready, time_of};
use crate::cluster::SNAPSHOT_INTERVAL;
use crate::situation::Process;
use crate::world::WALL_START;

const fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// A host is suspected after three seconds of silence, and its last keep-alive may be a second old.
const SUSPICION: Duration = seconds(4);
const GRACE_PERIOD: Duration = seconds(50);
/// A Lease may be renewed this long after the heartbeat that it records.
const LEASE_LAG: Duration = seconds(10);
/// The time between the evictions of two Nodes, and the longest wait for the first.
const EVICTION_INTERVAL: Duration = seconds(10);
const UNREACHABLE_TAINT: &str = "node.kubernetes.io/unreachable";
const SUSPECTED_ANNOTATION: &str = "kactor.dev/suspected-down";

/// The time that kactor gets after a debt is due.
#[derive(Debug, Clone, Copy)]
pub(super) enum Margin {
    /// It counts while one leader can commit.
    OfLeader(Duration),
    /// It counts while a healthy majority of the voters is connected.
    OfMajority(Duration),
}

impl Margin {
    pub fn time(self) -> Duration {
        let (Self::OfLeader(time) | Self::OfMajority(time)) = self;
        time
    }
}

pub(super) struct Promise {
    pub name: &'static str,
    pub invariant: &'static str,
    pub margin: Margin,
    pub debts: fn(&Facts) -> Vec<Debt>,
}

/// Something that has not happened yet.
pub(super) struct Debt {
    /// Identifies the debt among those of its promise.
    pub subject: String,
    pub missing: String,
    /// When and why it arose.
    pub cause: (Duration, String),
    /// When a user who knows only the cause expects it.
    pub promised_at: Duration,
    /// When it is due, given the limits that the manual states. `None` means that one of them applies now.
    pub due_at: Option<Duration>,
}

impl Debt {
    /// A debt that is due `after` its cause.
    fn new(
        subject: impl ToString,
        missing: String,
        cause: (Duration, String),
        after: Duration,
    ) -> Self {
        let promised_at = cause.0 + after;
        Self {
            subject: subject.to_string(),
            missing,
            cause,
            promised_at,
            due_at: Some(promised_at),
        }
    }

    fn not_before(self, time: impl Into<Option<Duration>>) -> Self {
        Self { due_at: self.due_at.zip(time.into()).map(|it| it.0.max(it.1)), ..self }
    }

    fn only_if(self, holds: bool) -> Self {
        Self { due_at: self.due_at.filter(|_| holds), ..self }
    }
}

pub(super) const PROMISES: &[Promise] = &[
    Promise {
        name: "leader-in-time",
        invariant: "A healthy majority of the voters has a leader that can commit within ten seconds.",
        margin: Margin::OfMajority(seconds(10)),
        debts: leader,
    },
    Promise {
        name: "traffic-leaves-in-time",
        invariant: "Traffic leaves a host within five seconds after it has lost its power or its network.",
        margin: Margin::OfLeader(seconds(1)),
        debts: traffic,
    },
    Promise {
        name: "not-ready-in-time",
        invariant: "The Node of a host that is not heard is NotReady within 70 seconds.",
        margin: Margin::OfLeader(seconds(10)),
        debts: not_ready,
    },
    Promise {
        name: "evicted-in-time",
        invariant: "The pods of a lost host are evicted when their tolerations have expired.",
        margin: Margin::OfLeader(seconds(5)),
        debts: evictions,
    },
    Promise {
        name: "hosts-return-in-time",
        invariant: "A host that runs and reaches the leader is Ready and gets traffic within 70 seconds.",
        margin: Margin::OfLeader(seconds(10)),
        debts: returns,
    },
    Promise {
        name: "cron-jobs-in-time",
        invariant: "A CronJob's Job is created within five seconds of its time.",
        margin: Margin::OfLeader(seconds(5)),
        debts: cron_jobs,
    },
    Promise {
        name: "certificates-renewed-in-time",
        invariant: "A host renews its certificate when a third of its lifetime is left.",
        margin: Margin::OfLeader(seconds(25)),
        debts: certificates,
    },
    Promise {
        name: "snapshots-in-time",
        invariant: "Each control host saves and uploads its snapshots on schedule.",
        margin: Margin::OfLeader(seconds(10)),
        debts: snapshots,
    },
    Promise {
        name: "volume-backups-in-time",
        invariant: "A volume in use is backed up on schedule.",
        margin: Margin::OfLeader(seconds(20)),
        debts: volume_backups,
    },
    Promise {
        name: "feature-level-in-time",
        invariant: "The feature level rises within a minute after every host supports it.",
        margin: Margin::OfLeader(seconds(20)),
        debts: feature_level,
    },
];

fn leader(facts: &Facts) -> Vec<Debt> {
    let debt = |since| {
        let cause = (since, "the last leader could no longer commit".to_owned());
        Debt::new("", "no leader can commit".to_owned(), cause, Duration::ZERO)
    };
    facts.leaderless_since.map(debt).into_iter().collect()
}

fn traffic(facts: &Facts) -> Vec<Debt> {
    let mut debts = Vec::new();
    let is_ready = |endpoint: &&Value| endpoint["conditions"]["ready"] == true;
    // A Service keeps its last ready pods.
    let is_fallback = |endpoint: &Value| {
        let node = facts.nodes.get(json::text(endpoint, "nodeName"));
        node.is_some_and(|it| meta::annotation(it, SUSPECTED_ANNOTATION).is_none())
    };
    for (host, history, _) in facts.node_hosts() {
        let Some(since) = history.lost_since else { continue };
        let is_on_host = |endpoint: &Value| endpoint["nodeName"] == host.as_str();
        for (key, slice) in &facts.slices {
            let ready = || json::list(slice, "endpoints").iter().filter(is_ready);
            let pod = ready().find(|it| is_on_host(it)).map(|it| json::text(it, "targetRef.name"));
            let Some(pod) = pod.filter(|it| !it.is_empty()) else { continue };
            if facts.publishes_unready(slice)
                || !ready().any(|it| !is_on_host(it) && is_fallback(it))
            {
                continue;
            }
            let missing = format!("pod {}/{pod} is still a ready endpoint", key.namespace());
            let debt = Debt::new(
                format!("{host} {key}"),
                missing,
                (since, format!("{host} was lost")),
                SUSPICION,
            )
            .only_if(facts.last_leader.as_ref().is_some_and(|it| history.was_probed_by(it)))
            .not_before(facts.mass_failure_at + SUSPICION)
            .not_before(facts.witness_failed_at + SUSPICION)
            .not_before(facts.writable_since(&["nodes", "endpointslices"]));
            debts.push(debt);
        }
    }
    debts
}

fn not_ready(facts: &Facts) -> Vec<Debt> {
    let ready = facts.node_hosts().filter(|it| it.1.silent_since.is_some() && is_ready(it.2));
    let debts = ready.filter_map(|(host, history, _)| {
        let cause = (history.silent_since?, format!("{host} fell silent"));
        let debt =
            Debt::new(host, format!("node {host} is still Ready"), cause, GRACE_PERIOD + LEASE_LAG);
        Some(
            debt.not_before(facts.timers_since() + GRACE_PERIOD + LEASE_LAG)
                .only_if(!facts.has_obstacles()),
        )
    });
    debts.collect()
}

/// How long the pod stays on an unreachable Node. `None` means for ever.
fn toleration(pod: &Value) -> Option<Duration> {
    let matching = json::list(pod, "spec.tolerations").iter().filter(|it| {
        matches!(json::text(it, "key"), "" | UNREACHABLE_TAINT)
            && matches!(json::text(it, "effect"), "" | "NoExecute")
    });
    let times: Vec<Option<u64>> = matching.map(|it| it["tolerationSeconds"].as_u64()).collect();
    match times.is_empty() {
        true => Some(Duration::ZERO),
        false => times.into_iter().flatten().min().map(|it| seconds(it.min(u32::MAX.into()))),
    }
}

fn evictions(facts: &Facts) -> Vec<Debt> {
    let mut debts = Vec::new();
    for (host, history, _) in facts.node_hosts() {
        let since = history.silent_since.zip(facts.unready_since.get(host.as_str()));
        let Some((silent_since, unready_since)) = since else { continue };
        // A Node that was NotReady of its own accord is first found to be unreachable.
        let since = match *unready_since < silent_since {
            true => silent_since + GRACE_PERIOD + LEASE_LAG,
            false => *unready_since,
        };
        let wait_for_taint = EVICTION_INTERVAL * facts.unready_since.len().min(3) as u32;
        let is_running = |pod: &&Value| {
            pod["spec"]["nodeName"] == host.as_str()
                && !meta::is_terminating(pod)
                && !matches!(json::text(pod, "status.phase"), "Succeeded" | "Failed")
        };
        for pod in facts.pods.values().filter(is_running) {
            let Some(toleration) = toleration(pod) else { continue };
            let (name, after) = (meta::full_name(pod), wait_for_taint + toleration);
            let cause = (since.min(facts.now()), format!("{host} became NotReady"));
            let created_at = meta::creation_timestamp(pod).map(time_of);
            let debt = Debt::new(&name, format!("pod {name} is still on {host}"), cause, after)
                .not_before(since + after)
                .not_before(created_at.map(|it| it + after))
                .not_before(facts.disrupted_at + after)
                .not_before(facts.timers_since() + toleration.min(GRACE_PERIOD) + wait_for_taint)
                .not_before(facts.tainted_since(host.as_str()).max(since) + toleration)
                .not_before(facts.writable_since(&["nodes"]).map(|it| it + after))
                .not_before(facts.writable_since(&["pods"]));
            debts.push(debt);
        }
    }
    debts
}

fn returns(facts: &Facts) -> Vec<Debt> {
    let debts = facts.node_hosts().filter_map(|(host, history, node)| {
        let missing = match (is_ready(node), meta::annotation(node, SUSPECTED_ANNOTATION)) {
            (true, None) => return None,
            (true, Some(_)) => format!("host {host} is still suspected"),
            (false, _) => format!("node {host} is not Ready"),
        };
        let cause = (history.healthy_since?, format!("{host} was healthy again"));
        let debt = Debt::new(host, missing, cause, seconds(60));
        Some(
            debt.not_before(facts.timers_since() + seconds(60))
                .not_before(facts.writable_since(&["nodes"])),
        )
    });
    debts.collect()
}

fn cron_jobs(facts: &Facts) -> Vec<Debt> {
    let debts = facts.cron_jobs.iter().filter_map(|(key, (cron_job, last_at))| {
        let spec = &cron_job["spec"];
        // Only the controller knows time zones, and the other settings let it leave a time out.
        let is_plain = matches!(json::text(spec, "timeZone"), "" | "UTC" | "Etc/UTC")
            && spec["concurrencyPolicy"] != "Forbid"
            && spec["suspend"] != true
            && spec["startingDeadlineSeconds"].is_null();
        let schedule = cron::parse(json::text(spec, "schedule")).ok().filter(|_| is_plain)?;
        let last = LocalTime::from_seconds(WALL_START.plus(*last_at).seconds().try_into().ok()?);
        let next = u64::try_from(schedule.next_after(last)?.to_seconds()).ok()?;
        let time = time_of(kactor_protocol::Timestamp::from_seconds(next));
        let missing = format!("cronjob {}/{} has created no Job", key.namespace(), key.name());
        let debt = Debt::new(key, missing, (time, "its time had come".to_owned()), Duration::ZERO);
        (time <= facts.now()).then(|| debt.not_before(facts.writable_since(&["jobs"])))
    });
    debts.collect()
}

fn certificates(facts: &Facts) -> Vec<Debt> {
    let debts = facts.situation.hosts.iter().filter_map(|(host, it)| {
        let time = time_of(renewal_time(it.certificate.0, it.certificate.1));
        let healthy_since = facts.hosts.get(host)?.healthy_since?;
        let missing = format!("host {host} has not renewed its certificate");
        let cause = (time.max(healthy_since), "the renewal was due and possible".to_owned());
        let debt = Debt::new(host, missing, cause, Duration::ZERO);
        (time <= facts.now()).then(|| debt.not_before(facts.timers_since()))
    });
    debts.collect()
}

fn snapshots(facts: &Facts) -> Vec<Debt> {
    let hosts = facts.situation.hosts.iter();
    let running = hosts.filter(|it| it.1.is_control && it.1.process == Process::Running);
    let debts = running.filter_map(|(host, it)| {
        let history = facts.hosts.get(host)?;
        // After a start or a failure, a host waits for one interval.
        let last_at = it.last_snapshot_at.map(time_of).unwrap_or_default();
        let cause = (last_at.max(history.started_at), "its last snapshot or its start".to_owned());
        let missing = format!("host {host} has saved no snapshot");
        let debt = Debt::new(host, missing, cause, SNAPSHOT_INTERVAL)
            .not_before(history.out_of_quorum_at + SNAPSHOT_INTERVAL + seconds(10))
            .not_before(history.disk_failed_at.max(facts.bucket_failed_at) + SNAPSHOT_INTERVAL);
        (debt.promised_at <= facts.now()).then_some(debt)
    });
    debts.collect()
}

fn volume_backups(facts: &Facts) -> Vec<Debt> {
    let debts = facts.backed_up_volumes.iter().filter_map(|(volume, mounted_since)| {
        let mounted = facts.situation.mounted_volumes.get(volume)?;
        let history = facts.hosts.get(&HostId::new(&mounted.host).ok()?)?;
        let last_at = mounted.backed_up_at.map(time_of).max(*mounted_since)?;
        let cause = (last_at, "its last backup or its mount".to_owned());
        // After a start or a failure, a host waits for one interval.
        let debt = Debt::new(
            volume,
            format!("volume {volume} has no new backup"),
            cause,
            SNAPSHOT_INTERVAL,
        )
        .not_before(history.healthy_since.map(|it| it + SNAPSHOT_INTERVAL))
        .not_before(facts.timers_since() + SNAPSHOT_INTERVAL)
        .not_before(facts.bucket_failed_at + SNAPSHOT_INTERVAL)
        .not_before(facts.writable_since(&["persistentvolumes"]));
        (debt.promised_at <= facts.now()).then_some(debt)
    });
    debts.collect()
}

fn feature_level(facts: &Facts) -> Vec<Debt> {
    let supported = facts.situation.hosts.values().map(|it| it.feature_level).min();
    let Some((level, supported)) = facts.situation.feature_level.zip(supported) else {
        return Vec::new();
    };
    // Each host has to say which level it supports.
    let healthy_since = facts
        .hosts
        .values()
        .try_fold(facts.last_upgrade_at, |since, it| Some(since.max(it.healthy_since?)));
    let debt = healthy_since.filter(|_| level < supported).map(|since| {
        let cause = (since, format!("every host supported {supported}"));
        Debt::new("", format!("the feature level is still {level}"), cause, seconds(40))
    });
    debt.into_iter().collect()
}
