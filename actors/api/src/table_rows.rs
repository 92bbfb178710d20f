//! Writes Table rows directly from the stored JSON bytes. Only the fields that the cells need are parsed; the row's
//! object is copied. The cells of a kind with long lists are computed once for each version of an object.
//!
//! The result equals `kactor_objects::table::row`, which is used for objects that must be decoded anyway.

use std::borrow::Cow;

use kactor_json::{FieldMask, IncrementalReader};
use kactor_objects::registry::Kind;
use kactor_objects::table::TimedCell;
use kactor_protocol::ids::Revision;
use kactor_protocol::time::Timestamp;
use kactor_store::StoredObject;

use crate::body_layout::BodyLayout;
use crate::field_masks::parse_without_managed_fields;
use crate::request::IncludeObject;
use crate::row_template::RowTemplate;
use crate::splice;

/// A longer row is not kept, because users choose some of its text.
const KEPT_ROW_BYTES_MAX: usize = 512;
const CACHE_LINE_BYTES: usize = 64;

/// Computes the rows of one list.
pub(crate) struct RowPrinter<'a> {
    kind: &'a Kind,
    fields: IncrementalReader,
    now: Timestamp,
}

pub(crate) struct TableRow<'a> {
    template: Cow<'a, RowTemplate>,
    /// The text of the row's object, without its revision.
    pub body: &'a [u8],
    metadata: &'a [u8],
    revision: Revision,
    now: Timestamp,
}

impl<'a> RowPrinter<'a> {
    pub fn new(kind: &'a Kind, now: Timestamp) -> Self {
        let fields = kind.list_printer.map_or(&[][..], |it| it.fields);
        Self { kind, fields: IncrementalReader::new(FieldMask::only(fields)), now }
    }

    /// `body` is the object's `ObjectCodec::verbatim_body`. Returns `None` if it is malformed.
    pub fn row<'b>(&mut self, stored: &'b StoredObject, body: &'b [u8]) -> Option<TableRow<'b>> {
        let layout = BodyLayout::of(stored, body)?;
        let template = match layout {
            Cow::Borrowed(layout) if self.kind.list_printer.is_some() => match layout.row.get() {
                Some(kept) => Cow::Borrowed(kept),
                None => match self.template(layout, body)? {
                    new if new.as_bytes().len() > KEPT_ROW_BYTES_MAX => Cow::Owned(new),
                    new => Cow::Borrowed(layout.row.get_or_init(|| new)),
                },
            },
            _ => Cow::Owned(self.template(&layout, body)?),
        };
        let (metadata, revision) = (layout.metadata(body), stored.modified);
        Some(TableRow { template, body, metadata, revision, now: self.now })
    }

    fn template(&mut self, layout: &BodyLayout, body: &[u8]) -> Option<RowTemplate> {
        let conditions = self.kind.row_conditions;
        let Some(printer) = self.kind.list_printer else {
            let object = parse_without_managed_fields(body)?;
            let cells = self.kind.cells(&object, self.now).into_iter().map(TimedCell::Fixed);
            return Some(RowTemplate::new(cells.collect(), conditions(&object)));
        };
        let object = self.fields.read(layout.cursor(body))?;
        Some(RowTemplate::new((printer.cells)(object), conditions(object)))
    }
}

/// Loads what the rows of these unencrypted objects need into the processor's cache. In loops this tight, it waits for
/// many misses at once.
pub(crate) fn prefetch(objects: &[Cow<'_, StoredObject>]) {
    let layouts = Vec::from_iter(objects.iter().map(|it| BodyLayout::of(it, &it.value.body)));
    let parts = objects.iter().zip(&layouts).map(|(object, layout)| {
        let body = &*object.value.body;
        let kept =
            layout.as_ref().and_then(|it| Some([it.row.get()?.as_bytes(), it.metadata(body)]));
        kept.unwrap_or([body, &[]])
    });
    let mut sum = 0;
    for part in Vec::from_iter(parts).into_flattened() {
        part.iter().step_by(CACHE_LINE_BYTES).for_each(|it| sum ^= it);
    }
    std::hint::black_box(sum);
}

impl TableRow<'_> {
    pub fn append_to(&self, out: &mut Vec<u8>, include: IncludeObject) {
        out.push(b'{');
        self.template.append_to(out, self.now);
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
