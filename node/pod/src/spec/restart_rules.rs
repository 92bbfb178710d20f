//! Container restart rules, which are evaluated before the restart policy (KEP-5307, KEP-5532).

use serde::Deserialize;

use super::Container;

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RestartRule {
    pub action: RestartAction,
    pub exit_codes: ExitCodes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum RestartAction {
    Restart,
    /// Restarts the pod within its sandbox, from its first init container.
    RestartAllContainers,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExitCodes {
    pub operator: ExitCodeOperator,
    #[serde(default)]
    pub values: Vec<i32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum ExitCodeOperator {
    In,
    NotIn,
}

impl ExitCodes {
    pub fn matches(&self, code: i32) -> bool {
        self.values.contains(&code) == (self.operator == ExitCodeOperator::In)
    }
}

impl Container {
    /// Returns the action of the first rule that matches this exit code.
    pub fn restart_action_for_exit_code(&self, exit_code: i32) -> Option<RestartAction> {
        let mut rules = self.restart_policy_rules.iter();
        rules.find(|it| it.exit_codes.matches(exit_code)).map(|it| it.action)
    }
}
