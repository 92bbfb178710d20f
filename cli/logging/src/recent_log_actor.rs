//! The actor `log`, on every host. Its state is the host's recent log, which other hosts can read with an inspection
//! query even without a quorum.

use kactor_json::{Value, json};
use kactor_runtime::ActorStartError;
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;

use super::recent_lines;

pub struct RecentLogActor;

impl RecentLogActor {
    pub fn start(system: &ActorSystem) -> Result<ActorRef<Self>, ActorStartError> {
        system.start(ChildSpec::new("log", Executor::Control), || Self)
    }
}

impl Actor for RecentLogActor {
    type Context = Context<Self>;
}

impl Inspect for RecentLogActor {
    const KIND: &'static str = "RecentLog";

    fn state(&self) -> Value {
        let lines = recent_lines::snapshot();
        let lines: Vec<Value> =
            lines.iter().filter_map(|it| serde_json::from_str(it).ok()).collect();
        json!({ "lines": lines })
    }
}
