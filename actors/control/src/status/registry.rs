//! The sources of the problems that `kactor status` reports, on a control host and on a worker.
//!
//! A component registers once, at the host's start. It is asked only when somebody requests the status.

use std::pin::Pin;

use kactor_client::admin_api::problems::{Cause, ProblemKind, Problems};
use kactor_runtime::ActorSystem;

use super::actors;

/// What must hold for a source's problems to be current. Each level includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Needs {
    /// The source knows only this host's files and processes.
    Nothing,
    /// In a split brain, any other advice would apply to one side only, and contradict the advice for the split.
    OneCluster,
    /// While its store is rebuilt, a control host runs on an empty placeholder.
    Store,
    /// Without a quorum, what a host knows about other hosts and about objects is out of date.
    Quorum,
}

/// The problems that have been found for one request.
#[derive(Debug, Default)]
pub struct Diagnosis {
    pub problems: Problems,
    lost: Option<Needs>,
}

impl Diagnosis {
    /// Reports that `lost` does not hold, which hides the sources that need it.
    pub fn push_loss(&mut self, lost: Needs, kind: ProblemKind, message: String) {
        self.problems.push(kind, Some(message));
        self.lost = Some(self.lost.map_or(lost, |it| it.min(lost)));
    }

    fn has(&self, needs: Needs) -> bool {
        self.lost.is_none_or(|lost| needs < lost)
    }
}

type Check = Box<dyn Fn(&mut Diagnosis) + Send + Sync>;
type Query = Box<dyn Fn() -> Pin<Box<dyn Future<Output = Problems> + Send>> + Send + Sync>;

struct Source<F> {
    needs: Needs,
    run: F,
}

pub struct ProblemRegistry {
    system: ActorSystem,
    /// Sorted by what they need, so that a loss is known before the checks that it hides.
    checks: Vec<Source<Check>>,
    queries: Vec<Source<Query>>,
}

impl ProblemRegistry {
    pub fn new(system: &ActorSystem) -> Self {
        Self { system: system.clone(), checks: Vec::new(), queries: Vec::new() }
    }

    /// Registers a component whose problems have one kind and one [`Cause`].
    pub fn register<M: IntoIterator<Item = String>>(
        &mut self,
        needs: Needs,
        kind: ProblemKind,
        cause: &str,
        messages: impl Fn() -> M + Send + Sync + 'static,
    ) {
        let cause = Cause::new(cause);
        self.register_check(needs, move |it| {
            it.problems.push_caused_by(kind.clone(), &cause, messages());
        });
    }

    /// Reports an actor's errors at once and under their own kind, instead of after a minute as `Actor`.
    pub fn register_actor(&mut self, needs: Needs, kind: ProblemKind, actor: &'static str) {
        let system = self.system.clone();
        self.register(needs, kind, actor, move || system.current_errors(actor));
    }

    /// Registers a component that has problems of several kinds or causes, or that can report a loss.
    pub fn register_check(
        &mut self,
        needs: Needs,
        check: impl Fn(&mut Diagnosis) + Send + Sync + 'static,
    ) {
        let end = self.checks.partition_point(|it| it.needs <= needs);
        self.checks.insert(end, Source { needs, run: Box::new(check) });
    }

    /// Registers a component that has to ask an actor or another host. It must bound its own wait.
    pub fn register_query<F: Future<Output = Problems> + Send + 'static>(
        &mut self,
        needs: Needs,
        query: impl Fn() -> F + Send + Sync + 'static,
    ) {
        self.queries.push(Source { needs, run: Box::new(move || Box::pin(query())) });
    }

    /// Adds the problems of every source that is current, and of the actors that keep failing.
    pub async fn collect(&self, mut diagnosis: Diagnosis) -> Problems {
        // The checks come first, so that they see the same state as the caller has just seen.
        run_checks(&self.checks, &mut diagnosis);
        for query in &self.queries {
            if diagnosis.has(query.needs) {
                diagnosis.problems.merge((query.run)().await);
            }
        }
        actors::report(&self.system, &mut diagnosis.problems).await;
        diagnosis.problems
    }
}

fn run_checks(checks: &[Source<Check>], diagnosis: &mut Diagnosis) {
    for check in checks {
        if diagnosis.has(check.needs) {
            (check.run)(diagnosis);
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_protocol::{HostId, Incarnation};
    use kactor_runtime::LocalDelivery;
    use kactor_runtime::env::HostRuntime;

    use super::*;

    #[test]
    fn loss_hides_the_sources_that_need_it() {
        let runtime = HostRuntime::start();
        let host = HostId::new("a").unwrap();
        let system =
            ActorSystem::new(runtime.env().clone(), host, Incarnation(1), LocalDelivery::ByValue);
        for (loss, expected) in [
            (None, "duplicate query file snapshot"),
            (Some((Needs::Store, Needs::Quorum)), "duplicate lost file"),
            (Some((Needs::Nothing, Needs::OneCluster)), "lost file"),
        ] {
            let mut registry = ProblemRegistry::new(&system);
            registry.register_query(Needs::Quorum, async || {
                let mut problems = Problems::default();
                problems.push(ProblemKind::Quarantined, Some("query".to_owned()));
                problems
            });
            for (needs, kind, name) in [
                (Needs::Quorum, ProblemKind::Snapshot, "snapshot"),
                (Needs::Nothing, ProblemKind::DamagedFile, "file"),
                (Needs::OneCluster, ProblemKind::DuplicateHost, "duplicate"),
            ] {
                registry.register(needs, kind, name, move || Some(name.to_owned()));
            }
            if let Some((needs, lost)) = loss {
                registry.register_check(needs, move |it| {
                    it.push_loss(lost, ProblemKind::NoQuorum, "lost".to_owned());
                });
            }
            let problems = runtime.block_on(registry.collect(Diagnosis::default())).unwrap();
            assert_eq!(problems.summary().unwrap().replace(". Also:", ""), expected);
        }
    }
}
