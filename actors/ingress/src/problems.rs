//! The problems of this host's ingress that `kactor status` reports.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// A shared list of problems. Each source replaces only its own messages.
#[derive(Debug, Clone, Default)]
pub struct IngressProblems(Arc<Mutex<BTreeMap<&'static str, Vec<String>>>>);

impl IngressProblems {
    /// Each message says what is wrong and what to do. An `Option` sets one message or none.
    pub fn set(&self, source: &'static str, messages: impl IntoIterator<Item = String>) {
        let messages = messages.into_iter().collect();
        self.0.lock().insert(source, messages);
    }

    pub fn list(&self) -> Vec<String> {
        self.0.lock().values().flatten().cloned().collect()
    }
}
