//! Tests that traces round-trip and that invalid lines are reported with their line numbers.

use proptest::prelude::*;

use super::*;

const fn us(micros: u64) -> Duration {
    Duration::from_micros(micros)
}

#[test]
fn details_are_written_but_not_hashed() {
    let (plain, detailed) = (Trace::default(), Trace::default());
    for trace in [&plain, &detailed] {
        trace.write(us(1_204_511), "c1 became leader in term 1");
    }
    detailed.write_detail(us(1_204_600), "net a=b connected");
    assert_eq!(plain.hash(), detailed.hash());
    let written = detailed.to_string();
    assert!(written.starts_with("      1204.511 c1 became leader in term 1\n"), "{written}");
    assert!(written.contains("\n      1204.600 net a=b connected\nhash "), "{written}");
}

#[test]
fn events_stay_on_one_line_and_are_found_by_source() {
    let trace = Trace::default();
    trace.write(us(1), "c1 one\ntwo\r\n");
    trace.write(us(2), "c10 three");
    assert_eq!(trace.last_line_from("c1").unwrap(), "         0.001 c1 one two  ");
    assert_eq!(trace.last_line_from("c2"), None);
    assert_eq!(ParsedTrace::parse(&trace.to_string()).lines.len(), 2);
}

#[test]
fn message_line_round_trips() {
    let text = "      1207.034 net c1/raft>c2/raft AppendEntries ask 231 B id 31 cause 30 trace 9e3779b97f4a7c15 sent 1206.511 arrived";
    let line: TraceLine = text.parse().unwrap();
    let TraceEntry::Message(message) = &line.entry else { panic!("{line:?}") };
    assert_eq!((message.kind, message.sent_at), (MessageKind::Ask, us(1_206_511)));
    assert_eq!(message.to, TraceEndpoint { host: "c2".to_owned(), actor: Some("raft".to_owned()) });
    assert_eq!(line.to_string(), text);
}

#[test]
fn parses_keywords_of_older_versions() {
    let parsed = ParsedTrace::parse(
        "1.000 net a>b Append answer 9 B letter 7 sent 0.500 arrived\n\
         2.000 net a>b Append refusal 9 B letter 8 sent 1.500 lost\n\
         left off 3 lines\n",
    );
    let entries: Vec<String> = parsed.lines.iter().map(|it| it.entry.to_string()).collect();
    assert_eq!(
        entries,
        [
            "net a>b Append reply 9 B id 7 sent 0.500 arrived",
            "net a>b Append rejection 9 B id 8 sent 1.500 lost",
        ]
    );
    assert_eq!((parsed.n_omitted, parsed.n_invalid), (3, 0));
}

#[test]
fn reports_invalid_lines_with_line_numbers() {
    let text = "       1.000 c1 starts\nhello\n\n  2.000\n  2.00 c1 x\n3.000 c1 cut o\nhash xyz\nomitted 3 lines\n";
    let parsed = ParsedTrace::parse(text);
    assert_eq!((parsed.lines.len(), parsed.n_omitted, parsed.hash), (2, 3, None));
    let errors: Vec<String> = parsed.invalid.iter().map(ToString::to_string).collect();
    assert_eq!(
        errors,
        [
            "line 2: expected a timestamp such as 1204.511",
            "line 4: expected a source after the timestamp",
            "line 5: expected a timestamp such as 1204.511",
            "line 7: the hash is malformed",
        ]
    );
}

fn any_endpoint() -> impl Strategy<Value = TraceEndpoint> {
    let actor = proptest::option::of("[a-z0-9:./-]{1,20}");
    ("[a-z0-9.-]{1,8}", actor).prop_map(|(host, actor)| TraceEndpoint { host, actor })
}

fn any_message() -> impl Strategy<Value = TraceEntry> {
    let kind = proptest::sample::select(&MessageKind::ALL[..]);
    let outcome = prop_oneof![
        Just(DeliveryOutcome::Arrived),
        Just(DeliveryOutcome::Lost),
        "[^\n\r]{0,30}".prop_map(DeliveryOutcome::NotSent)
    ];
    let ids = (any::<u64>(), any::<u64>(), any::<u64>());
    let rest = ("[A-Za-z?]{1,12}", kind, any::<u64>(), ids, 0..u64::MAX / 1000, outcome);
    (any_endpoint(), any_endpoint(), rest).prop_map(
        |(from, to, (name, kind, n_bytes, ids, sent, outcome))| {
            let (message_id, cause, trace) = ids;
            let sent = us(sent);
            TraceEntry::Message(TraceMessage {
                from,
                to,
                name,
                kind,
                n_bytes,
                message_id,
                cause,
                trace,
                sent_at: sent,
                outcome,
            })
        },
    )
}

fn any_event() -> impl Strategy<Value = TraceEntry> {
    ("[^ \n\r\t]{1,8}", "[^\n\r]{0,40}")
        .prop_map(|(source, text)| TraceEntry::Event { source, text })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_line_round_trips(
        at in 0..u64::MAX / 1000,
        entry in prop_oneof![any_message(), any_event()],
    ) {
        let line = TraceLine { at: us(at), entry };
        prop_assert_eq!(line.to_string().parse::<TraceLine>(), Ok(line));
    }

    #[test]
    fn parsing_never_panics(text in "(?s).{0,200}") {
        let parsed = ParsedTrace::parse(&text);
        prop_assert!(parsed.lines.len() + parsed.n_invalid <= text.lines().count());
    }

    #[test]
    fn truncated_trace_has_at_most_one_invalid_line(lines in proptest::collection::vec(any_message(), 1..6), at in any::<prop::sample::Index>()) {
        let trace = Trace::default();
        lines.iter().for_each(|it| trace.write_detail(us(5), it));
        let text = trace.to_string();
        let parsed = ParsedTrace::parse(&text);
        prop_assert_eq!(parsed.n_invalid, 0);
        let cut = text.char_indices().map(|it| it.0).nth(at.index(text.chars().count())).unwrap_or(0);
        prop_assert!(ParsedTrace::parse(&text[..cut]).n_invalid <= 1);
    }
}
