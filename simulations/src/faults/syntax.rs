//! The text syntax of faults: `at 2m kill c1 for 30s`, `partition c1|c2,c3 for 90s`, `image pull fails 3 times`.
//!
//! `cut A -> B` is a one-way partition, `break link A - B` resets a connection, `bad network` adds packet loss and
//! reordering, and `flip N writes` corrupts one bit in each of the next N disk writes. `kill` is SIGKILL, `crash` is a
//! power loss, and `fill disk of HOST but N bytes` leaves N bytes free. `every 15s` at the end repeats a
//! fault.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use kactor_objects::registry::registry;

use super::{Fault, FaultPlan, HostFault, HostSelector, TimedFault, WebhookFault};
use crate::duration_range::{DisplayDuration, DurationRange, parse_duration};

/// Bounds the number of steps in a run.
const PERIOD_MIN: Duration = Duration::from_millis(100);

const FAULT_USAGE: &str = "a fault is one of: kill HOST | crash HOST | kill HOST at write N | crash HOST at any write | isolate \
     HOST | partition A,B|C | cut A -> B | break link A - B | slow network by TIME | bad network | slow HOST \
     by TIME | slow disk of HOST to TIME | fill disk of HOST | fail N syncs of HOST | flip N writes of HOST | \
     roll back disk of HOST | save snapshot | restore snapshot on HOST | jump clock of HOST by ±TIME | drift \
     clock of HOST by ±N ppm | kill container N of HOST | oom-kill container N of HOST | image pull fails N \
     times [on HOST] | fail probes of HOST | reboot HOST | pause HOST | starve HOST by TIME | stall disk of \
     HOST | cut A - B | change leader | slow webhook of RESOURCE by TIME | fail webhook of RESOURCE | fail \
     bucket | suspend cluster; it may be preceded by `at TIME` and followed by `for TIME` and `every TIME`. \
     HOST is a name such as c1 or w2, or `leader`";

/// A scenario step's optional `at TIME` prefix, its `for TIME` and `every TIME` suffixes, and the words between them.
pub(crate) struct TimedWords<'a> {
    pub at: Duration,
    pub duration: Option<Duration>,
    pub every: Option<Duration>,
    pub words: Vec<&'a str>,
}

impl<'a> TimedWords<'a> {
    /// # Errors
    /// Fails if a time is invalid.
    pub fn parse(text: &'a str) -> Result<Self, String> {
        let mut words: Vec<&str> = text.split_whitespace().collect();
        let mut at = Duration::ZERO;
        if words.first() == Some(&"at") {
            at = parse_duration(words.get(1).copied().unwrap_or_default())?;
            words.drain(..2);
        }
        let (mut duration, mut every) = (None, None);
        loop {
            match *words {
                [.., "for", time] if duration.is_none() => duration = Some(parse_duration(time)?),
                [.., "every", time] if every.is_none() => every = Some(parse_duration(time)?),
                _ => break,
            }
            words.truncate(words.len() - 2);
        }
        if every.is_some_and(|it| it < PERIOD_MIN) {
            return Err(format!("`every` must be at least {}", DisplayDuration(PERIOD_MIN)));
        }
        Ok(Self { at, duration, every, words })
    }

    /// # Errors
    /// Fails if the times do not suit the fault.
    pub fn with_fault(&self, fault: Fault) -> Result<TimedFault, String> {
        let Self { at, duration, every, .. } = *self;
        match (duration, every) {
            (None, _) if fault == Fault::Suspend => Err("say for how long, with `for TIME`".into()),
            (None, Some(_)) if !fault.is_momentary() => {
                Err("a fault must end before it returns; add `for TIME` before `every`".into())
            }
            (Some(duration), Some(every)) if duration >= every => {
                Err("a fault must end before it returns; `for` must be shorter than `every`".into())
            }
            _ => Ok(TimedFault { at, duration, every, fault }),
        }
    }
}

fn parse_resource(text: &str) -> Result<String, String> {
    match registry().iter().any(|it| it.resource == text) {
        true => Ok(text.to_owned()),
        false => Err(format!("unknown resource {text:?}; expected a plural name such as pods")),
    }
}

fn parse_number<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("invalid or out-of-range number {text:?}"))
}

fn parse_groups(text: &str) -> Result<Vec<Vec<String>>, String> {
    let group = |it: &str| it.split(',').map(str::to_owned).collect::<Vec<_>>();
    let groups: Vec<Vec<String>> = text.split('|').map(group).collect();
    if groups.len() < 2 || groups.iter().flatten().any(String::is_empty) {
        return Err(format!("invalid groups {text:?}; expected a form like c1|c2,c3"));
    }
    Ok(groups)
}

/// Splits off an optional sign.
fn split_sign(text: &str) -> (i64, &str) {
    match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.trim_start_matches('+')),
    }
}

fn parse_clock_jump(text: &str) -> Result<i64, String> {
    let (sign, rest) = split_sign(text);
    let ms = i64::try_from(parse_duration(rest)?.as_millis());
    ms.map(|it| sign * it).map_err(|_| "the clock jump is too large".to_owned())
}

/// Parses a 1-based write number.
fn parse_write_number(nth: &str) -> Result<u64, String> {
    match parse_number(nth)? {
        0 => Err("invalid write number 0; the first write is number 1".to_owned()),
        nth => Ok(nth),
    }
}

/// Formats the part after `kill HOST at`.
struct WriteNumber(Option<u64>);

impl fmt::Display for WriteNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(nth) => write!(f, "write {nth}"),
            None => f.write_str("any write"),
        }
    }
}

impl From<&str> for HostSelector {
    fn from(name: &str) -> Self {
        match name {
            "leader" => Self::Leader,
            name => Self::Host(name.to_owned()),
        }
    }
}

impl Fault {
    /// Parses a fault without its times.
    ///
    /// # Errors
    /// Names the invalid word, or lists the valid forms.
    pub(crate) fn parse(words: &[&str]) -> Result<Self, String> {
        let (host, fault) = match *words {
            ["partition", text] => return Ok(Self::Partition(parse_groups(text)?)),
            ["cut", from, "->", to] => return Ok(Self::PartitionOneWay(from.into(), to.into())),
            ["cut", one, "-", other] => return Ok(Self::CutLink(one.into(), other.into())),
            ["change", "leader"] => return Ok(Self::ChangeLeader),
            ["slow", "webhook", "of", resource, "by", delay] => {
                let slow = WebhookFault::Slow(parse_duration(delay)?);
                return Ok(Self::Webhook(parse_resource(resource)?, slow));
            }
            ["fail", "webhook", "of", resource] => {
                return Ok(Self::Webhook(parse_resource(resource)?, WebhookFault::Fails));
            }
            ["fail", "bucket"] => return Ok(Self::FailBucket),
            ["suspend", "cluster"] => return Ok(Self::Suspend),
            ["reboot", host] => (host, HostFault::Reboot),
            ["pause", host] => (host, HostFault::Pause),
            ["starve", host, "by", wait] => (host, HostFault::Starve(parse_duration(wait)?)),
            ["stall", "disk", "of", host] => (host, HostFault::StallDisk),
            ["break", "link", one, "-", other] => {
                return Ok(Self::ResetConnection(one.into(), other.into()));
            }
            ["slow", "network", "by", delay] => {
                return Ok(Self::SlowNetwork(parse_duration(delay)?));
            }
            ["bad", "network"] => return Ok(Self::LossyNetwork),
            ["save", "snapshot"] => return Ok(Self::SaveSnapshot),
            ["image", "pull", "fails", n, "times"] => return Ok(Self::FailPulls(parse_number(n)?)),
            ["image", "pull", "fails", n, "times", "on", host] => {
                (host, HostFault::FailPulls(parse_number(n)?))
            }
            ["kill", host] | ["kill", "host", host] => (host, HostFault::Kill),
            ["crash", host] | ["crash", "host", host] => (host, HostFault::Crash),
            ["kill", host, "at", "any", "write"] => (host, HostFault::KillAtWrite(None)),
            ["kill", host, "at", "write", n] => {
                (host, HostFault::KillAtWrite(Some(parse_write_number(n)?)))
            }
            ["crash", host, "at", "any", "write"] => (host, HostFault::CrashAtWrite(None)),
            ["crash", host, "at", "write", n] => {
                (host, HostFault::CrashAtWrite(Some(parse_write_number(n)?)))
            }
            ["isolate", host] | ["isolate", "host", host] => (host, HostFault::Isolate),
            ["slow", host, "by", delay] => (host, HostFault::AddLatency(parse_duration(delay)?)),
            ["slow", "disk", "of", host, "to", sync_time] => {
                let sync_time: DurationRange = sync_time
                    .parse()
                    .map_err(|it: crate::duration_range::DurationRangeError| it.to_string())?;
                (host, HostFault::SlowDisk(sync_time))
            }
            ["fill", "disk", "of", host] => (host, HostFault::FullDisk(0)),
            ["fill", "disk", "of", host, "but", n, "bytes"] => {
                (host, HostFault::FullDisk(parse_number(n)?))
            }
            ["fail", n, "syncs", "of", host] => (host, HostFault::FailSyncs(parse_number(n)?)),
            ["flip", n, "writes", "of", host] => (host, HostFault::CorruptWrites(parse_number(n)?)),
            ["roll", "back", "disk", "of", host] => (host, HostFault::RollBackDisk),
            ["restore", "snapshot", "on", host] => (host, HostFault::RestoreSnapshot),
            ["jump", "clock", "of", host, "by", offset] => {
                (host, HostFault::JumpClock(parse_clock_jump(offset)?))
            }
            ["drift", "clock", "of", host, "by", ppm, "ppm"] => {
                let (sign, rest) = split_sign(ppm);
                let ppm = i32::try_from(sign * i64::from(parse_number::<u32>(rest)?));
                (host, HostFault::DriftClock(ppm.map_err(|_| "the clock drift is too large")?))
            }
            ["kill", "container", nth, "of", host] => {
                (host, HostFault::KillContainer { nth: parse_number(nth)?, out_of_memory: false })
            }
            ["oom-kill", "container", nth, "of", host] => {
                (host, HostFault::KillContainer { nth: parse_number(nth)?, out_of_memory: true })
            }
            ["fail", "probes", "of", host] => (host, HostFault::FailProbes),
            _ => return Err(FAULT_USAGE.to_owned()),
        };
        Ok(Self::OnHost(host.into(), fault))
    }
}

impl FromStr for TimedFault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let timed = TimedWords::parse(text)?;
        timed.with_fault(Fault::parse(&timed.words)?)
    }
}

impl fmt::Display for HostSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(name) => f.write_str(name),
            Self::Leader => f.write_str("leader"),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (host, fault) = match self {
            Self::Partition(groups) => {
                let groups: Vec<String> = groups.iter().map(|it| it.join(",")).collect();
                return write!(f, "partition {}", groups.join("|"));
            }
            Self::PartitionOneWay(from, to) => return write!(f, "cut {from} -> {to}"),
            Self::ResetConnection(one, other) => return write!(f, "break link {one} - {other}"),
            Self::SlowNetwork(delay) => {
                return write!(f, "slow network by {}", DisplayDuration(*delay));
            }
            Self::CutLink(one, other) => return write!(f, "cut {one} - {other}"),
            Self::ChangeLeader => return f.write_str("change leader"),
            Self::Webhook(resource, WebhookFault::Slow(delay)) => {
                return write!(f, "slow webhook of {resource} by {}", DisplayDuration(*delay));
            }
            Self::Webhook(resource, WebhookFault::Fails) => {
                return write!(f, "fail webhook of {resource}");
            }
            Self::FailBucket => return f.write_str("fail bucket"),
            Self::Suspend => return f.write_str("suspend cluster"),
            Self::LossyNetwork => return f.write_str("bad network"),
            Self::SaveSnapshot => return f.write_str("save snapshot"),
            Self::FailPulls(n) => return write!(f, "image pull fails {n} times"),
            Self::OnHost(host, fault) => (host, fault),
        };
        match fault {
            HostFault::Kill => write!(f, "kill {host}"),
            HostFault::Crash => write!(f, "crash {host}"),
            HostFault::KillAtWrite(nth) => write!(f, "kill {host} at {}", WriteNumber(*nth)),
            HostFault::CrashAtWrite(nth) => write!(f, "crash {host} at {}", WriteNumber(*nth)),
            HostFault::Reboot => write!(f, "reboot {host}"),
            HostFault::Pause => write!(f, "pause {host}"),
            HostFault::Starve(wait) => write!(f, "starve {host} by {}", DisplayDuration(*wait)),
            HostFault::StallDisk => write!(f, "stall disk of {host}"),
            HostFault::Isolate => write!(f, "isolate {host}"),
            HostFault::AddLatency(delay) => write!(f, "slow {host} by {}", DisplayDuration(*delay)),
            HostFault::SlowDisk(sync_time) => write!(f, "slow disk of {host} to {sync_time}"),
            HostFault::FullDisk(0) => write!(f, "fill disk of {host}"),
            HostFault::FullDisk(n) => write!(f, "fill disk of {host} but {n} bytes"),
            HostFault::FailSyncs(n) => write!(f, "fail {n} syncs of {host}"),
            HostFault::CorruptWrites(n) => write!(f, "flip {n} writes of {host}"),
            HostFault::RollBackDisk => write!(f, "roll back disk of {host}"),
            HostFault::RestoreSnapshot => write!(f, "restore snapshot on {host}"),
            HostFault::JumpClock(ms) => {
                let sign = if *ms < 0 { "-" } else { "" };
                let offset = DisplayDuration(Duration::from_millis(ms.unsigned_abs()));
                write!(f, "jump clock of {host} by {sign}{offset}")
            }
            HostFault::DriftClock(ppm) => write!(f, "drift clock of {host} by {ppm} ppm"),
            HostFault::KillContainer { nth, out_of_memory } => {
                let verb = if *out_of_memory { "oom-kill" } else { "kill" };
                write!(f, "{verb} container {nth} of {host}")
            }
            HostFault::FailPulls(n) => write!(f, "image pull fails {n} times on {host}"),
            HostFault::FailProbes => write!(f, "fail probes of {host}"),
        }
    }
}

/// `at 12500ms crash h1 for 3s`
impl fmt::Display for TimedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {} {}", DisplayDuration(self.at), self.fault)?;
        self.duration.map_or(Ok(()), |it| write!(f, " for {}", DisplayDuration(it)))?;
        self.every.map_or(Ok(()), |it| write!(f, " every {}", DisplayDuration(it)))
    }
}

impl fmt::Display for FaultPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.faults.iter().try_for_each(|it| writeln!(f, "{it}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_round_trips_through_text() {
        for text in [
            "at 2m kill c1 for 30s",
            "at 0s crash w2",
            "at 2m kill c1 at write 7 for 10s",
            "at 2m crash leader at any write",
            "at 1m isolate leader for 10s",
            "at 1s partition c1|c2,c3 for 90s",
            "at 1s cut c1 -> leader for 10s",
            "at 1s break link c1 - w2",
            "at 1m slow network by 50ms for 10s",
            "at 1m bad network for 10s",
            "at 1m slow c1 by 1500ms for 10s",
            "at 1m slow disk of c1 to 200ms for 1m",
            "at 1m slow disk of c1 to 20ms..1s for 1m",
            "at 1m fill disk of leader for 1m",
            "at 1m fill disk of c2 but 4096 bytes for 1m",
            "at 1m fail 2 syncs of c1 for 1m",
            "at 1m flip 1 writes of c1",
            "at 1m roll back disk of c2",
            "at 1m save snapshot",
            "at 2m restore snapshot on c2",
            "at 1m jump clock of c1 by -1h for 1m",
            "at 1m drift clock of w1 by -500 ppm for 1m",
            "at 1m kill container 3 of w1",
            "at 1m oom-kill container 0 of w1",
            "at 0s image pull fails 3 times",
            "at 0s image pull fails 3 times on w1",
            "at 1m fail probes of w1 for 20s",
            "at 1m reboot c1",
            "at 1m pause c2 for 1500ms every 15s",
            "at 1m starve leader by 200ms",
            "at 1m stall disk of c1 for 3s every 30s",
            "at 1m cut c1 - w1 for 2s every 5s",
            "at 1m change leader every 1m",
            "at 1m slow webhook of pods by 2s",
            "at 1m fail webhook of jobs for 1m",
            "at 1m fail bucket for 1m",
            "at 1m suspend cluster for 23h every 24h",
        ] {
            assert_eq!(text.parse::<TimedFault>().map(|it| it.to_string()), Ok(text.to_owned()));
        }
        let short = "kill host c1".parse::<TimedFault>().map(|it| it.to_string());
        assert_eq!(short, Ok("at 0s kill c1".to_owned()));
    }

    #[test]
    fn invalid_faults_give_helpful_errors() {
        for (text, expected) in [
            ("unknown c1", "a fault is one of"),
            ("at soon kill c1", "invalid duration \"soon\""),
            ("kill c1 for long", "invalid duration \"long\""),
            ("crash c1 at write 0", "is number 1"),
            ("crash c1 at night", "a fault is one of"),
            ("partition c1", "invalid groups"),
            ("image pull fails often times", "invalid or out-of-range number"),
            ("slow disk of c1 to 2s..1s", "the minimum exceeds the maximum"),
            ("pause c1 every 5s", "add `for TIME`"),
            ("pause c1 for 5s every 5s", "must be shorter"),
            ("change leader every 0s", "at least 100ms"),
            ("fail webhook of pod", "a plural name"),
            ("suspend cluster", "for how long"),
            ("at", "invalid duration"),
            ("", "a fault is one of"),
        ] {
            let error = text.parse::<TimedFault>().unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
