//! Decides whether a series of samples shows a leak.
//!
//! Work in progress and garbage that is freed in cycles only add to a value. So the rule looks at the *floor* of a time
//! window, which is its lowest sample. A leak raises the floor from each window to the next.

/// With three windows, a single step, such as a cache that is filled once, is not a leak.
pub const WINDOWS: usize = 3;
/// The minimum of fewer samples would mostly be noise.
const SAMPLES_PER_WINDOW_MIN: usize = 2;

/// Returns the floor of each window, or `None` if there are too few samples to judge.
pub fn floors(samples: &[u64]) -> Option<[u64; WINDOWS]> {
    let start = |window: usize| window * samples.len() / WINDOWS;
    let floor = |window| *samples[start(window)..start(window + 1)].iter().min().unwrap();
    (samples.len() >= WINDOWS * SAMPLES_PER_WINDOW_MIN).then(|| std::array::from_fn(floor))
}

/// Whether each floor exceeds the previous one by more than `tolerance`.
pub fn is_growing(floors: [u64; WINDOWS], tolerance: u64) -> bool {
    floors.windows(2).all(|it| it[1] > it[0] + tolerance)
}

#[test]
fn catches_steady_leaks_but_not_noise_or_cycles() {
    fn noise(time: u64) -> u64 {
        time * 7919 % 101
    }
    /// The value at each of 120 samples.
    type Series = fn(u64) -> u64;
    let cases: [(&str, Series, u64, bool); 13] = [
        ("constant", |_| 50, 0, false),
        ("noise", |t| 1000 + noise(t), 5, false),
        ("saw-tooth", |t| 1000 + t % 17 * 100, 0, false),
        ("saw-tooth that is longer than a window", |t| (t + 20) % 70 * 100, 0, false),
        ("one step", |t| if t < 50 { 10 } else { 900 }, 0, false),
        ("a spike at the end", |t| if t < 110 { 10 } else { 900 }, 0, false),
        ("fills up early", |t| t.min(30) * 100, 0, false),
        ("shrinks", |t| 1000 - t, 0, false),
        ("drifts within the tolerance", |t| t / 10, 4, false),
        ("a file per exec probe", |t| 300 + 15 * t, 5, true),
        ("a mount now and then", |t| 12 + t / 35, 0, true),
        ("a leak below noise", |t| 1000 + t + noise(t), 5, true),
        ("a leak below a saw-tooth", |t| t + t % 17 * 100, 5, true),
    ];
    for (name, series, tolerance, expected) in cases {
        let floors = floors(&(0..120).map(series).collect::<Vec<_>>()).unwrap();
        assert_eq!(is_growing(floors, tolerance), expected, "{name}: {floors:?}");
    }
}

#[test]
fn too_few_samples_give_no_verdict() {
    assert_eq!(floors(&[1, 2, 3, 4, 5]), None);
    assert_eq!(floors(&[2, 1, 3, 4, 7, 6, 5]), Some([1, 3, 5]));
}
