//! Tests for schedule parsing, next run times and error messages.

use super::*;

fn parse_time(text: &str) -> LocalTime {
    let numbers: Vec<i64> =
        text.split(['-', ' ', ':']).map(|it| it.parse().expect("a number")).collect();
    let [year, month, day, hour, minute, second] = numbers[..] else {
        panic!("{text} should have six parts")
    };
    LocalTime { year, month, day, hour, minute, second }
}

fn format_time(it: LocalTime) -> String {
    let LocalTime { year, month, day, hour, minute, second } = it;
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}")
}

#[test]
fn computes_next_matching_time() {
    // 1 January 2027 is a Friday.
    for (schedule, last, next) in [
        ("* * * * *", "2027-01-01 10:15:30", "2027-01-01 10:16:00"),
        ("*/15 * * * *", "2027-01-01 10:15:00", "2027-01-01 10:30:00"),
        ("5/20 * * * *", "2027-01-01 10:26:00", "2027-01-01 10:45:00"),
        ("30 9-17/4 * * *", "2027-01-01 10:15:00", "2027-01-01 13:30:00"),
        ("0 0 31 * *", "2027-01-31 00:00:00", "2027-03-31 00:00:00"),
        ("0 0 29 2 *", "2027-01-01 00:00:00", "2028-02-29 00:00:00"),
        ("0 12 * * Mon-WED", "2027-01-01 00:00:00", "2027-01-04 12:00:00"),
        ("0 0 * jan,Jul sun", "2027-01-31 00:00:00", "2027-07-04 00:00:00"),
        // Either the day or the weekday may match, unless one of them is `*`.
        ("0 0 13 * fri", "2027-01-02 00:00:00", "2027-01-08 00:00:00"),
        ("0 0 13 * fri", "2027-01-08 00:00:00", "2027-01-13 00:00:00"),
        ("0 0 */2 * sat", "2027-01-02 00:00:00", "2027-01-03 00:00:00"),
        ("@hourly", "2026-12-31 23:59:59", "2027-01-01 00:00:00"),
        ("@midnight", "2027-01-01 00:00:00", "2027-01-02 00:00:00"),
        ("@weekly", "2027-01-01 00:00:00", "2027-01-03 00:00:00"),
        ("@monthly", "2027-01-01 00:00:00", "2027-02-01 00:00:00"),
        ("@annually", "2027-01-01 00:00:00", "2028-01-01 00:00:00"),
        ("@every 1h30m", "2027-01-01 23:00:10", "2027-01-02 00:30:10"),
        ("@every 1.5h", "2027-01-01 00:00:00", "2027-01-01 01:30:00"),
        ("@every 10ms", "2027-01-01 00:00:00", "2027-01-01 00:00:01"),
    ] {
        let parsed = parse(schedule).expect(schedule);
        let actual = parsed.next_after(parse_time(last)).map(format_time);
        assert_eq!(actual.as_deref(), Some(next), "{schedule} after {last}");
    }
}

#[test]
fn impossible_date_never_matches() {
    let schedule = parse("0 0 30 2 *").expect("well formed");
    assert_eq!(schedule.next_after(parse_time("2027-01-01 00:00:00")), None);
}

#[test]
fn reports_invalid_schedules() {
    let errors: Vec<String> = [
        "",
        "* * * *",
        "60 * * * *",
        "* * 0 * *",
        "* * * * 7",
        "5-1 * * * *",
        "1-2-3 * * * *",
        "1/2/3 * * * *",
        "*/0 * * * *",
        "*/-1 * * * *",
        "* * * foo *",
        "@often",
        "@every 5",
        "@every 5x",
        "@every x",
        "CRON_TZ=UTC * * * * *",
        "TZ=UTC 0 * * * *",
    ]
    .iter()
    .map(|it| parse(it).expect_err(it).to_string())
    .collect();
    expect_test::expect![[r#"
        empty spec string
        expected exactly 5 fields, found 4: [* * * *]
        end of range (60) above maximum (59): 60
        beginning of range (0) below minimum (1): 0
        end of range (7) above maximum (6): 7
        beginning of range (5) beyond end of range (1): 5-1
        too many hyphens: 1-2-3
        too many slashes: 1/2/3
        step of range should be a positive number: */0
        negative number (-1) not allowed: -1
        failed to parse int from foo: strconv.Atoi: parsing "foo": invalid syntax
        unrecognized descriptor: @often
        failed to parse duration @every 5: time: missing unit in duration "5"
        failed to parse duration @every 5x: time: unknown unit "x" in duration "5x"
        failed to parse duration @every x: time: invalid duration "x"
        cannot use TZ or CRON_TZ in schedule, use timeZone field instead
        cannot use TZ or CRON_TZ in schedule, use timeZone field instead"#]]
    .assert_eq(&errors.join("\n"));
}

#[test]
fn local_time_round_trips_through_seconds() {
    for (seconds, text) in [
        (0, "1970-01-01 00:00:00"),
        (-1, "1969-12-31 23:59:59"),
        (951_782_400, "2000-02-29 00:00:00"),
        (1_800_000_000, "2027-01-15 08:00:00"),
        (4_107_542_400, "2100-03-01 00:00:00"),
    ] {
        assert_eq!(format_time(LocalTime::from_seconds(seconds)), text);
        assert_eq!(parse_time(text).to_seconds(), seconds);
    }
}
