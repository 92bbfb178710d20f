//! Generates a pod and its steps from a seed, with the state that each step must lead to.

use std::collections::BTreeMap;

use crate::runtime_parity::seeds::Choices;

pub const SECOND_IMAGE: &str = "localhost/second:1";
/// The kubelet restarts a container at once the first time, and after 10 s the second time.
const RESTARTS_MAX: u32 = 2;

pub struct Plan {
    pub seed: u64,
    pub shape: PodShape,
    pub steps: Vec<Step>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartPolicy {
    Always,
    OnFailure,
    Never,
}

pub struct PodShape {
    pub restart_policy: RestartPolicy,
    /// Init containers first, in order.
    pub containers: Vec<ContainerShape>,
    pub obstacle: Option<Obstacle>,
    pub is_non_root: bool,
    pub shares_processes: bool,
}

pub struct ContainerShape {
    pub name: String,
    pub role: Role,
    pub resources: Resources,
    pub has_readiness_probe: bool,
    pub has_liveness_probe: bool,
    pub has_hooks: bool,
    pub handles_sigterm: bool,
    pub restarts_on_resize: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Init { fails_once: bool },
    Sidecar,
    Main,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resources {
    None,
    Requests,
    MemoryLimit,
    Limits,
    Guaranteed,
}

/// What keeps the pod from starting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// Until a step creates it.
    MissingSecret,
    MissingImage,
    MissingKey,
}

pub struct Step {
    pub action: Action,
    pub expected: Expected,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Create,
    CreateSecret,
    ChangeSecret,
    ChangeLabel,
    Exit { container: String, code: u8 },
    SetReady { container: String, is_ready: bool },
    FailLiveness { container: String },
    ChangeImage { container: String },
    Resize { container: String, percent: u64 },
    Debug,
    Delete,
}

/// The state of a settled pod.
#[derive(Debug, Clone, Default)]
pub struct Expected {
    /// The reason of the Event that explains why the pod cannot start.
    pub blocked_by: Option<&'static str>,
    pub is_finished: bool,
    /// Sidecars, main containers and the ephemeral container.
    pub containers: BTreeMap<String, ExpectedContainer>,
    pub secret_version: u32,
    pub label_version: u32,
}

#[derive(Debug, Clone, Default)]
pub struct ExpectedContainer {
    pub restarts: u32,
    pub is_running: bool,
    pub is_ready: bool,
    /// A probe has certainly failed. Otherwise, that depends on whether one ran before the server listened.
    pub was_unhealthy: bool,
    pub has_second_image: bool,
    /// Of its first resources.
    pub size_percent: u64,
}

impl Action {
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Create => "start a pod",
            Self::CreateSecret => "create a missing Secret",
            Self::ChangeSecret => "change a Secret",
            Self::ChangeLabel => "change a label",
            Self::Exit { .. } => "exit",
            Self::SetReady { .. } => "change readiness",
            Self::FailLiveness { .. } => "fail a liveness probe",
            Self::ChangeImage { .. } => "change an image",
            Self::Resize { .. } => "resize",
            Self::Debug => "add an ephemeral container",
            Self::Delete => "delete a pod",
        }
    }
}

impl Plan {
    pub fn generate(seed: u64) -> Self {
        let choices = Choices::new(seed);
        let shape = PodShape::generate(&choices);
        let mut plan = Self { seed, shape, steps: Vec::new() };
        plan.push(Action::Create);
        if plan.shape.obstacle == Some(Obstacle::MissingSecret) {
            plan.push(Action::CreateSecret);
        }
        for _ in 0..choices.number(1..=5) {
            let kinds = plan.possible_actions(&choices);
            if !kinds.is_empty() {
                plan.push(choices.pick(&kinds));
            }
        }
        plan.push(Action::Delete);
        plan
    }

    fn state(&self) -> Expected {
        self.steps.last().map(|it| it.expected.clone()).unwrap_or_default()
    }

    fn possible_actions(&self, choices: &Choices) -> Vec<Action> {
        let state = self.state();
        if state.is_finished || state.blocked_by.is_some() {
            return Vec::new();
        }
        let mut actions = vec![Action::ChangeSecret, Action::ChangeLabel];
        actions.extend((!state.containers.contains_key("debug")).then_some(Action::Debug));
        let is_running =
            |it: &&ContainerShape| state.containers.get(&it.name).is_some_and(|it| it.is_running);
        let running: Vec<_> = self.shape.containers.iter().filter(is_running).collect();
        let shape = choices.pick(&running);
        let (container, expected) = (shape.name.clone(), &state.containers[&shape.name]);
        let can_restart = expected.restarts < RESTARTS_MAX;
        if shape.has_readiness_probe {
            actions.push(Action::SetReady {
                container: container.clone(),
                is_ready: !expected.is_ready,
            });
        }
        if can_restart {
            let exit = |code| Action::Exit { container: container.clone(), code };
            actions.extend([exit(0), exit(choices.pick(&[1, 42]))]);
            if shape.has_liveness_probe {
                actions.push(Action::FailLiveness { container: container.clone() });
            }
            if !expected.has_second_image && self.shape.restart_policy == RestartPolicy::Always {
                actions.push(Action::ChangeImage { container: container.clone() });
            }
            if shape.resources != Resources::None && expected.size_percent == 100 {
                actions.push(Action::Resize { container, percent: choices.pick(&[50, 200]) });
            }
        }
        actions
    }

    fn push(&mut self, action: Action) {
        let (shape, mut state) = (&self.shape, self.state());
        match &action {
            Action::Create => match shape.obstacle {
                Some(Obstacle::MissingSecret) => state.blocked_by = Some("FailedMount"),
                Some(Obstacle::MissingImage) => state.blocked_by = Some("ErrImageNeverPull"),
                Some(Obstacle::MissingKey) => state.blocked_by = Some("Failed"),
                None => state.start(shape),
            },
            Action::CreateSecret => state.start(shape),
            Action::ChangeSecret => state.secret_version += 1,
            Action::ChangeLabel => state.label_version += 1,
            Action::Exit { container, code } => state.exit(shape, container, *code != 0),
            Action::SetReady { container, is_ready } => {
                let it = state.container(container);
                (it.is_ready, it.was_unhealthy) = (*is_ready, true);
            }
            Action::FailLiveness { container } => {
                state.container(container).was_unhealthy = true;
                // Under OnFailure, a container that a probe has stopped restarts whatever its exit code.
                state.exit(shape, container, true);
            }
            Action::ChangeImage { container } => {
                state.container(container).has_second_image = true;
                state.container(container).restart();
            }
            Action::Resize { container, percent } => {
                state.container(container).size_percent = *percent;
                if shape.container(container).restarts_on_resize {
                    state.container(container).restart();
                }
            }
            Action::Debug => {
                let debug = ExpectedContainer { is_running: true, ..ExpectedContainer::default() };
                state.containers.insert("debug".to_owned(), debug);
            }
            Action::Delete => state.finish(),
        }
        self.steps.push(Step { action, expected: state });
    }
}

impl PodShape {
    fn generate(choices: &Choices) -> Self {
        use {Obstacle::*, RestartPolicy::*};
        let restart_policy = choices.pick(&[Always, Always, OnFailure, Never]);
        let is_guaranteed = choices.chance(20);
        let init_role = |_| match choices.chance(40) {
            true => Role::Sidecar,
            false => Role::Init { fails_once: choices.chance(30) },
        };
        let mut roles: Vec<Role> = (0..choices.pick(&[0, 0, 1, 2])).map(init_role).collect();
        roles.extend((0..choices.number(1..=2)).map(|_| Role::Main));
        let container = |(index, role): (usize, Role)| {
            let is_server = !matches!(role, Role::Init { .. });
            let kinds = [
                Resources::None,
                Resources::Requests,
                Resources::MemoryLimit,
                Resources::Limits,
                Resources::Limits,
            ];
            ContainerShape {
                name: format!("c{index}"),
                role,
                resources: if is_guaranteed { Resources::Guaranteed } else { choices.pick(&kinds) },
                has_readiness_probe: is_server && choices.chance(50),
                has_liveness_probe: is_server && choices.chance(30),
                has_hooks: is_server && choices.chance(25),
                handles_sigterm: choices.chance(70),
                restarts_on_resize: is_server && restart_policy == Always && choices.chance(30),
            }
        };
        Self {
            restart_policy,
            containers: roles.into_iter().enumerate().map(container).collect(),
            obstacle: choices
                .chance(12)
                .then(|| choices.pick(&[MissingSecret, MissingImage, MissingKey])),
            is_non_root: choices.chance(40),
            shares_processes: choices.chance(20),
        }
    }

    pub fn container(&self, name: &str) -> &ContainerShape {
        self.containers.iter().find(|it| it.name == name).unwrap()
    }
}

impl Expected {
    fn container(&mut self, name: &str) -> &mut ExpectedContainer {
        self.containers.get_mut(name).unwrap()
    }

    fn start(&mut self, shape: &PodShape) {
        self.blocked_by = None;
        for it in &shape.containers {
            match it.role {
                Role::Init { fails_once: true } if shape.restart_policy == RestartPolicy::Never => {
                    return self.finish();
                }
                Role::Init { .. } => {}
                Role::Sidecar | Role::Main => {
                    let started = ExpectedContainer {
                        is_running: true,
                        is_ready: true,
                        size_percent: 100,
                        ..ExpectedContainer::default()
                    };
                    self.containers.insert(it.name.clone(), started);
                }
            }
        }
    }

    fn exit(&mut self, shape: &PodShape, name: &str, is_failure: bool) {
        let restarts = match shape.restart_policy {
            _ if shape.container(name).role == Role::Sidecar => true,
            RestartPolicy::Always => true,
            RestartPolicy::OnFailure => is_failure,
            RestartPolicy::Never => false,
        };
        let it = self.container(name);
        match restarts {
            true => it.restart(),
            false => (it.is_running, it.is_ready) = (false, false),
        }
        let mut main = shape.containers.iter().filter(|it| it.role == Role::Main);
        if main.all(|it| !self.containers[&it.name].is_running) {
            self.finish();
        }
    }

    fn finish(&mut self) {
        (self.is_finished, self.blocked_by) = (true, None);
        for it in self.containers.values_mut() {
            (it.is_running, it.is_ready) = (false, false);
        }
    }
}

impl ExpectedContainer {
    fn restart(&mut self) {
        (self.restarts, self.is_ready) = (self.restarts + 1, true);
    }
}
