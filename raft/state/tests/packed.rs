//! Compares a replica whose expiring objects are packed with one that has mapped no body.

#![allow(clippy::unwrap_used, reason = "test helpers report failures by panicking")]

use std::sync::Arc;

use bytes::Bytes;
use kactor_protocol::ids::Uid;
use kactor_protocol::store::{Key, Precondition, Propose, StoreValue, Write};
use kactor_protocol::time::Timestamp;
use kactor_state::{BodyCopy, BodyFile, ClusterState, Command, DamageFlag, SnapshotWriter};

const N_KEYS: u64 = 900;

/// Maps the bodies of the expiring objects, as a checkpoint does.
pub fn map_bodies(state: &mut ClusterState, damage: &DamageFlag) {
    let (mut contents, mut places) = (Vec::new(), Vec::new());
    for record in state.version_records() {
        let Some(object) = record.object.filter(|it| it.expires_at.is_some()) else { continue };
        let start = contents.len();
        contents.extend_from_slice(&object.value.body);
        places.push((record.key, record.revision, start..contents.len()));
    }
    let contents = Bytes::from(contents);
    for (key, revision, range) in places {
        // The file grows with every body.
        let file = BodyFile { contents: contents.slice(..range.end), damage: damage.clone() };
        state.use_body_copy(BodyCopy { key, revision, file: Arc::new(file), range });
    }
}

fn key(nth: u64) -> Key {
    Key::new("", "events", &format!("n{}", nth % 3), &format!("é{nth}")).unwrap()
}

fn random_write(random: &mut impl FnMut(u64) -> u64, is_shrinking: bool) -> Write {
    let key = key(random(N_KEYS));
    let uuid = format!("{:08x}-0000-4abc-8def-{:012x}", random(1 << 31), random(1 << 31));
    let uid = Uid::from(match random(6) {
        0 => uuid.to_uppercase(),
        1 => uuid.replace('-', "0"),
        2 => "ü".repeat([0, 1, 18, 600][random(4) as usize]),
        _ => uuid,
    });
    let body = Bytes::from(random(3).to_string().repeat(random(3) as usize));
    let (storage_version, flags) = (random(3).wrapping_sub(1), random(3).wrapping_sub(1));
    let value =
        StoreValue { storage_version: storage_version as u16, flags: flags as u32, uid, body };
    let expires_at = Some(Timestamp(random(50).wrapping_sub(1))).filter(|it| it.0 > 0);
    match random(10) {
        0 => Write::Touch { key },
        1 | 2 => Write::Put { key, precondition: Precondition::Absent, value, expires_at },
        nth if nth == 3 || is_shrinking => Write::Delete { key, precondition: Precondition::None },
        _ => Write::Put { key, precondition: Precondition::None, value, expires_at },
    }
}

#[test]
fn packing_changes_no_result() {
    let mut seed = 1_u64;
    let mut random = move |n: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) % n
    };
    let (mut plain, mut packed) = (ClusterState::new(), ClusterState::new());
    let mut damage = DamageFlag::default();
    for round in 0..40 {
        let (plain_before, packed_before) = (plain.clone(), packed.clone());
        for nth in 0..200 {
            let (index, now) = (plain.applied_index() + 1, Timestamp(round));
            let proposal = Propose::single_write(random_write(&mut random, round >= 25));
            let command = match nth {
                150 => Command::Compact { now, revision: plain_before.revision() },
                _ => Command::Transact { now, proposal },
            };
            let (expected, actual) = (plain.apply(index, &command), packed.apply(index, &command));
            assert_eq!((expected.outcome, expected.changes), (actual.outcome, actual.changes));
            assert_eq!(expected.removed_versions, actual.removed_versions);
        }
        if round == 20 {
            damage = DamageFlag::default();
        }
        map_bodies(&mut packed, &damage);
        assert!(plain == packed && plain_before == packed_before, "round {round}");
        assert!(SnapshotWriter::new(&plain).eq(SnapshotWriter::new(&packed)));
        assert_eq!(plain.next_expiry(), packed.next_expiry());
        packed.verify_bodies().unwrap();
        for _ in 0..10 {
            let (after, now, oldest) =
                (key(random(N_KEYS)), Timestamp(random(50)), plain.compacted());
            let prefix = ["", "//events/n1/"][random(2) as usize];
            let limit = [0, 1, 70][random(3) as usize];
            let read = |it: &ClusterState| {
                let object = it.get_at(&after, oldest).unwrap().map(|it| it.into_owned());
                (object, it.range(prefix, Some(&after), limit, Some(oldest)), it.plan_expiry(now))
            };
            assert_eq!(read(&plain), read(&packed));
        }
    }
}
