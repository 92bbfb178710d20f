//! Interns the names of custom resources for the life of the process, because registry entries hold them as `&'static`
//! while CRDs come and go.
//!
//! Each distinct string or list is stored once, so updating or recreating a CRD costs no extra memory. The total size
//! is limited; at the limit, new names are rejected and existing ones remain.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, MutexGuard};

use crate::descriptor::{SelectableField, Subresource, SubresourceStrategy};

/// A cluster with a thousand CRDs needs about 1 MiB.
const INTERNED_BYTES_MAX: usize = 16 << 20;
const SANDBOX_BYTES_MAX: usize = 4 << 20;

static CLUSTER_NAMES: Mutex<Interner> = Mutex::new(Interner::new(INTERNED_BYTES_MAX));
static SANDBOX_NAMES: Mutex<Interner> = Mutex::new(Interner::new(SANDBOX_BYTES_MAX));

/// Where the names of a CRD are interned. Each table has its own limit.
#[derive(Debug, Clone, Copy)]
pub enum NameTable {
    Cluster,
    /// For CRDs that exist only in a `kactor whatif` dry run, so that they cannot use up the space for real ones.
    Sandbox,
}

/// A [`NameTable`] is full.
#[derive(Debug, thiserror::Error)]
#[error(
    "too many distinct custom resource names since this host started: they exceed the limit of {} MiB",
    .bytes_max >> 20
)]
pub struct NameLimitError {
    bytes_max: usize,
}

impl NameTable {
    /// Interns a string.
    pub(super) fn string(self, string: &str) -> Result<&'static str, NameLimitError> {
        self.lock().string(string)
    }

    /// Interns a list of strings, preserving their order.
    pub(super) fn list(self, strings: &[&str]) -> Result<&'static [&'static str], NameLimitError> {
        self.lock().list(strings)
    }

    /// Interns selectable fields. Each field's label is also its path.
    pub(super) fn fields(
        self,
        paths: &[&str],
    ) -> Result<&'static [SelectableField], NameLimitError> {
        self.lock().fields(paths)
    }

    pub(super) fn subresources(
        self,
        key: SubresourceKey,
        status: SubresourceStrategy,
    ) -> Result<&'static [Subresource], NameLimitError> {
        self.lock().subresources(key, status)
    }

    fn lock(self) -> MutexGuard<'static, Interner> {
        let interner = match self {
            Self::Cluster => &CLUSTER_NAMES,
            Self::Sandbox => &SANDBOX_NAMES,
        };
        interner.lock()
    }
}

/// Identifies the subresources of a custom resource version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SubresourceKey {
    pub group: &'static str,
    pub version: &'static str,
    pub kind: &'static str,
    pub has_scale: bool,
    pub has_status: bool,
}

struct Interner {
    bytes_max: usize,
    bytes_left: usize,
    strings: BTreeSet<&'static str>,
    lists: BTreeSet<&'static [&'static str]>,
    fields: BTreeMap<&'static [&'static str], &'static [SelectableField]>,
    subresources: BTreeMap<SubresourceKey, &'static [Subresource]>,
}

impl Interner {
    const fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            bytes_left: bytes_max,
            strings: BTreeSet::new(),
            lists: BTreeSet::new(),
            fields: BTreeMap::new(),
            subresources: BTreeMap::new(),
        }
    }

    fn string(&mut self, string: &str) -> Result<&'static str, NameLimitError> {
        if let Some(interned) = self.strings.get(string) {
            return Ok(*interned);
        }
        self.reserve(string.len() + size_of::<&str>())?;
        let interned: &'static str = Box::leak(Box::<str>::from(string));
        self.strings.insert(interned);
        Ok(interned)
    }

    fn list(&mut self, strings: &[&str]) -> Result<&'static [&'static str], NameLimitError> {
        let mut list: Vec<&'static str> = Vec::with_capacity(strings.len());
        for it in strings {
            list.push(self.string(it)?);
        }
        if let Some(interned) = self.lists.get(list.as_slice()) {
            return Ok(*interned);
        }
        self.reserve(size_of_val(list.as_slice()))?;
        let interned: &'static [&'static str] = Box::leak(list.into_boxed_slice());
        self.lists.insert(interned);
        Ok(interned)
    }

    fn fields(&mut self, paths: &[&str]) -> Result<&'static [SelectableField], NameLimitError> {
        let labels = self.list(paths)?;
        if let Some(interned) = self.fields.get(labels) {
            return Ok(*interned);
        }
        let field = |index: usize| SelectableField {
            label: labels[index],
            paths: &labels[index..=index],
            default: "",
        };
        let fields: Vec<SelectableField> = (0..labels.len()).map(field).collect();
        self.reserve(size_of_val(fields.as_slice()))?;
        let interned: &'static [SelectableField] = Box::leak(fields.into_boxed_slice());
        self.fields.insert(labels, interned);
        Ok(interned)
    }

    fn subresources(
        &mut self,
        key: SubresourceKey,
        status: SubresourceStrategy,
    ) -> Result<&'static [Subresource], NameLimitError> {
        if let Some(interned) = self.subresources.get(&key) {
            return Ok(*interned);
        }
        let SubresourceKey { group, version, kind, has_scale, has_status } = key;
        let mut subresources = Vec::new();
        if has_scale {
            subresources.push(Subresource::SCALE);
        }
        if has_status {
            subresources.push(Subresource::status(group, version, kind, status));
        }
        self.reserve(size_of_val(subresources.as_slice()) + size_of::<SubresourceKey>())?;
        let interned: &'static [Subresource] = Box::leak(subresources.into_boxed_slice());
        self.subresources.insert(key, interned);
        Ok(interned)
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), NameLimitError> {
        let left = self.bytes_left.checked_sub(bytes);
        self.bytes_left = left.ok_or(NameLimitError { bytes_max: self.bytes_max })?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deduplicates_names_and_enforces_limit() {
        let mut interner = Interner::new(1 << 20);
        let first = interner.list(&["widgets", "wd"]).expect("below the limit");
        let left = interner.bytes_left;
        let again = interner.list(&["widgets", "wd"]).expect("already interned");
        assert!(std::ptr::eq(first, again));
        assert_eq!(interner.bytes_left, left);
        let error = interner.string(&"x".repeat(1 << 20)).expect_err("over the limit");
        assert!(error.to_string().contains("limit of 1 MiB"), "{error}");
        assert_eq!(interner.string("widgets").ok(), Some("widgets"), "interned names remain");
    }

    #[test]
    fn field_path_equals_label() {
        let fields =
            Interner::new(4096).fields(&["spec.color", "spec.size"]).expect("below the limit");
        let paths: Vec<_> = fields.iter().map(|it| (it.label, it.paths)).collect();
        assert_eq!(paths, [("spec.color", &["spec.color"][..]), ("spec.size", &["spec.size"][..])]);
    }
}
