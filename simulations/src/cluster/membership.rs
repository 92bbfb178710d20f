//! Hosts join, leave and are upgraded. The tokens, the host records and the changes of voters are production's.

use std::rc::Rc;
use std::time::Duration;

use kactor_cluster::host::{FIRST_REPLICA, HostRecord, HostRole, KeyHash};
use kactor_cluster::join_policy::JoiningHost;
use kactor_cluster::records::RecordError;
use kactor_cluster::token::{Token, TokenRole, USES_MAX};
use kactor_protocol::{Deadline, HostId};

use super::roles::SimMachine;
use super::{
    POLL_INTERVAL, SimCluster, SimControlHost, SimWorkerHost, WAIT_TIMEOUT, WaitTimeout, control,
};
use crate::faults::FaultInjectable;

/// Long enough for a thousand hosts.
const TOKEN_TTL: Duration = Duration::from_secs(3600);

impl SimCluster {
    /// Adds a control host if the name starts with `c`, or else a worker, and waits until its node is Ready.
    ///
    /// # Errors
    /// Fails with the condition that timed out.
    pub async fn join(&self, name: &str) -> Result<(), WaitTimeout> {
        let mut names = vec![name.to_owned()];
        match name.starts_with('c') {
            true => self.add_control_host(name).await?,
            false => self.add_workers(&names).await?,
        }
        names.retain(|it| self.node_names().contains(it));
        self.wait_for_nodes(&names).await
    }

    /// Removes the host's record and its replica, and then switches it off for good. Its Node stays.
    ///
    /// # Errors
    /// Fails with the condition that timed out.
    pub async fn remove(&self, name: &str) -> Result<(), WaitTimeout> {
        let id = HostId::new(name).expect("simulated host names are valid");
        let leave = async |leader: &SimControlHost, deadline| match leader.records().host(&id) {
            Some(_) => leader.records().leave(&id, deadline).await,
            None => Ok(()),
        };
        self.on_leader(&format!("{name} is leaving"), leave).await?;
        let is_gone = || self.leader().is_some_and(|it| it.records().host(&id).is_none());
        self.wait_until(&format!("{name} has left"), is_gone).await?;
        self.lose_power(name).await;
        self.control_hosts.borrow_mut().remove(name);
        self.workers.borrow_mut().remove(name);
        self.certificates.lock().remove(&id);
        Ok(())
    }

    /// Restarts kactor as a version that supports the highest feature level. A host that is down stays down.
    pub async fn upgrade(&self, name: &str) {
        let Some(links) = self.links_of(name) else { return };
        links.upgrade();
        if self.system_of(name).is_some() {
            self.kill_process(name).await;
            self.restart(name).await;
        }
    }

    pub(super) async fn add_control_host(&self, name: &str) -> Result<(), WaitTimeout> {
        let is_first = self.control_hosts.borrow().is_empty();
        let replica = match is_first {
            true => FIRST_REPLICA,
            false => {
                let token = self.create_token(TokenRole::Control, 1).await?;
                self.join_host(name, &token)
                    .await?
                    .replica
                    .expect("a control host has a replica ID")
            }
        };
        let machine = SimMachine::new(self, name, HostRole::Control);
        let host = Rc::new(SimControlHost::new(self, name, replica, machine));
        self.control_hosts.borrow_mut().insert(name.to_owned(), host.clone());
        host.start().await;
        self.wait_until("the host is ready", || host.is_ready()).await
    }

    pub(super) async fn add_workers(&self, names: &[String]) -> Result<(), WaitTimeout> {
        for names in names.chunks(USES_MAX as usize) {
            let token = self.create_token(TokenRole::Worker, names.len() as u32).await?;
            for name in names {
                self.join_host(name, &token).await?;
                let machine = SimMachine::new(self, name, HostRole::Worker);
                let host = Rc::new(SimWorkerHost::new(self, name, machine));
                self.workers.borrow_mut().insert(name.clone(), host.clone());
                host.start();
            }
        }
        Ok(())
    }

    pub(super) async fn wait_for_nodes(&self, names: &[String]) -> Result<(), WaitTimeout> {
        // Wait for each node separately and check them all once at the end, since checking a thousand nodes per poll is
        // slow.
        for name in names {
            self.wait_until(&format!("node {name} is Ready"), || self.node_is_ready(name)).await?;
        }
        let ready = || names.iter().all(|it| self.node_is_ready(it));
        self.wait_until("all nodes are Ready", ready).await
    }

    /// Creates a join token for `n_hosts` hosts.
    async fn create_token(&self, role: TokenRole, n_hosts: u32) -> Result<Token, WaitTimeout> {
        let ca = KeyHash::of(b"the cluster's authority");
        let create = async |leader: &SimControlHost, deadline| {
            leader.records().create_token(ca, (role, TOKEN_TTL, n_hosts), deadline).await
        };
        self.on_leader("a token is created", create).await
    }

    /// Accepts a host into the cluster, as the join handler does.
    async fn join_host(&self, name: &str, token: &Token) -> Result<HostRecord, WaitTimeout> {
        let joining_host = JoiningHost {
            host: HostId::new(name).expect("simulated host names are valid"),
            key_hash: KeyHash::of(name.as_bytes()),
            secret_hash: token.secret_hash(),
            address: control::address_of(name),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: self.spec.feature_level_of(name),
            worker_unsupported: None,
        };
        let join = async |leader: &SimControlHost, deadline| {
            leader.records().join(&joining_host, &token.id, &leader.voters(), deadline).await
        };
        self.on_leader(&format!("{name} has joined"), join).await
    }

    /// Runs `operation` on the current leader, retrying until it succeeds.
    pub(super) async fn on_leader<T>(
        &self,
        description: &str,
        mut operation: impl AsyncFnMut(&SimControlHost, Deadline) -> Result<T, RecordError>,
    ) -> Result<T, WaitTimeout> {
        let mut last_error = "there is no leader".to_owned();
        let give_up_at = self.world.now() + WAIT_TIMEOUT;
        while self.world.now() < give_up_at {
            if let Some(leader) = self.leader() {
                match operation(&leader, leader.deadline(Duration::from_secs(10))).await {
                    Ok(output) => return Ok(output),
                    Err(error) => last_error = error.to_string(),
                }
            }
            self.world.sleep(POLL_INTERVAL).await;
        }
        Err(WaitTimeout {
            description: format!("{description}: {last_error}"),
            waited: WAIT_TIMEOUT,
        })
    }
}
