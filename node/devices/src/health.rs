//! The health of allocated devices, and the cache of what DRA drivers report. This module performs no I/O.
//!
//! Follows the kubelet's `healthInfoCache`, but is not checkpointed: a driver sends its complete list when the node
//! connects to it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::messages::{NodeWatchResourcesResponse, ReportedDeviceHealth};

/// How long a report is valid if the driver does not say.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// The API's limit for the message in a pod's status.
const MESSAGE_BYTES_MAX: usize = 1024;
/// Maximum number of cached devices of one driver. The health of further devices is unknown.
const DEVICES_MAX: usize = 16 * 1024;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum HealthStatus {
    #[default]
    Unknown,
    Healthy,
    Unhealthy,
}

impl HealthStatus {
    /// The value in a pod's status.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "Unknown",
            Self::Healthy => "Healthy",
            Self::Unhealthy => "Unhealthy",
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeviceHealth {
    pub status: HealthStatus,
    /// The driver's explanation; may be empty.
    pub message: String,
}

/// Keyed by the ID under which a pod's status shows each device.
pub type HealthByDevice = BTreeMap<String, DeviceHealth>;

#[derive(Debug)]
struct HealthReport {
    health: DeviceHealth,
    expires_at: Duration,
}

/// The valid reports of one driver, keyed by pool and device name.
#[derive(Debug, Default)]
pub(crate) struct DriverHealth(BTreeMap<(String, String), HealthReport>);

impl DriverHealth {
    pub fn get(&self, pool: &str, device: &str) -> DeviceHealth {
        let report = self.0.get(&(pool.to_owned(), device.to_owned()));
        report.map(|it| it.health.clone()).unwrap_or_default()
    }

    /// Returns whether any device's health changed. A device that is not listed keeps its health until it expires.
    pub fn update(&mut self, response: NodeWatchResourcesResponse, now: Duration) -> bool {
        let mut has_changed = false;
        for reported in response.devices {
            let report = parse_report(&reported, now);
            let Some(id) = reported.device else { continue };
            let key = (id.pool_name, id.device_name);
            let previous = self.0.get(&key);
            if previous.is_some() || self.0.len() < DEVICES_MAX {
                has_changed |= previous.is_none_or(|it| it.health != report.health);
                self.0.insert(key, report);
            }
        }
        has_changed
    }

    /// Drops the reports that have expired, and returns whether there were any.
    pub fn expire(&mut self, now: Duration) -> bool {
        let len = self.0.len();
        self.0.retain(|_, it| now < it.expires_at);
        self.0.len() < len
    }
}

fn parse_report(reported: &ReportedDeviceHealth, now: Duration) -> HealthReport {
    let status = match reported.health {
        ReportedDeviceHealth::HEALTHY => HealthStatus::Healthy,
        ReportedDeviceHealth::UNHEALTHY => HealthStatus::Unhealthy,
        _ => HealthStatus::Unknown,
    };
    let timeout = match reported.health_check_timeout_seconds {
        ..=0 => DEFAULT_TIMEOUT,
        seconds => Duration::from_secs(seconds.unsigned_abs()),
    };
    let health = DeviceHealth { status, message: truncate(&reported.message) };
    HealthReport { health, expires_at: now.saturating_add(timeout) }
}

fn truncate(message: &str) -> String {
    const ELLIPSIS: &str = "...";
    if message.len() <= MESSAGE_BYTES_MAX {
        return message.to_owned();
    }
    let end = (0..=MESSAGE_BYTES_MAX - ELLIPSIS.len()).rfind(|it| message.is_char_boundary(*it));
    format!("{}{ELLIPSIS}", &message[..end.unwrap_or(0)])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::DeviceIdentifier;

    fn response(health: i32, timeout_seconds: i64) -> NodeWatchResourcesResponse {
        let id = DeviceIdentifier { pool_name: "p".to_owned(), device_name: "d".to_owned() };
        NodeWatchResourcesResponse {
            devices: vec![ReportedDeviceHealth {
                device: Some(id),
                health,
                health_check_timeout_seconds: timeout_seconds,
                message: String::new(),
            }],
        }
    }

    #[test]
    fn report_is_valid_until_its_timeout() {
        for (health, timeout_seconds, age, expected) in [
            (1, 0, 29, HealthStatus::Healthy),
            (1, 0, 30, HealthStatus::Unknown),
            (2, -5, 29, HealthStatus::Unhealthy),
            (2, 5, 5, HealthStatus::Unknown),
            (2, i64::MAX, 9999, HealthStatus::Unhealthy),
            (7, 0, 0, HealthStatus::Unknown),
        ] {
            let mut cache = DriverHealth::default();
            cache.update(response(health, timeout_seconds), Duration::from_secs(100));
            cache.expire(Duration::from_secs(100 + age));
            assert_eq!(cache.get("p", "d").status, expected, "{health} {timeout_seconds} {age}");
        }
    }

    #[test]
    fn repeated_report_extends_the_timeout_and_is_no_change() {
        let (mut cache, at) = (DriverHealth::default(), Duration::from_secs);
        assert!(cache.update(response(1, 0), at(0)));
        assert!(!cache.update(response(1, 0), at(20)));
        assert!(!cache.expire(at(49)));
        assert!(cache.update(response(2, 0), at(49)));
        assert!(cache.expire(at(79)));
    }

    #[test]
    fn truncates_long_message_between_characters() {
        assert_eq!(truncate(&"a".repeat(1024)), "a".repeat(1024));
        assert_eq!(truncate(&"é".repeat(600)), "é".repeat(510) + "...");
    }
}
