//! Starts, changes, stops and deletes a cluster, and powers off, cuts off and brings back its nodes.
//!
//! Each operation works from the current state, so it can be repeated after it was interrupted.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use kactor_data_dir::stored_file;
use kactor_runtime::env::tree;
use rustix::process::Signal;

use crate::change::SpecChange;
use crate::cluster::{LocalCluster, LocalNode, NodeState};
use crate::process::{self, LockedProcess, RunningCommand};
use crate::readiness::{self, PodNetwork, StartEvent, StartOptions, Waiter, WhenMissing};
use crate::requirements::check_requirements;
use crate::spec::ClusterSpec;
use crate::step::Step;
use crate::{cgroups, keeper, registry, shutdown, user_namespace};

/// The right to change a cluster. Another command waits for it.
pub struct ClusterLock {
    cluster: LocalCluster,
    _dir: File,
}

impl LocalCluster {
    pub fn lock(&self) -> anyhow::Result<ClusterLock> {
        // The directory is locked, because a change replaces the description's file.
        let dir = File::open(&self.dir).and_then(|it| it.lock().map(|()| it));
        let dir = dir.with_context(|| format!("failed to lock {}", self.dir.display()))?;
        let cluster = Self::open_or_recover(&self.dir)?.filter(|it| it.spec == self.spec);
        let cluster = cluster.with_context(|| {
            format!("another command has changed or deleted the cluster {}", self.name)
        })?;
        let mut lock = ClusterLock { cluster, _dir: dir };
        if lock.cluster.roll_back_interrupted_reset()? {
            lock.reload()?;
        }
        Ok(lock)
    }

    /// Returns a warning for each mount that a booting node leaves out.
    pub fn missing_mounts(&self) -> Vec<String> {
        let missing = self.spec.mounts.iter().filter(|it| !it.source.exists());
        Vec::from_iter(missing.map(|it| {
            let (source, target) = (it.source.display(), it.target.display());
            format!(
                "{source} does not exist, so {target} is not mounted; run `kactor cluster edit {}` with --mount \
                 HOST_PATH:{target} or --remove-mount {target}",
                self.name
            )
        }))
    }
}

impl LocalNode<'_> {
    /// Returns a command to which the caller adds a program and its arguments, which then run in the node.
    pub fn exec_command(&self) -> Command {
        Step::Exec { node: self.number }.command(&self.cluster.dir)
    }

    /// Asks the running cluster whether the node is one of its hosts.
    pub fn is_member(&self) -> anyhow::Result<bool> {
        readiness::is_member(*self)
    }

    fn has_joined(&self) -> anyhow::Result<bool> {
        let dir = self.data_dir()?;
        Ok(self.number == 1 || dir.hosts_file().exists() && !dir.joining_marker().exists())
    }
}

impl ClusterLock {
    pub fn cluster(&self) -> &LocalCluster {
        &self.cluster
    }

    pub(crate) fn reload(&mut self) -> anyhow::Result<()> {
        self.cluster = self.cluster.store().get(&self.cluster.name)?;
        Ok(())
    }

    /// Brings up every node, and returns when all are Ready or wait for a network plugin.
    pub fn start(
        &mut self,
        options: StartOptions,
        show: &mut dyn FnMut(StartEvent<'_>),
    ) -> anyhow::Result<PodNetwork> {
        if !self.cluster.is_running()? {
            check_requirements()?;
            self.kill()?; // Nodes that have outlived their switch cannot be connected to a new one.
            let skipped_ports = self.claim_ports(options.when_missing, show)?;
            self.write_shared_files().context("failed to prepare the nodes' files")?;
            let mut keeper = Step::Keeper { skipped_ports }.command(&self.cluster.dir);
            process::start_in_background(keeper.stdin(Stdio::null()), &self.cluster.keeper_log())?;
        }
        let cluster = &self.cluster;
        cluster.missing_mounts().iter().for_each(|it| show(StartEvent::Warning(it)));
        let mut waiter = Waiter::new(cluster, options, show);
        let (mut members, mut newcomers) = (Vec::new(), Vec::new());
        for node in cluster.nodes() {
            if node.has_joined()? { members.push(node) } else { newcomers.push(node) }
        }
        self.power_on(&members)?;
        self.rewire()?;
        let token_file = |node: LocalNode<'_>| cluster.shared_dir().join(node.token_name());
        for node in &newcomers {
            let token = waiter.join_token(&members, node.join_role())?;
            stored_file::write_private(&token_file(*node), token.as_bytes())?;
        }
        if !newcomers.is_empty() {
            self.power_on(&newcomers)?;
            self.rewire()?; // A port may lead to one of them.
        }
        let network = waiter.wait_for_cluster()?;
        waiter.wait_for_pod_statuses();
        cluster.nodes().try_for_each(|it| ignore_missing(fs::remove_file(token_file(it))))?;
        Ok(network)
    }

    /// Returns the ports that other programs have taken. The API moves instead, because nothing works without it.
    fn claim_ports(
        &mut self,
        when_missing: WhenMissing,
        show: &mut dyn FnMut(StartEvent<'_>),
    ) -> anyhow::Result<Vec<u16>> {
        let (mut spec, mut skipped) = (self.cluster.spec.clone(), Vec::new());
        for port in spec.host_ports() {
            let Err(error) = keeper::check_port(&spec, port) else { continue };
            let consequence = if when_missing == WhenMissing::Fail {
                return Err(error);
            } else if port == spec.ports.api {
                spec.ports.api = 0;
                self.cluster.store().choose_ports(&mut spec)?;
                self.save(spec.clone())?;
                format!("the API moves to port {}", spec.ports.api)
            } else {
                skipped.push(port);
                "the cluster runs without it until its next start".to_owned()
            };
            show(StartEvent::Warning(&format!("{error:#}; {consequence}")));
        }
        Ok(skipped)
    }

    /// Fails if a port that `spec` adds cannot be published.
    pub fn check_new_ports(&self, spec: &ClusterSpec) -> anyhow::Result<()> {
        let current = self.cluster.spec.host_ports();
        let mut added = spec.host_ports().into_iter().filter(|it| !current.contains(it));
        added.try_for_each(|it| keeper::check_port(spec, it))
    }

    /// Replaces the description. Ports and mounts follow it at the next start of a stopped cluster.
    pub fn save(&mut self, spec: ClusterSpec) -> anyhow::Result<()> {
        spec.validate()?;
        stored_file::write(&self.cluster.spec_file(), &spec)?;
        self.cluster.spec = spec;
        Ok(())
    }

    /// Deletes a node with its volumes. It must have left the cluster.
    pub fn remove_node(&mut self, number: u8) -> anyhow::Result<()> {
        let change = SpecChange { removed_nodes: vec![number], ..SpecChange::default() };
        let (spec, node) = (change.apply(&self.cluster.spec)?, self.cluster.node(number));
        kill_nodes(&[node])?;
        remove_node_files(&node.dir())?;
        ignore_missing(fs::remove_file(self.cluster.shared_dir().join(node.token_name())))?;
        self.save(spec)?;
        self.rewire()
    }

    fn write_shared_files(&self) -> anyhow::Result<()> {
        let dir = self.cluster.shared_dir();
        let binary = dir.join("bin/kactor");
        fs::create_dir_all(dir.join("bin"))?;
        // The nodes get a directory with only the binary, which also keeps a rebuild from changing it under them.
        ignore_missing(fs::remove_file(&binary))?;
        if fs::hard_link(std::env::current_exe()?, &binary).is_err() {
            fs::copy("/proc/self/exe", &binary)?;
        }
        Ok(fs::write(dir.join("registries.yaml"), registry::mirrors(&self.cluster.spec))?)
    }

    /// Boots the nodes at the same time. Even after a failure, it returns only when no boot is under way.
    fn power_on(&self, nodes: &[LocalNode<'_>]) -> anyhow::Result<()> {
        cgroups::create_for_cluster(&self.cluster)?;
        let has_scope = cgroups::can_have_scope();
        let boots = Vec::from_iter(nodes.iter().map(|it| self.start_boot(*it, has_scope)));
        let results = Vec::from_iter(nodes.iter().zip(boots).map(|(node, boot)| {
            let result = boot.and_then(|it| it.map_or(Ok(()), RunningCommand::finish));
            result.with_context(|| format!("failed to start node {}", node.name()))
        }));
        results.into_iter().collect()
    }

    /// Returns `None` if the node is on.
    fn start_boot(
        &self,
        node: LocalNode<'_>,
        has_scope: bool,
    ) -> anyhow::Result<Option<RunningCommand>> {
        ignore_missing(fs::remove_file(node.cut_off_marker()))?;
        if let Some(init) = node.init()? {
            init.signal(Signal::CONT); // An interrupted `stop` has left it suspended.
            return Ok(None);
        }
        fs::create_dir_all(node.dir())?;
        fs::write(node.boot_id_file(), fs::read("/proc/sys/kernel/random/uuid")?)?;
        let (step, dir) = (Step::Boot { node: node.number, has_scope }, &self.cluster.dir);
        let mut command = if has_scope { cgroups::scope_command() } else { step.command(dir) };
        if has_scope {
            command.arg(std::env::current_exe()?).args(step.args(dir));
        }
        process::start(&mut command, "").map(Some)
    }

    fn rewire(&self) -> anyhow::Result<()> {
        Step::Rewire.run(&self.cluster.dir)
    }

    /// Kills everything in the node at once. Unlike in a real power cut, no written data is lost.
    pub fn power_off(&self, node: LocalNode<'_>) -> anyhow::Result<()> {
        self.cluster.switch()?;
        kill_nodes(&[node])?;
        self.rewire()
    }

    /// Disconnects the node from the other nodes and from the machine. It keeps running.
    pub fn cut_off(&self, node: LocalNode<'_>) -> anyhow::Result<()> {
        ensure!(node.state()? != NodeState::Off, "node {} is off", node.name());
        File::create(node.cut_off_marker())?;
        self.rewire()
    }

    /// Undoes `power_off` and `cut_off`. It does not wait, because the node may lack a quorum to become Ready.
    pub fn bring_back(&self, node: LocalNode<'_>) -> anyhow::Result<()> {
        self.cluster.switch()?;
        // Without a token, it would create a cluster of its own.
        let name = &self.cluster.name;
        ensure!(node.has_joined()?, "the node has never joined; run `kactor cluster start {name}`");
        self.power_on(&[node])?;
        self.rewire()
    }

    /// Gives the pods a few seconds to end, and then powers off all nodes.
    pub fn stop(&self) -> anyhow::Result<()> {
        let nodes = self.nodes_on_disk();
        nodes.iter().try_for_each(|it| cgroups::thaw(&cgroups::node_path(*it)))?;
        shutdown::terminate_pods(&running_inits(&nodes)?);
        self.kill()?;
        let _ = self.finish_reset(); // This only frees space.
        Ok(())
    }

    /// The description may be damaged, or may have been edited while the cluster ran.
    fn nodes_on_disk(&self) -> Vec<LocalNode<'_>> {
        self.cluster.possible_nodes().filter(|it| it.dir().exists()).collect()
    }

    pub(crate) fn kill(&self) -> anyhow::Result<()> {
        self.cluster.kill_spare()?;
        let keeper = LockedProcess::find(&self.cluster.keeper_lock())?;
        keeper.iter().for_each(|it| it.signal(Signal::TERM));
        kill_nodes(&self.nodes_on_disk())?;
        keeper.iter().try_for_each(LockedProcess::wait_for_exit)?;
        cgroups::remove(&cgroups::cluster_path(&self.cluster))
    }

    /// The nodes' mounts have ended with their namespaces, and the removal enters no other mount.
    pub fn delete(self) -> anyhow::Result<()> {
        self.kill()?;
        let (cluster, dir) = (&self.cluster, &self.cluster.dir);
        let context = || format!("failed to remove {}; is something mounted in it?", dir.display());
        // The cluster is listed, and can be deleted again, until all else is gone.
        for entry in fs::read_dir(dir)?.flatten().filter(|it| it.path() != cluster.spec_file()) {
            remove_node_files(&entry.path()).with_context(context)?;
        }
        tree::remove(dir).with_context(context)
    }
}

/// An ordinary user's pods leave files that belong to subordinate IDs.
pub(crate) fn remove_node_files(dir: &Path) -> anyhow::Result<()> {
    ignore_missing(tree::remove(dir)).or_else(|_| Step::RemoveTree.run(dir))
}

pub(crate) fn remove_tree_as_root(dir: &Path) -> anyhow::Result<()> {
    user_namespace::become_root_for_files()?;
    Ok(tree::remove(dir)?)
}

fn running_inits(nodes: &[LocalNode<'_>]) -> anyhow::Result<Vec<LockedProcess>> {
    nodes.iter().filter_map(|it| it.init().transpose()).collect()
}

fn kill_nodes(nodes: &[LocalNode<'_>]) -> anyhow::Result<()> {
    let inits = running_inits(nodes)?;
    inits.iter().for_each(|it| it.signal(Signal::KILL));
    nodes.iter().try_for_each(|it| cgroups::thaw(&cgroups::node_path(*it)))?;
    inits.iter().try_for_each(LockedProcess::wait_for_exit)?;
    nodes.iter().try_for_each(|it| cgroups::remove(&cgroups::node_path(*it)))
}

pub(crate) fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|it| if it.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(it) })
}
