//! Event, served as core/v1 and as events.k8s.io/v1 from the same storage.
//!
//! Events are stored as core/v1. The conversion is lossless: every field has a counterpart, and the `deprecated*`
//! fields of events.k8s.io map to regular fields of core/v1.

use kactor_json::{Value, json};
use kactor_protocol::Timestamp;

use crate::descriptor::{CreateOnUpdate, Kind, SelectableField, Storage, StorageInfo, Strategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::names;
use crate::printer::{self, Column, Printer};

const MESSAGE_BYTES_MAX: usize = 1024;
const SHORT_FIELD_BYTES_MAX: usize = 128;

/// events.k8s.io serves the same stored Events as the core group, with different field names.
const EVENTS_V1_STORAGE: Storage = Storage::Stored(StorageInfo {
    group: "",
    resource: "events",
    api_version: "v1",
    kind: "Event",
    version: 1,
    from_storage: |event| to_events_v1(&event),
    to_storage: |event| to_core_v1(&event),
});

pub(crate) const KINDS: &[Kind] = &[
    Kind {
        kind: "Event",
        resource: "events",
        singular: "event",
        short_names: &["ev"],
        storage: Storage::new("", "v1", "events", "Event"),
        strategy: STRATEGY,
        selectable_fields: CORE_FIELDS,
        printer: CORE_PRINTER,
        ..Kind::DEFAULT
    },
    Kind {
        group: "events.k8s.io",
        kind: "Event",
        resource: "events",
        singular: "event",
        short_names: &["ev"],
        storage: EVENTS_V1_STORAGE,
        strategy: EVENTS_V1_STRATEGY,
        selectable_fields: EVENTS_V1_FIELDS,
        printer: EVENTS_V1_PRINTER,
        ..Kind::DEFAULT
    },
];

pub const STRATEGY: Strategy = Strategy {
    apply_defaults: |event| {
        // These fields have no `omitempty` in core/v1.
        for (field, empty) in [
            ("involvedObject", json!({})),
            ("source", json!({})),
            ("firstTimestamp", Value::Null),
            ("lastTimestamp", Value::Null),
            ("eventTime", Value::Null),
        ] {
            if json::get(event, field).is_null() {
                json::ensure_object(event).insert(field.to_owned(), empty);
            }
        }
        for field in ["reportingComponent", "reportingInstance"] {
            if json::get(event, field).is_null() {
                json::set(event, field, "");
            }
        }
    },
    validate: |event| validate(event, &CORE_FIELD_NAMES),
    // Event recorders derive the name from the involved object's name, which can be any path segment.
    validate_name: names::path_segment,
    create_on_update: CreateOnUpdate::Allow,
    ..Strategy::DEFAULT
};

pub const EVENTS_V1_STRATEGY: Strategy = Strategy {
    validate: |event| validate(event, &EVENTS_V1_FIELD_NAMES),
    validate_create: validate_events_v1_create,
    validate_update: validate_events_v1_update,
    create_on_update: CreateOnUpdate::Allow,
    ..Strategy::DEFAULT
};

pub const CORE_FIELDS: &[SelectableField] = &[
    SelectableField::text(&["involvedObject.kind"]),
    SelectableField::text(&["involvedObject.namespace"]),
    SelectableField::text(&["involvedObject.name"]),
    SelectableField::text(&["involvedObject.uid"]),
    SelectableField::text(&["involvedObject.apiVersion"]),
    SelectableField::text(&["involvedObject.resourceVersion"]),
    SelectableField::text(&["involvedObject.fieldPath"]),
    SelectableField::text(&["reason"]),
    SelectableField::text(&["reportingComponent"]),
    SelectableField {
        label: "source",
        paths: &["source.component", "reportingComponent"],
        default: "",
    },
    SelectableField::text(&["type"]),
];

pub const EVENTS_V1_FIELDS: &[SelectableField] = &[
    SelectableField::text(&["regarding.kind"]),
    SelectableField::text(&["regarding.namespace"]),
    SelectableField::text(&["regarding.name"]),
    SelectableField::text(&["regarding.uid"]),
    SelectableField::text(&["regarding.apiVersion"]),
    SelectableField::text(&["regarding.resourceVersion"]),
    SelectableField::text(&["regarding.fieldPath"]),
    SelectableField::text(&["reason"]),
    SelectableField::text(&["reportingController"]),
    SelectableField::text(&["type"]),
];

const COLUMNS: &[Column] = &[
    Column::text("Last Seen", "Time since the event was last observed."),
    Column::text("Type", "Normal or Warning."),
    Column::text("Reason", "A machine-readable reason."),
    Column::text("Object", "The involved object."),
    Column::text("Subobject", "The field path within the involved object.").wide(),
    Column::text("Source", "The component that reported the event.").wide(),
    Column::text("Message", "A human-readable description."),
    Column::text("First Seen", "Time since the event was first observed.").wide(),
    Column::text("Count", "Number of occurrences.").wide(),
    Column { priority: 1, ..Column::NAME },
];

pub const CORE_PRINTER: Printer = Printer { columns: COLUMNS, cells };

pub const EVENTS_V1_PRINTER: Printer =
    Printer { columns: COLUMNS, cells: |event, now| cells(&to_core_v1(event), now) };

fn cells(event: &Value, now: Timestamp) -> Vec<Value> {
    let age_of = |paths: &[&str]| {
        let timestamp = paths.iter().find_map(|it| meta::time(event, it));
        printer::since(timestamp, now)
    };
    let first_seen = age_of(&["firstTimestamp", "eventTime"]);
    let (last_seen, count) = match json::get(event, "series") {
        Value::Null => (
            age_of(&["lastTimestamp", "firstTimestamp", "eventTime"]),
            json::integer(event, "count").unwrap_or(0).max(1),
        ),
        series => {
            (age_of(&["series.lastObservedTime"]), json::integer(series, "count").unwrap_or(0))
        }
    };
    let involved = json::get(event, "involvedObject");
    let target = match json::text(involved, "name") {
        "" => json::text(involved, "kind").to_lowercase(),
        name => format!("{}/{name}", json::text(involved, "kind").to_lowercase()),
    };
    let first_non_empty = |paths: [&str; 2]| match json::text(event, paths[0]) {
        "" => json::text(event, paths[1]).to_owned(),
        it => it.to_owned(),
    };
    let component = first_non_empty(["source.component", "reportingComponent"]);
    let host = first_non_empty(["source.host", "reportingInstance"]);
    let source = match host.as_str() {
        "" => component,
        host => format!("{component}, {host}"),
    };
    vec![
        json!(last_seen),
        json!(json::text(event, "type")),
        json!(json::text(event, "reason")),
        json!(target),
        json!(json::text(involved, "fieldPath")),
        json!(source),
        json!(json::text(event, "message").trim()),
        json!(first_seen),
        json!(count),
        json!(meta::name(event)),
    ]
}

/// Pairs of equivalent field names in core/v1 and events.k8s.io/v1.
const RENAMED_FIELDS: &[(&str, &str)] = &[
    ("involvedObject", "regarding"),
    ("message", "note"),
    ("source", "deprecatedSource"),
    ("firstTimestamp", "deprecatedFirstTimestamp"),
    ("lastTimestamp", "deprecatedLastTimestamp"),
    ("count", "deprecatedCount"),
    ("reportingComponent", "reportingController"),
];

/// Converts core/v1 to events.k8s.io/v1.
pub fn to_events_v1(event: &Value) -> Value {
    let mut event = rename_fields(event, "events.k8s.io/v1", RENAMED_FIELDS.iter().copied());
    // Only core/v1 writes these fields if they are empty.
    for field in ["reportingController", "reportingInstance"] {
        if json::text(&event, field).is_empty() {
            json::remove(&mut event, field);
        }
    }
    event
}

/// Converts events.k8s.io/v1 to core/v1.
pub fn to_core_v1(event: &Value) -> Value {
    rename_fields(event, "v1", RENAMED_FIELDS.iter().map(|(core, events)| (*events, *core)))
}

fn rename_fields<'a>(
    event: &Value,
    api_version: &str,
    names: impl Iterator<Item = (&'a str, &'a str)>,
) -> Value {
    let mut event = event.clone();
    let fields = json::ensure_object(&mut event);
    for (from, to) in names {
        if let Some(value) = fields.remove(from) {
            fields.insert(to.to_owned(), value);
        }
    }
    fields.insert("apiVersion", json!(api_version));
    event
}

/// The names that one API version uses for the fields that are validated in both.
struct EventFieldNames {
    involved_object: &'static str,
    reporting_controller: &'static str,
    message: &'static str,
}

const CORE_FIELD_NAMES: EventFieldNames = EventFieldNames {
    involved_object: "involvedObject",
    reporting_controller: "reportingComponent",
    message: "message",
};
const EVENTS_V1_FIELD_NAMES: EventFieldNames = EventFieldNames {
    involved_object: "regarding",
    reporting_controller: "reportingController",
    message: "note",
};

/// Only Events with an `eventTime` are validated strictly. The others keep the legacy validation, whichever API version
/// is used.
fn validate(event: &Value, fields: &EventFieldNames) -> Vec<FieldError> {
    let has_event_time = !json::is_empty(json::get(event, "eventTime"));
    let object_namespace = json::text(json::get(event, fields.involved_object), "namespace");
    let namespace_matches = match (object_namespace, meta::namespace(event)) {
        ("", namespace) => matches!(namespace, "default" | "kube-system"),
        (object_namespace, namespace) => has_event_time || object_namespace == namespace,
    };
    let mut errors = Vec::new();
    if !namespace_matches {
        let path = FieldPath::new("involvedObject.namespace");
        errors.push(FieldError::invalid(path, object_namespace, "does not match event.namespace"));
    }
    if has_event_time {
        errors.extend(validate_strictly(event, fields));
    }
    errors
}

fn validate_strictly(event: &Value, fields: &EventFieldNames) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let controller = json::text(event, fields.reporting_controller);
    if controller.is_empty() {
        errors.push(FieldError::required(FieldPath::new(fields.reporting_controller), ""));
    }
    errors.extend(FieldError::check(
        &FieldPath::new(fields.reporting_controller),
        controller,
        names::qualified_name,
    ));
    for field in ["reportingInstance", "action", "reason"] {
        match json::text(event, field) {
            "" => errors.push(FieldError::required(FieldPath::new(field), "")),
            it if it.len() > SHORT_FIELD_BYTES_MAX => {
                let detail = format!("can have at most {SHORT_FIELD_BYTES_MAX} characters");
                errors.push(FieldError::invalid(FieldPath::new(field), "", detail));
            }
            _ => {}
        }
    }
    if json::text(event, fields.message).len() > MESSAGE_BYTES_MAX {
        let detail = format!("can have at most {MESSAGE_BYTES_MAX} characters");
        errors.push(FieldError::invalid(FieldPath::new("message"), "", detail));
    }
    errors
}

/// A new events.k8s.io Event must not set the deprecated fields.
fn validate_events_v1_create(event: &Value) -> Vec<FieldError> {
    let mut errors = validate_series(event);
    if json::is_empty(json::get(event, "eventTime")) {
        errors.push(FieldError::required(FieldPath::new("eventTime"), ""));
    }
    let event_type = json::text(event, "type");
    if !matches!(event_type, "Normal" | "Warning") {
        let detail = format!("has invalid value: {event_type}");
        errors.push(FieldError::invalid(FieldPath::new("type"), "", detail));
    }
    for (field, error_path) in [
        ("deprecatedFirstTimestamp", "firstTimestamp"),
        ("deprecatedLastTimestamp", "lastTimestamp"),
        ("deprecatedCount", "count"),
        ("deprecatedSource", "source"),
    ] {
        let value = json::get(event, field);
        if !json::is_empty(value) && value.as_i64() != Some(0) {
            errors.push(FieldError::invalid(FieldPath::new(error_path), "", "needs to be unset"));
        }
    }
    errors
}

/// In events.k8s.io, only the series of an Event may change.
fn validate_events_v1_update(new: &Value, old: &Value) -> Vec<FieldError> {
    const FIELDS_WITH_SAME_NAME: [&str; 6] =
        ["action", "eventTime", "reason", "related", "reportingInstance", "type"];
    let mut errors = match json::get(new, "series") == json::get(old, "series") {
        true => Vec::new(),
        false => validate_series(new),
    };
    for (core, field) in
        RENAMED_FIELDS.iter().copied().chain(FIELDS_WITH_SAME_NAME.map(|it| (it, it)))
    {
        // A client may format the same time differently.
        if meta::time(new, field).is_none_or(|it| Some(it) != meta::time(old, field)) {
            let error_path =
                if field == EVENTS_V1_FIELD_NAMES.reporting_controller { field } else { core };
            errors.extend(meta::validate::validate_immutable(
                new,
                old,
                field,
                &FieldPath::new(error_path),
            ));
        }
    }
    // `validate_immutable` treats an empty object reference as absent, so it misses a change between the two.
    let (related, old_related) = (json::get(new, "related"), json::get(old, "related"));
    if related != old_related && json::is_empty(related) && json::is_empty(old_related) {
        errors.push(FieldError::invalid(
            FieldPath::new("related"),
            related.clone(),
            meta::validate::FIELD_IS_IMMUTABLE,
        ));
    }
    errors
}

fn validate_series(event: &Value) -> Vec<FieldError> {
    let series = json::get(event, "series");
    let mut errors = Vec::new();
    if series.is_null() {
        return errors;
    }
    if json::integer(series, "count").unwrap_or(0) < 2 {
        errors.push(FieldError::invalid(
            FieldPath::new("series.count"),
            "",
            "should be at least 2",
        ));
    }
    if json::is_empty(json::get(series, "lastObservedTime")) {
        errors.push(FieldError::required(FieldPath::new("series.lastObservedTime"), ""));
    }
    errors
}

#[cfg(test)]
mod tests;
