//! What the promises are judged by: the stored objects, the current situation, and since when things have been so.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kactor_json::Value;
use kactor_objects::references::controller_of;
use kactor_objects::well_known::SERVICE_NAME_LABEL;
use kactor_objects::{json, meta};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_protocol::{HostId, Timestamp};

use crate::cluster::WEBHOOK_NAME;
use crate::events::{ObservedChange, ObservedEvent, SimEvent};
use crate::faults::WebhookFault;
use crate::oracles::new_changes;
use crate::situation::{HostSituation, Process, Situation};
use crate::world::WALL_START;

/// A control host that is without a quorum for ten seconds starts its timers again. It needs a few of them to notice
/// that the quorum is back.
const OUTAGE_MIN: Duration = Duration::from_secs(6);
/// How long a leader may take to taint a Node, behind two others.
const TAINT_TIME: Duration = Duration::from_secs(30);
/// How long a connection must work until the host monitor has also tried a probe.
const PROBED_AFTER: Duration = Duration::from_secs(2);
const BACKUP_LABEL: &str = "kactor.dev/backup";

/// Since when a host has been in a state. `None` means that it is not in it.
#[derive(Debug, Default)]
pub(super) struct HostHistory {
    pub lost_since: Option<Duration>,
    /// No control host hears its kactor.
    pub silent_since: Option<Duration>,
    /// Its kactor runs, and no fault is between it and the leader.
    pub healthy_since: Option<Duration>,
    /// Of a control host: since when it has had a quorum, apart from short gaps.
    pub in_quorum_since: Duration,
    in_quorum_at: Option<Duration>,
    /// The last time at which it had no quorum, however briefly.
    pub out_of_quorum_at: Duration,
    pub started_at: Duration,
    /// The last time at which its disk took no write.
    pub disk_failed_at: Duration,
    /// How long each running control host has been connected to it.
    linked_for: BTreeMap<HostId, Duration>,
    was_control: Option<bool>,
}

impl HostHistory {
    pub fn was_probed_by(&self, host: &HostId) -> bool {
        self.linked_for.get(host).is_some_and(|it| *it >= PROBED_AFTER)
    }
}

#[derive(Default)]
pub(super) struct Facts {
    pub situation: Situation,
    pub hosts: BTreeMap<HostId, HostHistory>,
    /// The hosts whose record is gone, for example with their Node. They are no longer part of the cluster.
    pub removed_hosts: BTreeSet<String>,
    /// The last leader that could commit.
    pub last_leader: Option<HostId>,
    pub leaderless_since: Option<Duration>,
    /// The last time at which more than half of the hosts did not answer the leader.
    pub mass_failure_at: Duration,
    /// The last time at which a control host was paused, or cut off from the leader or from a host that runs.
    pub witness_failed_at: Duration,
    pub last_fault_at: Option<Duration>,
    pub last_upgrade_at: Duration,
    pub bucket_failed_at: Duration,
    /// For each resource, until when its writes are excused by a webhook that failed.
    webhook_excuses: BTreeMap<String, (Duration, Duration)>,
    pub nodes: BTreeMap<String, Value>,
    /// When each Node stopped being Ready.
    pub unready_since: BTreeMap<String, Duration>,
    /// For each unready Node, the end of the first period in which a leader had the time to taint it.
    taint_possible_at: BTreeMap<String, Duration>,
    /// The last time at which eviction may have been stopped, because too many Nodes were not Ready.
    pub disrupted_at: Duration,
    pub pods: BTreeMap<Key, Value>,
    pub slices: BTreeMap<Key, Value>,
    services: BTreeMap<Key, Value>,
    /// With the time of the last change to its spec, or of its last Job.
    pub cron_jobs: BTreeMap<Key, (Value, Duration)>,
    /// The PVs whose claims ask for backups, and since when each has been mounted.
    pub backed_up_volumes: BTreeMap<String, Option<Duration>>,
    /// The user's objects that may rightly keep a controller from its work.
    obstacles: BTreeSet<Key>,
    had_clock_fault: bool,
    last_revision: Revision,
}

/// The simulated time of a timestamp.
pub(super) fn time_of(timestamp: Timestamp) -> Duration {
    timestamp.since(WALL_START)
}

pub(super) fn is_ready(node: &Value) -> bool {
    let mut conditions = json::list(node, "status.conditions").iter();
    conditions.any(|it| it["type"] == "Ready" && it["status"] == "True")
}

fn is_obstacle(key: &Key, object: &Value) -> bool {
    match key.resource() {
        "validatingwebhookconfigurations" => key.name() != WEBHOOK_NAME,
        "mutatingwebhookconfigurations"
        | "mutatingadmissionpolicybindings"
        | "validatingadmissionpolicybindings"
        | "resourcequotas" => true,
        "apiservices" => object["spec"]["service"].is_object(),
        "namespaces" => meta::is_terminating(object),
        _ => false,
    }
}

fn set_since(since: &mut Option<Duration>, is_so: bool, now: Duration) {
    *since = is_so.then(|| since.unwrap_or(now));
}

fn store<K: Ord>(objects: &mut BTreeMap<K, Value>, key: K, object: &Value) {
    match object.is_null() {
        true => objects.remove(&key),
        false => objects.insert(key, object.clone()),
    };
}

impl Facts {
    pub fn now(&self) -> Duration {
        self.situation.at
    }

    /// Whether the hosts' clocks have always shown the simulated time.
    pub fn has_calendar(&self) -> bool {
        !self.had_clock_fault
    }

    pub fn has_obstacles(&self) -> bool {
        !self.obstacles.is_empty()
    }

    /// Since when the timers of the current or last leader have been running.
    pub fn timers_since(&self) -> Duration {
        let leader = self.last_leader.as_ref().and_then(|it| self.hosts.get(it));
        leader.map_or(self.now(), |it| it.in_quorum_since)
    }

    /// Since when a controller has been able to write these resources. `None` means that it may not be.
    pub fn writable_since(&self, resources: &[&str]) -> Option<Duration> {
        let excuses = resources.iter().filter_map(|it| self.webhook_excuses.get(*it));
        (!self.has_obstacles()).then(|| excuses.map(|it| it.1).max().unwrap_or_default())
    }

    /// The time from which the tolerations for an unready Node count at the latest. Without a quorum, its taint is late.
    pub fn tainted_since(&self, node: &str) -> Duration {
        self.taint_possible_at.get(node).copied().unwrap_or_default()
    }

    /// Whether the slice's endpoints are ready whatever their pods do.
    pub fn publishes_unready(&self, slice: &Value) -> bool {
        let name = meta::label(slice, SERVICE_NAME_LABEL).unwrap_or_default();
        let key = Key::new("", "services", meta::namespace(slice), name).ok();
        let spec = key.and_then(|it| self.services.get(&it)).map(|it| &it["spec"]);
        spec.is_none_or(|it| it["publishNotReadyAddresses"] == true || it["selector"].is_null())
    }

    /// The hosts that have a Node.
    pub fn node_hosts(&self) -> impl Iterator<Item = (&HostId, &HostHistory, &Value)> {
        let hosts = self.hosts.iter();
        hosts.filter_map(|(host, history)| Some((host, history, self.nodes.get(host.as_str())?)))
    }

    pub fn on_event(&mut self, observed: &ObservedEvent) {
        if let SimEvent::FaultStarted(description) = &observed.event {
            self.had_clock_fault |= description.contains(" clock of ");
            self.last_fault_at = Some(observed.at);
        }
        let mut last_revision = self.last_revision;
        for change in new_changes(&mut last_revision, observed) {
            self.on_change(change, observed.at);
        }
        self.last_revision = last_revision;
    }

    fn on_change(&mut self, change: &ObservedChange, now: Duration) {
        let key = change.key();
        match (key.group(), key.resource()) {
            ("", "nodes") => self.on_node_changed(key.name(), change.after(), now),
            ("kactor.internal", "hosts") => {
                match change.change.current {
                    None => self.removed_hosts.insert(key.name().to_owned()),
                    Some(_) => self.removed_hosts.remove(key.name()),
                };
            }
            ("", "services") => store(&mut self.services, key.clone(), change.after()),
            ("", "persistentvolumeclaims") => self.on_claim_changed(change),
            ("", "pods") => store(&mut self.pods, key.clone(), change.after()),
            ("discovery.k8s.io", "endpointslices") => {
                store(&mut self.slices, key.clone(), change.after());
            }
            ("batch", "cronjobs") if change.after().is_null() => drop(self.cron_jobs.remove(key)),
            ("batch", "cronjobs") if change.before()["spec"] != change.after()["spec"] => {
                self.cron_jobs.insert(key.clone(), (change.after().clone(), now));
            }
            ("batch", "jobs") if change.before().is_null() => {
                let owner = controller_of(change.after()).map(|it| it.uid);
                let mut cron_jobs = self.cron_jobs.values_mut();
                cron_jobs
                    .find(|it| Some(meta::uid(&it.0)) == owner)
                    .into_iter()
                    .for_each(|it| it.1 = now);
            }
            ("", "namespaces" | "resourcequotas")
            | ("admissionregistration.k8s.io" | "apiregistration.k8s.io", _) => {
                match !change.after().is_null() && is_obstacle(key, change.after()) {
                    true => self.obstacles.insert(key.clone()),
                    false => self.obstacles.remove(key),
                };
            }
            _ => {}
        }
    }

    fn on_claim_changed(&mut self, change: &ObservedChange) {
        let (before, claim) = (change.before(), change.after());
        let since = self.backed_up_volumes.remove(json::text(before, "spec.volumeName"));
        if meta::label(claim, BACKUP_LABEL) == Some("true") {
            let volume = json::text(claim, "spec.volumeName").to_owned();
            self.backed_up_volumes.insert(volume, since.flatten());
        }
    }

    fn on_node_changed(&mut self, name: &str, node: &Value, now: Duration) {
        store(&mut self.nodes, name.to_owned(), node);
        if node.is_null() || is_ready(node) {
            self.unready_since.remove(name);
        } else {
            self.unready_since.entry(name.to_owned()).or_insert(now);
        }
    }

    pub fn on_situation(&mut self, situation: Situation) {
        let (now, elapsed) = (situation.at, situation.at.saturating_sub(self.now()));
        self.last_leader = situation.leader.clone().or(self.last_leader.take());
        set_since(&mut self.leaderless_since, situation.leader.is_none(), now);
        self.hosts.retain(|host, _| situation.hosts.contains_key(host));
        for (host, state) in &situation.hosts {
            let previous = self.situation.hosts.get(host);
            if previous.is_none_or(|it| it.feature_level != state.feature_level) {
                self.last_upgrade_at = now;
            }
            let history = self
                .hosts
                .entry(host.clone())
                .or_insert_with(|| HostHistory { started_at: now, ..HostHistory::default() });
            history.update((host, state), &situation, self.last_leader.as_ref(), elapsed);
        }
        for (volume, since) in &mut self.backed_up_volumes {
            set_since(since, situation.mounted_volumes.contains_key(volume), now);
        }
        self.track_failures(&situation);
        self.situation = situation;
    }

    fn track_failures(&mut self, situation: &Situation) {
        let Situation { at: now, hosts, faults, .. } = situation;
        let is_cut_off = |it: &HostSituation| {
            self.last_leader.as_ref().is_some_and(|leader| it.partitioned_from.contains(leader))
        };
        let n_missing =
            hosts.values().filter(|it| it.process != Process::Running || is_cut_off(it));
        if 2 * n_missing.count() > hosts.len() {
            self.mass_failure_at = *now;
        }
        let is_unreliable = |it: &HostSituation| {
            it.is_control && !it.is_lost() && (it.process == Process::Paused || is_cut_off(it))
        };
        if hosts.values().any(is_unreliable) {
            self.witness_failed_at = *now;
        }
        self.taint_possible_at.retain(|node, _| self.unready_since.contains_key(node));
        for (node, since) in &self.unready_since {
            let possible_at =
                self.taint_possible_at.entry(node.clone()).or_insert(*since + TAINT_TIME);
            if situation.leader.is_none() && *now <= *possible_at {
                *possible_at = (*possible_at + now.saturating_sub(self.situation.at))
                    .max(*now + TAINT_TIME / 10);
            }
        }
        let n_unready = self.unready_since.len();
        if n_unready == self.nodes.len() || n_unready > 2 {
            self.disrupted_at = *now;
        }
        // No sample is taken while the cluster is suspended.
        if faults.n_faults > 0 || *now > self.situation.at + OUTAGE_MIN {
            self.last_fault_at = Some(*now);
        }
        if faults.is_bucket_down {
            self.bucket_failed_at = *now;
        }
        for (resource, _) in faults.webhooks.iter().filter(|it| *it.1 == WebhookFault::Fails) {
            // A controller doubles its delay after each failure, so it may wait for as long again.
            let (since, until) = self.webhook_excuses.entry(resource.clone()).or_default();
            if *until + Duration::from_secs(1) < *now {
                *since = *now;
            }
            *until = *now + (*now - *since);
        }
    }
}

impl HostHistory {
    fn update(
        &mut self,
        (host, state): (&HostId, &HostSituation),
        situation: &Situation,
        leader: Option<&HostId>,
        elapsed: Duration,
    ) {
        // The restart in another role takes no simulated time, so it shows in nothing but the role.
        let has_new_role = self.was_control.replace(state.is_control) == Some(!state.is_control);
        let (now, is_running) = (situation.at, state.process == Process::Running && !has_new_role);
        // Of two hosts, each is isolated from the other, and the one that leads goes on.
        let is_lost = state.is_lost() && situation.leader.as_ref() != Some(host);
        set_since(&mut self.lost_since, is_lost, now);
        set_since(&mut self.silent_since, is_lost || !is_running, now);
        let reaches_leader = leader.is_some_and(|it| !state.partitioned_from.contains(it));
        let has_blocked_disk = situation.faults.blocked_disks.contains(host.as_str());
        if has_blocked_disk {
            self.disk_failed_at = now;
        }
        let is_slow = has_blocked_disk || situation.faults.host_delays.contains_key(host.as_str());
        let is_healthy = is_running && !state.is_shutting_down && reaches_leader && !is_slow;
        set_since(&mut self.healthy_since, is_healthy, now);
        let has_quorum =
            situation.leader.as_ref().is_some_and(|it| it == host || state.links.contains(it));
        let is_stopped =
            has_new_role || matches!(state.process, Process::Stopped | Process::PoweredOff);
        if is_stopped || self.in_quorum_at.is_none_or(|it| now >= it + OUTAGE_MIN) {
            (self.in_quorum_since, self.in_quorum_at) = (now, None);
        }
        if is_stopped {
            self.started_at = now;
        }
        match has_quorum && is_running {
            true => self.in_quorum_at = Some(now),
            false => self.out_of_quorum_at = now,
        }
        let is_up = |it: &HostId| {
            let process = situation.hosts.get(it).map(|it| it.process);
            matches!(process, Some(Process::Running | Process::Paused))
        };
        self.linked_for.retain(|it, _| is_up(it));
        for peer in &state.links {
            *self.linked_for.entry(peer.clone()).or_default() += elapsed;
        }
    }
}
