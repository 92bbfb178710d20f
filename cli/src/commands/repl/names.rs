//! Fetches object and actor names from the cluster for the REPL's tab completion.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_client::blocking::block_on;
use kactor_json::json;
use kactor_model::{json, meta};
use kactor_objects::registry::{Verb, registry};
use kactor_protocol::inspection::{InspectionQuery, InspectionReply, ROWS_MAX};
use kactor_runtime::env::Env;
use kactor_why::ObjectRef;

use super::completion::{NameQuery, NameSource};
use crate::commands::insight::object_key;
use crate::commands::why::object_path;
use crate::flags::ConnectArgs;

/// Names are cached because an open completion menu requests them on every keystroke.
const CACHE_TTL: Duration = Duration::from_secs(3);
const OBJECTS_MAX: usize = 5000;

pub(super) struct ClusterNames {
    args: ConnectArgs,
    env: Env,
    /// The names with the time at which they expire.
    cache: BTreeMap<NameQuery, (Vec<String>, Duration)>,
}

impl ClusterNames {
    pub fn new(args: ConnectArgs) -> Self {
        Self { args, env: Env::host(), cache: BTreeMap::new() }
    }

    async fn fetch(&self, query: &NameQuery) -> anyhow::Result<Vec<String>> {
        let client = self.args.client()?.with_metadata_lists();
        let (kind, namespace) = match query {
            NameQuery::Actors => {
                let query =
                    json!(InspectionQuery::Actors { prefix: String::new(), limit: ROWS_MAX });
                // `insight` is the released path of the actor inspection API.
                let reply = client.post("/kactor/v1/insight", &query).await?.json()?;
                let InspectionReply::Actors { actors } = kactor_json::from_value(reply)? else {
                    return Ok(Vec::new());
                };
                return Ok(actors.iter().map(|it| it.address.name.to_string()).collect());
            }
            NameQuery::Objects { kind, namespace } => (kind, namespace),
        };
        let key = object_key(&format!("{kind}/"), namespace.as_ref().unwrap_or(&client.namespace))?;
        let kind = ObjectRef::from_key(&key);
        let built_in = registry().by_group_resource(&kind.group, &kind.resource);
        if built_in.is_some_and(|it| !it.allows(Verb::List)) {
            return Ok(Vec::new());
        }
        // resourceVersion=0 accepts stale data, so that completion also works without a quorum.
        let path = object_path(&client, &kind).await?;
        let path = format!("{path}?resourceVersion=0&limit={OBJECTS_MAX}");
        let list = client.get(&path).await?.json()?;
        Ok(json::list(&list, "items")
            .iter()
            .take(OBJECTS_MAX)
            .map(|it| meta::name(it).to_owned())
            .collect())
    }
}

impl NameSource for ClusterNames {
    /// Returns no names after an error. The user sees the error when running the completed command.
    fn names(&mut self, query: NameQuery) -> Vec<String> {
        let now = self.env.monotonic();
        self.cache.retain(|_, it| it.1 > now);
        if let Some((names, _)) = self.cache.get(&query) {
            return names.clone();
        }
        let names = block_on(self.fetch(&query)).unwrap_or_default();
        self.cache.insert(query, (names.clone(), self.env.monotonic() + CACHE_TTL));
        names
    }
}
