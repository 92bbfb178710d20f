//! ComponentStatus: the health of the control plane components. Deprecated, and computed on each read.

use kactor_json::{Value, json};

use crate::descriptor::{Deprecation, Kind, Scope, Storage, Verb};
use crate::json;
use crate::meta;
use crate::printer::{Column, Printer};

pub(crate) const KINDS: &[Kind] = &[Kind {
    kind: "ComponentStatus",
    resource: "componentstatuses",
    singular: "componentstatus",
    scope: Scope::Cluster,
    short_names: &["cs"],
    verbs: &[Verb::Get, Verb::List],
    storage: Storage::Health,
    printer: PRINTER,
    deprecated: Some(Deprecation { since: "1.19", replacement: "" }),
    ..Kind::DEFAULT
}];

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Status", "Whether the component is healthy."),
        Column::text("Message", "The message from the health check."),
        Column::text("Error", "The error from the health check."),
    ],
    cells: |component, _| {
        let mut conditions = json::list(component, "conditions").iter();
        let health = conditions.find(|it| json::text(it, "type") == "Healthy");
        let health = health.unwrap_or(&Value::Null);
        let status = match json::text(health, "status") {
            "True" => "Healthy",
            "False" => "Unhealthy",
            _ => "Unknown",
        };
        let text = |field| json!(json::text(health, field));
        vec![json!(meta::name(component)), json!(status), text("message"), text("error")]
    },
};
