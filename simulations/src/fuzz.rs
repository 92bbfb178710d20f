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

    fn fault_text() -> impl Strategy<Value = String> {
        proptest::collection::vec(proptest::sample::select(WORDS), 0..9).prop_map(|it| it.join(" "))
    }

    proptest! {
        #[test]
        fn any_scenario_is_rejected_or_serializable(faults in proptest::collection::vec(fault_text(), 0..3)) {
            super::scenario(&kactor_json::json!({"faults": faults}).to_string());
        }

        #[test]
        fn parsed_fault_round_trips(text in fault_text()) {
            if let Ok(fault) = text.parse::<TimedFault>() {
                prop_assert_eq!(fault.to_string().parse(), Ok(fault));
            }
        }

        #[test]
        fn arbitrary_text_never_panics(text in "\\PC{0,80}") {
            super::scenario(&text);
        }
    }
}
