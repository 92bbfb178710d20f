//! Answers the GET requests of `why` from one state of a cluster, so that both states can be examined afterwards.

use std::collections::BTreeMap;

use kactor_json::{Value, json};
use kactor_model::labels::LabelSelector;
use kactor_model::{json, meta};
use kactor_protocol::Timestamp;
use kactor_why::{ApiReadError, ApiReader};
use percent_encoding::percent_decode_str;

use super::state::ClusterObjects;

pub(super) struct StateReader<'a> {
    pub state: &'a ClusterObjects,
    pub now: Timestamp,
}

#[async_trait::async_trait]
impl ApiReader for StateReader<'_> {
    async fn get(&self, path: &str) -> Result<Option<Value>, ApiReadError> {
        Ok(self.read(path))
    }

    fn now(&self) -> Option<Timestamp> {
        Some(self.now)
    }

    fn is_simulated(&self) -> bool {
        true
    }
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

impl StateReader<'_> {
    /// Objects are served as they are stored, whichever version is requested, and lists have no limit.
    fn read(&self, path: &str) -> Option<Value> {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let segments: Vec<&str> = path.split('/').skip(1).collect();
        let (group, rest) = match segments[..] {
            ["apis"] => return Some(json!({"groups": []})),
            ["apis", group] => {
                let version = json!({"groupVersion": format!("{group}/v1"), "version": "v1"});
                return Some(json!({"versions": [version]}));
            }
            ["apis", group, _, ref rest @ ..] => (group, rest),
            ["api", _, ref rest @ ..] => ("", rest),
            _ => return None,
        };
        let (namespace, rest) = match rest {
            ["namespaces", namespace, rest @ ..] if !rest.is_empty() => (*namespace, rest),
            _ => ("", rest),
        };
        let prefix = format!("/{group}/{}/", rest.first()?);
        match rest {
            [_] => {}
            [_, name] => {
                return self
                    .state
                    .all
                    .get(&format!("{prefix}{namespace}/{}", decode(name)))
                    .cloned();
            }
            _ => return None,
        }
        let query: BTreeMap<&str, &str> =
            query.split('&').filter_map(|it| it.split_once('=')).collect();
        let parameter = |name: &str| decode(query.get(name).unwrap_or(&""));
        let labels = LabelSelector::parse(&parameter("labelSelector")).ok()?;
        let fields = parameter("fieldSelector");
        let fields: Vec<(&str, &str)> =
            fields.split(',').filter_map(|it| it.split_once('=')).collect();
        let mut items = self.state.list_with_deleted(&prefix, namespace);
        items.retain(|it| {
            labels.matches(meta::labels(it))
                && fields.iter().all(|(field, value)| match field.strip_suffix('!') {
                    Some(field) => json::text(it, field) != *value,
                    None => json::text(it, field) == *value,
                })
        });
        Some(json!({"kind": "List", "items": items.into_iter().cloned().collect::<Value>()}))
    }
}
