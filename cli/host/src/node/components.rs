//! Builds the components of a node for each `--runtime`: container runtime, network, volumes and probes.
//!
//! Everything created on the host outside the data directory is labeled with the data directory's ID, a hash of its
//! path. This lets several kactor processes share a host, and lets `down --purge` find its own resources.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use kactor_agent::host_volumes::{
    HostVolumes, remove_kubelet_bind_mounts, unmount_csi_volumes, unmount_except_volumes,
    unmount_inside,
};
use kactor_agent::start::NodeBackends;
use kactor_backups::freezer::thaw_leftovers;
use kactor_client::blocking::block_on;
use kactor_control::cidrs;
use kactor_cri::{CriConfig, CriDriver};
use kactor_data_dir::store_swap::sync_dir;
use kactor_data_dir::stored_file::write_private;
use kactor_data_dir::{DataDir, data_dir_id, kubelet_dir, network_choice};
use kactor_devices::{NodeDevices, PluginTimeouts};
use kactor_docker::{DockerConfig, DockerDriver, PauseProgram};
use kactor_drivers::driver::Driver;
use kactor_embedded::layout::NodeLayout;
use kactor_embedded::{EmbeddedConfig, EmbeddedDriver, RuntimeHandler, ShimProgram};
use kactor_images::PullRecords;
use kactor_images::registry::hosts::RegistryHosts;
use kactor_images::store::{ImageStore, ImageStoreLimits};
use kactor_network::network::{NetworkConfig, NodeNetwork};
use kactor_network::prober::HostProber;
use kactor_runtime::env::Env;

use super::{host_logs, other_kubelet};
use crate::host_facts;
use crate::network::pod_network;

/// The directories that a node uses.
#[derive(Clone, Copy)]
pub struct NodeDirs<'a> {
    pub data: &'a DataDir,
    /// The kubelet root directory, as used by CSI drivers.
    pub kubelet_root: &'a Path,
    /// The value of `--local-volume-dir`.
    pub local_volumes: Option<&'a Path>,
}

/// Builds a node that runs real containers without a daemon.
pub async fn build_embedded(
    env: &Env,
    dirs: NodeDirs<'_>,
    registries: RegistryHosts,
    runtime_handlers: Vec<RuntimeHandler>,
    (node_name, service_cidr, domain): (&str, &str, &str),
) -> anyhow::Result<(NodeBackends, Arc<NodeNetwork>)> {
    let dir = dirs.data;
    let node_id = data_dir_id(dir);
    let images = ImageStore::open(&dir.images(), ImageStoreLimits::default())
        .with_context(|| format!("failed to open the image store in {}", dir.images().display()))?;
    let config = EmbeddedConfig {
        node_id: node_id.clone(),
        state_dir: dir.pods(),
        run_dir: run_dir(&node_id),
        mounts_dir: std::path::absolute(dirs.kubelet_root)?.join(kubelet_dir::RUNTIME_MOUNTS),
        runtime_handlers,
        images: Arc::new(images),
        registries: Arc::new(registries),
        shim: ShimProgram::current_exe(),
    };
    let driver = EmbeddedDriver::start(config, env.clone())?;
    driver.check_that_containers_start().await;
    let runtime: Arc<dyn Driver> = Arc::new(driver);
    with_host_services(
        env,
        dirs,
        &dir.images(),
        runtime,
        network_config(dir, node_name, service_cidr, domain),
    )
}

/// Builds a node that runs containers on this host's Docker Engine, with kactor's pod network.
pub async fn build_docker(
    env: &Env,
    dirs: NodeDirs<'_>,
    node_name: &str,
    service_cidr: &str,
    domain: &str,
) -> anyhow::Result<(NodeBackends, Arc<NodeNetwork>)> {
    let dir = dirs.data;
    let config = DockerConfig {
        node_id: data_dir_id(dir),
        state_dir: dir.docker(),
        socket: docker_socket()?,
        pause: PauseProgram::current_exe(),
    };
    let runtime: Arc<dyn Driver> = Arc::new(DockerDriver::start(config, env.clone()).await?);
    with_host_services(
        env,
        dirs,
        &dir.docker(),
        runtime,
        network_config(dir, node_name, service_cidr, domain),
    )
}

/// Rejects a change of runtime while the previous one still has pods, which the new one would not find.
pub fn check_runtime_unchanged(dir: &DataDir, requested: &str) -> anyhow::Result<()> {
    let has_embedded_pods =
        std::fs::read_dir(dir.pods().join("pods")).is_ok_and(|mut it| it.next().is_some());
    for (has_pods, location, runtime) in [
        (has_embedded_pods, "on the embedded runtime", "embedded"),
        (dir.docker().exists(), "on Docker", "docker"),
        (dir.cri().exists(), "on a CRI runtime", "cri"),
    ] {
        anyhow::ensure!(
            !has_pods || runtime == requested,
            "the existing pods in {} run {location}: use --runtime {runtime}, or remove them with `kactor \
                 down --purge --keep-data`",
            dir.root().display()
        );
    }
    Ok(())
}

/// Builds a node that runs containers on a CRI runtime, with kactor's pod network. `names` holds the node name, the
/// Service CIDR and the cluster domain.
pub async fn build_cri(
    env: &Env,
    dirs: NodeDirs<'_>,
    socket: PathBuf,
    names: (&str, &str, &str),
) -> anyhow::Result<(NodeBackends, Arc<NodeNetwork>)> {
    let dir = dirs.data;
    let config = CriConfig { node_id: data_dir_id(dir), state_dir: dir.cri(), socket };
    let runtime: Arc<dyn Driver> = Arc::new(CriDriver::start(config, env.clone()).await?);
    let (node_name, service_cidr, domain) = names;
    with_host_services(
        env,
        dirs,
        &dir.cri(),
        runtime,
        network_config(dir, node_name, service_cidr, domain),
    )
}

/// Returns the CRI socket: from `--cri-endpoint`, otherwise the one that was used before, otherwise containerd's
/// default.
pub fn cri_socket(dir: &DataDir, endpoint: Option<&str>) -> anyhow::Result<PathBuf> {
    let requested = endpoint.map(kactor_cri::socket_path).transpose()?;
    match (kactor_cri::recorded_socket(&dir.cri())?, requested) {
        (Some(saved), Some(requested)) if saved != requested => anyhow::bail!(
            "the existing pods in {} run on the runtime at unix://{}: omit --cri-endpoint, or remove them \
                 with `kactor down --purge --keep-data`",
            dir.root().display(),
            saved.display()
        ),
        (Some(saved), _) => Ok(saved),
        (None, Some(requested)) => Ok(requested),
        (None, None) => Ok(kactor_cri::socket_path(kactor_cri::ENDPOINT)?),
    }
}

/// Returns the socket from `DOCKER_HOST`, or Docker's default.
pub fn docker_socket() -> anyhow::Result<PathBuf> {
    Ok(kactor_docker::socket_path(std::env::var("DOCKER_HOST").ok().as_deref())?)
}

fn network_config(dir: &DataDir, node: &str, service_cidr: &str, domain: &str) -> NetworkConfig {
    let (service_cidr, service_cidr6) = cidrs::split(service_cidr);
    NetworkConfig {
        node_id: data_dir_id(dir),
        node_name: node.to_owned(),
        service_cidr: service_cidr.to_owned(),
        service_cidr6: service_cidr6.map(str::to_owned),
        domain: domain.to_owned(),
        data_dir: dir.root().join("network"),
        resolvers: nameservers(),
        cni: pod_network::cni_settings(dir),
    }
}

/// Adds the network, volumes, devices and probes that every real runtime needs. `images_dir` is the directory for the
/// record of pulled images.
fn with_host_services(
    env: &Env,
    dirs: NodeDirs<'_>,
    images_dir: &Path,
    runtime: Arc<dyn Driver>,
    config: NetworkConfig,
) -> anyhow::Result<(NodeBackends, Arc<NodeNetwork>)> {
    thaw_leftovers(dirs.data);
    restrict_to_owner(dirs.data)?;
    let path = images_dir.join("pulled.json");
    let pull_records =
        PullRecords::open(&path).with_context(|| format!("failed to open {}", path.display()))?;
    let network = NodeNetwork::new(env.clone(), config)?;
    let volumes = HostVolumes::new(env.clone(), dirs.data.kubelet());
    let volumes = volumes.with_new_volumes_dir(dirs.local_volumes.map(Path::to_owned));
    let volumes = volumes.with_log_links(host_logs::links_dir(dirs.data));
    let volumes = volumes.with_csi(dirs.kubelet_root).context("failed to set up CSI drivers")?;
    let kubelet_root = std::path::absolute(dirs.kubelet_root)?;
    let previous = kubelet_dir::load(dirs.data)?;
    if previous != kubelet_root {
        // Unmount the old directory now, because nothing would do so later.
        remove_kubelet_bind_mounts(&dirs.data.kubelet(), &previous)
            .with_context(|| format!("failed to unmount volumes under {}", previous.display()))?;
    }
    kubelet_dir::save(dirs.data, &kubelet_root)?;
    if unmounted_marker(dirs.data).exists() {
        std::fs::remove_file(unmounted_marker(dirs.data))?;
        sync_dir(&dirs.data.kubelet())?;
    }
    let devices =
        NodeDevices::start(env, &kubelet_root, &dirs.data.kubelet(), PluginTimeouts::default());
    let devices = devices.context("failed to restore device allocations")?;
    let backends = NodeBackends {
        prober: Arc::new(HostProber::new(env.clone(), runtime.clone())),
        driver: runtime,
        pod_network: network.clone(),
        volumes: Arc::new(volumes),
        host_network: Some(network.clone()),
        services: network.clone(),
        network: network.clone(),
        dialer: network.clone(),
        pull_records: Arc::new(pull_records),
        devices: Some(Arc::new(devices)),
        start_limiter: None,
    };
    Ok((backends, network))
}

/// Pods' Secrets, tokens, environment variables, logs and volumes are under the data directory, with the modes that
/// containers need. Restricting the top directory protects all of them, regardless of the umask and of the version that
/// wrote them. Containers access their own files through mounts.
fn restrict_to_owner(dir: &DataDir) -> anyhow::Result<()> {
    let context =
        || format!("failed to make {} accessible to its owner only", dir.root().display());
    let mode = std::fs::metadata(dir.root()).with_context(context)?.permissions().mode();
    if mode & 0o077 == 0 {
        return Ok(());
    }
    std::fs::set_permissions(dir.root(), std::fs::Permissions::from_mode(mode & 0o7700))
        .with_context(context)
}

fn nameservers() -> Vec<std::net::IpAddr> {
    host_facts::host_resolver().nameservers.iter().filter_map(|it| it.parse().ok()).collect()
}

/// The directory for sockets and namespaces, which does not survive a reboot.
fn run_dir(node_id: &str) -> PathBuf {
    Path::new("/run/kactor").join(node_id)
}

/// Removes everything that the kactor process of this data directory created on the host.
pub fn purge(dir: &DataDir, keep_data: bool) -> anyhow::Result<()> {
    let node_id = data_dir_id(dir);
    if nix::unistd::geteuid().is_root() {
        thaw_leftovers(dir); // Under cgroup v1, a frozen process cannot be killed.
        kactor_backups::fence::remove_leases(dir);
        let run_path = run_dir(&node_id);
        let runtime_dirs =
            [dir.images(), dir.docker(), dir.cri(), network_choice::network_dir(dir)];
        let used_real_runtime = runtime_dirs.iter().any(|it| it.exists());
        pod_network::purge(dir)?; // This must run while the pods still have their network namespaces.
        let kubelet_root =
            kubelet_dir::load(dir).unwrap_or_else(|_| kubelet_dir::DEFAULT_DIR.into());
        let mounts_dir = kubelet_root.join(kubelet_dir::RUNTIME_MOUNTS);
        let layout = NodeLayout { state_dir: dir.pods(), run_dir: run_path.clone(), mounts_dir };
        kactor_embedded::purge_node(&node_id, &layout).context("failed to remove pods")?;
        if dir.docker().exists() {
            purge_docker(dir, &node_id)?;
        }
        if dir.cri().exists() {
            purge_cri(dir, &node_id)?;
        }
        // Simulated pods have no network, and often run where root cannot use nftables, such as in a container.
        if let Err(error) = kactor_network::network::purge(&node_id)
            && used_real_runtime
        {
            return Err(error).context("failed to remove the pod network");
        }
        pod_network::remove_records(dir)?;
        if run_path.exists() {
            kactor_runtime::env::tree::remove(&run_path)
                .with_context(|| format!("failed to remove {}", run_path.display()))?;
        }
        if let Some(parent) = run_path.parent() {
            let _ = std::fs::remove_dir(parent); // Fails harmlessly while another kactor process has a directory in it.
        }
        release_kubelet_dir(dir)?;
        host_logs::unmount_logs(dir)?;
        // Unmount volumes that outlived their pods, so that their content is not deleted with the data directory.
        let unmount = if keep_data { unmount_except_volumes } else { unmount_inside };
        unmount(dir.root()).with_context(|| {
            format!("failed to unmount file systems under {}", dir.root().display())
        })?;
    }
    Ok(())
}

/// Exists from a purge until the node's next start.
fn unmounted_marker(dir: &DataDir) -> PathBuf {
    dir.kubelet().join("unmounted")
}

/// Unmounts this node's volumes under the kubelet directory. Imported pods keep their UIDs, so once the machine has gone
/// back, the old kubelet's volumes are at the same paths, and must stay.
fn release_kubelet_dir(dir: &DataDir) -> anyhow::Result<()> {
    let has_gone_back = dir.imported_config().exists() && other_kubelet::find().is_some();
    if has_gone_back || unmounted_marker(dir).exists() {
        return Ok(());
    }
    unmount_csi_volumes(&dir.kubelet()).context("failed to unmount CSI volumes")?;
    // Continue the purge even if the saved path of the kubelet root directory cannot be read.
    let Ok(kubelet_root) = kubelet_dir::load(dir) else { return Ok(()) };
    remove_kubelet_bind_mounts(&dir.kubelet(), &kubelet_root)
        .with_context(|| format!("failed to unmount volumes under {}", kubelet_root.display()))?;
    kubelet_dir::remove_unused(&kubelet_root);
    // A purge must work on a full disk, and without a node there is no such directory.
    let _ = write_private(&unmounted_marker(dir), b"");
    Ok(())
}

/// Fails if dockerd does not respond, because its containers would otherwise remain forever.
fn purge_docker(dir: &DataDir, node_id: &str) -> anyhow::Result<()> {
    let (docker, socket, env) = (dir.docker(), docker_socket()?, Env::host());
    block_on(async {
        let purged = kactor_docker::purge_node(node_id, &docker, &socket, &env).await;
        purged.context("failed to remove pods from Docker")
    })
}

/// Fails if the CRI runtime does not respond, because its containers would otherwise remain forever.
fn purge_cri(dir: &DataDir, node_id: &str) -> anyhow::Result<()> {
    let (path, env) = (dir.cri(), Env::host());
    block_on(async {
        let purged = kactor_cri::purge_node(node_id, &path, &env).await;
        purged.context("failed to remove pods from the CRI runtime")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_dir_id_depends_on_path() {
        let id_for = |path: &str| data_dir_id(&DataDir::find(Some(Path::new(path))).unwrap());
        assert_eq!(id_for("/var/lib/kactor"), id_for("/var/lib/kactor"));
        assert_ne!(id_for("/a"), id_for("/b"));
        assert_eq!(id_for("/a").len(), 8);
    }

    #[test]
    fn runtime_cannot_change_until_pods_are_purged() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        let socket = |requested: Option<&str>| {
            cri_socket(&dir, requested)
                .map(|it| it.display().to_string())
                .map_err(|it| it.to_string())
        };
        assert_eq!(socket(None).unwrap(), "/run/containerd/containerd.sock");
        assert_eq!(socket(Some("unix:///x.sock")).unwrap(), "/x.sock");
        check_runtime_unchanged(&dir, "embedded").unwrap();
        std::fs::create_dir_all(dir.cri()).unwrap();
        std::fs::write(dir.cri().join("socket"), "/run/custom.sock").unwrap();
        assert_eq!(socket(None).unwrap(), "/run/custom.sock");
        assert!(socket(Some("unix:///x.sock")).unwrap_err().contains("unix:///run/custom.sock"));
        check_runtime_unchanged(&dir, "cri").unwrap();
        let error = check_runtime_unchanged(&dir, "docker").unwrap_err().to_string();
        assert!(error.contains("use --runtime cri"), "{error}");
    }
}
