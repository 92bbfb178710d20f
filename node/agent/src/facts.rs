//! Collects what the node has observed of a pod, for `kactor why` and `kactor try`.
//!
//! The network and the container runtime are read on demand. The `FactLedger` has what they do not keep.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{Either, join_all, select};
use kactor_drivers::driver::Driver;
use kactor_drivers::image::ImageProgress;
use kactor_drivers::spec::SandboxId;
use kactor_drivers::status::{ContainerState, ContainerStatus};
use kactor_facts::{AwaitedImage, ContainerFacts, ImageStep, PodFacts, Throttling};
use kactor_interfaces::{PodFactsProvider, PodNetworkBackend};
use kactor_runtime::env::Env;

use self::ledger::FactLedger;

pub mod ledger;

/// How long the removal of a sandbox may wait for its facts.
const PRESERVE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct FactCollector {
    pub env: Env,
    pub driver: Arc<dyn Driver>,
    pub network: Arc<dyn PodNetworkBackend>,
    pub ledger: Arc<FactLedger>,
    /// Simulated containers have nothing to measure.
    pub has_real_containers: bool,
}

impl FactCollector {
    /// Keeps the facts of a pod that has ended, before its sandbox and its address are removed.
    pub async fn preserve(&self, uid: &str) {
        if !self.has_real_containers {
            return;
        }
        let (measured, timeout) =
            (pin!(self.measure(uid, true)), pin!(self.env.sleep(PRESERVE_TIMEOUT)));
        if let Either::Left((facts, _)) = select(measured, timeout).await {
            self.ledger.keep_last_facts(uid, facts);
        }
    }

    async fn measure(&self, uid: &str, has_ended: bool) -> PodFacts {
        let (failed_lookups, failed_connections, containers) = futures::join!(
            self.network.failed_lookups(uid, has_ended),
            self.network.failed_connections(uid),
            self.measure_containers(uid),
        );
        let images = self.ledger.awaited_images(uid).into_iter().map(|it| self.measure_image(it));
        let awaited_images = join_all(images).await.into_iter().flatten().collect();
        PodFacts {
            failed_lookups,
            failed_connections,
            containers,
            awaited_images,
            ..PodFacts::default()
        }
    }

    async fn measure_image(&self, image: String) -> Option<AwaitedImage> {
        let step = match self.driver.image_progress(&image).await? {
            ImageProgress::Downloading { received_bytes, total_bytes, last_received } => {
                let idle_seconds =
                    last_received.map_or(0, |it| self.env.wall().since(it).as_secs());
                ImageStep::Downloading { received_bytes, total_bytes, idle_seconds }
            }
            ImageProgress::Unpacking { n_unpacked, n_layers } => {
                ImageStep::Unpacking { unpacked_layers: n_unpacked, layers: n_layers }
            }
        };
        Some(AwaitedImage { image, step })
    }

    async fn measure_containers(&self, uid: &str) -> Vec<ContainerFacts> {
        let Ok(sandbox) = self.driver.sandbox(&SandboxId(uid.to_owned())).await else {
            return Vec::new();
        };
        let by_name = sandbox.containers.chunk_by(|a, b| a.id().name == b.id().name);
        join_all(by_name.filter_map(<[_]>::last).map(|it| self.measure_container(it))).await
    }

    async fn measure_container(&self, status: &ContainerStatus) -> ContainerFacts {
        let name = status.id().name.clone();
        if !self.has_real_containers {
            return ContainerFacts { name, ..ContainerFacts::default() };
        }
        let counters = self.driver.stats(status.id()).await.unwrap_or_default().counters;
        let image = self.driver.image(&status.image_id).await.ok().flatten();
        let is_running = matches!(status.state, ContainerState::Running { .. });
        let periods = counters.cpu_periods.zip(counters.cpu_throttled_periods);
        ContainerFacts {
            name,
            // The memory of an exited process has been freed, and says nothing about its need.
            unreclaimable_memory_bytes: counters.memory_unreclaimable_bytes.filter(|_| is_running),
            peak_memory_bytes: counters.memory_peak_bytes.filter(|it| *it > 0),
            throttling: periods
                .map(|(periods, throttled_periods)| Throttling { periods, throttled_periods }),
            image_user: image.map(|it| it.config.user),
        }
    }
}

#[async_trait]
impl PodFactsProvider for FactCollector {
    async fn facts(&self, namespace: &str, name: &str, uid: &str) -> PodFacts {
        let measured = self.measure(uid, false).await;
        self.ledger.complete(measured, (namespace, name, uid))
    }
}
