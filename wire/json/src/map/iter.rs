//! Iterates over a map in key order.

use std::collections::btree_map;
use std::slice;
use std::sync::Arc;

use super::{Entries, Entry, Map};
use crate::{SmolStr, Value};

pub type Iter<'a> = MapIter<slice::Iter<'a, Entry>, btree_map::Iter<'a, SmolStr, Value>>;
pub type IterMut<'a> = MapIter<slice::IterMut<'a, Entry>, btree_map::IterMut<'a, SmolStr, Value>>;
pub type IntoIter = MapIter<ecow::vec::IntoIter<Entry>, btree_map::IntoIter<SmolStr, Value>>;

/// An iterator over either representation of a map.
#[derive(Clone)]
pub enum MapIter<S, T> {
    Slice(S),
    Tree(T),
}

/// Implements the iterator traits. `$split` turns an item of the slice into an item of the tree.
macro_rules! impl_iterator {
    ($name:ident $(<$lifetime:lifetime>)?, $item:ty, $split:expr) => {
        impl$(<$lifetime>)? Iterator for $name$(<$lifetime>)? {
            type Item = $item;

            #[inline]
            fn next(&mut self) -> Option<$item> {
                match self {
                    Self::Slice(it) => it.next().map($split),
                    Self::Tree(it) => cold_next(it),
                }
            }

            fn size_hint(&self) -> (usize, Option<usize>) {
                match self {
                    Self::Slice(it) => it.size_hint(),
                    Self::Tree(it) => it.size_hint(),
                }
            }
        }

        impl$(<$lifetime>)? DoubleEndedIterator for $name$(<$lifetime>)? {
            fn next_back(&mut self) -> Option<$item> {
                match self {
                    Self::Slice(it) => it.next_back().map($split),
                    Self::Tree(it) => it.next_back(),
                }
            }
        }

        impl$(<$lifetime>)? ExactSizeIterator for $name$(<$lifetime>)? {}
    };
}

impl_iterator!(Iter<'a>, (&'a SmolStr, &'a Value), |(key, value)| (key, value));
impl_iterator!(IterMut<'a>, (&'a SmolStr, &'a mut Value), |(key, value)| (&*key, value));
impl_iterator!(IntoIter, Entry, std::convert::identity);

/// Keeps the B-tree's traversal out of every loop over a map.
#[cold]
#[inline(never)]
fn cold_next<I: Iterator>(iterator: &mut I) -> Option<I::Item> {
    iterator.next()
}

impl Map {
    pub fn iter(&self) -> Iter<'_> {
        match &self.entries {
            Entries::Slice(entries) => MapIter::Slice(entries.iter()),
            Entries::Tree(entries) => MapIter::Tree(entries.iter()),
        }
    }

    pub fn iter_mut(&mut self) -> IterMut<'_> {
        match &mut self.entries {
            Entries::Slice(entries) => MapIter::Slice(entries.make_mut().iter_mut()),
            Entries::Tree(entries) => MapIter::Tree(Arc::make_mut(entries).iter_mut()),
        }
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &SmolStr> + ExactSizeIterator + Clone {
        self.iter().map(|it| it.0)
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &Value> + ExactSizeIterator + Clone {
        self.iter().map(|it| it.1)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Value> {
        self.iter_mut().map(|it| it.1)
    }
}

impl<'a> IntoIterator for &'a Map {
    type Item = (&'a SmolStr, &'a Value);
    type IntoIter = Iter<'a>;

    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}

impl<'a> IntoIterator for &'a mut Map {
    type Item = (&'a SmolStr, &'a mut Value);
    type IntoIter = IterMut<'a>;

    fn into_iter(self) -> IterMut<'a> {
        self.iter_mut()
    }
}

impl IntoIterator for Map {
    type Item = Entry;
    type IntoIter = IntoIter;

    fn into_iter(self) -> IntoIter {
        match self.entries {
            Entries::Slice(entries) => MapIter::Slice(entries.into_iter()),
            Entries::Tree(entries) => MapIter::Tree(Arc::unwrap_or_clone(entries).into_iter()),
        }
    }
}
