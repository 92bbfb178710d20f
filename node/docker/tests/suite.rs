//! Runs the shared runtime driver test suite against the Docker driver, using the host's dockerd.

#![expect(clippy::unwrap_used, reason = "these are tests")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dockerd::Dockerd;
use kactor_docker::{DockerConfig, DockerDriver, PauseProgram};
use kactor_driver_suite::{BUSYBOX_IMAGE, DriverFixture, find_leftovers};
use kactor_drivers::{Driver, ImageConfig};
use kactor_images::build::image_from_files;
use kactor_images::{ImageStore, ImageStoreLimits, busybox, export};
use kactor_runtime::env::HostRuntime;

#[path = "suite/dockerd.rs"]
mod dockerd;

fn busybox_tarball(dir: &Path) -> PathBuf {
    let store = ImageStore::open(&dir.join("store"), ImageStoreLimits::default()).unwrap();
    let image =
        image_from_files(&store, BUSYBOX_IMAGE, &busybox::entries(), &ImageConfig::default());
    let image = image.expect("the busybox image builds");
    let tarball = dir.join("busybox.tar");
    let file = std::fs::File::create(&tarball).unwrap();
    export::write_docker_archive(&store, &[(image.id, image.tags)], file).unwrap();
    tarball
}

#[test]
fn docker_driver_passes_suite() {
    let Some(dockerd) = Dockerd::find_or_skip() else { return };
    let dir = tempfile::tempdir().unwrap();
    let node_id = format!("suite-{}", std::process::id());
    let runtime = HostRuntime::start();
    let env = runtime.env().clone();
    let config = {
        let (node_id, state_dir) = (node_id.clone(), dir.path().join("docker"));
        let socket = dockerd.socket().to_owned();
        move || DockerConfig {
            node_id: node_id.clone(),
            state_dir: state_dir.clone(),
            socket: socket.clone(),
            pause: PauseProgram {
                program: PathBuf::from(env!("CARGO_BIN_EXE_kactor-pause")),
                args: Vec::new(),
            },
        }
    };
    let report = runtime
        .block_on(async {
            let driver = DockerDriver::start(config(), env.clone()).await.unwrap();
            driver.import_images(&busybox_tarball(dir.path())).await.unwrap();
            let restart_env = env.clone();
            let restart: kactor_driver_suite::RestartFn = Box::new(move || {
                let started = DockerDriver::start(config(), restart_env.clone());
                Box::pin(async { Arc::new(started.await.unwrap()) as Arc<dyn Driver> })
            });
            let fixture = DriverFixture {
                driver: Arc::new(driver.clone()),
                env: env.clone(),
                dir: dir.path().to_owned(),
                restart,
                leftovers: Box::new(find_leftovers),
                skipped: BTreeMap::from([(
                    "image volume",
                    "rejected with an error that names the field",
                )]),
            };
            kactor_driver_suite::assert_work_goes_on_after_panics(
                &fixture,
                &["docker/events", "docker/log"],
            )
            .await;
            let report = kactor_driver_suite::run(&fixture).await;
            kactor_driver_suite::assert_sandbox_is_lost_when_pause_container_dies(&driver, kill)
                .await;
            driver.remove_image(BUSYBOX_IMAGE).await.unwrap();
            driver.purge().await.unwrap();
            assert!(driver.list().await.unwrap().is_empty());
            let images = driver.images().await.unwrap();
            let pause_tags =
                images.iter().flat_map(|it| &it.tags).filter(|it| it.contains(&node_id));
            assert_eq!(pause_tags.count(), 0, "purge left the pause image: {images:?}");
            report
        })
        .unwrap();
    eprintln!("{report}");
    assert_eq!(report.failure_count(), 0, "{report}");
    assert!(!dir.path().join("docker").exists(), "purge left the state directory");
    let remaining = find_leftovers(&node_id);
    assert!(remaining.is_empty(), "purge left {remaining:?}");
}

fn kill(pid: i32) {
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::SIGKILL).unwrap();
}
