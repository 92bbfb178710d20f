//! The safety invariants, which the models check at the moment of each effect. They read only the ground truth, and
//! never a label, a tag or a generation.

use kactor_protocol::Timestamp;
use kactor_volume_model::standby::MAX_LOSS_DEFAULT;

use crate::file_tree::{Directory, MIB, Row, budget_bytes, split};
use crate::truth::{DataCopy, Invariant, Truth, UserChoice, Writer};

/// For labels and records, which are written without a reservation.
const BUDGET_SLACK_BYTES: u64 = MIB / 2;

impl Truth {
    pub fn choose(&mut self, choice: UserChoice) {
        self.log(format_args!(
            "user chooses rows {:?} for {}",
            choice.source.files.0, choice.volume
        ));
        self.last_writers.remove(&choice.volume);
        self.choices.push(choice);
    }

    /// The user does without the claim's rows that `kept` lacks, and what pods on other directories still write.
    pub fn give_up(&mut self, claim: &str, kept: Directory) {
        let mut next_kept = kept.files.head();
        for (&row, origin) in self.rows.iter_mut().rev() {
            if row == next_kept {
                next_kept = origin.previous;
            } else if origin.writer.claim == claim {
                origin.writer.is_given_up = true;
            }
        }
        for it in self.writers.values_mut().filter(|it| it.claim == claim) {
            it.is_given_up = it.inode != kept.inode;
        }
    }

    /// The volume's copies that end in a row which `head` lacks, and which the user has not given up.
    pub fn newer_copies(&self, volume: &str, head: Row) -> Vec<DataCopy> {
        let mut copies = self.copies();
        copies.retain(|it| {
            let writer = &self.rows[&it.head].writer;
            it.volume == volume
                && writer.volume == volume
                && !writer.is_given_up
                && !self.has_row(head, it.head)
        });
        copies
    }

    fn is_replaced(&self, host: &str) -> bool {
        self.recovery.as_ref().is_some_and(|it| it.replaced_hosts.contains(host))
    }

    fn apply_choices(&mut self, writer: &Writer, dir: Directory) {
        let head = dir.files.head();
        let written_to = self.rows.get(&head).map(|it| it.writer.inode);
        let choice = self.choices.iter().rfind(|it| {
            // A pod may have gone on writing to the chosen directory.
            let has_grown = head > it.source.files.head() && written_to == Some(it.source.inode);
            it.claim == writer.claim && (head == it.source.files.head() || has_grown)
        });
        if let Some(command) = choice.map(|it| it.command) {
            self.cover(command);
            self.give_up(&writer.claim, dir);
        }
    }

    /// Takes a pod that has passed the gate, and fills in its inode and period.
    pub fn start_writer(&mut self, pod: &str, mut writer: Writer) {
        let subject =
            format!("{} starts a pod of {} on {}", writer.host, writer.claim, writer.volume);
        let Ok(dir) = self.directory(writer.host, &writer.path) else {
            return self.violate(Invariant::WholeData, format!("{subject} without a directory"));
        };
        let subject = format!("{subject} with rows {:?}", dir.files.0);
        self.log(&subject);
        let is_known_torn =
            self.backups.iter().any(|it| !it.is_from_one_instant && it.files == dir.files);
        if !dir.files.is_whole() && !is_known_torn {
            self.violate(Invariant::WholeData, subject.clone());
        }
        self.apply_choices(&writer, dir);
        let rival = self.writers.values().find(|it| {
            let is_excused =
                !self.machines[it.host].is_synced && (it.is_given_up || self.is_replaced(it.host));
            it.volume == writer.volume && it.inode != dir.inode && !is_excused
        });
        if let Some(host) = rival.map(|it| it.host) {
            self.violate(Invariant::OneWriter, format!("{subject} while one runs on {host}"));
        }
        if self.failed_over.remove(&writer.volume) {
            self.check_loss(&writer, dir, &subject);
        }
        for copy in self.newer_copies(&writer.volume, dir.files.head()) {
            if !self.is_replaced(copy.place) {
                self.violate(Invariant::NewestData, format!("{subject} in spite of {copy:?}"));
            }
        }
        let period = self
            .last_writers
            .get(&writer.volume)
            .filter(|it| it.inode == dir.inode)
            .map(|it| it.period);
        (writer.inode, writer.period) = (dir.inode, period.unwrap_or_else(|| self.next_id()));
        if self.deleted_volumes.contains(&writer.volume) && self.recovery.is_none() {
            self.cover("undelete");
        }
        if self.recovery.is_some() && dir.files.head() > 0 {
            self.cover("start after a snapshot restore");
        }
        self.last_writers.insert(writer.volume.clone(), writer.clone());
        self.writers.insert(pod.to_owned(), writer);
        self.write_row(pod);
    }

    /// A failover may lose the rows of a limited time, and no more than its Event says.
    fn check_loss(&mut self, writer: &Writer, dir: Directory, subject: &str) {
        let mut kept = dir.files.head();
        let mut lost = Vec::new();
        for (&row, origin) in self.rows.iter().rev() {
            if row == kept {
                kept = origin.previous;
            } else if origin.writer.volume == writer.volume && !origin.writer.is_given_up {
                lost.push(origin.at);
            }
        }
        let loss =
            lost.first().zip(lost.last()).map(|(last, first)| *last - *first).unwrap_or_default();
        let stated = self.stated_losses.remove(&writer.claim).unwrap_or(MAX_LOSS_DEFAULT);
        if loss > stated.min(MAX_LOSS_DEFAULT) {
            self.violate(
                Invariant::BoundedLoss,
                format!("{subject} and without those of {loss:?}; allowed: {stated:?}"),
            );
        }
        self.cover("start after a failover");
        self.give_up(&writer.claim, dir);
    }

    /// A command that promises the newest of the `visible` copies has picked `choice`.
    pub fn check_newest(&mut self, choice: &UserChoice, visible: &[DataCopy]) {
        // An earlier choice gives rows up only once a pod has started on it.
        if self.choices.iter().any(|it| it.claim == choice.claim) {
            return;
        }
        let newer = self.newer_copies(&choice.volume, choice.source.files.head());
        if let Some(copy) = newer.iter().find(|it| visible.contains(it)) {
            self.violate(Invariant::NewestData, format!("{choice:?} passes over {copy:?}"));
        }
    }

    /// Comes before a directory is renamed or removed.
    pub fn check_unused(&mut self, host: &str, path: &str) {
        if self.writers.values().any(|it| it.host == host && it.path == path) {
            self.violate(Invariant::OneWriter, format!("{host} takes {path} from a running pod"));
        }
    }

    /// Comes before a path is removed.
    pub fn check_removal(&mut self, host: &str, path: &str) {
        self.check_unused(host, path);
        let dir = self.directory(host, path).unwrap_or_default();
        let head = dir.files.head();
        let is_spare = path.contains("/.standby/")
            && self.copies().iter().any(|it| it.volume == split(path).1);
        if head == 0 || path.contains("/.staging/") || is_spare {
            return;
        }
        let subject = format!("{host} removes {path} with row {head}");
        self.log(&subject);
        let has_expired = dir.trashed_at.is_some_and(|it| self.now >= it + self.trash_retention);
        if self.purged_inodes.contains(&dir.inode)
            || (has_expired && self.deleted_volumes.contains(split(path).1))
        {
            return;
        }
        self.machine(host).n_removals += 1;
        let is_other = |it: &DataCopy| it.place != host || it.name != path;
        if self.copies().iter().any(|it| is_other(it) && self.has_row(it.head, head)) {
            return;
        }
        if !has_expired && !self.machines[host].was_ever_short {
            self.violate(
                Invariant::NoSilentRemoval,
                format!("{subject}, an only copy, without need"),
            );
        }
        self.machine(host).removed_only_copy = Some(subject);
    }

    /// Follows an operation's write to `dir`, which it has created when it began.
    pub fn check_budget(&mut self, host: &str, path: &str, dir: Directory) {
        let machine = &self.machines[host];
        let free = machine.tree.free_bytes(path);
        if free + BUDGET_SLACK_BYTES < budget_bytes(path)
            && machine.last_foreign_write < dir.created_at
        {
            self.violate(
                Invariant::DiskBudget,
                format!("{host} fills {path}, which leaves {} MiB", free / MIB),
            );
        }
    }

    /// A host says that the backup which it began at this time has a guarantee.
    pub fn check_counted_backup(&mut self, volume: &str, started: Timestamp) {
        let backup =
            self.backups.iter().find(|it| it.volume == volume && it.listed.time >= started);
        let is_exact = backup.is_some_and(|it| it.is_from_one_instant);
        match backup.map(|it| it.files) {
            Some(files) if files.is_whole() => self.cover("backup"),
            // The user has restored a torn backup, and `delete_backups` checks that a whole one stays.
            Some(files) if is_exact && self.choices.iter().any(|it| it.source.files == files) => {}
            files => self.violate(
                Invariant::WholeData,
                format!("a backup of {volume} counts as good: {files:?}"),
            ),
        }
    }

    pub fn delete_backups(&mut self, claim: &str, ids: &[String]) {
        self.log(format_args!("bucket deletes the backups {ids:?}"));
        let (mut had_good, mut has_good) = (false, false);
        for it in self.backups.iter_mut().filter(|it| it.claim == claim && !it.is_deleted) {
            it.is_deleted = ids.contains(&it.listed.id);
            let is_good = it.is_from_one_instant && it.files.is_whole();
            had_good |= is_good;
            has_good |= is_good && !it.is_deleted;
        }
        if had_good && !has_good {
            self.violate(
                Invariant::NoSilentRemoval,
                format!("the last good backup of {claim} is deleted"),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::truth::{HOSTS, HostName, Recovery};

    fn start_on_empty_directory(truth: &mut Truth, host: HostName) {
        let writer = Writer {
            host,
            volume: "pvc-1".to_owned(),
            path: "/pvc-1".to_owned(),
            ..Writer::default()
        };
        truth.create_dirs(host, &writer.path).unwrap();
        truth.start_writer(host, writer);
    }

    #[test]
    fn start_on_another_directory_needs_an_excuse() {
        for (facts, expected) in [
            ("", Some(Invariant::OneWriter)),
            ("stopped", Some(Invariant::NewestData)),
            ("chosen", None),
            ("chosen synced", Some(Invariant::OneWriter)),
            ("stopped restored", Some(Invariant::NewestData)),
            ("restored", Some(Invariant::OneWriter)),
            ("restored replaced", None),
        ] {
            let mut truth = Truth::default();
            HOSTS.into_iter().for_each(|it| truth.install_blank_machine(it));
            start_on_empty_directory(&mut truth, "a");
            for fact in facts.split_whitespace() {
                match fact {
                    "stopped" => truth.writers.clear(),
                    "chosen" => truth.give_up("", Directory::default()),
                    "synced" => truth.machine("a").is_synced = true,
                    "restored" => truth.recovery = Some(Recovery::default()),
                    _ => truth.recovery.as_mut().unwrap().replaced_hosts.extend(["a".to_owned()]),
                }
            }
            start_on_empty_directory(&mut truth, "b");
            assert_eq!(truth.violation.map(|it| it.0), expected, "{facts}");
        }
    }
}
