//! Splits one of etcd's protobuf messages into its fields.

use anyhow::{Context, bail};

/// The fields by number, each with its varint or its bytes. A missing field reads as zero or empty.
pub(super) struct Message<'a>(Vec<(u64, u64, &'a [u8])>);

fn take_varint(bytes: &mut &[u8]) -> anyhow::Result<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = bytes.split_off_first().context("a message is cut short")?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    bail!("a number in a message is too long")
}

impl<'a> Message<'a> {
    pub(super) fn parse(mut bytes: &'a [u8]) -> anyhow::Result<Self> {
        let mut fields = Vec::new();
        while !bytes.is_empty() {
            let (tag, number) = (take_varint(&mut bytes)?, take_varint(&mut bytes)?);
            let content = match tag & 7 {
                0 => &[][..],
                2 => bytes.split_off(..number as usize).context("a message is cut short")?,
                other => bail!("a message has a field of the unexpected type {other}"),
            };
            fields.push((tag >> 3, number, content));
        }
        Ok(Self(fields))
    }

    pub(super) fn number(&self, field: u64) -> u64 {
        self.0.iter().rfind(|it| it.0 == field).map_or(0, |it| it.1)
    }

    pub(super) fn bytes(&self, field: u64) -> &'a [u8] {
        self.repeated(field).last().unwrap_or_default()
    }

    pub(super) fn repeated(&self, field: u64) -> impl Iterator<Item = &'a [u8]> {
        self.0.iter().filter(move |it| it.0 == field).map(|it| it.2)
    }

    pub(super) fn child(&self, field: u64) -> anyhow::Result<Option<Self>> {
        self.repeated(field).last().map(Self::parse).transpose()
    }
}
