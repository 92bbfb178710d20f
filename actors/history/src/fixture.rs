//! For tests: an API server with an in-memory store and a history. No controller runs.

use std::sync::Arc;
use std::time::Duration;

use kactor_api::{Body, Caller, Operation, Options, PatchType, Request, User};
use kactor_json::Value;
use kactor_objects::json;
use kactor_protocol::Deadline;
use kactor_protocol::ids::TraceId;
use kactor_protocol::store::Key;
use kactor_runtime::env::HostRuntime;
use kactor_store::ApplyObserver;

use crate::actions::ActionFilter;
use crate::feed::ChangeFeed;
use crate::history::History;
use crate::segments::{Limits, MatchLimit, SegmentEntry};
use crate::target::resource_of;
use crate::undo_plan::{UndoRequest, UndoTarget};

/// Far longer than any test needs.
const TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) struct Fixture {
    pub history: Arc<History>,
    /// Its caller may do everything.
    pub request: UndoRequest,
    feed: Arc<ChangeFeed>,
}

impl Fixture {
    pub fn run(test: impl AsyncFnOnce(Fixture)) {
        let (runtime, dir) = (HostRuntime::start(), tempfile::tempdir().unwrap());
        let env = runtime.env().clone();
        let deadline = Deadline::after(env.monotonic(), TIMEOUT);
        let api = kactor_test_support::api::in_memory(&env);
        let run = async {
            api.bootstrap(deadline).await.unwrap();
            let feed = Arc::new(ChangeFeed::default());
            feed.installed(&api.store().shared_state().read());
            let limits = Limits { age_max: Duration::from_secs(86_400), bytes_max: 1 << 24 };
            let history =
                History::start(&api, feed.clone(), dir.path().join("history"), "c", limits);
            let request = UndoRequest {
                caller: Caller::internal(User::api_server(), "test", TraceId::NONE),
                target: UndoTarget::Action(None, ActionFilter { namespace: None, user: None }),
                deletes_volumes: false,
                deadline,
            };
            test(Self { history, request, feed }).await;
        };
        runtime.block_on(run).unwrap();
    }

    /// Creates the object, or else patches it. The history records no author, which counts as a user.
    pub async fn write(&self, key: &Key, mut object: Value) -> Value {
        let (api, mut resource) = (&self.history.api, resource_of(key, "v1"));
        json::set(&mut object, "metadata.name", Value::from(key.name()));
        let operation = if self.history.current(key).is_some() {
            Operation::Patch(PatchType::Merge)
        } else {
            resource.name = None;
            Operation::Create
        };
        let (caller, deadline) = (self.request.caller.clone(), self.request.deadline);
        let (options, body) = (Options::default(), Some(Body::Json(object)));
        api.handle(Request { caller, resource, operation, options, body, deadline }).await.unwrap();
        self.feed.installed(&api.store().shared_state().read());
        self.history.current(key).unwrap()
    }

    /// Returns the changes of these objects.
    pub async fn changes(&self, keys: &[&Key]) -> Vec<SegmentEntry> {
        let reader = self.history.reader();
        reader.search(MatchLimit::Oldest(100), &|it| keys.contains(&&it.key)).await.entries.into()
    }
}
