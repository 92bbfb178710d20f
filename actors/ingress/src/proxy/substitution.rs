//! `sub_filter`: replaces text in a response body while it streams.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame};

use super::response::{ResponseBody, ResponseBodyError};

/// A step ends once it has read or written this much, so that neither time nor memory depends on the replacements.
const STEP_BYTES: usize = 16 * 1024;
/// The bytes that a step may compare in the worst case, in which all texts almost match at every position.
const STEP_COMPARISONS: usize = 256 * 1024;

struct Replacer {
    /// The text to find, ignoring case, and its replacement.
    rules: Vec<(String, String)>,
    is_once: bool,
    input: Vec<u8>,
    position: usize,
}

impl Replacer {
    fn push(&mut self, data: &[u8]) {
        self.input.drain(..std::mem::take(&mut self.position));
        self.input.extend_from_slice(data);
    }

    /// Returns the next output, or `None` if that needs more input.
    fn step(&mut self, is_complete: bool) -> Option<Vec<u8>> {
        let (start, mut output) = (self.position, Vec::new());
        let text_bytes: usize = self.rules.iter().map(|it| it.0.len()).sum();
        let read_max = (STEP_COMPARISONS / text_bytes.max(1)).clamp(1, STEP_BYTES);
        while self.position - start < read_max && output.len() < STEP_BYTES {
            let rest = &self.input[self.position..];
            let Some(byte) = rest.first().copied() else { break };
            let may_match = |(text, _): &(String, String)| {
                let length = text.len().min(rest.len());
                (length == text.len() || !is_complete)
                    && rest[..length].eq_ignore_ascii_case(&text.as_bytes()[..length])
            };
            match self.rules.iter().position(may_match) {
                Some(index) if self.rules[index].0.len() > rest.len() => break,
                Some(index) => {
                    let (text, replacement) = &self.rules[index];
                    output.extend_from_slice(replacement.as_bytes());
                    self.position += text.len();
                    if self.is_once {
                        self.rules.remove(index);
                    }
                }
                None => {
                    output.push(byte);
                    self.position += 1;
                }
            }
        }
        (self.position > start).then_some(output)
    }
}

pub(super) struct SubstitutedBody {
    inner: ResponseBody,
    replacer: Replacer,
    is_complete: bool,
    trailers: Option<Frame<Bytes>>,
    /// Lets the thread's other connections run between two steps.
    must_yield: bool,
}

impl SubstitutedBody {
    pub fn new(inner: ResponseBody, mut rules: Vec<(String, String)>, is_once: bool) -> Self {
        rules.retain(|it| !it.0.is_empty());
        let replacer = Replacer { rules, is_once, input: Vec::new(), position: 0 };
        Self { inner, replacer, is_complete: false, trailers: None, must_yield: false }
    }

    pub fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ResponseBodyError>>> {
        loop {
            if std::mem::take(&mut self.must_yield) {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if let Some(output) = self.replacer.step(self.is_complete) {
                self.must_yield = true;
                if output.is_empty() {
                    continue;
                }
                return Poll::Ready(Some(Ok(Frame::data(output.into()))));
            }
            if self.is_complete {
                return Poll::Ready(self.trailers.take().map(Ok));
            }
            match ready!(Pin::new(&mut self.inner).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.replacer.push(&data),
                    Err(trailers) => (self.trailers, self.is_complete) = (Some(trailers), true),
                },
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => self.is_complete = true,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn replacer(text: &str, replacement: &str, is_once: bool) -> Replacer {
        let rules = vec![(text.to_owned(), replacement.to_owned())];
        Replacer { rules, is_once, input: Vec::new(), position: 0 }
    }

    #[test]
    fn large_replacements_are_written_in_steps() {
        let mut replacer = replacer("a", &"b".repeat(STEP_BYTES), false);
        replacer.push(&[b'A'; 1000]);
        assert_eq!(replacer.step(false).unwrap().len(), STEP_BYTES);
    }

    #[test]
    fn long_texts_are_searched_in_short_steps() {
        let mut replacer = replacer(&format!("{}b", "a".repeat(1023)), "x", false);
        replacer.push(&[b'a'; STEP_BYTES]);
        assert_eq!(replacer.step(false).unwrap().len(), STEP_COMPARISONS / 1024);
    }

    proptest! {
        #[test]
        fn result_does_not_depend_on_chunks(
            chunks in prop::collection::vec("[ab]{0,5}", 0..8),
            text in "[ab]{1,4}",
            is_once in any::<bool>(),
        ) {
            let (mut replacer, mut output) = (replacer(&text, "X", is_once), Vec::new());
            for chunk in &chunks {
                replacer.push(chunk.as_bytes());
                output.extend(replacer.step(false).unwrap_or_default());
            }
            output.extend(replacer.step(true).unwrap_or_default());
            let expected = chunks.concat().replacen(&text, "X", if is_once { 1 } else { usize::MAX });
            prop_assert_eq!(output, expected.into_bytes());
        }
    }
}
