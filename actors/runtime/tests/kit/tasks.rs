//! Background tasks and pumps: activations, results, and restarts after a panic.

use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::inspection::{InspectionQuery, InspectionReply};
use kactor_runtime::env::{Executor, HostRuntime};
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use kactor_runtime::{ActorSystem, LocalDelivery, report};
use tokio::sync::{Notify, mpsc, oneshot};

use crate::test_actor::{actor_name, block_on, new_system, wait_until};

const SOON: Duration = Duration::from_millis(1);
const SPEC: TaskSpec = TaskSpec::new("t", Executor::Node, "is tested").with_backoff(SOON, SOON);

/// Asks the test for the result of each activation, and panics if it gets none.
#[derive(Clone)]
struct ScriptedTask {
    activations: mpsc::Sender<oneshot::Sender<TaskResult>>,
    change: Arc<Notify>,
}

impl Task for ScriptedTask {
    async fn activate(&mut self) -> TaskResult {
        let (sender, result) = oneshot::channel();
        self.activations.send(sender).await.unwrap();
        result.await.expect("no result")
    }

    async fn changed(&mut self) {
        self.change.notified().await;
    }
}

async fn addresses(system: &ActorSystem) -> Vec<String> {
    let query = InspectionQuery::Actors { prefix: String::new(), limit: 9 };
    let InspectionReply::Actors { actors } = system.query(query).await else { panic!() };
    actors.iter().map(|it| format!("{}@{}", it.address.name, it.address.host)).collect()
}

#[test]
fn task_is_activated_by_timers_changes_requests_errors_and_panics() {
    block_on(async |system| {
        let ((activations, mut next), change) = (mpsc::channel(1), Arc::new(Notify::new()));
        let task = ScriptedTask { activations, change: change.clone() };
        let task = system.env().start_task(SPEC, move || task.clone());
        for result in [Ok(Next::After(SOON)), Err(TaskError::new("no luck")), Ok(Next::OnChange)] {
            next.recv().await.unwrap().send(result).unwrap();
        }
        change.notify_one();
        let active = next.recv().await.unwrap();
        task.activate();
        let query = InspectionQuery::Inspect { actor: actor_name("t") };
        let InspectionReply::Inspect { report } = system.query(query).await else { panic!() };
        assert_eq!(report.row.last_error.as_deref(), Some("no luck"));
        assert!(report.state.as_ref().unwrap().contains(r#""lastError":"no luck""#));
        active.send(Ok(Next::OnChange)).unwrap();
        next.recv().await.unwrap().send(Ok(Next::OnChange)).unwrap();
        task.activate();
        for _ in 0..3 {
            drop(next.recv().await.unwrap());
        }
        let active = next.recv().await.unwrap();
        assert!(system.failing_actors()[0].to_string().contains("no result"));
        active.send(Ok(Next::Stop)).unwrap();
        wait_until(&system, async || addresses(&system).await.is_empty()).await;
    });
}

#[test]
fn pump_keeps_its_queue_across_a_panic_and_joins_a_later_system() {
    let runtime = HostRuntime::start();
    let (queue, mut items) = mpsc::channel::<Option<oneshot::Sender<()>>>(2);
    runtime.env().start_pump(SPEC.instance("a b@c"), async move || {
        while let Some(item) = items.recv().await {
            report::success();
            report::error("failed to read", "bad input");
            report::show("queued", items.len());
            item.expect("a bad item").send(()).unwrap();
        }
    });
    let system = new_system(runtime.env(), "n1", LocalDelivery::ByValue);
    let test = async move {
        let (item, done) = oneshot::channel();
        queue.send(None).await.unwrap();
        queue.send(Some(item)).await.unwrap();
        done.await.unwrap();
        assert_eq!(addresses(&system).await, ["t/a_b_c@n1"]);
        let query = InspectionQuery::Inspect { actor: actor_name("t/a_b_c") };
        let InspectionReply::Inspect { report } = system.query(query).await else { panic!() };
        let state = report.state.as_ref().unwrap();
        for text in [r#""queued":0"#, r#""successes":2"#, r#""errorsInARow":0"#, "bad input"] {
            assert!(state.contains(text), "{state}");
        }
        drop(queue);
        wait_until(&system, async || addresses(&system).await.is_empty()).await;
    };
    runtime.block_on(test).unwrap();
}

#[test]
fn armed_panic_comes_before_the_first_activation() {
    block_on(async |system| {
        let (activations, mut next) = mpsc::channel(1);
        let task = ScriptedTask { activations, change: Arc::default() };
        system.env().task_supervisor.arm_panic("t");
        system.env().start_task(SPEC, move || task.clone());
        let active = next.recv().await.unwrap();
        let query = InspectionQuery::Inspect { actor: actor_name("t") };
        let InspectionReply::Inspect { report } = system.query(query).await else { panic!() };
        assert_eq!(report.row.restarts, 1);
        active.send(Ok(Next::Stop)).unwrap();
    });
}
