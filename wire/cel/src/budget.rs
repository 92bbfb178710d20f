//! CEL's run-time cost budget, in Kubernetes' cost units. All expressions for one object share it.

/// The remaining cost, which decreases as expressions run. When it is exhausted, evaluation fails with
/// `EvaluateError::BudgetExhausted`.
#[derive(Debug, Clone)]
pub struct CostBudget {
    remaining: u64,
    spent: u64,
}

impl CostBudget {
    pub fn new(cost_max: u64) -> Self {
        Self { remaining: cost_max, spent: 0 }
    }

    pub fn remaining(&self) -> u64 {
        self.remaining
    }

    pub fn spent(&self) -> u64 {
        self.spent
    }

    /// Charges `cost`. Returns false, and leaves the budget at zero, if it exceeds the remainder.
    pub(crate) fn spend(&mut self, cost: u64) -> bool {
        self.spent = self.spent.saturating_add(cost);
        let enough = cost <= self.remaining;
        self.remaining = self.remaining.saturating_sub(cost);
        enough
    }
}
