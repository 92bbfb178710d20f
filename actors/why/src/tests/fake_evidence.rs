//! Serves the evidence of the fake API. It is written in the same YAML list as the objects:
//!
//! ```text
//! - {kind: Clock, time: "2026-01-01T00:20:00Z"}
//! - {kind: Output, name: POD, container: app, previous: true, text: "a\nb"} # without container or previous: all
//! - {kind: Listeners, name: POD, listeners: [{protocol: TCP, address: 0.0.0.0, port: 80}]}
//! - {kind: Facts, name: POD, failedLookups: […]} # with the fields of `PodFacts`
//! - {kind: CrashLog, name: POD or SELECTOR, pod: POD, …} # with the fields of `CrashLog`
//! - {kind: Denial, name: ACCOUNT, denial: {verb: list, resource: pods, namespace: default, time: "2026-…"}}
//! - {kind: Change, name: web, resource: deployments, operation: update, user: jane, revision: 7, time: "2026-…",
//!    fields: [spec.replicas]}
//! - {kind: FormerPod, name: POD, metadata: {…}, spec: {…}} # only in the history; also FormerWorkload
//! ```
//!
//! Denials and changes are listed newest first. Without an entry, output, facts, denials and changes are empty, and
//! listeners are not checked. `forbidden` may be `log`, `listeners`, `facts`, `denials` or `history`.

use kactor_json::{Value, json};
use kactor_model::meta;

use super::FakeApi;
use crate::ApiReadError;

fn parameter(query: &str, name: &str) -> String {
    let found = form_urlencoded::parse(query.as_bytes()).find(|it| it.0 == name);
    found.unwrap().1.into_owned()
}

impl FakeApi {
    fn entries(&self, route: &str, kind: &str, name: &str) -> Result<Vec<&Value>, ApiReadError> {
        if route == self.forbidden {
            return Err(ApiReadError { message: format!("{route} is forbidden") });
        }
        let objects = self.objects.iter();
        Ok(objects.filter(|it| meta::kind(it) == kind && meta::name(it) == name).collect())
    }

    pub(super) fn serve_log(&self, path: &str) -> Result<Option<String>, ApiReadError> {
        let (path, query) = path.split_once("/log?").unwrap();
        let (container, previous) = (parameter(query, "container"), parameter(query, "previous"));
        let entries = self.entries("log", "Output", path.rsplit('/').next().unwrap())?;
        let found = entries.into_iter().find(|it| {
            it["container"].as_str().is_none_or(|it| it == container)
                && it["previous"].as_bool().is_none_or(|it| it == (previous == "true"))
        });
        Ok(Some(found.and_then(|it| it["text"].as_str()).unwrap_or_default().to_owned()))
    }

    pub(super) fn serve_evidence(
        &self,
        path: &str,
        query: &str,
    ) -> Result<Option<Value>, ApiReadError> {
        let (route, name) = (path.rsplit('/').next().unwrap(), parameter(query, "name"));
        Ok(match route {
            "listeners" => self.entries(route, "Listeners", &name)?.pop().cloned(),
            "facts" => {
                Some(self.entries(route, "Facts", &name)?.pop().cloned().unwrap_or(json!({})))
            }
            "crash-logs" => {
                let name = if name.is_empty() { parameter(query, "labelSelector") } else { name };
                let logs =
                    Vec::from_iter(self.entries("log", "CrashLog", &name)?.into_iter().cloned());
                Some(json!({ "crashLogs": logs }))
            }
            "object" if parameter(query, "resource") != "pods" => {
                let former = self.entries("history", "FormerWorkload", &name)?.pop();
                former.map(|it| json!({ "object": it.clone() }))
            }
            "object" => {
                let mut pods = self.entries("history", "Pod", &name)?;
                pods.extend(self.entries("history", "FormerPod", &name)?);
                pods.pop().cloned().map(|mut pod| {
                    pod["kind"] = "Pod".into();
                    json!({ "object": pod })
                })
            }
            "denials" => {
                let entries = self.entries(route, "Denial", &name)?;
                let denials: Vec<Value> = entries.iter().map(|it| it["denial"].clone()).collect();
                Some(json!({ "denials": denials }))
            }
            _ => {
                let mut entries = self.entries(route, "Change", &name)?;
                entries.retain(|it| it["resource"] == parameter(query, "resource").as_str());
                let entries: Vec<Value> = entries.into_iter().cloned().collect();
                Some(json!({ "entries": entries }))
            }
        })
    }
}
