//! Crash points: stop a host after a given number of mutating disk operations.
//!
//! No virtual time passes between two syncs of a simulated host, so a crash scheduled by time never lands between them.
//! A crash scheduled by operation count does.

/// How the host is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashKind {
    /// SIGKILL: written data is kept, synced or not.
    Kill,
    /// Power loss: unsynced data may be lost.
    PowerLoss,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum CrashPoint {
    #[default]
    None,
    /// Crash before the `nth` operation from now.
    Before { nth: u64, kind: CrashKind },
    /// The crash point was reached, and all further mutating operations fail.
    Reached(CrashKind),
}

impl CrashPoint {
    /// Called before each mutating operation. Returns whether it may proceed.
    pub fn advance(&mut self) -> CrashCheck {
        match self {
            Self::None => CrashCheck::Proceed,
            Self::Reached(_) => CrashCheck::AlreadyCrashed,
            Self::Before { nth, kind } if *nth <= 1 => {
                *self = Self::Reached(*kind);
                CrashCheck::CrashNow
            }
            Self::Before { nth, .. } => {
                *nth -= 1;
                CrashCheck::Proceed
            }
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CrashCheck {
    Proceed,
    CrashNow,
    AlreadyCrashed,
}
