//! The names that Tab completes in a stopped simulation. They are read from the store and the registry, without a message.

use std::sync::Arc;

use futures::FutureExt;
use kactor_protocol::inspection::{InspectionQuery, InspectionReply, ROWS_MAX};
use kactor_simulations::SimCluster;
use parking_lot::Mutex;

use crate::commands::insight::object_key;
use crate::commands::repl::completion::{NameQuery, NameSource};

const OBJECTS_MAX: usize = 50_000;

#[derive(Default)]
struct Names {
    actors: Vec<String>,
    keys: Vec<String>,
}

#[derive(Clone, Default)]
pub struct SimNames(Arc<Mutex<Names>>);

impl SimNames {
    pub fn update(&self, cluster: &SimCluster) {
        let mut names = Names::default();
        for system in cluster.host_names().iter().filter_map(|it| cluster.system_of(it)) {
            let query = InspectionQuery::Actors { prefix: String::new(), limit: ROWS_MAX };
            if let Some(InspectionReply::Actors { actors }) = system.query(query).now_or_never() {
                names.actors.extend(actors.iter().map(|it| it.address.name.to_string()));
            }
        }
        let store = cluster.most_up_to_date().and_then(|it| it.store());
        let page = store.and_then(|it| it.range("/", None, OBJECTS_MAX, None).ok());
        names.keys.extend(page.iter().flat_map(|it| &it.items).map(|it| it.key.to_string()));
        *self.0.lock() = names;
    }
}

impl NameSource for SimNames {
    fn names(&mut self, query: NameQuery) -> Vec<String> {
        let names = self.0.lock();
        let NameQuery::Objects { kind, namespace } = query else { return names.actors.clone() };
        let prefix = object_key(&format!("{kind}/"), namespace.as_deref().unwrap_or("default"));
        let Ok(prefix) = prefix else { return Vec::new() };
        names.keys.iter().filter_map(|it| it.strip_prefix(&prefix)).map(str::to_owned).collect()
    }
}
