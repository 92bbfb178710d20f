//! What kactor does that writes: each deed with how it begins, and how it is seen that nothing was lost by its end.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kactor_tests::harness::Runtime;
use kactor_tests::harness::cluster::Cluster;
use kactor_tests::harness::steps::{Ask, Step, Steps, Then};
use serde_json::Value;

use super::books::Books;
use super::host::Host;
use crate::control_hosts::{status, token};

/// Something that kactor does.
pub trait Deed {
    /// Everything is as it was before it.
    fn begin(&mut self) -> Result<(), String>;
    /// Does it until it is done or ended; on a full disk also until kactor says so.
    fn act(&mut self, ask: Ask) -> Result<Steps, String>;
    /// Starts what was ended: all that was acknowledged is there.
    fn check(&mut self) -> Result<(), String>;
    /// Who is asked.
    fn host(&mut self) -> &mut Host;
    /// What clients were told, if the host is alone: others would remember what a copy of its folder does not know.
    fn books_alone(&mut self) -> Option<&mut Books> {
        None
    }
}

/// Makes what a deed needs, which may take a while.
pub type Make = fn() -> Box<dyn Deed>;

pub const DEEDS: &[(&str, Make)] = &[
    ("first-start", || Box::new(FirstStart::new())),
    ("join", || Box::new(Join::new())),
    ("catch-up", || Box::new(CatchUp::new())),
    ("checkpoint", || Box::new(Checkpoint::new())),
    ("compaction", || Box::new(Compaction::new())),
    ("restore", || Box::new(Restore::new())),
    ("recovery", || Box::new(Recovery::new())),
    ("upgrade", || Box::new(Upgrade::new())),
];

/// An object as large as the API takes with ease.
const LARGE: usize = 900_000;

fn control(name: &str) -> Host {
    Host::new(name, Runtime::None, &[])
}

/// A host that serves and holds a few objects.
pub fn with_some(name: &str, books: &mut Books) -> Host {
    let mut host = control(name);
    host.up(&[]).unwrap();
    books.write(&host.cluster, 5, 100).unwrap();
    host
}

/// Two hosts of one cluster, of which one votes; the other has all.
fn two(books: &mut Books) -> (Host, Host) {
    let one = with_some("host-a", books);
    let mut other = control("host-b");
    other.up(&token(&one.cluster, &[])).unwrap();
    other.until("it has all", |it| books.has_all(it)).unwrap();
    (one, other)
}

/// One look: nobody shall wait for a host that has met its end.
fn serves(host: &Cluster) -> bool {
    host.kactor(&["status", "--wait", "--timeout", "0"]).is_ok()
}

/// A number that the store says of itself.
fn of_store(host: &Cluster, at: &str) -> Option<u64> {
    status(host).ok()?.pointer(&format!("/store/{at}")).and_then(Value::as_u64)
}

/// Asks only from the time when the flag is set, and counts from there.
fn from_then_on(is_time: Arc<AtomicBool>, mut ask: Ask) -> Ask {
    let mut before = 0;
    Box::new(move |step| {
        if !is_time.load(Ordering::SeqCst) {
            before = step.nth;
            return Then::GoOn;
        }
        ask(&Step { nth: step.nth - before, ..step.clone() })
    })
}

struct FirstStart {
    host: Host,
    books: Books,
}

impl FirstStart {
    fn new() -> Self {
        Self { host: control("host-a"), books: Books::new() }
    }
}

impl Deed for FirstStart {
    fn begin(&mut self) -> Result<(), String> {
        self.books = Books::new();
        self.host.put_back();
        Ok(())
    }

    fn act(&mut self, ask: Ask) -> Result<Steps, String> {
        let steps = self.host.spawn_asking(&[], ask);
        self.host.until("it serves", serves).map(|()| steps)
    }

    fn check(&mut self) -> Result<(), String> {
        self.host.comes_back(&mut self.books)
    }

    fn host(&mut self) -> &mut Host {
        &mut self.host
    }

    fn books_alone(&mut self) -> Option<&mut Books> {
        Some(&mut self.books)
    }
}

/// A host lets another one in; the printed line is given again when that was ended.
pub struct Join {
    old: Host,
    new: Host,
    line: Vec<String>,
    before: Books,
    books: Books,
}

impl Join {
    pub fn new() -> Self {
        let mut books = Books::new();
        let mut old = with_some("host-a", &mut books);
        let line = token(&old.cluster, &["--ttl", "24h"]);
        old.save();
        Self { old, new: control("host-b"), line, before: books.clone(), books }
    }
}

impl Deed for Join {
    fn begin(&mut self) -> Result<(), String> {
        self.books = self.before.clone();
        self.new.put_back();
        self.old.put_back();
        self.old.up(&[])
    }

    fn act(&mut self, ask: Ask) -> Result<Steps, String> {
        let steps = self.new.spawn_asking(&self.line, ask);
        let books = &self.books;
        self.new.until("it joined", |it| serves(it) && books.has_all(it)).map(|()| steps)
    }

    fn check(&mut self) -> Result<(), String> {
        self.new.up(&self.line).map_err(|why| format!("given its line again: {why}"))?;
        self.new.comes_back(&mut self.books)
    }

    fn host(&mut self) -> &mut Host {
        &mut self.new
    }
}

/// A host was off until the others forgot the entries that it lacks.
pub struct CatchUp {
    ahead: Host,
    behind: Host,
    before: Books,
    books: Books,
}

impl CatchUp {
    pub fn new() -> Self {
        let mut books = Books::new();
        let (mut ahead, mut behind) = two(&mut books);
        behind.save();
        // So many that the log is cut above what the other one has, and just enough bytes for a checkpoint: each large
        // object is more ends to try, and they are all alike.
        books.write(&ahead.cluster, 1600, 100).unwrap();
        books.write(&ahead.cluster, 10, LARGE).unwrap();
        let is_held = |it: &Cluster| of_store(it, "checkpoint/index") >= Some(1500);
        ahead.until("the state holds most of it", is_held).unwrap();
        ahead.save();
        Self { ahead, behind, before: books.clone(), books }
    }

    /// The host that had everything is gone for good.
    pub fn lose_the_other(&mut self) {
        self.ahead.cluster.rest();
    }

    /// One more object, by the host that has everything.
    pub fn write_one(&mut self) -> Result<(), String> {
        self.books.write_one(&self.ahead.cluster)
    }
}

impl Deed for CatchUp {
    fn begin(&mut self) -> Result<(), String> {
        self.books = self.before.clone();
        self.behind.put_back();
        self.ahead.put_back();
        self.ahead.up(&[])
    }

    fn act(&mut self, ask: Ask) -> Result<Steps, String> {
        let steps = self.behind.spawn_asking(&[], ask);
        let books = &self.books;
        self.behind.until("it caught up", |it| books.has_all(it)).map(|()| steps)
    }

    fn check(&mut self) -> Result<(), String> {
        self.behind.comes_back(&mut self.books)
    }

    fn host(&mut self) -> &mut Host {
        &mut self.behind
    }
}

/// So much changed that the state is written beside the log, which then forgets.
struct Checkpoint {
    host: Host,
    before: Books,
    books: Books,
}

impl Checkpoint {
    fn new() -> Self {
        let mut books = Books::new();
        let mut host = with_some("host-a", &mut books);
        books.write(&host.cluster, 8, LARGE).unwrap();
        host.save();
        Self { host, before: books.clone(), books }
    }
}

impl Deed for Checkpoint {
    fn begin(&mut self) -> Result<(), String> {
        self.books = self.before.clone();
        self.host.put_back();
        Ok(())
    }

    fn act(&mut self, ask: Ask) -> Result<Steps, String> {
        let is_time = Arc::new(AtomicBool::new(false));
        let steps = self.host.spawn_asking(&[], from_then_on(is_time.clone(), ask));
        self.host.until("it serves", serves)?;
        let before = of_store(&self.host.cluster, "checkpoint/index");
        is_time.store(true, Ordering::SeqCst);
        // One that is not acknowledged was ended, or met a full disk.
        let _ = self.books.write(&self.host.cluster, 6, LARGE);
        let made = |it: &Cluster| of_store(it, "checkpoint/index") > before;
        self.host.until("a checkpoint", made).map(|()| steps)
    }

    fn check(&mut self) -> Result<(), String> {
        self.host.comes_back(&mut self.books)
    }

    fn host(&mut self) -> &mut Host {
        &mut self.host
    }

    fn books_alone(&mut self) -> Option<&mut Books> {
        Some(&mut self.books)
    }
}

/// There is so much past that half of it is forgotten, in memory first and with the next checkpoint on the disk.
struct Compaction {
    host: Host,
    before: Books,
    books: Books,
}

impl Compaction {
    fn new() -> Self {
        let mut books = Books::new();
        let mut host = with_some("host-a", &mut books);
        // Just below the 16 MiB that the past may have.
        books.update(&host.cluster, 17, LARGE).unwrap();
        host.save();
        Self { host, before: books.clone(), books }
    }
}

impl Deed for Compaction {
    fn begin(&mut self) -> Result<(), String> {
        self.books = self.before.clone();
        self.host.put_back();
        Ok(())
    }

    fn act(&mut self, ask: Ask) -> Result<Steps, String> {
        let is_time = Arc::new(AtomicBool::new(false));
        let steps = self.host.spawn_asking(&[], from_then_on(is_time.clone(), ask));
        self.host.until("it serves", serves)?;
        let before = of_store(&self.host.cluster, "compacted");
        let _ = self.books.update(&self.host.cluster, 6, LARGE);
        self.host.until("the past is forgotten", |it| of_store(it, "compacted") > before)?;
        let before = of_store(&self.host.cluster, "checkpoint/index");
        is_time.store(true, Ordering::SeqCst);
        let _ = self.books.update(&self.host.cluster, 12, LARGE);
        let made = |it: &Cluster| of_store(it, "checkpoint/index") > before;
        self.host.until("a checkpoint after it", made).map(|()| steps)
    }

    fn check(&mut self) -> Result<(), String> {
        self.host.comes_back(&mut self.books)
    }

    fn host(&mut self) -> &mut Host {
        &mut self.host
    }

    fn books_alone(&mut self) -> Option<&mut Books> {
        Some(&mut self.books)
    }
}

/// What was saved takes the place of what is there.
struct Restore {
    host: Host,
    file: PathBuf,
    saved: Books,
    books: Books,
}

impl Restore {
    fn new() -> Self {
        let mut books = Books::new();
        let mut host = with_some("host-a", &mut books);
        let file = host.cluster.folder().join("all.snapshot");
        let answer = host.cluster.kactor(&["snapshot", "save", file.to_str().unwrap()]);
        assert!(answer.is_ok(), "{}", answer.both());
        books.clone().write(&host.cluster, 5, 100).unwrap();
        host.save();
        Self { host, file, saved: books.clone(), books }
    }

    fn restore(&mut self, ask: Ask) -> (Steps, String) {
        let file = self.file.to_str().unwrap().to_owned();
        self.host.order(&["snapshot", "restore", &file, "--force", "--yes"], ask)
    }
}

impl Deed for Restore {
    fn begin(&mut self) -> Result<(), String> {
        self.books = self.saved.clone();
        self.host.put_back();
        Ok(())
    }

    fn act(&mut self, ask: Ask) -> Result<Steps, String> {
        Ok(self.restore(ask).0)
    }

    /// It starts as it was or as it was saved, or asks for the restore again.
    fn check(&mut self) -> Result<(), String> {
        if let Err(why) = self.host.up(&[]) {
            if !why.contains("snapshot restore") {
                return Err(why);
            }
            self.host.cluster.rest();
            let (_, said) = self.restore(Box::new(|_| Then::GoOn));
            self.host.up(&[]).map_err(|it| format!("restored again ({said}): {it}"))?;
        }
        self.host.comes_back(&mut self.books)
    }

    fn host(&mut self) -> &mut Host {
        &mut self.host
    }

    fn books_alone(&mut self) -> Option<&mut Books> {
        Some(&mut self.books)
    }
}

/// The other host is gone for good.
struct Recovery {
    host: Host,
    before: Books,
    books: Books,
}

impl Recovery {
    const ORDER: [&str; 3] = ["recover", "--force-new-cluster", "--yes"];

    fn new() -> Self {
        let mut books = Books::new();
        let (_lost, mut host) = two(&mut books);
        host.save();
        Self { host, before: books.clone(), books }
    }
}

impl Deed for Recovery {
    fn begin(&mut self) -> Result<(), String> {
        self.books = self.before.clone();
        self.host.put_back();
        Ok(())
    }

    fn act(&mut self, ask: Ask) -> Result<Steps, String> {
        Ok(self.host.order(&Self::ORDER, ask).0)
    }

    /// The same order again finishes it, or says that it is done.
    fn check(&mut self) -> Result<(), String> {
        let (_, said) = self.host.order(&Self::ORDER, Box::new(|_| Then::GoOn));
        self.host.up(&[]).map_err(|why| format!("recovered again ({}): {why}", said.trim()))?;
        self.host.comes_back(&mut self.books)
    }

    fn host(&mut self) -> &mut Host {
        &mut self.host
    }

    fn books_alone(&mut self) -> Option<&mut Books> {
        Some(&mut self.books)
    }
}

/// This kactor starts from the folder of a released one.
struct Upgrade {
    host: Host,
    before: Books,
    books: Books,
}

impl Upgrade {
    fn new() -> Self {
        let networks = ["--pod-cidr", "10.61.0.0/16", "--service-cidr", "10.62.0.0/16"];
        let host = Host::new("one", Runtime::Hollow, &networks);
        let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("data/released/1328346");
        host.save_released(&released.join("killed.tar.gz"), "one");
        let names = std::fs::read_to_string(released.join("acknowledged.txt")).unwrap();
        let books = Books::of("shop", names.lines().map(str::to_owned));
        Self { host, before: books.clone(), books }
    }
}

impl Deed for Upgrade {
    fn begin(&mut self) -> Result<(), String> {
        self.books = self.before.clone();
        self.host.put_back();
        Ok(())
    }

    fn act(&mut self, ask: Ask) -> Result<Steps, String> {
        let steps = self.host.spawn_asking(&[], ask);
        self.host.until("it serves", serves).map(|()| steps)
    }

    fn check(&mut self) -> Result<(), String> {
        self.host.comes_back(&mut self.books)
    }

    fn host(&mut self) -> &mut Host {
        &mut self.host
    }

    fn books_alone(&mut self) -> Option<&mut Books> {
        Some(&mut self.books)
    }
}
