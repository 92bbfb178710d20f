//! Adds the keys that Kubernetes writes even if they are unset, such as `"lastProbeTime":null`, to JSON text.
//!
//! Clients that read plain JSON index these keys. They are added to responses and never stored, so the stored form,
//! managedFields, template hashes and what controllers and nodes read do not depend on them. The schema data says
//! which keys they are (`UnsetValue`).

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use kactor_json::{JsonCursor, Value};
use kactor_objects::meta;
use kactor_objects::registry::{Kind, split_api_version};
use kactor_schema::{FieldSchema, NodeShape, Schema, SchemaNode, StructSchema, UnsetValue};

/// The edits that add the unset fields to the text of one object.
#[derive(Debug, Clone, Default)]
pub(crate) struct UnsetFields {
    /// The new text of all edits.
    text: Vec<u8>,
    /// In ascending order.
    edits: Vec<Edit>,
}

#[derive(Debug, Clone)]
struct Edit {
    /// The range of the object's text that is replaced. It is empty for an insertion.
    replaced: Range<u32>,
    /// Where the replacement ends in `UnsetFields::text`. It starts where the previous one ends.
    text_end: u32,
}

/// What to do with an empty list in a field that is `UnsetValue::NullIfEmpty`.
#[derive(Clone, Copy, PartialEq)]
enum EmptyLists {
    ReplaceWithNull,
    Keep,
}

impl UnsetFields {
    /// `object` must have no whitespace. Malformed text gets no edits.
    pub fn find(schema: &Schema, object: &[u8]) -> Self {
        Self::find_with(schema, object, EmptyLists::ReplaceWithNull)
    }

    fn find_with(schema: &Schema, object: &[u8], empty_lists: EmptyLists) -> Self {
        let (cursor, found) = (JsonCursor::new(object), Self::default());
        let mut finder = UnsetFieldFinder { cursor, found, empty_lists, present: Vec::new() };
        match finder.visit(schema.root()) {
            Some(()) => finder.found,
            None => Self::default(),
        }
    }

    /// Returns each range of the object's text that is replaced, with its replacement.
    pub fn edits(&self) -> impl Iterator<Item = (Range<usize>, &[u8])> {
        let mut text_end = 0;
        self.edits.iter().map(move |it| {
            let text_start = std::mem::replace(&mut text_end, it.text_end as usize);
            (it.replaced.start as usize..it.replaced.end as usize, &self.text[text_start..text_end])
        })
    }

    /// `object` must be the text in which the edits were found.
    pub fn apply(&self, object: Bytes) -> Bytes {
        if self.edits.is_empty() {
            return object;
        }
        let (mut out, mut start) = (Vec::with_capacity(object.len() + self.text.len()), 0);
        for (replaced, text) in self.edits() {
            out.extend_from_slice(&object[start..replaced.start]);
            out.extend_from_slice(text);
            start = replaced.end;
        }
        out.extend_from_slice(&object[start..]);
        Bytes::from(out)
    }
}

/// Returns the kind's schema if its objects can have unset fields. Validation requires all such fields of `metadata`,
/// and a custom resource has no other Go type.
pub(crate) fn schema_of(kind: &Kind) -> Option<&Schema> {
    let schema = kind.schema().filter(|_| kind.custom.is_none())?;
    let NodeShape::Struct(root) = schema.root().shape() else { return None };
    let mut fields = root.fields().filter(|it| it.name() != "metadata");
    fields
        .any(|it| it.unset_value() != UnsetValue::Omitted || contains_struct(it.node()))
        .then_some(schema)
}

fn contains_struct(node: SchemaNode<'_>) -> bool {
    match node.shape() {
        NodeShape::Scalar(_) => false,
        NodeShape::Struct(_) => true,
        NodeShape::Map(value) => contains_struct(value),
        NodeShape::List(list) => contains_struct(list.items),
    }
}

/// Adds the unset fields to a body of a request for `kind`. The body names its own type, which can be a `Status` or
/// the kind of a subresource.
pub(crate) fn add_to_text(kind: &Kind, object: Bytes) -> Bytes {
    let member = |name: &str| {
        let mut cursor = JsonCursor::new(&object);
        cursor.enter_member(name)?.then_some(())?;
        serde_json::from_slice::<&str>(cursor.skip_value()?).ok()
    };
    let schema = || {
        let (group, version) = split_api_version(member("apiVersion")?);
        Schema::of(group, version, member("kind")?)
    };
    match kind.custom.is_none().then(schema).flatten() {
        Some(schema) => UnsetFields::find(schema, &object).apply(object),
        None => object,
    }
}

/// Like `add_to_text`, for a parsed body.
pub(crate) fn add_to_value(kind: &Kind, object: &Value) -> Value {
    add_to_parsed(kind, Cow::Borrowed(object), EmptyLists::ReplaceWithNull).into_owned()
}

/// Adds the unset fields to an object that CEL expressions read. An empty list stays, because Kubernetes turns it into
/// null only in storage, and an expression that iterates over null fails.
pub(crate) fn add_for_cel<'a>(kind: &Kind, object: Cow<'a, Value>) -> Cow<'a, Value> {
    add_to_parsed(kind, object, EmptyLists::Keep)
}

fn add_to_parsed<'a>(
    kind: &Kind,
    object: Cow<'a, Value>,
    empty_lists: EmptyLists,
) -> Cow<'a, Value> {
    let (group, version) = split_api_version(meta::api_version(&object));
    let schema = kind.custom.is_none().then(|| Schema::of(group, version, meta::kind(&object)));
    let Some(schema) = schema.flatten() else { return object };
    let text = Bytes::from(Value::to_vec(&object));
    let unset = UnsetFields::find_with(schema, &text, empty_lists);
    if unset.edits.is_empty() {
        return object;
    }
    kactor_json::parse(&unset.apply(text)).map_or(object, Cow::Owned)
}

/// Walks an object's text along its schema.
struct UnsetFieldFinder<'a> {
    cursor: JsonCursor<'a>,
    found: UnsetFields,
    empty_lists: EmptyLists,
    /// A stack with the names of the always written fields that each open struct has.
    present: Vec<&'a [u8]>,
}

impl UnsetFieldFinder<'_> {
    /// Moves past the next value.
    fn visit(&mut self, node: SchemaNode<'_>) -> Option<()> {
        match node.shape() {
            NodeShape::Struct(fields) if self.cursor.consume(b'{') => self.visit_struct(fields)?,
            NodeShape::Map(value) if contains_struct(value) && self.cursor.consume(b'{') => {
                while self.cursor.next_member()?.is_some() {
                    self.visit(value)?;
                }
            }
            NodeShape::List(list) if contains_struct(list.items) && self.cursor.consume(b'[') => {
                while !self.cursor.consume(b']') {
                    self.cursor.consume(b',');
                    self.visit(list.items)?;
                }
            }
            _ => drop(self.cursor.skip_value()?),
        }
        Some(())
    }

    /// Moves past the members and the closing brace of a struct.
    fn visit_struct(&mut self, fields: StructSchema<'_>) -> Option<()> {
        let (first_present, members_start) = (self.present.len(), self.cursor.offset());
        while let Some(name) = self.cursor.next_member()? {
            let Some(field) = std::str::from_utf8(name).ok().and_then(|it| fields.field(it)) else {
                self.cursor.skip_value()?;
                continue;
            };
            if field.unset_value() != UnsetValue::Omitted {
                self.present.push(name);
            }
            // The object's own metadata is complete (`schema_of`), and often half of its text.
            if members_start == 1 && name == b"metadata" {
                self.cursor.skip_value()?;
                continue;
            }
            let start = self.cursor.offset();
            if field.unset_value() == UnsetValue::NullIfEmpty
                && self.empty_lists == EmptyLists::ReplaceWithNull
                && self.cursor.consume_value(b"[]")
            {
                self.found.text.extend_from_slice(b"null");
                self.end_edit(start..self.cursor.offset())?;
            } else {
                self.visit(field.node())?;
            }
        }
        let (closing_brace, text_start) = (self.cursor.offset() - 1, self.found.text.len());
        let present = &self.present[first_present..];
        let unset = fields.fields().filter(|it| {
            it.unset_value() != UnsetValue::Omitted && !present.contains(&it.name().as_bytes())
        });
        write_members(&mut self.found.text, unset, closing_brace > members_start);
        self.present.truncate(first_present);
        if self.found.text.len() > text_start {
            self.end_edit(closing_brace..closing_brace)?;
        }
        Some(())
    }

    /// Records that the text appended since the last edit replaces this range.
    fn end_edit(&mut self, replaced: Range<usize>) -> Option<()> {
        let replaced = u32::try_from(replaced.start).ok()?..u32::try_from(replaced.end).ok()?;
        let text_end = u32::try_from(self.found.text.len()).ok()?;
        self.found.edits.push(Edit { replaced, text_end });
        Some(())
    }
}

fn write_members<'a>(
    out: &mut Vec<u8>,
    fields: impl Iterator<Item = FieldSchema<'a>>,
    mut needs_comma: bool,
) {
    for field in fields {
        if std::mem::replace(&mut needs_comma, true) {
            out.push(b',');
        }
        out.push(b'"');
        out.extend_from_slice(field.name().as_bytes());
        out.extend_from_slice(b"\":");
        write_unset_value(out, field);
    }
}

fn write_unset_value(out: &mut Vec<u8>, field: FieldSchema<'_>) {
    match (field.unset_value(), field.node().shape()) {
        (UnsetValue::Zero, NodeShape::Struct(fields)) => {
            out.push(b'{');
            let written = fields.fields().filter(|it| it.unset_value() != UnsetValue::Omitted);
            write_members(out, written, false);
            out.push(b'}');
        }
        (UnsetValue::Zero, _) => kactor_schema::zero_of(field.node()).write(out),
        _ => out.extend_from_slice(b"null"),
    }
}
