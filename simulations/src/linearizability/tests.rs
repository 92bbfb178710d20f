//! Tests the checker on histories with known results, and against a brute-force search.
//!
//! In the helper functions, a return time of 0 means an unknown outcome, and a read of 0 means that the register is
//! absent.

use super::*;

fn call(op: RegisterOp, called_ms: u64, returned_ms: u64) -> RegisterCall {
    let millis = Duration::from_millis;
    RegisterCall {
        op,
        called_at: millis(called_ms),
        returned_at: (returned_ms > 0).then(|| millis(returned_ms)),
    }
}

fn write(value: u64, called_ms: u64, returned_ms: u64) -> RegisterCall {
    call(RegisterOp::Write(value), called_ms, returned_ms)
}

fn read(value: u64, called_ms: u64, returned_ms: u64) -> RegisterCall {
    call(RegisterOp::Read((value > 0).then_some(value)), called_ms, returned_ms)
}

fn is_linearizable(history: &[RegisterCall]) -> bool {
    match check(history) {
        LinearizabilityResult::Linearizable => true,
        LinearizabilityResult::NotLinearizable { .. } => false,
        LinearizabilityResult::TooLarge => panic!("the search exceeded its step limit"),
    }
}

#[test]
fn checks_sequential_histories_by_value() {
    assert!(is_linearizable(&[]));
    assert!(is_linearizable(&[read(0, 1, 2), write(1, 3, 4), read(1, 5, 6)]));
    assert!(!is_linearizable(&[write(1, 3, 4), read(0, 5, 6)]), "an acknowledged write is lost");
    assert!(
        !is_linearizable(&[read(1, 1, 2), write(1, 3, 4)]),
        "a read of a value that is written later"
    );
    assert!(!is_linearizable(&[read(7, 1, 2)]), "a value that was never written");
}

#[test]
fn reads_never_go_back_in_time() {
    let writes = [write(1, 1, 2), write(2, 3, 9)];
    let history = |reads: &[RegisterCall]| [&writes[..], reads].concat();
    assert!(is_linearizable(&history(&[read(1, 4, 5), read(2, 6, 7)])));
    assert!(
        !is_linearizable(&history(&[read(2, 4, 5), read(1, 6, 7)])),
        "a read of the old value after a read of the new one"
    );
    assert!(
        is_linearizable(&history(&[read(2, 4, 6), read(1, 5, 7)])),
        "concurrent reads may differ"
    );
}

#[test]
fn write_with_unknown_outcome_takes_effect_late_or_never() {
    let unknown = write(2, 3, 0);
    assert!(is_linearizable(&[write(1, 1, 2), unknown.clone(), read(1, 5, 6)]));
    assert!(is_linearizable(&[write(1, 1, 2), unknown.clone(), read(1, 5, 6), read(2, 7, 8)]));
    assert!(
        !is_linearizable(&[write(1, 1, 2), unknown.clone(), read(2, 5, 6), read(1, 7, 8)]),
        "a write cannot be undone after it took effect"
    );
    assert!(
        !is_linearizable(&[write(1, 1, 2), read(2, 2, 2), unknown]),
        "a write cannot take effect before it was called"
    );
}

/// Tries every order.
fn brute_force(history: &[RegisterCall], linearized: u32, value: RegisterValue) -> bool {
    let remaining = (0..history.len()).filter(|it| linearized & (1 << it) == 0);
    if remaining.clone().all(|it| history[it].returned_at.is_none()) {
        return true;
    }
    let earliest =
        remaining.clone().filter_map(|it| history[it].returned_at).min().unwrap_or(Duration::MAX);
    remaining.clone().any(|it| {
        let call = &history[it];
        let next_value = match call.op {
            RegisterOp::Write(value) => Some(value),
            RegisterOp::Remove => None,
            RegisterOp::Read(read_value) if read_value == value => value,
            RegisterOp::Read(_) => return false,
        };
        call.called_at <= earliest && brute_force(history, linearized | 1 << it, next_value)
    })
}

#[test]
fn agrees_with_brute_force() {
    let mut state = 7_u64;
    let mut random = |below: u64| {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % below
    };
    let mut n_linearizable = 0;
    for _ in 0..20_000 {
        let history: Vec<RegisterCall> = (1..=6)
            .map(|value| {
                let from = random(12) + 1;
                let until = from + random(6);
                match random(6) {
                    0 | 1 => write(value, from, until),
                    2 => write(value, from, 0),
                    3 => call(RegisterOp::Remove, from, until),
                    _ => read(random(7), from, until),
                }
            })
            .collect();
        let expected = brute_force(&history, 0, None);
        n_linearizable += u32::from(expected);
        assert_eq!(is_linearizable(&history), expected, "{history:#?}");
    }
    assert!(
        (2_000..18_000).contains(&n_linearizable),
        "both results must be common: {n_linearizable}"
    );
}

#[test]
fn checks_long_concurrent_histories_quickly() {
    // Each write overlaps its neighbors, and every tenth has an unknown outcome and is seen late.
    let mut history = Vec::new();
    for step in 0..1_000_u64 {
        let from = step * 10;
        let until = if step % 10 == 9 { 0 } else { from + 35 };
        history.push(write(step + 1, from, until));
        history.push(read(step + 1, from + 36, from + 37));
    }
    // The writes linearize in order, and each read sees the newest one.
    for it in history.iter_mut().filter(|it| matches!(it.op, RegisterOp::Read(_))) {
        it.called_at -= Duration::from_millis(27);
        it.returned_at = Some(it.called_at + Duration::from_millis(1));
    }
    assert!(is_linearizable(&history));
    history.push(read(5, 50_000, 50_001));
    assert!(!is_linearizable(&history), "a stale read at the end");
}
