//! Samples what is really the case in a simulated cluster, for the oracles of deadlines.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use kactor_client::admin_api::problems::{ProblemKind, summarize};
use kactor_protocol::HostId;
use kactor_protocol::inspection::{InspectionQuery, InspectionReply, ROWS_MAX};
use kactor_transport::HostLinks;

use super::{SimCluster, SimControlHost};
use crate::faults::FaultInjectable;
use crate::situation::{HostSituation, Process, Situation};

/// A voter whose steps are slower than this is not relied on to elect a leader.
const HEALTHY_DELAY_MAX: Duration = Duration::from_millis(50);

impl SimCluster {
    pub(crate) fn situation(&self) -> Situation {
        let faults = self.active_faults.lock().clone();
        let control_hosts = self.control_names();
        let ids = self.certificates.lock().keys().cloned().collect::<Vec<_>>();
        let hosts = ids.into_iter().filter_map(|it| {
            let situation = self.host_situation(&it, &control_hosts)?;
            Some((it, situation))
        });
        let hosts: BTreeMap<HostId, HostSituation> = hosts.collect();
        let voters = self.voter_hosts();
        let can_write = |host: &HostId| {
            hosts.get(host).is_some_and(|it| it.process == Process::Running)
                && !faults.blocked_disks.contains(host.as_str())
        };
        let is_majority = |n_hosts: usize| 2 * n_hosts > voters.len();
        let leader = self.leader().map(|it| it.id().clone()).filter(|leader| {
            let is_linked = |it: &HostId| it == leader || hosts[it].links.contains(leader);
            can_write(leader)
                && is_majority(voters.iter().filter(|it| can_write(it) && is_linked(it)).count())
        });
        let is_healthy = |host: &&HostId| {
            let delay = faults.host_delays.get(host.as_str()).copied().unwrap_or_default();
            can_write(host) && delay + faults.network_delay <= HEALTHY_DELAY_MAX
        };
        let healthy: Vec<&HostId> = voters.iter().filter(is_healthy).collect();
        // There are at most five voters, and ten while they change.
        let has_healthy_majority = (1..1_u32 << healthy.len()).any(|mask| {
            let chosen = healthy.iter().enumerate().filter(|it| mask & (1 << it.0) != 0);
            let chosen: Vec<&HostId> = chosen.map(|it| *it.1).collect();
            let are_open = |one: &HostId| chosen.iter().all(|it| !self.net.is_cut(one, it));
            is_majority(chosen.len()) && chosen.iter().all(|it| are_open(it))
        });
        let store = self.most_up_to_date().and_then(|it| it.store());
        Situation {
            at: self.world.now(),
            hosts,
            leader,
            has_healthy_majority,
            feature_level: store.map(|it| it.feature_level()),
            mounted_volumes: self.volumes.mounted(),
            faults,
        }
    }

    fn host_situation(&self, id: &HostId, control_hosts: &[HostId]) -> Option<HostSituation> {
        let (name, net) = (id.as_str(), &self.net);
        let (host, links) = (self.host(name)?, self.links_of(name)?);
        let control = self.control_host(name);
        let is_up = match &control {
            Some(it) => it.is_up(),
            None => self.system_of(name).is_some(),
        };
        let process = match is_up {
            _ if self.powered_off.lock().contains(id) => Process::PoweredOff,
            false => Process::Stopped,
            true if host.is_paused() => Process::Paused,
            true => Process::Running,
        };
        let others = || control_hosts.iter().filter(|it| *it != id);
        let works = |from, to| net.can_reach(from, to) && net.is_connected(from, to);
        let select = |is_selected: &dyn Fn(&HostId) -> bool| -> BTreeSet<HostId> {
            others().filter(|it| is_selected(it)).cloned().collect()
        };
        Some(HostSituation {
            is_control: control.is_some(),
            process,
            is_shutting_down: !self.has_shut_down(name),
            is_isolated: others().next().is_some()
                && others().all(|it| net.is_cut(id, it) && net.is_cut(it, id)),
            partitioned_from: select(&|it| net.is_partitioned(id, it)),
            links: others().filter(|it| works(id, *it) && works(*it, id)).cloned().collect(),
            certificate: links.certificate_validity(),
            feature_level: links.feature_level(),
            last_snapshot_at: control.and_then(|it| it.snapshot_dir().last_saved_at()),
        })
    }

    /// What `kactor status` reports on each control host that can answer.
    pub(crate) fn reported_problems(&self) -> BTreeMap<HostId, Option<String>> {
        let hosts = self.control_hosts().into_iter().filter(|it| !it.host().is_paused());
        // That report is true without any fault, and would hide the silence of all others.
        let has_one_voter = self.voter_hosts().len() == 1;
        let report = |host: Rc<SimControlHost>| {
            let mut problems = host.problems()?.into_vec();
            problems.retain(|it| !(has_one_voter && it.kind == ProblemKind::FaultTolerance));
            Some((host.id().clone(), summarize(problems.iter().map(|it| it.message.as_str()))))
        };
        hosts.filter_map(report).collect()
    }

    /// The sizes of what could grow, by a description of each.
    pub(crate) async fn sizes(&self) -> BTreeMap<String, u64> {
        let mut sizes = BTreeMap::new();
        let mut add = |what: String, size: usize| *sizes.entry(what).or_default() += size as u64;
        let store = self.most_up_to_date().and_then(|it| it.store());
        let page = store.and_then(|it| it.range("/", None, usize::MAX, None).ok());
        for object in page.iter().flat_map(|it| &it.items) {
            add(format!("the number of {}", object.key.resource()), 1);
            add(format!("the KiB of {}", object.key.resource()), object.value.body.len() >> 10);
        }
        add(
            "the number of objects in the bucket".into(),
            self.instruments.bucket.lock().objects.len(),
        );
        add("the number of backups of volumes".into(), self.volumes.n_backups());
        for host in self.control_hosts() {
            add(format!("the number of snapshots on {}", host.id()), host.snapshot_dir().n_files());
        }
        for name in self.host_names() {
            let Some((host, system)) = self.host(&name).zip(self.system_of(&name)) else {
                continue;
            };
            add(
                format!("the MiB on the disk of {name}"),
                (host.disk().used_bytes() >> 20) as usize,
            );
            add(format!("the number of volumes' files on {name}"), self.volumes.n_files(&name));
            add(format!("the number of tasks on {name}"), host.n_tasks());
            let query = InspectionQuery::Actors { prefix: String::new(), limit: ROWS_MAX };
            if let InspectionReply::Actors { actors } = system.query(query).await {
                add(format!("the number of actors on {name}"), actors.len());
                let n_messages = actors.iter().map(|it| it.mailbox_len as usize).sum();
                add(format!("the number of queued messages on {name}"), n_messages);
            }
        }
        sizes
    }
}
