//! The cells and conditions of a Table row as JSON text, with gaps for the ages. One template serves every list of the
//! same version of an object.

use kactor_json::Value;
use kactor_objects::human_duration;
use kactor_objects::table::TimedCell;
use kactor_protocol::time::Timestamp;

/// Starts a gap, and is followed by a timestamp. JSON text has no such byte.
const GAP: u8 = 0;

/// The members `cells` and `conditions`. All is in one allocation, because a list mostly waits for memory.
#[derive(Debug, Clone)]
pub(crate) struct RowTemplate(Box<[u8]>);

impl RowTemplate {
    pub fn new(cells: Vec<TimedCell>, conditions: Option<Value>) -> Self {
        let mut text = Vec::with_capacity(256);
        text.extend_from_slice(br#""cells":["#);
        for (nth, cell) in cells.into_iter().enumerate() {
            if nth > 0 {
                text.push(b',');
            }
            match cell {
                TimedCell::Fixed(value) => value.write(&mut text),
                TimedCell::Since { before, then, after } => {
                    // Two strings become one: the gap replaces the quotes between them.
                    Value::from(before).write(&mut text);
                    text.pop();
                    text.push(GAP);
                    text.extend_from_slice(&then.0.to_le_bytes());
                    let quote = text.len();
                    Value::from(after).write(&mut text);
                    text.remove(quote);
                }
            }
        }
        text.push(b']');
        if let Some(conditions) = conditions {
            text.extend_from_slice(br#","conditions":"#);
            conditions.write(&mut text);
        }
        Self(text.as_slice().into())
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn append_to(&self, out: &mut Vec<u8>, now: Timestamp) {
        let mut rest = &*self.0;
        while let Some(gap) = rest.iter().position(|it| *it == GAP) {
            out.extend_from_slice(&rest[..gap]);
            let (then, after) = rest[gap + 1..].split_first_chunk().expect("a gap has a timestamp");
            let age = now.since(Timestamp(u64::from_le_bytes(*then)));
            out.extend_from_slice(human_duration::format(age).as_bytes());
            rest = after;
        }
        out.extend_from_slice(rest);
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn ages_follow_the_time_and_other_text_stays() {
        let since = TimedCell::Since { before: "\"\0(".to_owned(), then: Timestamp(0), after: ")" };
        let template =
            RowTemplate::new(vec![TimedCell::Fixed(json!("\0")), since], Some(json!([])));
        for (now, age) in [(5_000, "\"\0(5s)"), (600_000, "\"\0(10m)")] {
            let mut text = b"{".to_vec();
            template.append_to(&mut text, Timestamp(now));
            text.push(b'}');
            let expected = json!({"cells": ["\0", age], "conditions": []});
            assert_eq!(kactor_json::parse(&text).unwrap(), expected);
        }
    }
}
