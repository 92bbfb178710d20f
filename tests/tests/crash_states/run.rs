//! One run of a scenario: drives a recorded kactor, notes what it acknowledges, and then tries the power cuts.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Write;

use kactor_tests::harness::wait::{WAIT_TIMEOUT, wait_up_to};
use kactor_tests::harness::{RestRequest, wait_until};
use serde_json::json;

use super::api::ApiClient;
use super::cuts::{self, LossPattern, PowerCut};
use super::directory;
use super::machine::{Machine, redirect_output};
use super::model::{FileTree, Losses, Record};
use super::promises::{self, Promise, PromiseLog};
use super::recorder::{ExitCode, Recorder};

/// A scenario ends after this many failed cuts, because each may take a timeout. Without `KACTOR_CUTS`, it ends
/// after the first.
const FAILURES_MAX: usize = 10;
/// How many groups of lost operations a failure prints, counting from the last.
const PRINTED_LOSSES_MAX: usize = 40;

fn number_from_env(name: &str, default: usize) -> usize {
    let parse = |it: String| it.parse().unwrap_or_else(|_| panic!("{name} must be a number"));
    std::env::var(name).map_or(default, parse)
}

pub struct ScenarioRun {
    /// Absent only while the power is off. It must be dropped first, which kills the recorded processes.
    recorder: Option<Recorder>,
    pub machine: Machine,
    promises: RefCell<PromiseLog>,
    /// The steps before this point are set-up.
    first_point: usize,
    /// The client of the running kactor, and that process's exit code.
    kactor: Option<(ApiClient, ExitCode)>,
}

impl ScenarioRun {
    /// Starts to record. What is on the machine's disk counts as durable.
    pub fn new(machine: Machine) -> Self {
        let recorder = Recorder::new(&machine.disk().unobstructed_root());
        let (first_point, promises) = (recorder.point(), RefCell::default());
        Self { recorder: Some(recorder), machine, promises, first_point, kactor: None }
    }

    fn recorder(&self) -> &Recorder {
        self.recorder.as_ref().unwrap()
    }

    pub fn api(&self) -> &ApiClient {
        &self.kactor.as_ref().expect("kactor is running").0
    }

    /// Makes everything so far durable, and excludes it from the power cuts.
    pub fn end_setup(&mut self) {
        self.recorder().sync_all();
        self.first_point = self.recorder().point();
    }

    /// From now on, every power cut must keep this promise instead of the previous one about the subject.
    pub fn promise(&self, subject: &str, promise: Promise) {
        self.promises.borrow_mut().push(self.recorder().point(), subject, Some(promise));
    }

    pub fn withdraw(&self, subject: &str) {
        self.promises.borrow_mut().push(self.recorder().point(), subject, None);
    }

    /// Starts kactor and waits until it is ready.
    pub fn up(&mut self) {
        let exit_code = self.recorder.as_mut().unwrap().spawn(self.machine.prepare_up());
        let kubeconfig = self.machine.host().kubeconfig();
        let credentials = wait_until("kactor writes its kubeconfig", || {
            assert_eq!(exit_code.get(), None, "`kactor up` has exited");
            ApiClient::from_kubeconfig(&kubeconfig)
        });
        self.promise("the credentials", Promise::Credentials(credentials));
        let api = wait_until("kactor is ready", || promises::connect_if_ready(&self.machine));
        self.kactor = Some((api, exit_code));
        let id =
            wait_until("kactor responds", || promises::status(&self.machine))["cluster"].take();
        assert!(id.is_string(), "{id}");
        self.promise("the cluster ID", Promise::ClusterId(id));
        let path = self.machine.host().data_dir().join("host/host.key");
        let contents = vec![std::fs::read(&path).unwrap().into()];
        self.promise("the host key", Promise::File { path, contents });
    }

    /// Stops kactor cleanly.
    pub fn down(&mut self) {
        self.command(&["down"]);
        assert_eq!(wait_exit(&self.kactor.take().unwrap().1), 0);
    }

    /// Runs and records `kactor ARGS`, which must succeed.
    pub fn command(&mut self, args: &[&str]) {
        let (mut command, log) =
            (self.machine.command(args), self.machine.host().dir().join("logs/command"));
        redirect_output(&mut command, &log);
        let code = wait_exit(&self.recorder.as_mut().unwrap().spawn(command));
        assert_eq!(code, 0, "{args:?}: {}", std::fs::read_to_string(log).unwrap());
    }

    /// Promises that an object has one of these values.
    pub fn promise_values(&self, collection: &'static str, name: &str, values: &[Option<&str>]) {
        let values = values.iter().map(|it| it.map(str::to_owned)).collect();
        let promise = Promise::Object { collection, name: name.to_owned(), values };
        self.promise(&format!("{collection}/{name}"), promise);
    }

    /// Creates, updates or deletes an object. Until that is acknowledged, it may have either value.
    pub fn change(
        &self,
        collection: &'static str,
        name: &str,
        old: Option<&str>,
        new: Option<&str>,
    ) {
        let path = format!("{collection}/{name}");
        let object = json!({"metadata": {"name": name}, "data": {"value": new}});
        self.promise_values(collection, name, &[old, new]);
        let request = match (old, new) {
            (None, _) => RestRequest::post(collection, &object),
            (_, None) => RestRequest::delete(&path),
            _ => RestRequest::put(&path, &object),
        };
        self.api().send(request).unwrap();
        self.promise_values(collection, name, &[new]);
    }

    fn finish_record(&mut self) -> Record {
        self.kactor = None;
        let record = self.recorder.take().unwrap().finish();
        record.unwrap_or_else(|it| panic!("the record is incomplete:\n{it}"))
    }

    /// Cuts the power now, and starts a new record on the rebooted machine.
    pub fn reboot(&mut self, pattern: LossPattern) {
        let record = self.finish_record();
        let cut = PowerCut { point: record.steps().len(), pattern };
        self.machine.power_cycle(&record.replay(cut.point, &cut.losses(&record, 0)));
        self.promises.get_mut().carry_over();
        self.recorder = Some(Recorder::new(&self.machine.disk().unobstructed_root()));
        self.first_point = self.recorder().point();
    }

    /// Ends the record, and starts kactor from the state after each selected power cut.
    pub fn try_power_cuts(mut self) {
        let record = self.finish_record();
        let seed = number_from_env("KACTOR_CUTS_SEED", 1) as u64;
        let selected = match std::env::var("KACTOR_CUTS").as_deref() {
            Ok("all") => cuts::all(&record, self.first_point).collect(),
            _ => cuts::sample(&record, self.first_point, number_from_env("KACTOR_CUTS", 2), seed),
        };
        let promises = self.promises.take();
        let (mut tried, mut failures) = (BTreeSet::new(), Vec::new());
        for cut in selected {
            let losses = cut.losses(&record, seed);
            let fingerprint = cuts::fingerprint(&record, cut.point, &losses);
            if !tried.insert((fingerprint, promises.count_at(cut.point))) {
                continue;
            }
            let files = record.replay(cut.point, &losses);
            self.machine.power_cycle(&files);
            if let Err(error) = promises::check_boot(&mut self.machine, &promises.at(cut.point)) {
                let summary = format!("{cut:?}, seed {seed}: {error}");
                let details = describe_cut(&record, cut, &losses, &files);
                println!("FAILED: {summary}\n{details}kactor's output:\n{}\n", self.machine.log());
                failures.push(summary);
                if failures.len() == FAILURES_MAX || std::env::var_os("KACTOR_CUTS").is_none() {
                    break;
                }
            }
        }
        let n_points = record.steps().len() + 1 - self.first_point;
        let scenario = std::thread::current().name().unwrap_or_default().to_owned();
        println!("{scenario}: {n_points} crash points; started from {} states", tried.len());
        assert!(failures.is_empty(), "{}", failures.join("\n"));
    }
}

fn wait_exit(exit_code: &ExitCode) -> i32 {
    // An upgrade sends a binary and restarts kactor twice, while the recorder traces both processes.
    wait_up_to(3 * WAIT_TIMEOUT, "the command exits", || {
        exit_code.get().copied().ok_or("it is running".to_owned())
    })
}

/// Describes a failed cut, and saves its files and the whole record, because another run has other crash points.
fn describe_cut(record: &Record, cut: PowerCut, losses: &Losses, files: &FileTree) -> String {
    let saved = tempfile::Builder::new().prefix("kactor-crash-state-").tempdir().unwrap().keep();
    std::fs::create_dir(saved.join("disk")).unwrap();
    directory::write(&saved.join("disk"), files);
    let describe = |index: usize| match losses.get(&index) {
        Some(fate) => format!("{index:>7} {}: {fate:?}\n", record.steps()[index]),
        None => format!("{index:>7} {}\n", record.steps()[index]),
    };
    std::fs::write(saved.join("record.txt"), (0..cut.point).map(describe).collect::<String>())
        .unwrap();
    let mut text = format!("the power failed after:\n{}", describe(cut.point - 1));
    writeln!(text, "{} unsynced operations were lost or torn; the last ones are:", losses.len())
        .unwrap();
    let lost: Vec<usize> = losses.keys().copied().collect();
    let kind = |index: &usize| (record.steps()[*index].verb, &record.steps()[*index].path);
    let groups: Vec<&[usize]> = lost.chunk_by(|a, b| kind(a) == kind(b)).collect();
    for group in &groups[groups.len().saturating_sub(PRINTED_LOSSES_MAX)..] {
        text.push_str(&describe(group[0]));
        if group.len() > 1 {
            writeln!(text, "        and {} more like it", group.len() - 1).unwrap();
        }
    }
    writeln!(text, "the files and the whole record are in {}", saved.display()).unwrap();
    text
}
