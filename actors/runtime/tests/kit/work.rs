//! Tests of the records behind `kactor top`, `requests` and `decisions`, and of their limits.

use std::pin::pin;
use std::time::Duration;

use kactor_protocol::work::{RequestStage, WorkQuery};
use kactor_protocol::{Revision, TraceId};
use kactor_runtime::work::{FieldWrite, RequestFacts, WindowMeter, enter_stage};

use crate::test_actor::*;

const REQUESTS: WorkQuery = WorkQuery::Requests { user: None, limit: 10 };

#[test]
fn meter_forgets_after_two_periods() {
    let mut meter = WindowMeter::default();
    meter.record(Duration::from_secs(9), Duration::from_micros(7));
    meter.record(Duration::from_secs(11), Duration::from_micros(3));
    for (now, expected) in [(19, (19_000, 2, 7)), (20, (10_000, 1, 3)), (30, (10_000, 0, 0))] {
        let stats = meter.stats(Duration::from_secs(now));
        assert_eq!((stats.window_ms, stats.count, stats.max_us), expected);
    }
}

#[test]
fn request_shows_its_oldest_open_stage_until_it_is_dropped() {
    block_on(async |system| {
        let stages = async || -> Vec<String> {
            let requests = system.query_work(REQUESTS).await.requests;
            requests.into_iter().map(|it| it.waits_for.unwrap().to_string()).collect()
        };
        let tracked = system.env().work.track_request(&RequestFacts::default());
        let work = pin!(async {
            let first = enter_stage(RequestStage::AdmissionWebhook, "first");
            let url = "https://user:password@example.com/token?key";
            let _second = system.env().work.track_call(RequestStage::ConversionWebhook, url);
            assert_eq!(stages().await, ["admission webhook first"]);
            drop(first);
            assert_eq!(stages().await, ["conversion webhook example.com"]);
        });
        tracked.run(work).await;
        drop(tracked);
        assert!(stages().await.is_empty());
    });
}

#[test]
fn records_are_bounded_and_keep_the_busiest_user() {
    block_on(async |system| {
        let env = system.env();
        for nth in 0..600 {
            let user = format!("{nth}{}", "ü".repeat(1000));
            for user in ["busy", "busy", &user] {
                drop(env.work.track_request(&RequestFacts { user, ..RequestFacts::default() }));
            }
            let (manager, fields) = Default::default();
            let write = FieldWrite { user, manager, fields, revision: Revision(nth) };
            env.work.record_field_write(&format!("key-{}", nth / 100), TraceId::NONE, &write);
        }
        let clients = system.query_work(REQUESTS).await.clients;
        assert!(clients.len() <= 128 && clients.iter().all(|it| it.last_request.user.len() <= 400));
        assert!(clients.iter().any(|it| it.finished.count > 2));
        let about = async |key: &str| {
            system.query_work(WorkQuery::Decisions { key: key.to_owned() }).await.decisions
        };
        assert!(about("key-3").await.is_empty());
        let newest = about("key-5").await;
        assert_eq!((newest.len(), &*newest[7].decision.result), (8, "stored at revision 599"));
    });
}
