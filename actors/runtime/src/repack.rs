//! The task that compacts the flight recorder's records.

use std::time::Duration;

use crate::env::Executor;
use crate::system::ActorSystem;
use crate::task::{Next, TaskSpec};

const TASK: TaskSpec =
    TaskSpec::new("repack", Executor::Blocking, "compacts the records of inspection after a burst")
        .with_start_delay(REPACK_INTERVAL);

const REPACK_INTERVAL: Duration = Duration::from_secs(15);
/// The number of new trace events that makes a repack worthwhile.
const REPACK_EVENTS_MIN: u64 = 1024;

impl ActorSystem {
    /// Copies the records after each burst. They were allocated one by one among short-lived data, where they would
    /// keep almost empty pages resident. The copies are allocated together.
    pub fn start_repacking(self) {
        let mut n_repacked = 0;
        self.env().clone().start_task_fn(TASK, async move || {
            let n_written = self.trace_events().n_written();
            if n_written - n_repacked >= REPACK_EVENTS_MIN {
                n_repacked = n_written;
                self.trace_events().repack();
                self.dead_letters().repack();
            }
            crate::report::show("eventsSinceRepack", n_written - n_repacked);
            Ok(Next::After(REPACK_INTERVAL))
        });
    }
}
