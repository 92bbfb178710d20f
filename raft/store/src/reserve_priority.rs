//! Marks a proposal that may use the store's reserve when the disk is full.
//!
//! A proposal has no field for this. So the mark is its first guard, which requires the absence of a key that is never
//! written. Every released version forwards and applies it, and treats the proposal like any other.

use kactor_protocol::store::{Guard, Key, Propose};

/// A higher priority may use more of the reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReservePriority {
    /// Reports the cluster's state. Such writes never end, and no deletion waits for them.
    Upkeep,
    /// A step of a deletion, which a tenant may have caused.
    Deletion,
    /// What an administrator needs to delete or move a volume.
    Recovery,
}

impl ReservePriority {
    /// These keys are stored in the Raft log, and sent between hosts.
    fn key(self) -> &'static str {
        match self {
            Self::Upkeep => "/kactor.internal/reserve//upkeep",
            Self::Deletion => "/kactor.internal/reserve//deletion",
            Self::Recovery => "/kactor.internal/reserve//recovery",
        }
    }

    pub fn of(proposal: &Propose) -> Option<Self> {
        let key = proposal.guards.first()?.key().as_str();
        [Self::Upkeep, Self::Deletion, Self::Recovery].into_iter().find(|it| it.key() == key)
    }

    pub fn mark(self, guards: &mut Vec<Guard>) {
        guards.insert(0, Guard::Absent { key: Key::parse(self.key()).expect("the key is valid") });
    }
}

#[cfg(test)]
mod tests {
    use kactor_protocol::store::Write;

    use super::ReservePriority::{Deletion, Recovery, Upkeep};
    use super::*;

    #[test]
    fn marks_match_the_golden_file() {
        let key = Key::parse("//pods/default/web").unwrap();
        let mut keys = String::new();
        for priority in [Upkeep, Deletion, Recovery] {
            let mut proposal = Propose::single_write(Write::Touch { key: key.clone() });
            proposal.guards.push(Guard::Present { key: key.clone() });
            assert_eq!(ReservePriority::of(&proposal), None);
            priority.mark(&mut proposal.guards);
            assert_eq!(ReservePriority::of(&proposal), Some(priority));
            keys.extend([proposal.guards[0].key().as_str(), "\n"]);
        }
        assert_eq!(keys, include_str!("../tests/golden/reserve-priorities.txt"));
    }
}
