//! A ring buffer of one actor's most recent messages, which `kactor tap`, `trace` and `inspect` show.
//!
//! The senders and annotations of all records share one buffer. As separate strings, those of a burst's last messages
//! would be scattered over the heap and keep much of it resident.

use std::collections::VecDeque;
use std::io::Write;

use kactor_protocol::inspection::HandledMessageRow;
use kactor_protocol::{ActorName, EnvelopeId, Timestamp, TraceId};

use crate::message::TraceContext;

/// Number of message records retained per actor.
const RECORDS_MAX: usize = 64;

/// A record of one message that an actor received.
#[derive(Debug)]
struct MessageRecord {
    at: Timestamp,
    message: &'static str,
    message_id: EnvelopeId,
    trace: TraceId,
    cause: EnvelopeId,
    sender_len: u32,
    annotation_len: u32,
}

impl MessageRecord {
    fn text_len(&self) -> usize {
        (self.sender_len + self.annotation_len) as usize
    }
}

#[derive(Debug, Default)]
pub(crate) struct MessageHistory {
    records: VecDeque<MessageRecord>,
    /// The sender and then the annotation of each record.
    text: VecDeque<u8>,
    last_sequence: u64,
}

impl MessageHistory {
    pub fn push(&mut self, at: Timestamp, message: &'static str, context: &TraceContext) {
        if self.records.len() == RECORDS_MAX
            && let Some(oldest) = self.records.pop_front()
        {
            self.text.drain(..oldest.text_len());
        }
        // Most pod actors get two or three messages, and `push_back` would reserve space for four.
        if self.records.len() < 4 {
            self.records.reserve_exact(1);
        }
        let start = self.text.len();
        write!(self.text, "{}", context.from).expect("writing to memory cannot fail");
        self.last_sequence += 1;
        self.records.push_back(MessageRecord {
            at,
            message,
            message_id: context.message_id,
            trace: context.trace,
            cause: context.cause,
            sender_len: (self.text.len() - start) as u32,
            annotation_len: 0,
        });
    }

    /// Annotates the newest record, which was pushed before its handler ran.
    pub fn annotate_last(&mut self, annotation: &str) {
        if let Some(last) = self.records.back_mut() {
            last.annotation_len += annotation.len() as u32;
            self.text.extend(annotation.as_bytes());
        }
    }

    /// Returns the records whose sequence number and trace `is_selected` accepts, oldest first.
    pub fn rows(
        &self,
        actor: &ActorName,
        is_selected: impl Fn(u64, TraceId) -> bool,
    ) -> Vec<HandledMessageRow> {
        let text_at = |start: usize, len: u32| {
            let bytes = self.text.range(start..start + len as usize).copied().collect();
            String::from_utf8(bytes).expect("the text consists of whole strings")
        };
        let first_sequence = self.last_sequence + 1 - self.records.len() as u64;
        let (mut rows, mut start) = (Vec::new(), 0);
        for (sequence, record) in (first_sequence..).zip(&self.records) {
            if is_selected(sequence, record.trace) {
                rows.push(HandledMessageRow {
                    sequence,
                    at: record.at,
                    actor: actor.clone(),
                    from: text_at(start, record.sender_len),
                    message: record.message.into(),
                    envelope_id: record.message_id,
                    trace: record.trace,
                    cause: record.cause,
                    summary: text_at(start + record.sender_len as usize, record.annotation_len),
                });
            }
            start += record.text_len();
        }
        rows
    }

    pub fn last_sequence(&self) -> u64 {
        self.last_sequence
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::MessageOrigin;

    #[test]
    fn short_and_full_histories_have_no_spare_records() {
        let context = TraceContext {
            from: MessageOrigin::Local(None),
            message_id: EnvelopeId(1),
            trace: TraceId(1),
            cause: EnvelopeId::NONE,
        };
        for (n_messages, capacity) in [(1, 1), (2, 2), (3, 3), (200, RECORDS_MAX)] {
            let mut history = MessageHistory::default();
            (0..n_messages).for_each(|nth| history.push(Timestamp(nth), "Ping", &context));
            assert_eq!(history.records.capacity(), capacity);
        }
    }

    #[test]
    fn keeps_the_text_of_the_newest_records_together() {
        let name = |nth: u64| ActorName::new(format!("sender-{nth}")).unwrap();
        let annotation = |nth: u64| "ü".repeat(nth as usize % 3);
        let mut history = MessageHistory::default();
        for nth in 1..=200 {
            let context = TraceContext {
                from: MessageOrigin::Local(Some(name(nth))),
                message_id: EnvelopeId(nth),
                trace: TraceId(nth),
                cause: EnvelopeId::NONE,
            };
            history.push(Timestamp(nth), "Ping", &context);
            history.annotate_last(&annotation(nth));
        }
        let rows = history.rows(&name(0), |sequence, trace| sequence != 150 && trace.0 != 151);
        let found: Vec<_> = rows.into_iter().map(|it| (it.sequence, it.from, it.summary)).collect();
        let retained = (201 - RECORDS_MAX as u64..=200).filter(|it| !matches!(it, 150 | 151));
        let expected: Vec<_> =
            retained.map(|it| (it, name(it).to_string(), annotation(it))).collect();
        assert_eq!(found, expected);
    }
}
