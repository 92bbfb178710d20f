//! Ends after which a host never came back, each made by its cause.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use kactor_tests::harness::patience::{PATIENCE, Patience};
use kactor_tests::harness::steps::{Step, Then};

use super::books::Books;
use super::deeds::{CatchUp, Deed, Join, with_some};
use crate::control_hosts::{block_on, read, three, wait_until, write};

/// As in a rolling upgrade: each host is away while the others forget the entries that it lacks, comes back, and starts again.
#[test]
fn hosts_that_took_the_whole_state_start_again_from_their_own_disks() {
    let mut hosts = three();
    let mut books = Books::new();
    for away in 0..hosts.len() {
        let other = (away + 1) % hosts.len();
        hosts[away].kill();
        wait_until("the others write", || block_on(write(&hosts[other], &format!("off-{away}"))));
        books.write(&hosts[other], 2500, 8000).unwrap();
        hosts[away].restart();
        wait_until("it caught up", || {
            if books.has_all(&hosts[away]) { Ok(()) } else { Err(String::new()) }
        });
        books.write(&hosts[other], 10, 100).unwrap();
        wait_until("it follows", || {
            if books.has_all(&hosts[away]) { Ok(()) } else { Err(String::new()) }
        });
        hosts[away].kill();
        hosts[away].restart();
    }
    hosts.iter_mut().for_each(|it| it.kill());
    hosts.iter_mut().for_each(|it| it.spawn());
    for host in &mut hosts {
        host.wait_ready();
        books.check(host).unwrap();
        block_on(read(host, "off-0")).unwrap();
    }
}

/// The state that it took is durable, and its journal does not know of it yet.
#[test]
fn a_host_that_is_killed_between_a_whole_state_and_its_journal_takes_part_again() {
    let mut deed = CatchUp::new();
    deed.begin().unwrap();
    let was_killed = Arc::new(AtomicBool::new(false));
    let told = was_killed.clone();
    let renamed = Arc::new(Mutex::new(Vec::new()));
    let renames = renamed.clone();
    let mut has_state = false;
    let ask = move |step: &Step| {
        if step.what == "rename" {
            renames.lock().unwrap().push(step.path.clone());
        }
        has_state |= step.what == "rename" && step.path.ends_with("applied/current.new");
        // The rename itself is still to come.
        if has_state && step.path.starts_with("store/journal") {
            told.store(true, Ordering::SeqCst);
            return Then::Kill;
        }
        Then::GoOn
    };
    let _asked = deed.act(Box::new(ask)).unwrap();
    // It answers reads as soon as it has the state; its journal hears of that with the next entry at the latest.
    deed.write_one().unwrap();
    let patience = Patience::of(PATIENCE);
    while !was_killed.load(Ordering::SeqCst) && !patience.is_over() {
        patience.pause();
    }
    let renamed = renamed.lock().unwrap().clone();
    assert!(was_killed.load(Ordering::SeqCst), "it took no whole state; renamed: {renamed:?}");
    deed.check().unwrap();
}

#[test]
fn a_host_that_took_the_whole_state_can_be_all_that_is_left() {
    let mut deed = CatchUp::new();
    deed.begin().unwrap();
    let _asked = deed.act(Box::new(|_| Then::GoOn)).unwrap();
    deed.check().unwrap();
    deed.lose_the_other();
    deed.host().cluster.rest();
    let recovered = deed.host().cluster.kactor(&["recover", "--force-new-cluster", "--yes"]);
    assert!(recovered.is_ok(), "{}", recovered.both());
    deed.check().unwrap();
}

#[test]
fn a_host_that_is_killed_when_it_has_joined_and_not_yet_noted_that_needs_its_line_no_more() {
    let mut deed = Join::new();
    deed.begin().unwrap();
    let is_last = |it: &Step| it.what == "remove" && it.path.ends_with("joining");
    let ask = move |step: &Step| if is_last(step) { Then::Kill } else { Then::GoOn };
    let asked = deed.act(Box::new(ask)).unwrap();
    assert!(asked.last().is_some_and(|it| is_last(&it)), "it was not killed there");
    deed.check().unwrap();
    assert!(!deed.host().cluster.data_dir().join("joining").exists());
}

/// sled writes what it found into a file of its own as it opens; half of one stays behind when it is killed or out of space.
#[test]
fn half_a_file_that_opening_the_state_left_behind_harms_nobody() {
    let mut books = Books::new();
    let mut host = with_some("host-a", &mut books);
    host.cluster.rest();
    let state = host.cluster.data_dir().join("store/applied");
    let current = std::fs::read_to_string(state.join("current")).unwrap();
    let generation = state.join(format!("generation-{}", current.trim()));
    assert!(generation.join("db").is_file(), "sled has another layout");
    std::fs::write(generation.join("snap.00000000000FFFFF.generating"), b"half").unwrap();
    host.comes_back(&mut books).unwrap();
}
