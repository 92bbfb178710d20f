//! What a node is made of, for each `--runtime`: driver, network, volumes, probes.
//!
//! Everything that is made on the host outside the data directory bears the instance's name, which follows from the
//! data directory; so several kactors run on one machine and `down --purge` finds what is its own.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use kactor_agent::host_volumes::{HostVolumes, unmount_driven, unmount_inside};
use kactor_agent::start::NodeParts;
use kactor_cri::{CriConfig, CriDriver};
use kactor_devices::{Devices, Times};
use kactor_docker::{DockerConfig, DockerDriver, PauseProgram};
use kactor_drivers::driver::Driver;
use kactor_embedded::{EmbeddedConfig, EmbeddedDriver, ShimProgram};
use kactor_images::Pulled;
use kactor_images::store::{ImageStore, Limits};
use kactor_network::network::{Network, NetworkConfig};
use kactor_network::prober::HostProber;
use kactor_runtime::env::Env;

use crate::data_dir::DataDir;
use crate::kubelet_folder;
use crate::machine_facts;
use crate::pod_network;

/// Where a node keeps what is on its disk.
#[derive(Clone, Copy)]
pub struct Folders<'a> {
    pub own: &'a DataDir,
    /// What storage drivers know as the kubelet's.
    pub drivers: &'a Path,
}

/// Real containers, without a daemon.
pub fn embedded(
    env: &Env,
    folders: Folders<'_>,
    node_name: &str,
    service_cidr: &str,
    domain: &str,
) -> anyhow::Result<NodeParts> {
    let dir = folders.own;
    no_pods_elsewhere(dir, "embedded")?;
    let instance = instance(dir);
    let images = ImageStore::open(&dir.images(), Limits::default())
        .with_context(|| format!("opening the images in {}", dir.images().display()))?;
    let config = EmbeddedConfig {
        instance: instance.clone(),
        state_dir: dir.pods(),
        run_dir: run_dir(&instance),
        images: Arc::new(images),
        shim: ShimProgram::this_program(),
    };
    let driver: Arc<dyn Driver> = Arc::new(EmbeddedDriver::start(config, env.clone())?);
    around(
        env,
        folders,
        &dir.images(),
        driver,
        network_config(dir, node_name, service_cidr, domain),
    )
}

/// Containers of this machine's Docker Engine, in our own pod network.
pub async fn docker(
    env: &Env,
    folders: Folders<'_>,
    node_name: &str,
    service_cidr: &str,
    domain: &str,
) -> anyhow::Result<NodeParts> {
    let dir = folders.own;
    no_pods_elsewhere(dir, "docker")?;
    let config = DockerConfig {
        instance: instance(dir),
        state_dir: dir.docker(),
        socket: docker_socket()?,
        pause: PauseProgram::this_program(),
    };
    let driver: Arc<dyn Driver> = Arc::new(DockerDriver::start(config, env.clone()).await?);
    around(
        env,
        folders,
        &dir.docker(),
        driver,
        network_config(dir, node_name, service_cidr, domain),
    )
}

/// What runs pods keeps them until they are purged: another would not find them.
fn no_pods_elsewhere(dir: &DataDir, wanted: &str) -> anyhow::Result<()> {
    let without_daemon =
        std::fs::read_dir(dir.pods().join("pods")).is_ok_and(|mut it| it.next().is_some());
    for (has_pods, where_they_run, runtime) in [
        (without_daemon, "without a daemon", "embedded"),
        (dir.docker().exists(), "on Docker", "docker"),
        (dir.cri().exists(), "in a runtime that speaks CRI", "cri"),
    ] {
        anyhow::ensure!(
            !has_pods || runtime == wanted,
            "pods of {} run {where_they_run}: use --runtime {runtime}, or remove them with `kactor down --purge`",
            dir.root().display()
        );
    }
    Ok(())
}

/// Containers of a runtime that speaks CRI, in our own pod network. `names` are the node's, the services' network and the
/// cluster's domain.
pub async fn cri(
    env: &Env,
    folders: Folders<'_>,
    socket: PathBuf,
    names: (&str, &str, &str),
) -> anyhow::Result<NodeParts> {
    let dir = folders.own;
    no_pods_elsewhere(dir, "cri")?;
    let config = CriConfig { instance: instance(dir), state_dir: dir.cri(), socket };
    let driver: Arc<dyn Driver> = Arc::new(CriDriver::start(config, env.clone()).await?);
    let (node_name, service_cidr, domain) = names;
    around(env, folders, &dir.cri(), driver, network_config(dir, node_name, service_cidr, domain))
}

/// As `--cri-endpoint` says, else as it did when pods were made there, else containerd's.
pub fn cri_socket(dir: &DataDir, endpoint: Option<&str>) -> anyhow::Result<PathBuf> {
    let asked = endpoint.map(kactor_cri::socket_path).transpose()?;
    match (kactor_cri::noted_socket(&dir.cri())?, asked) {
        (Some(noted), Some(asked)) if noted != asked => anyhow::bail!(
            "pods of {} are in the runtime at unix://{}: leave --cri-endpoint out, or remove them with `kactor down --purge`",
            dir.root().display(),
            noted.display()
        ),
        (Some(noted), _) => Ok(noted),
        (None, Some(asked)) => Ok(asked),
        (None, None) => Ok(kactor_cri::socket_path(kactor_cri::ENDPOINT)?),
    }
}

/// As `DOCKER_HOST` or Docker's default says.
pub fn docker_socket() -> anyhow::Result<PathBuf> {
    Ok(kactor_docker::socket_path(std::env::var("DOCKER_HOST").ok().as_deref())?)
}

fn network_config(dir: &DataDir, node: &str, service_cidr: &str, domain: &str) -> NetworkConfig {
    let (service_cidr, service_cidr6) = crate::networks::split(service_cidr);
    NetworkConfig {
        instance: instance(dir),
        node_name: node.to_owned(),
        service_cidr: service_cidr.to_owned(),
        service_cidr6: service_cidr6.map(str::to_owned),
        domain: domain.to_owned(),
        data_dir: dir.root().join("network"),
        resolvers: nameservers(),
        plugins: pod_network::plugins(dir),
    }
}

/// What real containers have around them, whoever runs them. `images`: the folder for notes about images.
fn around(
    env: &Env,
    folders: Folders<'_>,
    images: &Path,
    driver: Arc<dyn Driver>,
    config: NetworkConfig,
) -> anyhow::Result<NodeParts> {
    let notes = images.join("pulled.json");
    let pulled = Pulled::open(&notes).with_context(|| format!("opening {}", notes.display()))?;
    let network = Network::new(env.clone(), config)?;
    let volumes = HostVolumes::new(env.clone(), folders.own.kubelet());
    let volumes = volumes.with_drivers(folders.drivers).context("taking up storage drivers")?;
    let sockets = std::path::absolute(folders.drivers)?;
    kubelet_folder::note(folders.own, &sockets)?;
    let devices = Devices::start(env, &sockets, &folders.own.kubelet(), Times::default());
    let devices = devices.context("taking up who has which devices")?;
    Ok(NodeParts {
        prober: Arc::new(HostProber::new(env.clone(), driver.clone())),
        driver,
        plumbing: network.clone(),
        volumes: Arc::new(volumes),
        services: network.clone(),
        network: network.clone(),
        dialer: network,
        pulled: Arc::new(pulled),
        devices: Some(Arc::new(devices)),
    })
}

fn nameservers() -> Vec<std::net::IpAddr> {
    machine_facts::host_resolver().nameservers.iter().filter_map(|it| it.parse().ok()).collect()
}

/// The instance's name: short, and the same for the same data directory.
pub fn instance(dir: &DataDir) -> String {
    // FNV-1a: stable over releases, which a hasher of the standard library does not promise.
    let path = dir.root().to_string_lossy();
    let hash = path
        .bytes()
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    format!("{hash:08x}")
}

/// Sockets and namespaces: gone after a reboot, as what they stand for.
fn run_dir(instance: &str) -> PathBuf {
    Path::new("/run/kactor").join(instance)
}

/// Removes everything that this data directory's kactor made on the host.
pub fn purge(dir: &DataDir) -> anyhow::Result<()> {
    let instance = instance(dir);
    if nix::unistd::geteuid().is_root() {
        let run = run_dir(&instance);
        pod_network::purge(dir)?; // While pods have their namespaces.
        kactor_embedded::purge_instance(&instance, &dir.pods(), &run).context("removing pods")?;
        if dir.docker().exists() {
            purge_docker(dir, &instance)?;
        }
        if dir.cri().exists() {
            purge_cri(dir, &instance)?;
        }
        kactor_network::network::purge(&instance).context("removing the pod network")?;
        pod_network::forget(dir)?;
        if run.exists() {
            std::fs::remove_dir_all(&run).with_context(|| format!("removing {}", run.display()))?;
        }
        if let Some(shared) = run.parent() {
            let _ = std::fs::remove_dir(shared); // Stays while another instance has a folder in it.
        }
        unmount_driven(&dir.kubelet()).context("unmounting what storage drivers mounted")?;
        // A note that can't be read is no reason to leave all the rest.
        if let Ok(folder) = kubelet_folder::noted(dir) {
            kubelet_folder::remove_unused(&folder);
        }
        // Of volumes that outlived their pods: what is mounted there is not ours to remove.
        unmount_inside(dir.root())
            .with_context(|| format!("unmounting below {}", dir.root().display()))?;
    }
    Ok(())
}

/// dockerd must answer, or its containers would stay for ever.
fn purge_docker(dir: &DataDir, instance: &str) -> anyhow::Result<()> {
    let (docker, socket, env) = (dir.docker(), docker_socket()?, Env::machine());
    crate::client::block_on(async {
        let purged = kactor_docker::purge_instance(instance, &docker, &socket, &env).await;
        purged.context("removing pods from Docker")
    })
}

/// The runtime must answer, for the same reason.
fn purge_cri(dir: &DataDir, instance: &str) -> anyhow::Result<()> {
    let (notes, env) = (dir.cri(), Env::machine());
    crate::client::block_on(async {
        let purged = kactor_cri::purge_instance(instance, &notes, &env).await;
        purged.context("removing pods from their runtime")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_is_named_for_its_directory() {
        let of = |path: &str| instance(&DataDir::find(Some(Path::new(path))).unwrap());
        assert_eq!(of("/var/lib/kactor"), of("/var/lib/kactor"));
        assert_ne!(of("/a"), of("/b"));
        assert_eq!(of("/a").len(), 8);
    }

    #[test]
    fn a_runtime_keeps_its_pods_until_they_are_purged() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        let socket = |asked: Option<&str>| {
            cri_socket(&dir, asked).map(|it| it.display().to_string()).map_err(|it| it.to_string())
        };
        assert_eq!(socket(None).unwrap(), "/run/containerd/containerd.sock");
        assert_eq!(socket(Some("unix:///x.sock")).unwrap(), "/x.sock");
        no_pods_elsewhere(&dir, "embedded").unwrap();
        std::fs::create_dir_all(dir.cri()).unwrap();
        std::fs::write(dir.cri().join("socket"), "/run/mine.sock").unwrap();
        assert_eq!(socket(None).unwrap(), "/run/mine.sock");
        assert!(socket(Some("unix:///x.sock")).unwrap_err().contains("unix:///run/mine.sock"));
        no_pods_elsewhere(&dir, "cri").unwrap();
        let refused = no_pods_elsewhere(&dir, "docker").unwrap_err().to_string();
        assert!(refused.contains("use --runtime cri"), "{refused}");
    }
}
