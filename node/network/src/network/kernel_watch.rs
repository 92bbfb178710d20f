//! Wakes the tasks that own routes, rules and sysctls when the kernel reports a change to them.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kactor_runtime::env::Executor;
use kactor_runtime::task::{TaskError, TaskSpec};

use super::NodeNetwork;
use crate::links::host_sysctls::links_without_forwarding;
use crate::links::kernel_events::{KernelChange, KernelMonitor};

const TASK: TaskSpec = TaskSpec::new(
    "network/kernel",
    Executor::Node,
    "watches for changes to routes, rules and forwarding",
)
.without_time_limit();
/// Bounds the work if another program undoes every repair.
const PAUSE: Duration = Duration::from_millis(200);

impl NodeNetwork {
    /// One activation lasts until the watch fails.
    pub(super) fn start_kernel_watch(self: &Arc<Self>) {
        let network = self.clone();
        self.env.start_task_fn(TASK, async move || {
            let Err(error) = network.env.report_success_once_stable(network.watch_kernel()).await;
            Err(TaskError::context("failed to watch the host's routes and rules")(error))
        });
    }

    async fn watch_kernel(&self) -> io::Result<Infallible> {
        let monitor = KernelMonitor::open();
        // Anything may have changed since the last attempt, also if this one has failed.
        KernelChange::ALL.into_iter().for_each(|it| self.wake_owner(it));
        let monitor = monitor?;
        loop {
            monitor.read(&self.names.table).await?.into_iter().for_each(|it| self.wake_owner(it));
            self.env.sleep(PAUSE).await;
        }
    }

    fn wake_owner(&self, change: KernelChange) {
        match change {
            KernelChange::Routes => self.routes_lost.notify_one(),
            KernelChange::OwnTables => self.tables_changed.send_replace(()),
            // Each new pod's link causes such a notification.
            KernelChange::Sysctls
                if !self.is_forwarding_off()
                    && links_without_forwarding(&self.names).is_empty() => {}
            KernelChange::Sysctls | KernelChange::ForeignTables => self.wake_firewall.notify_one(),
        }
    }

    /// Logs and records an Event that `what` is being restored.
    pub(super) fn report_repair(&self, what: &str) {
        self.encryption_reporter
            .add_repair(format!("restoring {what} after a change from outside kactor"));
    }
}
