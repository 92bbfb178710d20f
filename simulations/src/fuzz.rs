//! Properties that hold for any scenario text. Property tests sample inputs, and cargo-fuzz searches for more
//! (`fuzz/`).

use std::path::Path;

use crate::scenario::Scenario;

/// Checks that a scenario is either rejected or can be serialized.
pub fn scenario(text: &str) {
    if let Ok(scenario) = Scenario::parse("any.yaml", text, &no_files) {
        scenario.to_yaml();
    }
}

fn no_files(path: &Path) -> Result<String, String> {
    Err(format!("{} does not exist", path.display()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use crate::faults::TimedFault;

    const WORDS: &[&str] = &[
        "any",
        "at",
        "by",
        "c1",
        "c1|w1",
        "clock",
        "crash",
        "disk",
        "fail",
        "fill",
        "for",
        "host",
        "isolate",
        "jump",
        "kill",
        "leader",
        "network",
        "of",
        "partition",
        "probes",
        "slow",
        "to",
        "write",
        "1m",
        "250ms",
        "-1h",
        "20ms..1s",
        "3",
        "0",
        "syncs",
        "4000000000000000h",
    ];

    const SENTENCES: &[&str] = &[
        "at 1s kill leader for 8s",
        "at 114s crash c1 at any write for 10s",
        "at 20s partition c1,w1|c2,c3 for 8s",
        "at 33s slow disk of c1 to 20ms..400ms for 20s",
        "at 16s jump clock of w1 by 1s for 5s",
        "at 2040ms cut leader -> c2 for 2500ms",
        "at 10s write 3 objects of 1kB",
        "at 2m scale deployment/web to 5",
    ];

    /// A valid sentence with some words replaced. Words in a random order would almost never parse.
    fn fault_text() -> impl Strategy<Value = String> {
        let edits = proptest::collection::vec((any::<Index>(), select(WORDS)), 1..4);
        (select(SENTENCES), edits).prop_map(|(sentence, edits)| {
            let mut words: Vec<&str> = sentence.split(' ').collect();
            for (index, word) in edits {
                *index.get_mut(&mut words) = word;
            }
            words.join(" ")
        })
    }

    proptest! {
        #[test]
        fn any_scenario_is_rejected_or_serializable(faults in proptest::collection::vec(fault_text(), 0..3)) {
            super::scenario(&kactor_json::json!({"faults": faults}).to_string());
        }

        #[test]
        fn parsed_fault_round_trips(
            fault in fault_text().prop_filter_map("is valid", |it| it.parse::<TimedFault>().ok()),
        ) {
            prop_assert_eq!(fault.to_string().parse(), Ok(fault));
        }

        #[test]
        fn arbitrary_text_never_panics(text in "\\PC{0,80}") {
            super::scenario(&text);
        }
    }
}
