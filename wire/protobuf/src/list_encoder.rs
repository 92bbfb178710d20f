//! Encodes the items of a list, and reuses the encoding of each field whose JSON is the same as in an earlier item.
//!
//! Lists are sorted by name, so replicas are adjacent and differ in few fields. Unrelated objects still share their
//! defaults. An unchanged field costs one comparison and one copy: its JSON is not even scanned. Most of what does
//! differ is generated strings of a fixed length, such as UIDs, and those are overwritten in the earlier encoding. This
//! module only arranges fields; `encode` encodes their values.

use bytes::Bytes;
use kactor_json::{JsonCursor, JsonIndex, is_unescaped};

use crate::descriptors::{Cardinality, FieldDescriptor, FieldType, ProtoDescriptor};
use crate::encode::{EncodeError, put_field, put_indexed};
use crate::wire;

/// Messages that are nested deeper are cached only as a whole. Each level holds another copy of the text.
const DEPTH_MAX: usize = 3;
/// Maximum number of item caches per list field. In a longer list, the remaining items share one cache.
const CACHED_ITEMS_MAX: usize = 8;
/// The cache is cleared after this much JSON has been copied into it, which bounds its size.
const CACHED_BYTES_MAX: usize = 2 << 20;

pub(super) struct ListEncoder {
    cache: MessageCache,
    /// The number of JSON bytes copied into the cache since it was cleared.
    cached_bytes: usize,
    index: JsonIndex,
    /// Scratch space: whole items are not cached, so their slots are discarded.
    slots: Vec<StringSlot>,
}

impl ListEncoder {
    pub fn new(item_type: &'static ProtoDescriptor) -> Self {
        Self {
            cache: MessageCache::new(item_type),
            cached_bytes: 0,
            index: JsonIndex::default(),
            slots: Vec::new(),
        }
    }

    /// Writes the object at the start of `text` as the field `number`, and returns the length of its JSON.
    pub fn put_item(
        &mut self,
        out: &mut Vec<u8>,
        number: u32,
        text: &Bytes,
    ) -> Result<usize, EncodeError> {
        let item_type = self.cache.message_type;
        let (index, cached_bytes) = (&mut self.index, &mut self.cached_bytes);
        let mut input = ItemReader { text, cursor: JsonCursor::new(text), index, cached_bytes };
        let is_encoded = self.cache.read(&mut input, 0).is_some();
        let len = input.cursor.offset();
        if is_encoded {
            self.cache.write(out, number, &mut self.slots);
            self.slots.clear();
        }
        if !is_encoded || self.cached_bytes > CACHED_BYTES_MAX {
            (self.cache, self.cached_bytes) = (MessageCache::new(item_type), 0);
        }
        if is_encoded {
            return Ok(len);
        }
        // The general encoder accepts null list items, and names the field in an error.
        let len = self.index.load(text.clone()).ok_or_else(EncodeError::type_mismatch)?;
        put_indexed(out, number, item_type, &self.index).map(|()| len)
    }
}

struct ItemReader<'a> {
    text: &'a Bytes,
    cursor: JsonCursor<'a>,
    index: &'a mut JsonIndex,
    cached_bytes: &'a mut usize,
}

/// The position of a string that has differed between items. It has no escapes, so its bytes are the same in JSON and
/// in protobuf, and replacing them with as many others changes no length prefix.
#[derive(Clone, Copy)]
struct StringSlot {
    json_offset: usize,
    encoded_offset: usize,
    len: usize,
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
    /// The offset of the value in the current item.
    input_offset: usize,
    /// The encoding of the most recent value, with the field's tag.
    encoded: Vec<u8>,
    /// Where a value may differ from the one in `json`, in ascending order and relative to the start of the value.
    slots: Vec<StringSlot>,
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

    /// Updates the fields from the object at the cursor.
    fn read(&mut self, input: &mut ItemReader<'_>, depth: usize) -> Option<()> {
        input.cursor.consume(b'{').then_some(())?;
        let mut previous: Option<usize> = None;
        loop {
            // If the expected member follows unchanged, its name needs no lookup.
            let expected = previous.map_or(self.first, |it| self.fields[it].next);
            if let Some(cache) = self.fields.get_mut(expected)
                && cache.reuse(input, 0).is_some()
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

    /// Writes the object that was last read as the field `number`. Appends its slots, relative to the item and `out`.
    fn write(&mut self, out: &mut Vec<u8>, number: u32, slots: &mut Vec<StringSlot>) {
        let (start, first_slot) = (wire::begin_message(out, number), slots.len());
        for (field, cache) in self.message_type.fields.iter().zip(&mut self.fields) {
            if std::mem::take(&mut cache.is_present) {
                for slot in &cache.slots {
                    slots.push(StringSlot {
                        json_offset: cache.input_offset + slot.json_offset,
                        encoded_offset: out.len() + slot.encoded_offset,
                        len: slot.len,
                    });
                }
                out.extend_from_slice(&cache.encoded);
            } else if !cache.zero_value.is_empty() {
                out.extend_from_slice(&cache.zero_value);
            } else if field.inline
                && let Some(message) = cache.messages.first_mut()
            {
                message.write(out, field.number, slots);
            }
        }
        let end = out.len();
        wire::end_message(out, start);
        // A length of more than one byte has moved the message.
        slots[first_slot..].iter_mut().for_each(|it| it.encoded_offset += out.len() - end);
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

    /// If `json[from..]` is next, apart from its slots, moves past it and updates `encoded`. A failure can leave some
    /// slots overwritten, which is harmless because a success overwrites all of them.
    fn reuse(&mut self, input: &mut ItemReader<'_>, from: usize) -> Option<()> {
        let (json, name_len) = (&self.json[from..], self.value_offset - from);
        let text = input.cursor.peek_value(json.len())?;
        let mut compared = 0;
        for slot in &self.slots {
            let start = name_len + slot.json_offset;
            let string = &text[start..][..slot.len];
            (text[compared..start] == json[compared..start] && is_unescaped(string))
                .then_some(())?;
            self.encoded[slot.encoded_offset..][..slot.len].copy_from_slice(string);
            compared = start + slot.len;
        }
        (text[compared..] == json[compared..]).then_some(())?;
        self.input_offset = input.cursor.offset() + name_len;
        input.cursor.advance(text.len());
        Some(())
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
        if self.reuse(input, self.value_offset).is_some() {
            return Some(());
        }
        let start = input.cursor.offset();
        self.encoded.clear();
        self.slots.clear();
        match (field.field_type, field.cardinality, input.text.get(start)?) {
            (FieldType::Message(it), Cardinality::One, b'{')
            | (FieldType::Message(it), Cardinality::List, b'[')
                if depth < DEPTH_MAX =>
            {
                self.encode_messages(field.number, it.get(), input, depth + 1)?;
                self.slots.iter_mut().for_each(|it| it.json_offset -= start);
                self.slots.sort_unstable_by_key(|it| it.json_offset);
            }
            (FieldType::String, Cardinality::One, b'"')
                if !self.json.is_empty() && input.cursor.consume_unescaped_string() =>
            {
                let string = &input.text[start + 1..input.cursor.offset() - 1];
                wire::put_bytes(&mut self.encoded, field.number, string);
                let encoded_offset = self.encoded.len() - string.len();
                self.slots.push(StringSlot { json_offset: 1, encoded_offset, len: string.len() });
            }
            _ => {
                input.cursor.advance(input.index.load(input.text.slice(start..))?);
                put_field(&mut self.encoded, field, input.index.root()).ok()?;
            }
        }
        self.json.clear();
        self.json.extend_from_slice(input.cursor.text_since(member_start));
        (self.value_offset, self.input_offset) = (start - member_start, start);
        *input.cached_bytes += self.json.len();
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
            self.messages[position].read(input, depth)?;
            self.messages[position].write(&mut self.encoded, number, &mut self.slots);
            if !is_list {
                break;
            }
            input.cursor.consume(b',');
            position = (position + 1).min(CACHED_ITEMS_MAX - 1);
        }
        Some(())
    }
}
