//! Runs the shim's slow steps, such as a start or an exec, as futures beside its main loop.
//!
//! A step waits for another process, which can hang on a volume for as long as its server is down. Meanwhile the main
//! loop must keep copying output and answering requests. The shim forks, so it cannot have threads or a tokio runtime.
//! Instead, a pending task names the one descriptor and the deadline that it waits for, and the main loop polls those.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use super::poll::{PollEvent, PollSet, is_readable};

/// What a pending future waits for.
pub struct Interest {
    readable: Option<OwnedFd>,
    deadline: Instant,
}

thread_local! {
    /// Set by the future that is being polled, just before it returns `Pending`.
    static INTEREST: Cell<Option<Interest>> = const { Cell::new(None) };
}

impl Interest {
    pub fn add_to_poll_set<'a>(&'a self, set: &mut PollSet<'a>) {
        set.wake_at(self.deadline);
        if let Some(fd) = &self.readable {
            set.add_readable(fd.as_fd(), PollEvent::Task);
        }
    }
}

/// A future that awaits only the functions of this module, one at a time. Dropping it cancels it.
pub struct Task<T> {
    future: Pin<Box<dyn Future<Output = T>>>,
    /// `None` before the first poll.
    interest: Option<Interest>,
}

impl<T> Task<T> {
    pub fn new(future: impl Future<Output = T> + 'static) -> Self {
        Self { future: Box::pin(future), interest: None }
    }

    pub fn add_to_poll_set<'a>(&'a self, set: &mut PollSet<'a>) {
        match &self.interest {
            Some(interest) => interest.add_to_poll_set(set),
            None => set.wake_at(Instant::now()),
        }
    }

    /// Runs the task until it has to wait. It must not be called again once it has returned the output.
    pub fn advance(&mut self) -> Option<T> {
        poll_once(self.future.as_mut()).map_err(|it| self.interest = Some(it)).ok()
    }
}

/// Runs a future in a forked process, which has no main loop.
pub fn block_on<T>(future: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let mut future = pin!(future);
    loop {
        let interest = match poll_once(future.as_mut()) {
            Ok(output) => return output,
            Err(interest) => interest,
        };
        let mut set = PollSet::default();
        interest.add_to_poll_set(&mut set);
        set.wait()?;
    }
}

fn poll_once<T>(future: Pin<&mut (impl Future<Output = T> + ?Sized)>) -> Result<T, Interest> {
    match future.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Ok(output),
        Poll::Pending => Err(INTEREST.take().expect("a pending future has named its interest")),
    }
}

/// Waits until `fd` is readable or closed. Returns `false` if the deadline passes first.
pub async fn readable(fd: BorrowedFd<'_>, deadline: Instant) -> io::Result<bool> {
    poll_fn(|_| {
        if is_readable(fd) {
            return Poll::Ready(Ok(true));
        }
        if Instant::now() >= deadline {
            return Poll::Ready(Ok(false));
        }
        INTEREST.set(Some(Interest { readable: Some(fd.try_clone_to_owned()?), deadline }));
        Poll::Pending
    })
    .await
}

pub async fn sleep(duration: Duration) {
    let deadline = Instant::now() + duration;
    poll_fn(|_| {
        if Instant::now() >= deadline {
            return Poll::Ready(());
        }
        INTEREST.set(Some(Interest { readable: None, deadline }));
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_waiting_task_does_not_hold_up_another() {
        let wait_for = |reader: io::PipeReader| {
            let deadline = Instant::now() + Duration::from_secs(3600);
            Task::new(async move { readable(reader.as_fd(), deadline).await.unwrap() })
        };
        let ((silent, _silent_writer), (reader, mut writer)) =
            (io::pipe().unwrap(), io::pipe().unwrap());
        let (mut hung, mut other) = (wait_for(silent), wait_for(reader));
        assert_eq!((hung.advance(), other.advance()), (None, None));
        writer.write_all(b"x").unwrap();
        let mut set = PollSet::default();
        hung.add_to_poll_set(&mut set);
        other.add_to_poll_set(&mut set);
        assert_eq!(set.wait().unwrap(), [PollEvent::Task]);
        assert_eq!((hung.advance(), other.advance()), (None, Some(true)));
    }

    #[test]
    fn a_wait_ends_at_its_deadline() {
        let (reader, _writer) = io::pipe().unwrap();
        let deadline = Instant::now() + Duration::from_millis(5);
        assert!(!block_on(readable(reader.as_fd(), deadline)).unwrap());
    }
}
