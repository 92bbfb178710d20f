//! Writes Table rows directly from the stored JSON bytes. Only the fields that the cells need are parsed; the row's
//! object is copied.
//!
//! The result equals `kactor_objects::table::row`, which is used for objects that must be decoded anyway.

use kactor_json::{FieldMask, IncrementalReader, Value};
use kactor_objects::registry::Kind;
use kactor_protocol::ids::Revision;
use kactor_protocol::time::Timestamp;
use kactor_store::StoredObject;

use crate::body_layout::BodyLayout;
use crate::field_masks::parse_without_managed_fields;
use crate::request::IncludeObject;
use crate::splice;

/// Computes the rows of one list.
pub(crate) struct RowPrinter<'a> {
    kind: &'a Kind,
    fields: IncrementalReader,
    now: Timestamp,
}

pub(crate) struct TableRow<'a> {
    cells: Value,
    conditions: Option<Value>,
    /// The text of the row's object, without its revision.
    pub body: &'a [u8],
    metadata: &'a [u8],
    revision: Revision,
}

impl<'a> RowPrinter<'a> {
    pub fn new(kind: &'a Kind, now: Timestamp) -> Self {
        Self { kind, fields: IncrementalReader::new(FieldMask::only(kind.row_fields)), now }
    }

    /// `body` is the object's `ObjectCodec::verbatim_body`. Returns `None` if it is malformed.
    pub fn row<'b>(&mut self, stored: &StoredObject, body: &'b [u8]) -> Option<TableRow<'b>> {
        let layout = BodyLayout::of(stored, body)?;
        let object = match self.kind.row_fields {
            [] => &parse_without_managed_fields(body)?,
            _ => self.fields.read(layout.cursor(body))?,
        };
        Some(TableRow {
            cells: Value::from(self.kind.cells(object, self.now)),
            conditions: (self.kind.row_conditions)(object),
            body,
            metadata: layout.metadata(body),
            revision: stored.modified,
        })
    }
}

impl TableRow<'_> {
    pub fn append_to(&self, out: &mut Vec<u8>, include: IncludeObject) {
        out.extend_from_slice(br#"{"cells":"#);
        self.cells.write(out);
        if let Some(conditions) = &self.conditions {
            out.extend_from_slice(br#","conditions":"#);
            conditions.write(out);
        }
        out.extend_from_slice(br#","object":"#);
        match include {
            IncludeObject::None => out.extend_from_slice(b"null"),
            IncludeObject::Metadata => {
                splice::append_partial_metadata(out, self.metadata, self.revision);
            }
            IncludeObject::Object => splice::append_object(out, self.body, self.revision),
        }
        out.push(b'}');
    }
}
