//! The container runtime trait, implemented with simulated latency and failures.
//!
//! Starts and stops complete even if the caller goes away, as they do under real container shims. A pull is canceled
//! with its caller.
//!
//! Container states are tracked by `hollow`, the fake runtime of hollow (kubemark-style) nodes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kactor_drivers::driver::Driver;
use kactor_drivers::error::{DriverError, PullRetry};
use kactor_drivers::event::DriverEventReceiver;
use kactor_drivers::hollow::COMPLETES_ANNOTATION;
use kactor_drivers::image::{Image, RegistryAuth};
use kactor_drivers::session::{AttachSpec, ExecSession, ExecSpec};
use kactor_drivers::spec::{CgroupLimits, ContainerId, ContainerSpec, SandboxId, SandboxSpec};
use kactor_drivers::status::{ContainerState, ContainerStats, SandboxStatus};
use kactor_runtime::env::Executor;

use super::behavior::{ContainerBehavior, StopBehavior};
use super::{
    EXIT_CODE_TERMINATED, EXIT_KILLED, EXIT_OOM, RunningContainer, RuntimeInner, RuntimeState,
    TimerTask, exit_with_code,
};
use crate::events::{HealthSchedule, SimEvent};

pub(super) struct SimDriver {
    pub inner: RuntimeInner,
    /// Set on a real host, where the containers last as long as the driver and not longer than the process.
    pub timer_task: Option<Arc<TimerTask>>,
}

fn power_lost_error() -> DriverError {
    DriverError::Unreachable {
        service: "the simulated host".to_owned(),
        reason: "it lost power".to_owned(),
    }
}

impl RuntimeInner {
    async fn pull(&self, reference: &str) -> Result<Image, DriverError> {
        let (pull_time, failure, n_power_losses) = {
            let mut state = self.lock();
            let behavior = state.rules.for_image(reference);
            let n_pulls = *state.pull_counts.get(reference).unwrap_or(&0);
            state.pull_counts.insert(reference.to_owned(), n_pulls + 1);
            let is_initial_failure = n_pulls < behavior.pull_failures;
            let is_forced = state.failing_pulls > 0;
            state.failing_pulls = state.failing_pulls.saturating_sub(1);
            let percent = u64::from(behavior.pull_failure_percent);
            let fails_randomly = percent > 0 && state.rng.percent_chance(percent);
            let failure = match behavior.image_not_found {
                true => Some(("image not found", PullRetry::Rejected)),
                false => (is_initial_failure || is_forced || fails_randomly)
                    .then_some(("the registry is not responding", PullRetry::Later)),
            };
            (behavior.pull_duration.sample(&state.rng), failure, state.n_power_losses)
        };
        self.env.sleep(pull_time).await;
        if let Some((message, retry)) = failure {
            let (reference, message) = (reference.to_owned(), message.to_owned());
            return Err(DriverError::Pull { reference, reason: message, retry });
        }
        {
            let mut state = self.lock();
            if state.n_power_losses != n_power_losses {
                return Err(power_lost_error());
            }
            state.images.insert(reference.to_owned());
        }
        self.hollow.pull_image(reference, &RegistryAuth::Anonymous).await
    }

    fn has_image(&self, reference: &str) -> bool {
        self.lock().images.contains(reference)
    }

    fn image_missing_error(&self, reference: &str) -> DriverError {
        DriverError::ImageNotFound { reference: reference.to_owned() }
    }

    /// Checks that a container can be started, and returns its spec and behavior.
    async fn prepare_start(
        &self,
        id: &ContainerId,
    ) -> Result<(ContainerSpec, ContainerBehavior), DriverError> {
        let sandbox = self.hollow.sandbox(&id.sandbox).await?;
        let container = sandbox.containers.into_iter().find(|it| it.id() == id);
        let container = container.ok_or_else(|| DriverError::ContainerNotFound(id.clone()))?;
        if container.state != ContainerState::Created || self.lock().starting.contains_key(id) {
            return Err(DriverError::WrongState {
                what: id.to_string(),
                state: "started",
                wanted: "created",
            });
        }
        let pod = self.pod_of(&id.sandbox);
        let behavior = self.lock().rules.for_container(&pod.name, &container.spec);
        Ok((container.spec, behavior))
    }

    /// Starts a container and waits for the result. The start completes even if the caller is dropped.
    async fn start(&self, id: &ContainerId) -> Result<(), DriverError> {
        let (spec, behavior) = self.prepare_start(id).await?;
        let (start_time, start_number) = {
            let mut state = self.lock();
            let key = (id.sandbox.clone(), id.name.clone());
            let start_number = state.start_counts.get(&key).unwrap_or(&0) + 1;
            state.start_counts.insert(key, start_number);
            let start_time = behavior.start_duration.sample(&state.rng);
            state.starting.insert(id.clone(), self.env.monotonic() + start_time);
            (start_time, start_number)
        };
        let (inner, id) = (self.clone(), id.clone());
        let (done, started) = tokio::sync::oneshot::channel();
        let starting = async move {
            inner.env.sleep(start_time).await;
            let _ = done.send(inner.finish_start(&id, &spec, behavior, start_number).await);
        };
        match start_time.is_zero() {
            true => starting.await,
            false => drop(self.env.spawn(Executor::Node, starting)),
        }
        started.await.unwrap_or_else(|_| Err(power_lost_error()))
    }

    async fn finish_start(
        &self,
        id: &ContainerId,
        spec: &ContainerSpec,
        behavior: ContainerBehavior,
        start_number: u32,
    ) -> Result<(), DriverError> {
        if self.lock().starting.remove(id).is_none() {
            return Err(power_lost_error()); // The host lost power or the pod was removed meanwhile.
        }
        if start_number <= behavior.start_failures {
            let message = format!("failed to execute the entrypoint of {}", spec.image);
            self.hollow.simulate_start_failure(id, &message)?;
            return Err(DriverError::Start { what: id.to_string(), reason: message });
        }
        let now = self.env.monotonic();
        // The annotation marks containers that exit immediately by default, such as init containers.
        let completes = spec.annotations.contains_key(COMPLETES_ANNOTATION);
        let exit_rule =
            behavior.exit.as_ref().filter(|it| it.times.is_none_or(|n| start_number <= n));
        if exit_rule.is_some() || !completes {
            self.hollow.run_container(id)?;
        } else {
            self.hollow.start_container(id).await?;
        }
        if completes && exit_rule.is_none() {
            self.report_start(id);
            self.report_exit(id);
            return Ok(());
        }
        let mut state = self.lock();
        let rng = &state.rng;
        let scheduled_exit = exit_rule.map(|it| {
            let exit = if it.out_of_memory { EXIT_OOM } else { exit_with_code(it.code) };
            (now + it.after.sample(rng), exit)
        });
        let unhealthy = behavior.unhealthy.as_ref().map(|it| {
            let from = now + it.after.sample(rng);
            (from, from + it.duration.sample(rng))
        });
        let health = HealthSchedule {
            started_up_at: now + behavior.startup_probe_delay.sample(rng),
            ready_at: now + behavior.readiness_delay.sample(rng),
            unhealthy,
        };
        state
            .running
            .insert(id.clone(), RunningContainer { behavior, health, exit: scheduled_exit });
        drop(state);
        if health != (HealthSchedule { started_up_at: now, ready_at: now, unhealthy: None }) {
            self.report_health(id, health);
        }
        self.report_start(id);
        self.wake();
        Ok(())
    }

    /// Schedules the exit of a container that is being stopped, unless it exits earlier anyway.
    fn signal(&self, id: &ContainerId, grace: Duration) {
        let now = self.env.monotonic();
        {
            let mut state = self.lock();
            let RuntimeState { running, rng, .. } = &mut *state;
            let Some(container) = running.get_mut(id) else { return };
            let graceful_delay = match &container.behavior.stop {
                StopBehavior::After(delay) => Some(delay.sample(rng)).filter(|it| *it <= grace),
                StopBehavior::Never => None,
            };
            let exit = match graceful_delay {
                Some(delay) if !grace.is_zero() => {
                    (now + delay, exit_with_code(EXIT_CODE_TERMINATED))
                }
                _ => (now + grace, EXIT_KILLED),
            };
            if container.exit.is_none_or(|(exit_at, _)| exit.0 < exit_at) {
                container.exit = Some(exit);
            }
        }
        self.wake();
    }

    async fn stop(&self, id: &ContainerId, grace: Duration) -> Result<(), DriverError> {
        let mut changes = self.changed.subscribe();
        self.lock().starting.remove(id);
        self.signal(id, grace);
        while self.lock().running.contains_key(id) {
            changes.changed().await.map_err(|_| power_lost_error())?;
        }
        Ok(())
    }
}

#[async_trait]
impl Driver for SimDriver {
    fn name(&self) -> &'static str {
        self.inner.hollow.name()
    }

    fn version(&self) -> String {
        self.inner.hollow.version()
    }

    fn is_ephemeral(&self) -> bool {
        self.timer_task.is_some()
    }

    fn events(&self) -> DriverEventReceiver {
        self.inner.hollow.events()
    }

    async fn image(&self, reference: &str) -> Result<Option<Image>, DriverError> {
        match self.inner.has_image(reference) {
            true => self.inner.hollow.image(reference).await,
            false => Ok(None),
        }
    }

    async fn pull_image(&self, reference: &str, _: &RegistryAuth) -> Result<Image, DriverError> {
        self.inner.pull(reference).await
    }

    async fn import_images(&self, tarball: &Path) -> Result<Vec<Image>, DriverError> {
        self.inner.hollow.import_images(tarball).await
    }

    async fn images(&self) -> Result<Vec<Image>, DriverError> {
        let references: Vec<String> = self.inner.lock().images.iter().cloned().collect();
        let mut images = Vec::new();
        for reference in references {
            images.extend(self.inner.hollow.image(&reference).await?);
        }
        images.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(images)
    }

    async fn remove_image(&self, reference: &str) -> Result<(), DriverError> {
        let sandboxes = self.inner.hollow.list().await?;
        let containers = sandboxes.iter().flat_map(|it| &it.containers);
        let n_users = containers.filter(|it| it.spec.image == reference).count();
        if n_users > 0 {
            return Err(DriverError::ImageInUse { reference: reference.to_owned(), n_users });
        }
        self.inner.lock().images.remove(reference);
        Ok(())
    }

    async fn create_sandbox(&self, spec: &SandboxSpec) -> Result<SandboxStatus, DriverError> {
        let status = self.inner.hollow.create_sandbox(spec).await?;
        let pod = self.inner.register_pod(spec);
        for address in &status.addresses {
            (self.inner.on_event)(SimEvent::PodIpAssigned {
                node: self.inner.node.clone(),
                pod: pod.clone(),
                address: address.to_string().into(),
            });
        }
        Ok(status)
    }

    async fn remove_sandbox(&self, id: &SandboxId) -> Result<(), DriverError> {
        let (running, is_registered) = {
            let mut state = self.inner.lock();
            state.starting.retain(|it, _| it.sandbox != *id);
            state.start_counts.retain(|(sandbox, _), _| sandbox != id);
            let in_pod = state.running.keys().filter(|it| it.sandbox == *id);
            (in_pod.cloned().collect::<Vec<_>>(), state.pods.contains_key(id))
        };
        running.iter().for_each(|it| self.inner.exit_container(it, EXIT_KILLED));
        self.inner.hollow.remove_sandbox(id).await?;
        if is_registered {
            let (node, pod) = (self.inner.node.clone(), self.inner.pod_of(id));
            self.inner.lock().pods.remove(id);
            (self.inner.on_event)(SimEvent::SandboxRemoved { node, pod });
        }
        Ok(())
    }

    async fn list(&self) -> Result<Vec<SandboxStatus>, DriverError> {
        self.inner.hollow.list().await
    }

    async fn sandbox(&self, id: &SandboxId) -> Result<SandboxStatus, DriverError> {
        self.inner.hollow.sandbox(id).await
    }

    async fn mount_image(
        &self,
        id: &SandboxId,
        volume: &str,
        reference: &str,
    ) -> Result<PathBuf, DriverError> {
        self.inner.hollow.mount_image(id, volume, reference).await
    }

    async fn create_container(&self, spec: &ContainerSpec) -> Result<(), DriverError> {
        if !self.inner.has_image(&spec.image) {
            return Err(self.inner.image_missing_error(&spec.image));
        }
        self.inner.hollow.create_container(spec).await
    }

    async fn start_container(&self, id: &ContainerId) -> Result<(), DriverError> {
        self.inner.start(id).await
    }

    async fn stop_container(&self, id: &ContainerId, grace: Duration) -> Result<(), DriverError> {
        self.inner.stop(id, grace).await
    }

    async fn remove_container(&self, id: &ContainerId) -> Result<(), DriverError> {
        self.inner.lock().starting.remove(id);
        self.inner.exit_container(id, EXIT_KILLED);
        self.inner.hollow.remove_container(id).await
    }

    async fn resize_container(
        &self,
        id: &ContainerId,
        limits: &CgroupLimits,
    ) -> Result<(), DriverError> {
        self.inner.hollow.resize_container(id, limits).await
    }

    async fn stats(&self, id: &ContainerId) -> Result<ContainerStats, DriverError> {
        self.inner.hollow.stats(id).await
    }

    async fn rotate_log(&self, id: &ContainerId) -> Result<(), DriverError> {
        self.inner.hollow.rotate_log(id).await
    }

    async fn exec(&self, id: &ContainerId, spec: &ExecSpec) -> Result<ExecSession, DriverError> {
        self.inner.hollow.exec(id, spec).await
    }

    async fn attach(
        &self,
        id: &ContainerId,
        spec: &AttachSpec,
    ) -> Result<ExecSession, DriverError> {
        self.inner.hollow.attach(id, spec).await
    }

    async fn purge(&self) -> Result<(), DriverError> {
        for sandbox in self.list().await? {
            self.remove_sandbox(&sandbox.spec.id).await?;
        }
        self.inner.lock().images.clear();
        Ok(())
    }
}
