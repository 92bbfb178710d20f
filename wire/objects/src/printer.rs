//! The columns of a kind's table output, and the cells that many kinds share.
//!
//! Column names and cells follow upstream's pkg/printers/internalversion. Ages are computed from the `now` argument.

use kactor_json::{Value, json};
use kactor_protocol::Timestamp;

use crate::human_duration;
use crate::json;
use crate::meta;

/// Prints the same cells as a kind's `Printer`, in a form that can be kept for as long as the object is unchanged.
#[derive(Debug, Clone, Copy)]
pub struct ListPrinter {
    /// The paths of all fields that the row's cells and conditions read, so that a list need not parse the others. A
    /// path through a list applies to each item.
    pub fields: &'static [&'static str],
    pub cells: fn(&Value) -> Vec<TimedCell>,
}

/// A cell that is valid at any time.
pub enum TimedCell {
    Fixed(Value),
    /// Text around the time that has passed since `then`.
    Since {
        before: String,
        then: Timestamp,
        after: &'static str,
    },
}

impl TimedCell {
    pub(crate) fn age(object: &Value) -> Self {
        match meta::creation_timestamp(object) {
            Some(then) => Self::Since { before: String::new(), then, after: "" },
            None => Self::Fixed(since(None, Timestamp::EPOCH)),
        }
    }

    pub fn at(self, now: Timestamp) -> Value {
        match self {
            Self::Fixed(value) => value,
            Self::Since { before, then, after } => {
                Value::from(before + &human_duration::format(now.since(then)) + after)
            }
        }
    }
}

/// A table column. `wide` columns are shown only with `-o wide`.
#[derive(Debug, Clone, Copy)]
pub struct Column {
    pub name: &'static str,
    pub kind: ColumnKind,
    pub description: &'static str,
    /// The OpenAPI format, such as `int32`. Usually set only by CRDs.
    pub format: &'static str,
    pub priority: i32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColumnKind {
    /// The object's name; its format is `name`.
    Name,
    Text,
    Integer,
    Number,
    Boolean,
    /// A timestamp, printed as an age.
    Date,
}

impl Column {
    pub const NAME: Column = Column {
        name: "Name",
        kind: ColumnKind::Name,
        description: "Name of the object, unique within its namespace.",
        format: "",
        priority: 0,
    };
    pub const AGE: Column = Column::text("Age", "Time since the object was created.");

    pub const fn text(name: &'static str, description: &'static str) -> Self {
        Self { name, kind: ColumnKind::Text, description, format: "", priority: 0 }
    }

    pub const fn integer(name: &'static str, description: &'static str) -> Self {
        Self { name, kind: ColumnKind::Integer, description, format: "", priority: 0 }
    }

    pub const fn boolean(name: &'static str, description: &'static str) -> Self {
        Self { name, kind: ColumnKind::Boolean, description, format: "", priority: 0 }
    }

    pub const fn wide(self) -> Self {
        Self { priority: 1, ..self }
    }

    pub(crate) fn to_json(self) -> Value {
        let (json_type, format) = match self.kind {
            ColumnKind::Name => ("string", "name"),
            ColumnKind::Text => ("string", self.format),
            ColumnKind::Integer => ("integer", self.format),
            ColumnKind::Number => ("number", self.format),
            ColumnKind::Boolean => ("boolean", self.format),
            ColumnKind::Date => ("date", self.format),
        };
        json!({
            "name": self.name,
            "type": json_type,
            "format": format,
            "description": self.description,
            "priority": self.priority,
        })
    }
}

/// A kind's columns, and the function that computes one cell for each.
#[derive(Debug, Clone, Copy)]
pub struct Printer {
    pub columns: &'static [Column],
    pub cells: fn(&Value, Timestamp) -> Vec<Value>,
}

impl Printer {
    /// Name and age.
    pub const NAME_AND_AGE: Printer = Printer {
        columns: &[Column::NAME, Column::AGE],
        cells: |object, now| vec![json!(meta::name(object)), age(object, now)],
    };

    /// Name and creation time, which Kubernetes shows for a kind that has no printer.
    pub const CREATED_AT: Printer = Printer {
        columns: &[
            Column::NAME,
            Column {
                kind: ColumnKind::Date,
                ..Column::text("Created At", "The creation timestamp.")
            },
        ],
        cells: |object, _| {
            vec![json!(meta::name(object)), json!(json::text(object, "metadata.creationTimestamp"))]
        },
    };
}

/// The Age cell.
pub fn age(object: &Value, now: Timestamp) -> Value {
    since(meta::creation_timestamp(object), now)
}

/// The human-readable time since `then`, or `<unknown>`.
pub fn since(then: Option<Timestamp>, now: Timestamp) -> Value {
    match then {
        Some(then) => Value::from(human_duration::format(now.since(then))),
        None => json!("<unknown>"),
    }
}

/// `text`, or `<none>` if it is empty.
pub fn or_none(text: impl AsRef<str>) -> Value {
    Value::from(match text.as_ref() {
        "" => "<none>",
        text => text,
    })
}
