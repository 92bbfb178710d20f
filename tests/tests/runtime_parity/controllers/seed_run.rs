//! Runs one seed on both clusters in lockstep, in a namespace of its own.

use std::cell::RefCell;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use futures::future::join;
use http::Method;
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{RestConnection, RestRequest};
use serde_json::{Value, json};
use tokio::time::{sleep, sleep_until};

use super::busy::find_busy;
use super::kinds::Kind;
use super::mirror::{is_deleting, now, resource_version, text};
use super::operation::Operation;
use super::requests::{Write, writes};
use super::stub_node::NAMESPACE_LABEL;
use super::{Side, facts, generator};
use crate::runtime_parity::differences::{Facts, unexplained};
use crate::runtime_parity::seeds::SlowSteps;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The clusters are compared once both have been silent for at least this long.
const QUIET: Duration = Duration::from_millis(150);
/// After this much silence, nothing more will happen. It is well above the binder's period of 15 s.
const PATIENCE: Duration = Duration::from_secs(60);
/// Two objects that were created in the same second are ordered by their generated names.
const TIMESTAMP_STEP: Duration = Duration::from_secs(1);

struct SeedRun<'a> {
    sides: &'a [Side; 2],
    namespace: String,
    connections: [RestConnection; 2],
    /// The steps so far.
    log: String,
}

/// An error has the operations up to the first difference, and that difference.
pub async fn run(
    sides: &[Side; 2],
    seed: u64,
    slow_steps: &RefCell<SlowSteps>,
) -> Result<(), String> {
    let mut run = SeedRun::start(sides, format!("seed-{seed}")).await;
    let result = run.run_operations(seed, slow_steps).await;
    run.finish().await;
    result.map_err(|differences| format!("{}{differences}", run.log))
}

impl<'a> SeedRun<'a> {
    async fn start(sides: &'a [Side; 2], namespace: String) -> Self {
        let create =
            RestRequest::post("/api/v1/namespaces", &json!({"metadata": {"name": namespace}}));
        let open = async |side: &Side| {
            side.mirror.add(&namespace);
            let mut connection = RestConnection::open(&side.access).await.unwrap();
            connection.send(&create).await.unwrap().object();
            connection
        };
        let connections = join(open(&sides[0]), open(&sides[1])).await.into();
        Self { sides, namespace, connections, log: String::new() }
    }

    /// Deletes only the claims and volumes, which would keep the binder busy. Deleting the namespace costs more than the seed.
    async fn finish(&mut self) {
        let claims = Kind::PersistentVolumeClaim.collection_path(&self.namespace);
        let selector = format!("labelSelector={NAMESPACE_LABEL}%3D{}", self.namespace);
        let volumes = format!("{}?{selector}", Kind::PersistentVolume.cluster_path());
        for side in self.sides {
            let mut connection = RestConnection::open(&side.access).await.unwrap();
            for path in [&claims, &volumes] {
                connection.send(&RestRequest::delete(path)).await.unwrap().object();
            }
            side.mirror.remove(&self.namespace);
        }
    }

    async fn run_operations(
        &mut self,
        seed: u64,
        slow_steps: &RefCell<SlowSteps>,
    ) -> Result<(), String> {
        self.settle(now()).await?;
        for operation in generator::generate(seed, &self.namespace) {
            writeln!(self.log, "  {operation}").unwrap();
            let n_steps = match operation {
                Operation::PlayNode { rounds } => rounds,
                _ => {
                    self.wait_for_next_timestamp().await;
                    1
                }
            };
            for _ in 0..n_steps {
                let start = now();
                let Some(step) = self.send(&operation).await? else { break };
                self.settle(start).await?;
                let [kactor, kubernetes] = self.changed_at().map(|it| it.max(start) - start);
                slow_steps.borrow_mut().record(seed, &step, kactor, kubernetes);
            }
        }
        Ok(())
    }

    async fn wait_for_next_timestamp(&self) {
        for side in self.sides {
            let created_at = side.mirror.objects(&self.namespace).aged_object_created_at;
            if let Some(it) = created_at {
                sleep_until((it + TIMESTAMP_STEP).into()).await;
            }
        }
    }

    /// Returns what was sent, or `None` if there was nothing to send.
    async fn send(&mut self, operation: &Operation) -> Result<Option<String>, String> {
        let namespace = self.namespace.as_str();
        let play = async |side: &Side, connection: &mut RestConnection| {
            let writes = writes(namespace, &side.mirror.objects(namespace), operation);
            let (mut responses, mut step, mut lines) = (Facts::default(), None, String::new());
            for (nth, write) in writes.iter().enumerate() {
                let (code, body) = send_and_observe(side, namespace, connection, write).await;
                let name = side.mirror.objects(namespace).alias(&write.target.name);
                let request = format!("{} {:?} {name}", write.request.method, write.target.kind);
                responses.insert(format!("{request} response {nth}"), code);
                writeln!(lines, "    {request}: {code} {}", text(&body["message"])).unwrap();
                step = Some(request);
            }
            (responses, step, lines)
        };
        let [first, second] = &mut self.connections;
        let (ours, theirs) = join(play(&self.sides[0], first), play(&self.sides[1], second)).await;
        self.log.push_str(&theirs.2);
        to_result(&unexplained(&ours.0, &theirs.0)).map(|()| ours.1)
    }

    fn changed_at(&self) -> [Instant; 2] {
        self.sides.each_ref().map(|it| it.mirror.objects(&self.namespace).changed_at)
    }

    /// Waits until the clusters agree and have nothing left to do, or until both stay silent.
    async fn settle(&mut self, start: Instant) -> Result<(), String> {
        let (mut compared_at, timeout) = (None, PollTimeout::new(WAIT_TIMEOUT));
        // A machine that was slow with the operation is also slow with the controllers' reactions.
        let quiet = QUIET.max(2 * (now() - start));
        loop {
            sleep(POLL_INTERVAL).await;
            let changed_at = self.changed_at().into_iter().fold(start, Instant::max);
            let silence = now() - changed_at;
            let is_final = silence > PATIENCE || timeout.is_expired();
            if !is_final && (silence < quiet || compared_at == Some(changed_at)) {
                continue;
            }
            compared_at = Some(changed_at);
            let objects = self.sides.each_ref().map(|it| it.mirror.objects(&self.namespace));
            let busy = objects.iter().find_map(|it| find_busy(it));
            if !is_final && busy.is_some() {
                continue;
            }
            let [ours, theirs] = objects.each_ref().map(|it| facts::describe(it));
            let result = to_result(&unexplained(&ours, &theirs));
            if let (Some(object), Ok(())) = (busy, &result) {
                println!("{}: waited in vain for a change of {object}", self.namespace);
            }
            if is_final || result.is_ok() {
                return result;
            }
        }
    }
}

fn to_result(differences: &[String]) -> Result<(), String> {
    let lines: String = differences.iter().map(|it| format!("! {it}\n")).collect();
    if lines.is_empty() { Ok(()) } else { Err(lines) }
}

/// Sends a write, and waits until the mirror has it.
async fn send_and_observe(
    side: &Side,
    namespace: &str,
    connection: &mut RestConnection,
    write: &Write,
) -> (u16, Value) {
    let uid =
        || Some(side.mirror.objects(namespace).get(&write.target)?["metadata"]["uid"].clone());
    let old_uid = uid();
    let response = connection.send(&write.request).await.unwrap();
    let body = response.json();
    let is_observed = || match resource_version(&body) {
        Some(version) if write.request.method != Method::DELETE || is_deleting(&body) => {
            side.mirror.has_seen(write.target.kind, version)
        }
        _ => old_uid.is_none() || uid() != old_uid,
    };
    let timeout = PollTimeout::new(WAIT_TIMEOUT);
    while response.is_ok() && !is_observed() {
        assert!(!timeout.is_expired(), "{namespace}: no watch event follows {body}");
        sleep(POLL_INTERVAL).await;
    }
    (response.code, body)
}
