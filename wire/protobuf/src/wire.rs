//! The protobuf wire format: numbered fields that are varints, doubles or bytes. This module knows no message types.

/// One value on the wire.
pub(super) enum WireValue<'a> {
    Varint(u64),
    Bytes(&'a [u8]),
    Double(f64),
    /// A 32-bit value; no Kubernetes kind has one.
    Fixed,
}

/// Iterates over the fields of a message, in order. Stops after an error.
pub(super) fn fields(mut rest: &[u8]) -> impl Iterator<Item = Result<(u32, WireValue<'_>), ()>> {
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let field = next_field(&mut rest);
        if field.is_none() {
            rest = &[];
        }
        Some(field.ok_or(()))
    })
}

fn next_field<'a>(rest: &mut &'a [u8]) -> Option<(u32, WireValue<'a>)> {
    let tag = varint(rest)?;
    let number = u32::try_from(tag >> 3).ok().filter(|it| *it > 0)?;
    let value = match tag & 7 {
        0 => WireValue::Varint(varint(rest)?),
        1 => {
            let bytes = <[u8; 8]>::try_from(take(rest, 8)?).ok()?;
            WireValue::Double(f64::from_le_bytes(bytes))
        }
        2 => {
            let len = usize::try_from(varint(rest)?).ok()?;
            WireValue::Bytes(take(rest, len)?)
        }
        5 => take(rest, 4).map(|_| WireValue::Fixed)?,
        _ => return None,
    };
    Some((number, value))
}

fn take<'a>(rest: &mut &'a [u8], len: usize) -> Option<&'a [u8]> {
    let (taken, after) = rest.split_at_checked(len)?;
    *rest = after;
    Some(taken)
}

fn varint(rest: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (&byte, after) = rest.split_first()?;
        *rest = after;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Returns the bytes of field 1, or an empty slice if it is absent.
pub(super) fn first_bytes(message: &[u8]) -> Option<&[u8]> {
    let mut bytes = &[][..];
    for item in fields(message) {
        if let (1, WireValue::Bytes(it)) = item.ok()? {
            bytes = it;
        }
    }
    Some(bytes)
}

pub(super) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Negative numbers are sign-extended to 64 bits, including 32-bit ones.
pub(super) fn put_int(out: &mut Vec<u8>, number: u32, value: i64) {
    put_varint(out, u64::from(number) << 3);
    put_varint(out, value.cast_unsigned());
}

pub(super) fn put_double(out: &mut Vec<u8>, number: u32, value: f64) {
    put_varint(out, u64::from(number) << 3 | 1);
    out.extend_from_slice(&value.to_le_bytes());
}

pub(super) fn put_bytes(out: &mut Vec<u8>, number: u32, bytes: &[u8]) {
    put_length(out, number, bytes.len());
    out.extend_from_slice(bytes);
}

/// Writes the tag and length that precede `len` bytes of a field.
pub(super) fn put_length(out: &mut Vec<u8>, number: u32, len: usize) {
    put_varint(out, u64::from(number) << 3 | 2);
    put_varint(out, len as u64);
}

/// Starts a nested message. Everything written until [`end_message`] is called with the returned offset belongs to it.
#[must_use]
pub(super) fn begin_message(out: &mut Vec<u8>, number: u32) -> usize {
    put_varint(out, u64::from(number) << 3 | 2);
    out.push(0); // One byte holds the length of most messages; longer ones are shifted.
    out.len()
}

pub(super) fn end_message(out: &mut Vec<u8>, start: usize) {
    let len = out.len() - start;
    if len < 0x80 {
        out[start - 1] = len as u8;
        return;
    }
    let end = out.len();
    // Append the length, and then move it in front of the message.
    put_varint(out, len as u64);
    let (n_bytes, mut length) = (out.len() - end, [0; 10]);
    length[..n_bytes].copy_from_slice(&out[end..]);
    out.pop();
    out.copy_within(start..end, start + n_bytes - 1);
    out[start - 1..][..n_bytes].copy_from_slice(&length[..n_bytes]);
}
