//! Invariants of log printing and eviction threshold parsing, shared by the property tests and cargo-fuzz (`fuzz/`).

use crate::eviction::thresholds::{ThresholdValue, apply_minimum_reclaim, parse_hard, parse_soft};
use crate::logs::format::{LogFilter, LogPrinter, tail_offset};

/// Checks that a log prints the same however it is split into chunks, and that its tail is a suffix of the full output.
pub fn log(data: &[u8]) {
    let (front, back) = data.split_at(data.len() / 2);
    let full = print_chunks(&[data]);
    assert_eq!(print_chunks(&[front, back]), full);
    for n_lines in [0, 1, 3] {
        let start = tail_offset(data, n_lines);
        assert!(full.ends_with(&print_chunks(&[&data[start..]])), "the last {n_lines} of {data:?}");
    }
}

fn print_chunks(chunks: &[&[u8]]) -> Vec<u8> {
    let mut printer = LogPrinter::new(LogFilter::default(), None);
    chunks.iter().flat_map(|it| printer.push(it)).collect()
}

/// Checks that parsing either fails or yields thresholds that can be crossed.
pub fn thresholds(text: &str) {
    for it in parse_hard(text).unwrap_or_default() {
        let can_be_crossed = match it.amount {
            ThresholdValue::Units(units) => units > 0,
            ThresholdValue::Percent(percent) => percent > 0.0 && percent < 100.0,
        };
        assert!(can_be_crossed, "{text}: {it:?}");
    }
    let _ = parse_soft(text, text);
    let _ = apply_minimum_reclaim(&mut [], text);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    const LINE: &str = "(t (stdout|stderr|x) [FPX](:a)? [a-c ]{0,5}|[a-c ]{0,9})\n?";
    const THRESHOLD: &str =
        "(memory|nodefs|pid)\\.(available|inodesFree)[<=]-?[0-9.]{0,4}(%|Gi|m|s|h|)";

    proptest! {
        #[test]
        fn log_output_is_independent_of_chunking(lines in proptest::collection::vec(LINE, 0..8)) {
            super::log(lines.concat().as_bytes());
        }

        #[test]
        fn log_accepts_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            super::log(&bytes);
        }

        #[test]
        fn thresholds_are_rejected_or_can_be_crossed(terms in proptest::collection::vec(THRESHOLD, 0..4)) {
            super::thresholds(&terms.join(","));
        }

        #[test]
        fn thresholds_accept_arbitrary_text(text in "\\PC{0,60}") {
            super::thresholds(&text);
        }
    }
}
