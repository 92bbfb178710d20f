//! The memory that mapped bodies are in, and the flag that reports damage to it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;

/// Set once a reader has found a damaged body. All bodies of one file share it.
pub type DamageFlag = Arc<AtomicBool>;

/// Memory outside the heap that holds many bodies, such as a mapped file.
pub struct BodyFile {
    pub contents: Bytes,
    pub damage: DamageFlag,
}

impl BodyFile {
    /// Returns where `body` starts, if it is a slice of the contents.
    pub(crate) fn offset_of(&self, body: &[u8]) -> Option<usize> {
        if body.is_empty() {
            return Some(0);
        }
        let offset = body.as_ptr().addr().checked_sub(self.contents.as_ptr().addr())?;
        (offset + body.len() <= self.contents.len()).then_some(offset)
    }

    /// Returns whether the two differ at most in their length.
    pub(crate) fn is_same_file(&self, other: &Self) -> bool {
        std::ptr::eq(self.contents.as_ptr(), other.contents.as_ptr())
            && Arc::ptr_eq(&self.damage, &other.damage)
    }
}

/// Omits the contents, which are large and may include Secrets.
impl std::fmt::Debug for BodyFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "BodyFile({} bytes)", self.contents.len())
    }
}
