//! Makes an ordinary user root of a user namespace, in which the user's subordinate IDs are the other users.

use std::io::Read;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, ensure};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{User, getegid, geteuid, getppid};

use crate::process;
use crate::step::Step;

/// Images use the IDs up to 65534, and a pod's pause process has 65535.
const IDS_MIN: u32 = 65_535;
const ID_FILES: [&str; 2] = ["/etc/subuid", "/etc/subgid"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IdRange {
    first: u32,
    count: u32,
}

/// Does nothing for root. The process must have no other thread.
pub fn become_root() -> anyhow::Result<()> {
    if geteuid().is_root() {
        return Ok(());
    }
    // Only a process outside the namespace may map its IDs. This one waits for the end of its input.
    let mut command = Step::MapIds.command(Path::new("/"));
    let mapper =
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let created = unshare(CloneFlags::CLONE_NEWUSER);
    let output = mapper.wait_with_output()?;
    created.context("failed to create a user namespace")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

/// Gives a step access to all of the nodes' files, with the owners that the nodes see. It ends with its command, so
/// that it changes no file when that has lost the cluster's lock.
pub(crate) fn become_root_for_files() -> anyhow::Result<()> {
    let parent = getppid();
    become_root()?;
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    ensure!(getppid() == parent, "the command has ended");
    Ok(())
}

pub(crate) fn map_ids_of_parent() -> anyhow::Result<()> {
    let parent = getppid().to_string();
    std::io::stdin().read_to_end(&mut Vec::new())?;
    let [uids, gids] = subordinate_ids()?;
    for (program, own, range) in
        [("newuidmap", geteuid().as_raw(), uids), ("newgidmap", getegid().as_raw(), gids)]
    {
        let map = [0, own, 1, 1, range.first, range.count].map(|it| it.to_string());
        process::run(process::program(program).arg(&parent).args(map), "")?;
    }
    Ok(())
}

/// Returns this user's UIDs and GIDs, or the command that adds them.
pub(crate) fn subordinate_ids() -> anyhow::Result<[IdRange; 2]> {
    let uid = geteuid().to_string();
    let name = User::from_uid(geteuid()).ok().flatten().map_or(uid.clone(), |it| it.name);
    let files = ID_FILES.map(|it| std::fs::read_to_string(it).unwrap_or_default());
    let [uids, gids] = files.each_ref().map(|it| find_range(it, [&name, &uid]));
    uids.zip(gids).map(<[IdRange; 2]>::from).with_context(|| {
        let first = first_unused(&files.join("\n"));
        let range = format!("{first}-{}", first + u64::from(IDS_MIN));
        format!(
            "{name} lacks subordinate IDs in /etc/subuid or /etc/subgid; run `sudo usermod --add-subuids {range} \
             --add-subgids {range} {name}`"
        )
    })
}

fn entries(text: &str) -> impl Iterator<Item = (&str, IdRange)> {
    text.lines().filter_map(|line| {
        let [owner, first, count] = line.trim().split(':').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some((owner, IdRange { first: first.parse().ok()?, count: count.parse().ok()? }))
    })
}

/// The first match, so that a range that is added later does not change the owners of existing files.
fn find_range(text: &str, owners: [&str; 2]) -> Option<IdRange> {
    entries(text)
        .find(|(owner, range)| owners.contains(owner) && range.count >= IDS_MIN)
        .map(|it| it.1)
}

fn first_unused(text: &str) -> u64 {
    entries(text).map(|(_, it)| u64::from(it.first) + u64::from(it.count)).fold(100_000, u64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_large_enough_range_by_name_or_id() {
        let text = "# a comment\nann:100000:10\nann:200000:65536\r\n1001:300000:65536\nbad:x:1\n";
        assert_eq!(find_range(text, ["ann", "1000"]).unwrap().first, 200_000);
        assert_eq!(find_range(text, ["bob", "1001"]).unwrap().first, 300_000);
        assert_eq!(find_range(text, ["bad", "1002"]), None);
        assert_eq!([first_unused(text), first_unused("")], [365_536, 100_000]);
    }
}
