//! A container's start, and the cleanup after its exit. Both wait for other processes, so each is a task. Requests
//! about that container wait until it has ended, and those about other containers do not.

use std::rc::Rc;

use super::container::{self, ShimContainer, StartFailure};
use super::poll::PollSet;
use super::runtime::{ContainerFiles, OciRuntime};
use super::task::Task;
use super::{Shim, requests};
use crate::protocol::{ShimErrorKind, ShimReply, ShimRequest};

pub struct Transition {
    task: Task<TransitionEnd>,
    /// With the ID of their client, oldest first.
    deferred: Vec<(u64, ShimRequest)>,
}

enum TransitionEnd {
    Started { client_id: u64, result: Result<Box<ShimContainer>, StartFailure> },
    CleanedUp,
}

impl Transition {
    pub fn start(
        client_id: u64,
        name: &str,
        files: ContainerFiles,
        runtime: Rc<dyn OciRuntime>,
    ) -> Self {
        let name = name.to_owned();
        let task = Task::new(async move {
            let result = ShimContainer::start(&name, files, &*runtime).await.map(Box::new);
            TransitionEnd::Started { client_id, result }
        });
        Self { task, deferred: Vec::new() }
    }

    fn clean_up(files: ContainerFiles, runtime: Rc<dyn OciRuntime>) -> Self {
        let task = Task::new(async move {
            container::delete(&files, &*runtime).await;
            TransitionEnd::CleanedUp
        });
        Self { task, deferred: Vec::new() }
    }

    pub fn defer(&mut self, client_id: u64, request: ShimRequest) {
        self.deferred.push((client_id, request));
    }

    pub fn disconnect(&mut self, client_id: u64) {
        self.deferred.retain(|(id, _)| *id != client_id);
    }

    pub fn add_to_poll_set<'a>(&'a self, set: &mut PollSet<'a>) {
        self.task.add_to_poll_set(set);
    }
}

impl Shim {
    pub(super) fn advance_transitions(&mut self) {
        for name in Vec::from_iter(self.transitions.keys().cloned()) {
            let end = self.transitions.get_mut(&name).and_then(|it| it.task.advance());
            let Some(end) = end else { continue };
            let deferred = self.transitions.remove(&name).into_iter().flat_map(|it| it.deferred);
            self.end_transition(&name, end);
            for (client_id, request) in deferred {
                // A failed reply may have disconnected the client meanwhile.
                if self.clients.contains_key(&client_id) {
                    requests::handle(self, client_id, request);
                }
            }
        }
    }

    fn end_transition(&mut self, name: &str, end: TransitionEnd) {
        match end {
            TransitionEnd::Started { client_id, result: Ok(container) } => {
                if self.is_terminating {
                    container.stop(&*self.runtime);
                }
                self.containers.insert(name.to_owned(), *container);
                self.reply(client_id, &ShimReply::Done, &[]);
                (self.trim_heap)(); // The shim may now be idle for the rest of the pod's life.
            }
            TransitionEnd::Started { client_id, result: Err(failure) } => {
                if let Some(exit) = &failure.exit {
                    self.notify_exit(name, exit);
                }
                self.reply_error(client_id, ShimErrorKind::StartFailed, failure.reason);
            }
            TransitionEnd::CleanedUp => {
                if let Some(exit) = self.containers.get(name).and_then(|it| it.exit().cloned()) {
                    self.notify_exit(name, &exit);
                }
            }
        }
    }

    /// Records the exits of the containers that have been reaped, and begins their cleanup.
    pub(super) fn handle_container_exits(&mut self) {
        let mut incomplete = Vec::new();
        for (name, container) in &mut self.containers {
            if let Some(exit) = container.init().and_then(|it| self.runtime.take_exit(it)) {
                incomplete.extend(container.handle_exit(exit));
                let cleanup = Transition::clean_up(container.files().clone(), self.runtime.clone());
                self.transitions.insert(name.clone(), cleanup);
            }
        }
        for client_id in incomplete {
            let reason = "the end of the output did not reach this client; read it from the log";
            self.reply_error(client_id, ShimErrorKind::Failed, reason);
            self.disconnect(client_id);
        }
    }
}
