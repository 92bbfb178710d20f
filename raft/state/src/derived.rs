//! A slot for data that readers compute from an immutable value, so that they compute it only once.

use std::any::Any;
use std::borrow::Cow;
use std::fmt;
use std::sync::{Arc, OnceLock};

use crate::body_file::BodyFile;

/// Data computed on demand from a stored version or a change. Clones share it, and it is freed with the last clone.
///
/// It is not part of the replicated state: it is never stored, sent or checksummed, and all slots compare equal.
#[derive(Clone)]
pub struct DerivedData(Slot);

#[derive(Clone)]
enum Slot {
    Cached(Arc<OnceLock<Box<dyn Any + Send + Sync>>>),
    /// The version's body is in a mapped file. Such versions are numerous and rarely read, so nothing is cached. The
    /// slot holds what is needed to verify the body instead.
    Mapped {
        body_crc: u32,
        file: Arc<BodyFile>,
    },
}

impl DerivedData {
    pub(crate) fn mapped(body_crc: u32, file: Arc<BodyFile>) -> Self {
        Self(Slot::Mapped { body_crc, file })
    }

    /// If the body is mapped, returns the CRC-32C that it was written with, and its file.
    pub(crate) fn mapping(&self) -> Option<(u32, &Arc<BodyFile>)> {
        match &self.0 {
            Slot::Cached(_) => None,
            Slot::Mapped { body_crc, file } => Some((*body_crc, file)),
        }
    }

    /// Returns the data, and computes it first if the slot is empty.
    ///
    /// # Panics
    /// If the slot already holds another type.
    pub fn get_or_init<T>(&self, compute: impl FnOnce() -> T) -> Cow<'_, T>
    where
        T: Any + Clone + Send + Sync,
    {
        let Slot::Cached(slot) = &self.0 else { return Cow::Owned(compute()) };
        let data = slot.get_or_init(|| Box::new(compute()));
        Cow::Borrowed(data.downcast_ref().expect("all readers of a slot must use the same type"))
    }
}

impl Default for DerivedData {
    fn default() -> Self {
        Self(Slot::Cached(Arc::default()))
    }
}

impl PartialEq for DerivedData {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for DerivedData {}

impl fmt::Debug for DerivedData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_share_data_until_the_last_is_dropped() {
        let (first, data) = (DerivedData::default(), Arc::new(7));
        let second = first.clone();
        first.get_or_init(|| data.clone());
        assert_eq!(first, DerivedData::default());
        drop(first);
        assert_eq!(**second.get_or_init(|| Arc::new(8)), 7);
        drop(second);
        assert_eq!(Arc::strong_count(&data), 1);
    }

    #[test]
    fn uncached_slot_computes_each_time() {
        let file = BodyFile { contents: bytes::Bytes::new(), damage: Arc::default() };
        let slot = DerivedData::mapped(0, Arc::new(file));
        assert_eq!([1, 2].map(|it| *slot.get_or_init(|| it)), [1, 2]);
        assert_eq!(slot, DerivedData::default());
    }
}
