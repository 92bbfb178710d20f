//! The byte offsets of commonly read fields in a stored object's JSON. They are computed at most once per revision of
//! the object, and freed with it.
//!
//! The layout holds offsets, field names, and a Pod's node name and Table row, but no other content, so it is safe to
//! keep for Secrets.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use kactor_json::JsonCursor;
use kactor_schema::Schema;
use kactor_store::StoredObject;

use crate::row_template::RowTemplate;
use crate::unset_fields::UnsetFields;

/// The key prefix of Pods.
pub(crate) const PODS_PREFIX: &str = "//pods/";

/// Offsets into a decrypted body. The range of a missing field is empty.
#[derive(Debug, Clone, Default)]
pub(crate) struct BodyLayout {
    metadata: Range<u32>,
    labels: Range<u32>,
    managed_fields: Range<u32>,
    /// `spec.nodeName`, if the object is a bound Pod.
    pub node_name: Option<Arc<str>>,
    /// Empty until a client reads the object as JSON.
    unset_fields: OnceLock<Box<UnsetFields>>,
    /// Empty until a client lists the object as a Table, and for a kind without a `ListPrinter`.
    pub row: OnceLock<RowTemplate>,
}

impl BodyLayout {
    /// `body` must be the decrypted body of `stored`. Returns `None` if it is malformed.
    pub fn of<'a>(stored: &'a StoredObject, body: &[u8]) -> Option<Cow<'a, Self>> {
        let compute = || Self::compute(body, stored.key.as_str().starts_with(PODS_PREFIX));
        match stored.derived.get_or_init(compute) {
            Cow::Borrowed(layout) => layout.as_ref().map(Cow::Borrowed),
            Cow::Owned(layout) => layout.map(Cow::Owned),
        }
    }

    fn compute(body: &[u8], is_pod: bool) -> Option<Self> {
        let (mut layout, mut cursor) = (Self::default(), JsonCursor::new(body));
        let offset = |cursor: &JsonCursor<'_>| u32::try_from(cursor.offset()).ok();
        cursor.enter_member("metadata")?.then_some(())?;
        let metadata_start = offset(&cursor)?;
        cursor.consume(b'{').then_some(())?;
        while let Some(name) = cursor.next_member()? {
            let start = offset(&cursor)?;
            let is_object = cursor.skip_value()?.starts_with(b"{");
            match name {
                b"labels" if is_object => layout.labels = start..offset(&cursor)?,
                b"managedFields" => layout.managed_fields = start..offset(&cursor)?,
                _ => {}
            }
        }
        layout.metadata = metadata_start..offset(&cursor)?;
        if is_pod {
            let text = layout.field(body, "spec", "nodeName");
            let name = text.and_then(|it| serde_json::from_slice(it).ok());
            layout.node_name = name.filter(|it: &Arc<str>| !it.is_empty());
        }
        Some(layout)
    }

    /// The text of the `metadata` object.
    pub fn metadata<'a>(&self, body: &'a [u8]) -> &'a [u8] {
        &body[to_usize_range(&self.metadata)]
    }

    /// The text of `metadata.labels`, which is empty if there are none.
    pub fn labels<'a>(&self, body: &'a [u8]) -> &'a [u8] {
        &body[to_usize_range(&self.labels)]
    }

    /// The text of the field `parent.name`, if it exists.
    pub fn field<'a>(&self, body: &'a [u8], parent: &str, name: &str) -> Option<&'a [u8]> {
        let mut cursor = match parent {
            "metadata" => self.cursor(body),
            _ => JsonCursor::with_known_value(body, to_usize_range(&self.metadata)),
        };
        (cursor.enter_member(parent)? && cursor.enter_member(name)?).then_some(())?;
        cursor.skip_value()
    }

    /// The value of a label, or `None` if the labels are malformed. Valid label keys need no escaping.
    pub fn label<'a>(&self, body: &'a [u8], key: &str) -> Option<Option<Cow<'a, str>>> {
        let mut cursor = JsonCursor::new(self.labels(body));
        if self.labels.is_empty() || !cursor.enter_member(key)? {
            return Some(None);
        }
        let text = cursor.skip_value()?;
        let borrowed = serde_json::from_slice(text).map(Cow::Borrowed);
        Some(borrowed.or_else(|_| serde_json::from_slice(text).map(Cow::Owned)).ok())
    }

    /// A cursor at the start of the body that skips `managedFields` (half the size of most objects) without reading
    /// them.
    pub fn cursor<'a>(&self, body: &'a [u8]) -> JsonCursor<'a> {
        JsonCursor::with_known_value(body, to_usize_range(&self.managed_fields))
    }
}

fn to_usize_range(range: &Range<u32>) -> Range<usize> {
    range.start as usize..range.end as usize
}

/// Returns the fields that a stored object lacks. `body` must be its decrypted body, and `schema` that of its storage
/// version.
pub(crate) fn unset_fields_of<'a>(
    stored: &'a StoredObject,
    body: &[u8],
    schema: &Schema,
) -> Cow<'a, UnsetFields> {
    let find = || UnsetFields::find(schema, body);
    // The store soon drops the derived data of objects that expire, such as Events.
    match stored.expires_at.is_none().then(|| BodyLayout::of(stored, body)).flatten() {
        // The clone has no spare capacity.
        Some(Cow::Borrowed(layout)) => {
            Cow::Borrowed(layout.unset_fields.get_or_init(|| Box::new(find().clone())))
        }
        _ => Cow::Owned(find()),
    }
}

/// Returns a stored Pod's `spec.nodeName`, by which the store indexes Pods. Pods are not encrypted.
pub(crate) fn pod_node_name(pod: &StoredObject) -> Option<Arc<str>> {
    BodyLayout::of(pod, &pod.value.body)?.node_name.clone()
}
