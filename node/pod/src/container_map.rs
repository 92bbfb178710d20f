//! A map from container name to state, sized for the few containers of a pod.
//!
//! A `BTreeMap` allocates space for eleven entries at once. For a pod with one container, that is 5.5 kB in each copy
//! of its observed state.

use std::fmt;
use std::ops::Index;

/// Iterates in the order of the names.
#[derive(Clone, PartialEq, Eq)]
pub struct ContainerMap<T>(Vec<(String, T)>);

impl<T> ContainerMap<T> {
    fn search(&self, name: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|it| it.0.as_str().cmp(name))
    }

    fn insert_at(&mut self, index: usize, name: String, value: T) {
        if self.0.is_empty() {
            self.0.reserve_exact(1); // An insert alone would reserve space for four.
        }
        self.0.insert(index, (name, value));
    }

    pub fn get(&self, name: &str) -> Option<&T> {
        self.search(name).ok().map(|index| &self.0[index].1)
    }

    pub fn get_mut(&mut self, name: &str) -> Option<&mut T> {
        self.search(name).ok().map(|index| &mut self.0[index].1)
    }

    pub fn get_or_insert_default(&mut self, name: &str) -> &mut T
    where
        T: Default,
    {
        let index = self.search(name).unwrap_or_else(|index| {
            self.insert_at(index, name.to_owned(), T::default());
            index
        });
        &mut self.0[index].1
    }

    pub fn insert(&mut self, name: String, value: T) {
        match self.search(&name) {
            Ok(index) => self.0[index].1 = value,
            Err(index) => self.insert_at(index, name, value),
        }
    }

    pub fn remove(&mut self, name: &str) {
        if let Ok(index) = self.search(name) {
            self.0.remove(index);
        }
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&String, &T)> {
        self.0.iter().map(|(name, value)| (name, value))
    }

    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|it| &it.1)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut().map(|it| &mut it.1)
    }
}

impl<T> Default for ContainerMap<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: fmt::Debug> fmt::Debug for ContainerMap<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<T> Index<&str> for ContainerMap<T> {
    type Output = T;

    fn index(&self, name: &str) -> &T {
        self.get(name).expect("the container must be in the map")
    }
}

impl<T> FromIterator<(String, T)> for ContainerMap<T> {
    fn from_iter<I: IntoIterator<Item = (String, T)>>(entries: I) -> Self {
        let mut map = Self::default();
        for (name, value) in entries {
            map.insert(name, value);
        }
        map
    }
}

impl<T, const N: usize> From<[(String, T); N]> for ContainerMap<T> {
    fn from(entries: [(String, T); N]) -> Self {
        entries.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_one_value_per_name_in_name_order() {
        let entries = [("d", 1), ("a", 2), ("d", 3), ("c", 4)];
        let mut map = ContainerMap::from(entries.map(|(name, value)| (name.to_owned(), value)));
        *map.get_or_insert_default("b") += 5;
        *map.get_or_insert_default("a") += 5;
        map.remove("c");
        map.remove("c");
        assert_eq!(format!("{map:?}"), r#"{"a": 7, "b": 5, "d": 3}"#);
        assert_eq!((map.get("d"), map.get("c")), (Some(&3), None));
    }

    #[test]
    fn one_container_takes_the_space_of_one() {
        assert_eq!(ContainerMap::from([("a".to_owned(), 1)]).0.capacity(), 1);
    }
}
