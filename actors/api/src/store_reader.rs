//! Read-only access to the local store, for the parts of the API that must not write.

use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_store::{CompactedError, MirrorEvent, MirrorWatch, Page, Store, StoredObject};

/// A handle that reads this host's copy of the store. It cannot propose writes.
#[derive(Clone)]
pub(crate) struct StoreReader(Store);

impl StoreReader {
    pub fn new(store: Store) -> Self {
        Self(store)
    }

    pub fn get(&self, key: &Key) -> Option<StoredObject> {
        self.0.get(key)
    }

    /// See [`Store::range`].
    pub fn range(
        &self,
        prefix: &str,
        after: Option<&Key>,
        limit: usize,
        at: Option<Revision>,
    ) -> Result<Page, CompactedError> {
        self.0.range(prefix, after, limit, at)
    }

    /// Passes all changes that `mirror`, the list-and-watch behind a cache, has not seen yet to `on_event`.
    pub fn drain(&self, mirror: &mut MirrorWatch, on_event: impl FnMut(MirrorEvent<'_>)) {
        mirror.drain(&self.0, on_event);
    }
}
