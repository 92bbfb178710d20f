//! Tests of building and rendering timelines from traces.

use std::sync::Arc;

use kactor_protocol::ids::LeaderEpoch;

use super::*;
use crate::events::{ObservedEvent, PodId, SimEvent};
use crate::oracle::OracleRunner;
use crate::trace::Trace;

const RUN: &str = "
      1.000 c1 starts
      2.000 c10 starts
      3.000 c2 starts
   1000.000 c1 became leader in term 1, leader epoch 1
   1500.900 net c1/raft>c2/raft Append ask 231 B id 7 trace 00000000000000aa sent 1500.100 arrived
   1501.800 net c2/raft>c1/raft Append reply 90 B id 7 cause 7 trace 00000000000000aa sent 1501.000 arrived
   2000.000 c1 disk synced /data/log
   5000.000 world fault: crash leader (c1)
   5000.000 c1 crashes
   5000.000 world user: scale deployment/web to 5
   9000.000 net c2/raft>c1/raft Vote ask 60 B id 9 sent 5000.500 lost
   9100.000 net c2/raft>c1/raft Vote ask 60 B id 10 sent 9100.000 not sent: host c1 can't be reached: timed out
   9200.000 c2 became leader in term 2, leader epoch 2
   9300.000 c2 invariant violated (linearizable): <b>old</b> was read
  15000.000 world fault ended: crash leader (c1)
  15001.000 c1 starts
  20000.000 c2 applied entry 9 of leader epoch 2
hash 0123456789abcdef
";

fn timeline() -> Timeline {
    let parsed = ParsedTrace::parse(RUN);
    assert_eq!(parsed.invalid, []);
    Timeline::new(parsed)
}

const fn ms(time: u64) -> Duration {
    Duration::from_millis(time)
}

#[test]
fn sorts_hosts_naturally_and_builds_bars() {
    let timeline = timeline();
    assert_eq!(timeline.hosts, ["c1", "c2", "c10"]);
    let bars: Vec<_> =
        timeline.bars.iter().map(|it| (it.kind, &it.hosts[..], it.from, it.until)).collect();
    assert_eq!(
        bars,
        [
            (BarKind::Leader, &[0][..], ms(1000), Some(ms(5000))),
            (BarKind::Fault, &[0], ms(5000), Some(ms(15_000))),
            (BarKind::Down, &[0], ms(5000), Some(ms(15_001))),
            (BarKind::Leader, &[1], ms(9200), None),
        ]
    );
}

#[test]
fn filters_by_kind_actor_host_and_time() {
    let timeline = timeline();
    let count = |filter: TimelineFilter| timeline.filtered(&filter).count();
    let all = TimelineFilter::default();
    assert_eq!(count(all.clone()), 16, "all events except the disk event");
    assert_eq!(count(TimelineFilter { kinds: vec![EventKind::Disks], ..all.clone() }), 1);
    assert_eq!(
        count(TimelineFilter {
            kinds: vec![EventKind::Messages, EventKind::Violations],
            ..all.clone()
        }),
        5
    );
    assert_eq!(count(TimelineFilter { actor: Some("raf".to_owned()), ..all.clone() }), 4);
    assert_eq!(count(TimelineFilter { host: Some("c10".to_owned()), ..all.clone() }), 1);
    // The events that involve c1: its starts, leadership and crash, four messages, and its fault's start and end.
    assert_eq!(count(TimelineFilter { host: Some("c1".to_owned()), ..all.clone() }), 10);
    let window = TimelineFilter { from: ms(6000), until: Some(ms(9100)), ..all };
    assert_eq!(count(window), 2, "messages in flight at that time count too");
}

/// Fails if an event's text changes without a matching change in `kind.rs`.
#[test]
fn classifies_events_by_their_display_text() {
    let pod = PodId { uid: "u1".into(), name: "default/web-0".into() };
    let (node, container): (Arc<str>, Arc<str>) = ("w1".into(), "web".into());
    let leader_epoch = LeaderEpoch::default();
    for (event, kind) in [
        (SimEvent::BecameLeader { term: 1, leader_epoch }, EventKind::Leaders),
        (SimEvent::LostLeadership, EventKind::Leaders),
        (SimEvent::HostStarted, EventKind::Hosts),
        (SimEvent::HostCrashed, EventKind::Hosts),
        (SimEvent::FaultStarted("crash leader (c1)".into()), EventKind::Faults),
        (SimEvent::FaultEnded("crash leader (c1)".into()), EventKind::Faults),
        (
            SimEvent::ContainerStarted { node, pod: pod.clone(), container, attempt: 0 },
            EventKind::Pods,
        ),
        (SimEvent::SandboxRemoved { node: "w1".into(), pod }, EventKind::Pods),
    ] {
        let (runner, trace) = (OracleRunner::default(), Trace::default());
        runner.set_trace(trace.clone());
        runner.record(&ObservedEvent::new(ms(1), "w1", event));
        let timeline = Timeline::new(ParsedTrace::parse(&trace.to_string()));
        assert_eq!(timeline.events[0].kind, kind, "{trace}");
    }
}

#[test]
fn traces_and_kind_names_of_older_versions_are_still_accepted() {
    let old_run = RUN
        .replace("became leader in term", "leads with reign")
        .replace("invariant violated", "broken promise")
        .replace("fault ended", "fault over")
        .replace("user: ", "somebody: ");
    let (old, new) = (Timeline::new(ParsedTrace::parse(&old_run)), timeline());
    let kinds = |timeline: &Timeline| Vec::from_iter(timeline.events.iter().map(|it| it.kind));
    assert_eq!(kinds(&old), kinds(&new));
    let bars = |timeline: &Timeline| {
        Vec::from_iter(timeline.bars.iter().map(|it| (it.kind, it.from, it.until)))
    };
    assert_eq!(bars(&old), bars(&new));
    for (name, kind) in [
        ("broken", EventKind::Violations),
        ("links", EventKind::Connections),
        ("notes", EventKind::Other),
    ] {
        assert_eq!(name.parse::<EventKind>(), Ok(kind));
    }
}

const EXPECTED_TEXT: &str = "\
█ busy  ░ down     0s           5s           10s          15s
c1                 ▆ ▆█         ░░░░░░░░░░░░░░░░░░░░░░░░░░░
  leader             ━━━━━━━━━━━━
c2                 ▅  ▇         ▅          █                           ▅
  leader                                   ━━━━━━━━━━━━━━━━━━━━━━━━━━━━━
c10                █
crash leader (c1)               ▒▒▒▒▒▒▒▒▒▒▒▒▒▒▒▒▒▒▒▒▒▒▒▒▒▒▒
violations                                 ✗

messages     count    lost  not sent    arrived   slowest
Append           2       0         0      321 B    800 us
Vote             2       1         1        0 B      0 us

    0.001000 c1 starts
    0.002000 c10 starts
    0.003000 c2 starts
    1.000000 c1 became leader in term 1, leader epoch 1
    1.500100 c1/raft → c2/raft Append ask, 231 B, took 800 us
    1.501000 c2/raft → c1/raft Append reply, 90 B, took 800 us
    5.000000 world fault: crash leader (c1)
    5.000000 c1 crashes
    5.000000 world user: scale deployment/web to 5
    5.000500 c2/raft → c1/raft Vote ask, 60 B, LOST after 3.9 s
    9.100000 c2/raft → c1/raft Vote ask, 60 B, NOT SENT: host c1 can't …
    9.200000 c2 became leader in term 2, leader epoch 2
    9.300000 c2 invariant violated (linearizable): <b>old</b> was read
   15.000000 world fault ended: crash leader (c1)
   15.001000 c1 starts
   20.000000 c2 applied entry 9 of leader epoch 2

✗ 9.300000 c2 invariant violated (linearizable): <b>old</b> was read
20.000000 s, messages 4, store 1
";

#[test]
fn terminal_view_shows_hosts_leaders_faults_and_violations() {
    let options = TextOptions { columns: 72, truncate: true, colors: false };
    assert_eq!(render_text(&timeline(), &TimelineFilter::default(), &options), EXPECTED_TEXT);
}

#[test]
fn long_trace_is_summarized_and_listings_are_bounded() {
    let mut trace = String::new();
    for nth in 0..100_000_u64 {
        let (ms, us) = (nth / 10, nth % 10 * 100);
        trace += &format!(
            "{ms}.{us:03} net c1/raft>c2/raft Append tell 9 B sent {ms}.{us:03} arrived\n"
        );
    }
    let timeline = Timeline::new(ParsedTrace::parse(&trace));
    let options = TextOptions { columns: 80, truncate: true, colors: false };
    let lines = |filter: &TimelineFilter| render_text(&timeline, filter, &options).lines().count();
    assert!(lines(&TimelineFilter::default()) < 20);
    let part =
        TimelineFilter { from: ms(5000), until: Some(ms(5001)), ..TimelineFilter::default() };
    assert!((10..40).contains(&lines(&part)));
    let half = TimelineFilter { from: ms(5000), ..TimelineFilter::default() };
    assert!((200..240).contains(&lines(&half)));
}

#[test]
fn control_characters_do_not_reach_the_terminal() {
    let trace = "1.000 c1\u{1b}[2J starts\n2.000 c1 invariant violated (x): \u{1b}[31m\u{7}\n";
    let options = TextOptions { columns: 80, truncate: false, colors: false };
    let shown = render_text(
        &Timeline::new(ParsedTrace::parse(trace)),
        &TimelineFilter::default(),
        &options,
    );
    assert!(!shown.contains(['\u{1b}', '\u{7}']), "{shown:?}");
}

/// Extracts a page's JSON data, as a browser would.
fn data(page: &str) -> kactor_json::Value {
    let opening_tag = "<script type=\"application/json\" id=\"run\">";
    let (_, rest) = page.split_once(opening_tag).unwrap();
    serde_json::from_str(rest.split_once("</script>").unwrap().0).unwrap()
}

#[test]
fn page_has_message_columns_with_causes_and_outcomes() {
    let timeline = timeline();
    let run = data(&render_page(&timeline, &TimelineFilter::default(), "trace.txt").unwrap());
    assert_eq!(run["hosts"], kactor_json::json!(["c1", "c2", "c10"]));
    let lanes = kactor_json::json!([
        [null, null],
        [0, null],
        [0, "raft"],
        [1, null],
        [1, "raft"],
        [2, null]
    ]);
    assert_eq!(run["lanes"], lanes);
    let messages = &run["messages"];
    assert_eq!(messages["sent"], kactor_json::json!([1_500_100, 1_501_000, 5_000_500, 9_100_000]));
    // `took` is the latency, `fate` the outcome (0: arrived, 1: lost, 2: not sent), and `why` the reason that a message
    // was not sent.
    assert_eq!(messages["took"], kactor_json::json!([800, 800, 3_999_500, 0]));
    assert_eq!(messages["fate"], kactor_json::json!([0, 0, 1, 2]));
    assert_eq!(messages["cause"], kactor_json::json!([-1, 0, -1, -1]));
    assert_eq!(messages["why"]["3"], "host c1 can't be reached: timed out");
    assert_eq!(run["bars"].as_array().unwrap().len(), 4);
}

#[test]
fn trace_content_is_never_interpreted_as_html() {
    let malicious = "</script><script>alert(1)</script><!-- {{SCRIPT}} &amp;";
    let trace = format!("1.000 c1 starts\n2.000 c1 disk {malicious}\n3.000 {malicious}\n");
    let timeline = Timeline::new(ParsedTrace::parse(&trace));
    let filter = TimelineFilter {
        kinds: vec![EventKind::Disks, EventKind::Other],
        ..TimelineFilter::default()
    };
    let page = render_page(&timeline, &filter, malicious).unwrap();
    assert!(!page.contains("alert(1)</script>") && !page.contains("<script>alert"));
    let run = data(&page);
    assert_eq!(run["title"], malicious);
    assert_eq!(run["events"]["text"][0], format!("disk {malicious}"));
    assert_eq!(
        page.matches("<script").count(),
        2,
        "one script element for the data and one for the viewer"
    );
    for external_reference in ["http:", "https:", "src=", "url(", "@import", "fetch("] {
        assert!(
            !page.contains(external_reference),
            "{external_reference}: the page must be self-contained"
        );
    }
}
