//! This host's addresses. They can change at run time, and the Node and its pods' `hostIP` follow them.
//!
//! If the host briefly has no address (an interface goes down and up), the previous ones are kept.

use std::sync::Arc;

use parking_lot::Mutex;

/// Detects the addresses in order of preference. Empty if there are none.
type DetectFn = Arc<dyn Fn() -> Vec<String> + Send + Sync>;

#[derive(Clone)]
pub struct HostAddresses {
    detect: DetectFn,
    current: Arc<Mutex<Vec<String>>>,
}

impl HostAddresses {
    pub fn new(
        initial: Vec<String>,
        detect: impl Fn() -> Vec<String> + Send + Sync + 'static,
    ) -> Self {
        Self { detect: Arc::new(detect), current: Arc::new(Mutex::new(initial)) }
    }

    /// Addresses that never change.
    pub fn fixed(addresses: Vec<String>) -> Self {
        Self::new(addresses, Vec::new)
    }

    pub fn get(&self) -> Vec<String> {
        self.current.lock().clone()
    }

    /// Whether the host has had no other address since kactor started.
    pub(crate) fn is_loopback(&self) -> bool {
        self.current.lock().first().is_some_and(|it| it == "127.0.0.1")
    }

    /// Detects the addresses again and returns whether they changed.
    pub fn refresh(&self) -> bool {
        let detected = (self.detect)();
        let mut current = self.current.lock();
        let has_changed = !detected.is_empty() && *current != detected;
        if has_changed {
            *current = detected;
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_addresses_while_host_has_none() {
        let detected = Arc::new(Mutex::new(vec!["192.0.2.1".to_owned()]));
        let detector_state = detected.clone();
        let initial = detector_state.lock().clone();
        let addresses = HostAddresses::new(initial, move || detector_state.lock().clone());
        assert!(!addresses.refresh());
        detected.lock().clear();
        assert!(!addresses.refresh());
        assert_eq!(addresses.get(), ["192.0.2.1"]);
        *detected.lock() = vec!["192.0.2.9".to_owned()];
        assert!(addresses.refresh());
        assert_eq!(addresses.get(), ["192.0.2.9"]);
        assert!(!addresses.refresh(), "the change is reported only once");
    }
}
