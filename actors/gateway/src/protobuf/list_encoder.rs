//! Encodes the items of a list, and reuses the encoding of each field whose JSON is the same as in an earlier item.
//!
//! Lists are sorted by name, so replicas are adjacent and differ in few fields. Unrelated objects still share their
//! defaults. An unchanged field costs one comparison and one copy: its JSON is not even scanned. This module only
//! arranges fields; `encode` encodes their values.

use bytes::Bytes;
use kactor_api::{JsonCursor, JsonIndex};

use super::descriptors::{Cardinality, FieldDescriptor, FieldType, ProtoDescriptor};
use super::encode::{EncodeError, put_field, put_indexed};
use super::wire;

/// Messages that are nested deeper are cached only as a whole. Each level holds another copy of the text.
const DEPTH_MAX: usize = 3;
/// Maximum number of item caches per list field. In a longer list, the remaining items share one cache.
const CACHED_ITEMS_MAX: usize = 8;
/// The cache is cleared after this much JSON, which bounds its size.
const CACHE_INPUT_BYTES_MAX: usize = 512 << 10;

pub(super) struct ListEncoder {
    cache: MessageCache,
    /// The number of JSON bytes encoded since the cache was cleared.
    input_bytes: usize,
    index: JsonIndex,
}

impl ListEncoder {
    pub fn new(item_type: &'static ProtoDescriptor) -> Self {
        Self { cache: MessageCache::new(item_type), input_bytes: 0, index: JsonIndex::default() }
    }

    /// Writes the object at the start of `text` as the field `number`, and returns the length of its JSON.
    pub fn put_item(
        &mut self,
        out: &mut Vec<u8>,
        number: u32,
        text: &Bytes,
    ) -> Result<usize, EncodeError> {
        let (item_type, start) = (self.cache.message_type, out.len());
        let mut input = ItemReader { text, cursor: JsonCursor::new(text), index: &mut self.index };
        let is_encoded = self.cache.encode(out, number, &mut input, 0).is_some();
        let len = input.cursor.offset();
        self.input_bytes += len;
        if !is_encoded || self.input_bytes > CACHE_INPUT_BYTES_MAX {
            (self.cache, self.input_bytes) = (MessageCache::new(item_type), 0);
        }
        if is_encoded {
            return Ok(len);
        }
        // The general encoder accepts null list items, and names the field in an error.
        out.truncate(start);
        let len = self.index.load(text.clone()).ok_or_else(EncodeError::type_mismatch)?;
        put_indexed(out, number, item_type, &self.index).map(|()| len)
    }
}

struct ItemReader<'a> {
    text: &'a Bytes,
    cursor: JsonCursor<'a>,
    index: &'a mut JsonIndex,
}

/// The most recent values of a message's fields. It must be discarded once a method has failed.
struct MessageCache {
    message_type: &'static ProtoDescriptor,
    /// In the order of `message_type.fields`.
    fields: Vec<FieldCache>,
    /// The position of the field that came first in the previous item's JSON.
    first: usize,
}

#[derive(Default)]
struct FieldCache {
    /// Whether the current item has this field.
    is_present: bool,
    /// The position of the field that followed this one in the previous item's JSON.
    next: usize,
    /// The member's name and value, after a comma unless it came first.
    json: Vec<u8>,
    value_offset: usize,
    /// The encoding of `json`, with the field's tag.
    encoded: Vec<u8>,
    /// What is written if the field is missing.
    zero_value: Vec<u8>,
    /// The field's message, or the messages of its list.
    messages: Vec<MessageCache>,
}

impl MessageCache {
    fn new(message_type: &'static ProtoDescriptor) -> Self {
        Self {
            message_type,
            fields: message_type.fields.iter().map(FieldCache::new).collect(),
            first: 0,
        }
    }

    /// Writes the object at the cursor as the field `number`.
    fn encode(
        &mut self,
        out: &mut Vec<u8>,
        number: u32,
        input: &mut ItemReader<'_>,
        depth: usize,
    ) -> Option<()> {
        input.cursor.consume(b'{').then_some(())?;
        let mut previous: Option<usize> = None;
        loop {
            // If the expected member follows unchanged, its name needs no lookup.
            let expected = previous.map_or(self.first, |it| self.fields[it].next);
            if let Some(cache) = self.fields.get_mut(expected)
                && input.cursor.consume_value(&cache.json)
            {
                (cache.is_present, previous) = (true, Some(expected));
                continue;
            }
            let member_start = input.cursor.offset();
            let Some(name) = input.cursor.next_member()? else { break };
            let Some((position, field, cache)) = self.find_field(name) else {
                input.cursor.skip_value()?;
                continue;
            };
            cache.read(field, input, member_start, depth)?;
            match previous.replace(position) {
                Some(it) => self.fields[it].next = position,
                None => self.first = position,
            }
        }
        self.write(out, number);
        Some(())
    }

    /// Finds a field in this message or in one that is inlined into it. The returned position is always an index into
    /// this message's own fields.
    fn find_field(
        &mut self,
        name: &[u8],
    ) -> Option<(usize, &'static FieldDescriptor, &mut FieldCache)> {
        let fields = &self.message_type.fields;
        match self.message_type.position_of(name) {
            Some(at) if !fields[at].inline => Some((at, &fields[at], &mut self.fields[at])),
            _ => {
                let mut inlined =
                    self.fields.iter_mut().enumerate().filter(|it| fields[it.0].inline);
                inlined.find_map(|(at, it)| {
                    let (_, field, cache) = it.messages.first_mut()?.find_field(name)?;
                    Some((at, field, cache))
                })
            }
        }
    }

    fn write(&mut self, out: &mut Vec<u8>, number: u32) {
        let start = wire::begin_message(out, number);
        for (field, cache) in self.message_type.fields.iter().zip(&mut self.fields) {
            if std::mem::take(&mut cache.is_present) {
                out.extend_from_slice(&cache.encoded);
            } else if !cache.zero_value.is_empty() {
                out.extend_from_slice(&cache.zero_value);
            } else if field.inline
                && let Some(message) = cache.messages.first_mut()
            {
                message.write(out, field.number);
            }
        }
        wire::end_message(out, start);
    }
}

impl FieldCache {
    fn new(field: &FieldDescriptor) -> Self {
        let mut cache = Self::default();
        match field.field_type {
            FieldType::Message(it) if field.inline => {
                cache.messages.push(MessageCache::new(it.get()))
            }
            _ => {
                put_field(&mut cache.zero_value, field, None).expect("every type has a zero value")
            }
        }
        cache
    }

    /// Moves past the field's value, and encodes it unless it is unchanged.
    fn read(
        &mut self,
        field: &FieldDescriptor,
        input: &mut ItemReader<'_>,
        member_start: usize,
        depth: usize,
    ) -> Option<()> {
        self.is_present = true;
        if input.cursor.consume_value(&self.json[self.value_offset..]) {
            return Some(());
        }
        let start = input.cursor.offset();
        self.encoded.clear();
        match (field.field_type, field.cardinality, input.text.get(start)?) {
            (FieldType::Message(it), Cardinality::One, b'{')
            | (FieldType::Message(it), Cardinality::List, b'[')
                if depth < DEPTH_MAX =>
            {
                self.encode_messages(field.number, it.get(), input, depth + 1)?;
            }
            _ => {
                input.cursor.advance(input.index.load(input.text.slice(start..))?);
                put_field(&mut self.encoded, field, input.index.root()).ok()?;
            }
        }
        self.json.clear();
        self.json.extend_from_slice(input.cursor.text_since(member_start));
        self.value_offset = start - member_start;
        Some(())
    }

    /// Encodes the object at the cursor, or each object of the array at the cursor.
    fn encode_messages(
        &mut self,
        number: u32,
        message_type: &'static ProtoDescriptor,
        input: &mut ItemReader<'_>,
        depth: usize,
    ) -> Option<()> {
        let (is_list, mut position) = (input.cursor.consume(b'['), 0);
        while !input.cursor.consume(b']') {
            if position == self.messages.len() {
                self.messages.push(MessageCache::new(message_type));
            }
            self.messages[position].encode(&mut self.encoded, number, input, depth)?;
            if !is_list {
                break;
            }
            input.cursor.consume(b',');
            position = (position + 1).min(CACHED_ITEMS_MAX - 1);
        }
        Some(())
    }
}
