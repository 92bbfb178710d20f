//! What follows a container's end before its restart policy is asked (KEP-5307, KEP-5532).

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
    /// The pod begins anew in its sandbox, with its first init container.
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
    pub fn has(&self, code: i32) -> bool {
        self.values.contains(&code) == (self.operator == ExitCodeOperator::In)
    }
}

impl Container {
    /// What the first rule says that has this exit code.
    pub fn action_after(&self, exit_code: i32) -> Option<RestartAction> {
        let mut rules = self.restart_policy_rules.iter();
        rules.find(|it| it.exit_codes.has(exit_code)).map(|it| it.action)
    }
}
