//! Decides whether a forwarded write may be sent again when the leader did not answer.
//!
//! A revision or a UID never returns, so the duplicate of a write that is conditional on one is rejected. The absence of
//! a key does return: the duplicate of a create would bring back an object that was deleted in between. So a create is
//! forwarded with the current leader epoch. Once a later epoch has started it can no longer take effect, and the log
//! shows whether it did.

use kactor_protocol::ids::{LeaderEpoch, Revision};
use kactor_protocol::store::{Key, Precondition, Propose, Write};
use kactor_state::ClusterState;

/// A proposal with this epoch changes nothing. The state machine still recognizes it as the duplicate of a create, and
/// then returns the outcome of the original.
pub(crate) const UNREACHABLE_EPOCH: LeaderEpoch = LeaderEpoch(u64::MAX);

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ResendRule {
    Never,
    /// A duplicate is rejected.
    Always,
    /// The proposal creates this key.
    Create(Key),
}

impl ResendRule {
    pub fn of(proposal: &Propose) -> Self {
        let mut rule = Self::Never;
        for write in &proposal.writes {
            let (Write::Put { precondition, .. } | Write::Delete { precondition, .. }) = write
            else {
                continue;
            };
            let is_delete = matches!(write, Write::Delete { .. });
            match precondition {
                Precondition::None => return Self::Never,
                Precondition::Uid(_) if !is_delete => return Self::Never,
                Precondition::Absent if proposal.leader_epoch.is_some() => return Self::Never,
                _ if matches!(rule, Self::Create(_)) => {}
                Precondition::Absent => rule = Self::Create(write.key().clone()),
                Precondition::Uid(_)
                | Precondition::Revision(_)
                | Precondition::UidAndRevision(..) => {
                    rule = Self::Always;
                }
            }
        }
        rule
    }
}

/// A create that was forwarded and not answered.
pub(crate) struct UnansweredCreate {
    pub key: Key,
    /// The only leader epoch in which it can take effect.
    pub epoch: LeaderEpoch,
    /// The local revision before it was sent.
    pub sent_at: Revision,
}

/// What the local state shows about an unanswered create.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CreateOutcome {
    /// It may still take effect.
    Pending,
    /// It has not taken effect and never will.
    NotApplied,
    /// Someone has written the key since it was sent.
    PossiblyApplied,
}

impl UnansweredCreate {
    pub fn outcome(&self, state: &ClusterState) -> CreateOutcome {
        if state.get(&self.key).is_some_and(|it| it.modified > self.sent_at) {
            return CreateOutcome::PossiblyApplied;
        }
        if state.leader_epoch() <= self.epoch {
            return CreateOutcome::Pending;
        }
        match state.changes_after(self.sent_at, usize::MAX) {
            Ok(changes) if changes.iter().all(|it| it.key != self.key) => CreateOutcome::NotApplied,
            _ => CreateOutcome::PossiblyApplied,
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_protocol::Timestamp;
    use kactor_protocol::ids::{ReplicaId, Uid};
    use kactor_protocol::store::StoreValue;
    use kactor_state::Command;

    use super::*;

    fn key(name: &str) -> Key {
        Key::new("", "configmaps", "default", name).unwrap()
    }

    fn put(name: &str, precondition: Precondition) -> Write {
        let value =
            StoreValue { storage_version: 1, flags: 0, uid: Uid::from("u"), body: "1".into() };
        Write::Put { key: key(name), precondition, value, expires_at: None }
    }

    fn delete(name: &str, precondition: Precondition) -> Write {
        Write::Delete { key: key(name), precondition }
    }

    fn proposal(writes: Vec<Write>) -> Propose {
        Propose { writes: writes.clone(), ..Propose::single_write(writes[0].clone()) }
    }

    #[test]
    fn only_conditional_writes_are_resent() {
        use Precondition::{Absent, None};
        let (revision, uid) =
            (|| Precondition::Revision(Revision(3)), || Precondition::Uid(Uid::from("u")));
        for (writes, expected) in [
            (vec![put("a", None)], ResendRule::Never),
            (vec![put("a", uid())], ResendRule::Never),
            (vec![put("a", revision())], ResendRule::Always),
            (vec![delete("a", uid())], ResendRule::Always),
            (vec![put("a", revision()), delete("b", None)], ResendRule::Never),
            (vec![put("a", Absent), put("b", revision())], ResendRule::Create(key("a"))),
            (vec![put("a", revision()), put("b", Absent)], ResendRule::Create(key("b"))),
        ] {
            assert_eq!(ResendRule::of(&proposal(writes.clone())), expected, "{writes:?}");
        }
        let fenced =
            Propose { leader_epoch: Some(LeaderEpoch(1)), ..proposal(vec![put("a", Absent)]) };
        assert_eq!(ResendRule::of(&fenced), ResendRule::Never);
    }

    #[test]
    fn create_is_not_applied_only_if_its_epoch_ended_without_a_write_to_its_key() {
        let now = Timestamp(0);
        let write = |it| Command::Transact { now, proposal: proposal(vec![it]) };
        let create = |name| write(put(name, Precondition::Absent));
        let remove = |name| write(delete(name, Precondition::None));
        let elect = || Command::BeginLeaderEpoch { now, leader: ReplicaId(1) };
        let compact =
            || Command::Compact { now, revision: Revision(ClusterState::new().revision().0 + 2) };
        for (commands, expected) in [
            (vec![], CreateOutcome::Pending),
            (vec![create("b"), elect()], CreateOutcome::NotApplied),
            (vec![create("a")], CreateOutcome::PossiblyApplied),
            (vec![create("a"), remove("a")], CreateOutcome::Pending),
            (vec![create("a"), remove("a"), elect()], CreateOutcome::PossiblyApplied),
            (vec![create("a"), remove("a"), compact(), elect()], CreateOutcome::PossiblyApplied),
        ] {
            let mut state = ClusterState::new();
            state.apply(1, elect());
            let (epoch, sent_at) = (state.leader_epoch(), state.revision());
            for (index, command) in (2..).zip(&commands) {
                state.apply(index, command);
            }
            let unanswered = UnansweredCreate { key: key("a"), epoch, sent_at };
            assert_eq!(unanswered.outcome(&state), expected, "{commands:?}");
        }
    }
}
