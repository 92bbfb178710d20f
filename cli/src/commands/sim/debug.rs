//! `kactor sim debug`: the REPL on a stopped simulation.
//!
//! A first run records the trace, so every move is to a known instant. A second run is stopped there. Going back starts
//! it again from the seed. Each look at the cluster happens in a forked copy of the process, so it changes nothing.

use std::cell::{Cell, RefCell};
use std::panic::AssertUnwindSafe;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{anyhow, bail};
use futures::FutureExt;
use kactor_simulations::scenario::{RunConfig, RunFailure, run_traced};
use kactor_simulations::trace::ParsedTrace;
use kactor_simulations::{SimCluster, Trace};
use kactor_text::format::error_chain;
use kactor_text::terminal::escape_lines;

use self::commands::{DebugCommand, Move};
use self::names::SimNames;
use self::recording::{Recording, format_time};
use crate::commands::repl::grammar::Grammar;
use crate::commands::repl::input::LineInput;

mod commands;
mod look;
mod names;
mod recording;

struct Session {
    recording: Recording,
    grammar: Grammar,
    input: RefCell<LineInput>,
    names: SimNames,
    /// The instant to stop at.
    target: Cell<Duration>,
    /// The control host that answers. `None` means the leader.
    host: RefCell<Option<String>>,
    /// Set when the session is over.
    result: RefCell<Option<anyhow::Result<ExitCode>>>,
    has_started: Cell<bool>,
}

pub fn run(config: &RunConfig) -> anyhow::Result<ExitCode> {
    let recording = record(config);
    let (grammar, names) = (commands::grammar(), SimNames::default());
    let input = LineInput::open(&grammar, Box::new(names.clone()))?;
    print!("{}", recording.introduction(&config.scenario.name, config.seed));
    if input.is_interactive() {
        println!("`help` lists the commands, Tab completes, Ctrl-D exits.");
    }
    let session = Rc::new(Session {
        target: Cell::new(recording.first_stop()),
        recording,
        grammar,
        input: RefCell::new(input),
        names,
        host: RefCell::default(),
        result: RefCell::default(),
        has_started: Cell::default(),
    });
    let shared = session.clone();
    let debugger = Rc::new(move |cluster| shared.clone().drive(cluster).boxed_local());
    let config = RunConfig { debugger: Some(debugger), ..config.clone() };
    loop {
        // A panic of the simulated code is in the recording, and is reported again when the run is dropped.
        let _ = without_panic_message(|| run_traced(&config, &Trace::default()));
        if let Some(result) = session.result.take() {
            return result;
        }
        if !session.has_started.replace(false) {
            bail!("the run ends before {}", format_time(session.target.get()));
        }
    }
}

fn without_panic_message<T>(run: impl FnOnce() -> T) -> std::thread::Result<T> {
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let result = std::panic::catch_unwind(AssertUnwindSafe(run));
    std::panic::set_hook(hook);
    result
}

fn record(config: &RunConfig) -> Recording {
    let trace = Trace::default();
    let result = without_panic_message(|| run_traced(config, &trace));
    let end = result.as_ref().ok().map(|it| it.simulated_time);
    let began_at = result.as_ref().ok().and_then(|it| match it.failures.first()? {
        RunFailure::Violation(violation) => violation.began_at,
        _ => None,
    });
    let failure = match result {
        Ok(report) => report.failures.first().map(ToString::to_string),
        Err(panic) => Some(panic.downcast_ref::<String>().map_or("a panic", |it| it).to_owned()),
    };
    Recording::new(ParsedTrace::parse(&trace.to_string()), end, failure, began_at)
}

impl Session {
    /// Returns when the session is over, or when the run must start again.
    async fn drive(self: Rc<Self>, cluster: Rc<SimCluster>) {
        let started_at = cluster.world.now();
        self.target.set(self.target.get().max(started_at));
        while self.target.get() >= cluster.world.now() {
            cluster.world.run_through(self.target.get()).await;
            self.has_started.set(true);
            match self.interact(&cluster, started_at).await {
                Ok(Some(target)) => self.target.set(target),
                Ok(None) => return drop(self.result.replace(Some(Ok(ExitCode::SUCCESS)))),
                Err(error) => return drop(self.result.replace(Some(Err(error)))),
            }
        }
    }

    /// Runs commands until one moves, and returns its destination. No time passes meanwhile, because reading a line
    /// blocks the simulation's only thread.
    async fn interact(
        &self,
        cluster: &SimCluster,
        started_at: Duration,
    ) -> anyhow::Result<Option<Duration>> {
        let now = cluster.world.now();
        self.recording.check_replay(cluster.world.trace(), now)?;
        println!("stopped at {}", format_time(now));
        self.names.update(cluster);
        loop {
            let host = self.host.borrow().clone();
            let prompt = format!("{} {}", format_time(now), host.as_deref().unwrap_or("leader"));
            let Some(line) = self.input.borrow_mut().next_line(&prompt)? else { return Ok(None) };
            let is_interactive = self.input.borrow().is_interactive();
            match self.execute(&line, cluster, started_at).await {
                Ok(Some(target)) => return Ok(Some(target)),
                Ok(None) => {}
                Err(error) if is_interactive => eprintln!("{}", escape_lines(&error_chain(&error))),
                Err(error) => return Err(error),
            }
        }
    }

    async fn execute(
        &self,
        line: &str,
        cluster: &SimCluster,
        started_at: Duration,
    ) -> anyhow::Result<Option<Duration>> {
        let now = cluster.world.now();
        match commands::parse(&self.grammar, line)? {
            None => {}
            Some(DebugCommand::Move(step)) => {
                return self.move_by(&step, now, started_at).map(Some);
            }
            Some(DebugCommand::Events { count, words }) => {
                print!("{}", self.recording.last_events(now, count, &words.join(" ")));
            }
            Some(DebugCommand::Host { name }) => {
                if name != "leader" && cluster.control_host(&name).is_none() {
                    bail!(
                        "{name} is not a control host; to look at a worker, name it in a command's `--host`"
                    );
                }
                self.host.replace((name != "leader").then_some(name));
            }
            Some(DebugCommand::Look(command)) => {
                let host = self.host.borrow().clone();
                if !look::run_in_copy(cluster, host.as_deref(), &command).await? {
                    // The command has printed why.
                    let is_interactive = self.input.borrow().is_interactive();
                    return if is_interactive { Ok(None) } else { Err(anyhow!("`{line}` failed")) };
                }
            }
        }
        Ok(None)
    }

    fn move_by(
        &self,
        step: &Move,
        now: Duration,
        started_at: Duration,
    ) -> anyhow::Result<Duration> {
        let target = self.recording.destination(step, now)?.max(started_at);
        print!("{}", self.recording.passed_events(now, target, step));
        Ok(target)
    }
}
