//! `--wait` and `--strict` of `kactor why`: when to stop asking, and the exit code.

use std::process::ExitCode;
use std::time::Duration;

use super::CLOCK;
use super::answer::{Answer, Detail, Health, Question, Subject};
use crate::failure::ErrorCode;
use crate::progress::Progress;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Goal {
    /// `None` without `--wait`.
    pub timeout: Option<Duration>,
    pub is_strict: bool,
}

impl Goal {
    /// Prints one answer, which is the one that decides the exit code.
    pub async fn pursue(
        &self,
        question: &Question<'_>,
        detail: Detail,
    ) -> anyhow::Result<ExitCode> {
        let output = question.connect.output;
        let Some(timeout) = self.timeout else {
            let answer = question.answer(detail).await?;
            answer.print(output)?;
            let fails = match question.subject {
                Subject::Traffic { .. } => answer.health != Health::Good,
                _ => {
                    self.is_strict && matches!(answer.health, Health::Problem | Health::Unreadable)
                }
            };
            return Ok(if fails { ExitCode::FAILURE } else { ExitCode::SUCCESS });
        };
        let deadline = CLOCK.monotonic().saturating_add(timeout);
        let answer = loop {
            self.wait_for_decision(question, deadline).await?;
            let answer = question.answer(detail).await?;
            if self.is_decided(&answer) || CLOCK.monotonic() >= deadline {
                break answer;
            }
        };
        answer.print(output)?;
        match answer.health {
            Health::Good => Ok(ExitCode::SUCCESS),
            _ if self.is_decided(&answer) => Ok(ExitCode::FAILURE),
            _ => {
                Err(ErrorCode::Timeout.error(format!("not healthy after {} s", timeout.as_secs())))
            }
        }
    }

    fn is_decided(&self, answer: &Answer) -> bool {
        answer.health == Health::Good
            || answer.is_final()
            || (self.is_strict && answer.health == Health::Problem)
    }

    /// Also pauses after the last check, because a container that crashes at once is ready for a moment.
    async fn wait_for_decision(
        &self,
        question: &Question<'_>,
        deadline: Duration,
    ) -> anyhow::Result<()> {
        let mut progress = Progress::new(&CLOCK);
        while CLOCK.monotonic() < deadline {
            let started_at = CLOCK.monotonic();
            let answer = question.answer(Detail::VerdictOnly).await?;
            progress.show(&format!("waiting: {}", answer.headline()));
            // A check of a large cluster keeps the API busy for at most half of the time.
            let now = CLOCK.monotonic();
            CLOCK
                .sleep(POLL_INTERVAL.max(now - started_at).min(deadline.saturating_sub(now)))
                .await;
            if self.is_decided(&answer) {
                break;
            }
        }
        Ok(())
    }
}
