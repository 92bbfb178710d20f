//! Tests of API Priority and Fairness: admission, queuing and rejection while priority levels share, lend and borrow
//! seats.

use kactor_api::{FlowSchemaMatcher, QueuingConfig};

use super::*;

const QUEUE: Option<QueuingConfig> =
    Some(QueuingConfig { queues: 1, hand_size: 1, queue_len_max: 3 });

fn limit(shares: u32, lendable_percent: u32, borrowing_percent: Option<u32>) -> LevelLimit {
    LevelLimit { shares, lendable_percent, borrowing_percent, queuing: QUEUE }
}

/// Requests are identified by name.
struct Fixture {
    levels: PriorityLevels<&'static str>,
    limits: Vec<Arc<PriorityLevel>>,
    tickets: BTreeMap<&'static str, SeatTicket>,
}

impl Fixture {
    fn new(seats: u32, limits: &[(&str, LevelLimit)]) -> Self {
        let level = |(name, limit): &(&str, LevelLimit)| {
            let (name, uid) = ((*name).to_owned(), String::new());
            Arc::new(PriorityLevel { name, uid, limit: Some(*limit) })
        };
        let limits: Vec<Arc<PriorityLevel>> = limits.iter().map(level).collect();
        let mut levels = PriorityLevels::new(seats);
        assert!(levels.configure(1, &limits).is_empty());
        Self { levels, limits, tickets: BTreeMap::new() }
    }

    fn enter(&mut self, level: &str, name: &'static str, seats: u32) -> &'static str {
        let level = self.limits.iter().find(|it| it.name == level).unwrap().clone();
        let limit = level.limit.unwrap();
        let flow = FlowClassification { schema: Arc::new(FlowSchemaMatcher::default()), level };
        let (seat_ticket, outcome) = match self.levels.enter(&flow, &limit, (0, seats), name) {
            SeatDecision::Seated(seat_ticket) => (seat_ticket, "seated"),
            SeatDecision::Queued(seat_ticket) => (seat_ticket, "queued"),
            SeatDecision::Rejected => return "rejected",
        };
        self.tickets.insert(name, seat_ticket);
        outcome
    }

    /// Removes these requests and returns those that are woken.
    fn leave(&mut self, names: &[&'static str]) -> Vec<&'static str> {
        let tickets = names.iter().map(|it| self.tickets.remove(it).unwrap());
        tickets.flat_map(|it| self.levels.leave(&it, Duration::from_millis(3))).collect()
    }
}

#[test]
fn shares_follow_configuration() {
    for (config, shares, seats, expected) in [
        (limit(30, 33, None), 245, 600, (74, 50, u32::MAX)),
        (limit(5, 0, Some(0)), 245, 600, (13, 13, 13)),
        (limit(1, 50, Some(150)), 2, 20, (10, 5, 25)),
        (limit(0, 0, Some(50)), 0, 600, (0, 0, 0)),
    ] {
        let SeatShare { nominal, reserved: reserved_seats, limit_with_borrowing: limit_seats } =
            SeatShare::compute(&config, shares, seats);
        assert_eq!((nominal, reserved_seats, limit_seats), expected, "{config:?}");
    }
}

#[test]
fn full_level_rejects_or_queues_without_affecting_others() {
    let rejecting = LevelLimit { queuing: None, ..limit(1, 0, Some(0)) };
    let mut fixture = Fixture::new(2, &[("narrow", rejecting), ("other", limit(1, 0, Some(0)))]);
    assert_eq!(fixture.enter("narrow", "a", 1), "seated");
    assert_eq!(fixture.enter("narrow", "b", 1), "rejected");
    assert_eq!(fixture.enter("other", "c", 1), "seated");
    for name in ["d", "e", "f"] {
        assert_eq!(fixture.enter("other", name, 1), "queued");
    }
    assert_eq!(fixture.enter("other", "g", 1), "rejected", "the queue is full");
    assert!(fixture.leave(&["d"]).is_empty(), "d stopped waiting, which frees no seat");
    assert_eq!(fixture.leave(&["c"]), ["e"]);
    assert!(fixture.leave(&["a"]).is_empty());
    assert_eq!(fixture.enter("narrow", "h", 1), "seated");
    let metrics = &fixture.levels.metrics()["other"];
    assert_eq!((metrics.nominal, metrics.in_use, metrics.n_waiting), (1, 1, 1));
}

#[test]
fn lent_seats_return_to_owner_before_further_borrowing() {
    let lends_all = limit(1, 100, None);
    let mut fixture = Fixture::new(4, &[("a", lends_all), ("b", lends_all)]);
    for name in ["a1", "a2", "a3", "a4"] {
        assert_eq!(fixture.enter("a", name, 1), "seated", "two of them borrow seats from b");
    }
    assert_eq!(fixture.enter("a", "a5", 1), "queued");
    assert_eq!(fixture.enter("b", "b1", 1), "seated", "a level always executes one request");
    assert_eq!(fixture.enter("b", "b2", 1), "queued");
    assert!(fixture.leave(&["a1"]).is_empty(), "five requests were executing on four seats");
    assert_eq!(fixture.leave(&["a2"]), ["b2"]);
    assert_eq!(fixture.leave(&["b1"]), ["a5"]);

    let mut fixture = Fixture::new(4, &[("a", lends_all), ("b", limit(1, 0, None))]);
    assert_eq!(fixture.enter("a", "a1", 1), "seated");
    assert_eq!(fixture.enter("a", "a2", 1), "seated");
    assert_eq!(fixture.enter("a", "a3", 1), "queued", "b lends nothing");
}

#[test]
fn wide_request_is_capped_to_part_of_its_level() {
    let mut fixture = Fixture::new(40, &[("a", limit(1, 0, None))]);
    assert_eq!(fixture.enter("a", "list", 10), "seated");
    assert_eq!(fixture.levels.metrics()["a"].in_use, 6);
    fixture.leave(&["list"]);
    assert_eq!(fixture.levels.metrics()["a"].in_use, 0);
}

#[test]
fn deleted_level_drains_its_queue_and_is_removed() {
    let mut fixture = Fixture::new(1, &[("a", limit(1, 0, None))]);
    assert_eq!(fixture.enter("a", "x", 1), "seated");
    assert_eq!(fixture.enter("a", "y", 1), "queued");
    assert!(
        fixture.levels.configure(1, &[]).is_empty(),
        "a generation that is not newer is ignored"
    );
    assert!(fixture.levels.configure(2, &[]).is_empty());
    assert_eq!(fixture.leave(&["x"]), ["y"]);
    assert_eq!(fixture.levels.metrics().len(), 1);
    fixture.leave(&["y"]);
    assert!(fixture.levels.metrics().is_empty());
    assert_eq!(
        fixture.enter("a", "late", 1),
        "seated",
        "the request was classified before the level was deleted"
    );
    assert!(fixture.leave(&["late"]).is_empty());
}

#[test]
fn level_without_share_never_dispatches() {
    let levels = [("zero-share", limit(0, 0, Some(0))), ("other", limit(1, 100, None))];
    let mut fixture = Fixture::new(4, &levels);
    assert_eq!(fixture.enter("zero-share", "a", 1), "queued");
    assert_eq!(fixture.enter("other", "b", 1), "seated");
    assert!(fixture.leave(&["b"]).is_empty());
}
