//! The pure core: what each volume is doing, and so what may begin, what waits, and what is canceled.

use std::collections::{BTreeMap, BTreeSet};

use kactor_disk_budget::{Ladder, Ledger, Space, SpaceRefusal};

/// A volume without an activity is idle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    /// The mount gate compares the directory with its PV.
    Checking,
    /// Includes the hooks, the verification and retention.
    BackingUp,
    /// An order fills a copy beside the directory, or waits for the pods to stop.
    Restoring,
    /// The source of a clone, or of a move that its target has not accepted yet.
    Cloning,
    /// A pass for the standby copy.
    Mirroring,
    /// The source of a move.
    Sending,
    Receiving,
    /// An order puts its copy in the directory's place.
    Swapping,
    /// A move or clone does so.
    Publishing,
    /// The volume was deleted or has moved away.
    Trashing,
}

impl Activity {
    /// Completes "the volume is".
    pub fn describe(self) -> &'static str {
        match self {
            Self::Checking => "being checked",
            Self::BackingUp => "being backed up",
            Self::Restoring | Self::Swapping => "being restored",
            Self::Cloning => "being cloned",
            Self::Mirroring => "being copied to its standby",
            Self::Sending => "being moved",
            Self::Receiving | Self::Publishing => "being copied to this host",
            Self::Trashing => "being moved to the trash",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Precedence {
    Share,
    Wait,
    /// The later one still waits until the earlier one has stopped.
    Cancel,
}

fn precedence(later: Activity, earlier: Activity) -> Precedence {
    use Activity::*;
    match (later, earlier) {
        // A swap is a part of its restore.
        (Swapping, Restoring) => Precedence::Share,
        (_, Swapping | Publishing | Trashing)
        | (Checking | Swapping | Publishing | Trashing, Checking) => Precedence::Wait,
        (Swapping | Publishing | Trashing, _) | (Sending, BackingUp) => Precedence::Cancel,
        (Checking | Cloning | Mirroring, _) | (_, Checking | Cloning | Mirroring) => {
            Precedence::Share
        }
        // The PV has either an order or a transfer, so the leader has forgotten the earlier one.
        (Restoring, Sending | Receiving) => Precedence::Cancel,
        _ => Precedence::Wait,
    }
}

/// Identifies an operation. Later ones have higher numbers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

struct Operation {
    volumes: Vec<String>,
    activity: Activity,
    is_running: bool,
    canceled_because: Option<String>,
    /// The file systems on which it has reserved space.
    devices: BTreeSet<u64>,
}

impl Operation {
    fn precedence_over(&self, other: &Self) -> Precedence {
        match self.volumes.iter().any(|it| other.volumes.contains(it)) {
            true => precedence(self.activity, other.activity),
            false => Precedence::Share,
        }
    }
}

#[derive(Default)]
pub(crate) struct VolumeStates {
    last_ticket: Ticket,
    operations: BTreeMap<Ticket, Operation>,
    /// The volume and the UID of each pod that has passed the gate.
    users: BTreeSet<(String, String)>,
    ledger: Ledger<Ticket>,
}

impl VolumeStates {
    /// Queues an operation. It gets all its volumes at once, so two groups cannot wait for each other.
    pub fn request(&mut self, volumes: Vec<String>, activity: Activity) -> Ticket {
        self.last_ticket.0 += 1;
        let devices = BTreeSet::new();
        let new =
            Operation { volumes, activity, is_running: false, canceled_because: None, devices };
        self.operations.insert(self.last_ticket, new);
        self.advance();
        self.last_ticket
    }

    pub fn finish(&mut self, ticket: Ticket) {
        self.release_space(ticket);
        assert!(self.operations.remove(&ticket).is_some(), "an operation ends once");
        self.advance();
    }

    /// Starts what can run, oldest first.
    fn advance(&mut self) {
        let waiting = self.operations.iter().filter(|it| !it.1.is_running).map(|it| *it.0);
        for ticket in Vec::from_iter(waiting) {
            let mut next = self.operations.remove(&ticket).expect("it was just listed");
            next.is_running = true;
            for running in self.operations.values_mut().filter(|it| it.is_running) {
                let precedence = next.precedence_over(running);
                next.is_running &= precedence == Precedence::Share;
                if precedence == Precedence::Cancel {
                    let reason = format!("the volume is {}", next.activity.describe());
                    running.canceled_because.get_or_insert(reason);
                }
            }
            self.operations.insert(ticket, next);
        }
    }

    pub fn is_running(&self, ticket: Ticket) -> bool {
        self.operations[&ticket].is_running
    }

    pub fn cancellation(&self, ticket: Ticket) -> Option<&str> {
        self.operations[&ticket].canceled_because.as_deref()
    }

    /// The mount gate does not count, because it delays no copy.
    pub fn is_idle(&self, volume: &str) -> bool {
        let mut all = self.operations.values().filter(|it| it.activity != Activity::Checking);
        !all.any(|it| it.volumes.iter().any(|it| it == volume))
    }

    pub fn is_doing(&self, volume: &str, activity: Activity) -> bool {
        let mut all = self.operations.values();
        all.any(|it| it.activity == activity && it.volumes.iter().any(|it| it == volume))
    }

    pub fn add_user(&mut self, volume: &str, pod: &str) {
        assert!(self.is_doing(volume, Activity::Checking), "only the gate admits pods");
        self.users.insert((volume.to_owned(), pod.to_owned()));
    }

    pub fn remove_user(&mut self, pod: &str) {
        self.users.retain(|it| it.1 != pod);
    }

    pub fn users(&self, volume: &str) -> BTreeSet<String> {
        self.users.iter().filter(|it| it.0 == volume).map(|it| it.1.clone()).collect()
    }

    pub fn reserve(
        &mut self,
        ticket: Ticket,
        ladder: &Ladder,
        total: Space,
        written: Space,
    ) -> Result<(), SpaceRefusal> {
        self.ledger.reserve(ticket, ladder, total, written)?;
        let operation = self.operations.get_mut(&ticket).expect("only an operation reserves");
        operation.devices.insert(ladder.disk.device);
        Ok(())
    }

    pub fn check_progress(
        &mut self,
        ticket: Ticket,
        ladder: &Ladder,
        written: Space,
    ) -> Result<(), SpaceRefusal> {
        self.ledger.check_progress(&ticket, ladder, written)
    }

    pub fn reserved_by_others(&self, ticket: Ticket, ladder: &Ladder) -> Space {
        self.ledger.reserved_by_others(&ticket, ladder)
    }

    pub fn release_space(&mut self, ticket: Ticket) {
        self.ledger.release(&ticket);
        self.operations.entry(ticket).and_modify(|it| it.devices.clear());
    }

    pub fn has_reservation(&self, device: u64) -> bool {
        self.operations.values().any(|it| it.devices.contains(&device))
    }

    /// Cancels the operations that write to a file system that is short of space.
    pub fn cancel_writers(&mut self, device: u64, refusal: &SpaceRefusal) {
        for it in self.operations.values_mut().filter(|it| it.devices.contains(&device)) {
            it.canceled_because.get_or_insert_with(|| refusal.to_string());
        }
    }

    /// Returns the activities of each volume that is not idle.
    pub fn describe(&self) -> BTreeMap<String, Vec<String>> {
        let mut states: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for it in self.operations.values() {
            let suffix = match (it.is_running, &it.canceled_because) {
                (false, _) => " (waiting)",
                (true, Some(_)) => " (canceled)",
                (true, None) => "",
            };
            for volume in &it.volumes {
                states
                    .entry(volume.clone())
                    .or_default()
                    .push(format!("{:?}{suffix}", it.activity));
            }
        }
        states
    }
}

#[cfg(test)]
mod tests {
    use kactor_disk_budget::FileSystem;

    use super::Activity::*;
    use super::*;

    fn request(states: &mut VolumeStates, volumes: &str, activity: Activity) -> Ticket {
        states.request(volumes.split(' ').map(str::to_owned).collect(), activity)
    }

    #[test]
    fn later_operation_shares_waits_or_cancels() {
        // The columns are the earlier operation, in the order of the rows.
        let table = [
            (Checking, "w.....www."),
            (BackingUp, ".ww.wwwww."),
            (Restoring, ".ww.ccwww."),
            (Cloning, "......www."),
            (Sending, ".cw.wwwww."),
            (Receiving, ".ww.wwwww."),
            (Swapping, "wc.cccwwwc"),
            (Publishing, "wcccccwwwc"),
            (Trashing, "wcccccwwwc"),
            (Mirroring, "......www."),
        ];
        for (later, row) in table {
            for ((earlier, _), cell) in table.into_iter().zip(row.chars()) {
                let mut states = VolumeStates::default();
                let [first, second, other] = [("a", earlier), ("a", later), ("b", later)]
                    .map(|(volume, activity)| request(&mut states, volume, activity));
                let found = (states.is_running(second), states.cancellation(first).is_some());
                assert_eq!(found, (cell == '.', cell == 'c'), "{later:?} after {earlier:?}");
                assert!(states.is_running(other));
                states.finish(first);
                assert!(states.is_running(second));
            }
        }
    }

    #[test]
    fn waiting_group_holds_no_volume_and_does_not_delay_a_deletion() {
        let mut states = VolumeStates::default();
        let restore = request(&mut states, "a", Restoring);
        request(&mut states, "a b", BackingUp);
        let sending = request(&mut states, "b", Sending);
        assert_eq!(states.describe()["b"], ["BackingUp (waiting)", "Sending"]);
        request(&mut states, "a", Trashing);
        states.finish(sending);
        states.finish(restore);
        assert_eq!(states.describe()["a"], ["BackingUp (canceled)", "Trashing (waiting)"]);
    }

    #[test]
    fn shortage_cancels_only_the_operations_with_a_reservation_there() {
        let (mut states, mib) = (VolumeStates::default(), |n: u64| Space::from_bytes(n << 20));
        let disk = FileSystem { capacity: mib(100), free: mib(50), ..FileSystem::default() };
        let ladder = Ladder { disk, eviction: Space::ZERO };
        let [first, second] = ["a", "b"].map(|it| request(&mut states, it, Restoring));
        states.reserve(first, &ladder, mib(30), Space::ZERO).unwrap();
        let refusal = states.reserve(second, &ladder, mib(30), Space::ZERO).unwrap_err();
        states.cancel_writers(0, &refusal);
        assert!(states.cancellation(first).is_some() && states.cancellation(second).is_none());
        states.finish(first);
        assert!(!states.has_reservation(0));
        states.reserve(second, &ladder, mib(30), Space::ZERO).unwrap();
    }
}
