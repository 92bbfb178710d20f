//! Streams device health from each registered DRA driver that has the `DRAResourceHealth` service.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kactor_plugins::{GrpcCode, PluginClient};
use kactor_runtime::env::{Env, Executor, TaskHandle};
use kactor_runtime::task::TaskSpec;
use kactor_runtime::{report, watch};
use parking_lot::Mutex;

use crate::health::{DeviceHealth, DriverHealth};
use crate::messages::{Empty, NodeWatchResourcesResponse};

const PUMP: TaskSpec =
    TaskSpec::new("dra/health", Executor::Node, "receives the health of a driver's devices");
/// In order of preference. Both versions have the same messages.
const METHODS: [&str; 2] =
    ["/v1.DRAResourceHealth/NodeWatchResources", "/v1alpha1.DRAResourceHealth/NodeWatchResources"];
/// Delay before a stream that has ended is opened again.
const RECONNECT_DELAY: Duration = Duration::from_secs(5);

/// One registration of a DRA driver.
#[derive(Clone)]
pub(crate) struct DriverEndpoint {
    pub plugin: PluginClient,
    /// Changes when the driver registers again.
    pub generation: u64,
}

struct MonitoredDriver {
    generation: u64,
    task: TaskHandle,
    health: DriverHealth,
}

pub(crate) struct HealthMonitor {
    env: Env,
    drivers: Mutex<BTreeMap<String, MonitoredDriver>>,
    changes: watch::Sender<()>,
}

impl HealthMonitor {
    pub fn new(env: Env) -> Arc<Self> {
        Arc::new(Self { env, drivers: Mutex::default(), changes: watch::Sender::new(()) })
    }

    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub fn get(&self, driver: &str, pool: &str, device: &str) -> DeviceHealth {
        self.drivers.lock().get(driver).map(|it| it.health.get(pool, device)).unwrap_or_default()
    }

    /// Starts and stops streams to match the registered drivers, and drops expired reports.
    pub fn sync(self: &Arc<Self>, registered: &BTreeMap<String, DriverEndpoint>) {
        let (now, mut has_changed) = (self.env.monotonic(), false);
        let mut drivers = self.drivers.lock();
        drivers.retain(|name, driver| {
            let is_current =
                registered.get(name).is_some_and(|it| it.generation == driver.generation);
            if !is_current {
                driver.task.abort();
            }
            has_changed |= !is_current || driver.health.expire(now);
            is_current
        });
        for (name, endpoint) in registered {
            if !drivers.contains_key(name) {
                let (monitor, driver, watched) = (self.clone(), name.clone(), endpoint.clone());
                let stream = async move || monitor.watch_driver(&driver, &watched).await;
                let driver = MonitoredDriver {
                    generation: endpoint.generation,
                    task: self.env.start_pump(PUMP.instance(name), stream),
                    health: DriverHealth::default(),
                };
                drivers.insert(name.clone(), driver);
            }
        }
        drop(drivers);
        self.changes.send_if_modified(|_| has_changed);
    }

    /// Returns only if the driver has no version of the service.
    async fn watch_driver(&self, name: &str, endpoint: &DriverEndpoint) {
        report::waits_for("a report of device health");
        for method in METHODS {
            loop {
                let on_response = |response: NodeWatchResourcesResponse| {
                    let now = self.env.monotonic();
                    self.modify(name, endpoint.generation, |it| it.update(response, now));
                    report::success();
                };
                let result = endpoint.plugin.call_streaming(method, &Empty {}, on_response).await;
                if result.as_ref().is_err_and(|it| it.has_code(GrpcCode::UNIMPLEMENTED)) {
                    break;
                }
                let cause = result.err().map(|it| it.to_string()).unwrap_or_default();
                tracing::debug!(driver = name, cause, "device health stream ended; will retry");
                report::error("the health stream ended", cause);
                self.modify(name, endpoint.generation, |it| it.expire(Duration::MAX));
                self.env.sleep(RECONNECT_DELAY).await;
            }
        }
    }

    /// Changes the reports of a driver, unless it has registered again. `change` returns whether health changed.
    fn modify(&self, name: &str, generation: u64, change: impl FnOnce(&mut DriverHealth) -> bool) {
        let mut drivers = self.drivers.lock();
        let driver = drivers.get_mut(name).filter(|it| it.generation == generation);
        let has_changed = driver.is_some_and(|it| change(&mut it.health));
        drop(drivers);
        self.changes.send_if_modified(|_| has_changed);
    }
}
