//! Decides whether an import may go on although the new cluster lacks a protection of the source.

use anyhow::bail;
use kactor_migration::plan::Plan;
use kactor_text::terminal::escape;

use crate::shell::shell_quote;

pub struct LossPolicy<'a> {
    /// The values of `--accept-loss`.
    pub accepted: &'a [String],
    /// Without it, a loss is only a warning, as it was for the sources that 0.2 could read.
    pub is_strict: bool,
    /// Whether a protection that `kactor up` rejects stays in the settings unless its loss is accepted, so that the
    /// cluster cannot start without it. A running source's files may be on another machine, so this is off for it.
    pub keeps_rejected_settings: bool,
}

impl LossPolicy<'_> {
    pub fn accepts(&self, name: &str) -> bool {
        self.accepted.iter().any(|it| it == name)
    }

    fn unaccepted<'p>(&self, plan: &'p Plan) -> Vec<&'p str> {
        plan.lost_protections.iter().map(String::as_str).filter(|it| !self.accepts(it)).collect()
    }

    pub fn allows(&self, plan: &Plan) -> bool {
        !self.is_strict || self.unaccepted(plan).is_empty()
    }

    /// Fails or warns if a loss has not been accepted.
    pub fn enforce(&self, plan: &Plan) -> anyhow::Result<()> {
        let names = self.unaccepted(plan);
        if names.is_empty() {
            return Ok(());
        }
        let problem = format!(
            "kactor cannot keep these protections of the source: {}; \"Will not work\" has the remedy for each",
            escape(&names.join(", "))
        );
        if self.is_strict {
            let names = shell_quote(&names.join(","));
            bail!(
                "nothing was imported: {problem}; to go on without them, add --accept-loss {}",
                escape(&names)
            );
        }
        eprintln!("\nwarning: {problem}; --strict would stop the import");
        Ok(())
    }
}
