//! A PriorityLevelConfiguration: its share of the seats, and what happens to requests when no seat is free.

use kactor_json::Value;
use kactor_objects::{json, meta};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PriorityLevel {
    pub name: String,
    pub uid: String,
    /// `None` for an exempt level, whose requests need no seats.
    pub limit: Option<LevelLimit>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LevelLimit {
    /// The level's share of the server's seats, relative to the shares of all levels.
    pub shares: u32,
    /// The percentage of the level's seats that other levels may borrow.
    pub lendable_percent: u32,
    /// How many seats the level may borrow, as a percentage of its own. `None` means no limit.
    pub borrowing_percent: Option<u32>,
    /// If `None`, a request is rejected immediately when no seat is free.
    pub queuing: Option<QueuingConfig>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueuingConfig {
    pub queues: u32,
    /// The number of queues that shuffle sharding assigns to each flow.
    pub hand_size: u32,
    pub queue_len_max: u32,
}

impl PriorityLevel {
    pub(super) fn from_object(uid: &str, object: &Value) -> Self {
        let limited = json::get(object, "spec.limited");
        Self {
            name: meta::name(object).to_owned(),
            uid: uid.to_owned(),
            limit: (!limited.is_null()).then(|| LevelLimit::from_spec(limited)),
        }
    }
}

impl LevelLimit {
    fn from_spec(limited: &Value) -> Self {
        let queuing = json::get(limited, "limitResponse.queuing");
        Self {
            shares: read_u32(limited, "nominalConcurrencyShares").unwrap_or(30),
            lendable_percent: read_u32(limited, "lendablePercent").unwrap_or(0),
            borrowing_percent: read_u32(limited, "borrowingLimitPercent"),
            queuing: (!queuing.is_null()).then(|| QueuingConfig {
                queues: read_u32(queuing, "queues").unwrap_or(64),
                hand_size: read_u32(queuing, "handSize").unwrap_or(8),
                queue_len_max: read_u32(queuing, "queueLengthLimit").unwrap_or(50),
            }),
        }
    }
}

fn read_u32(value: &Value, path: &str) -> Option<u32> {
    json::integer(value, path).and_then(|it| u32::try_from(it).ok())
}
