//! Table-driven tests of the decision on a join request.

use std::time::Duration;

use super::*;

const NOW: Timestamp = Timestamp(1_000_000);

fn host(name: &str) -> HostId {
    HostId::new(name).unwrap()
}

fn record(role: HostRole, replica: u64, port: u16) -> HostRecord {
    HostRecord {
        key_hash: KeyHash::of(&replica.to_le_bytes()),
        role,
        replica: (role == HostRole::Control).then_some(ReplicaId(replica)),
        cluster: "c".into(),
        address: ([192, 0, 2, 1], port).into(),
        version: "0.1.0".into(),
        feature_level: 1,
        joined_at: Timestamp(1),
        started_at: Timestamp(1),
        leaving: false,
        is_pending: false,
        next_role: None,
    }
}

fn token(role: TokenRole, uses_max: u32) -> TokenRecord {
    TokenRecord {
        secret_hash: KeyHash::of(b"secret"),
        role,
        created_at: Timestamp(1),
        expires_at: Timestamp(2_000_000),
        uses_max,
        used_by: Vec::new(),
        revoked: false,
    }
}

fn joining_host(name: &str) -> JoiningHost {
    JoiningHost {
        host: host(name),
        key_hash: KeyHash::of(name.as_bytes()),
        secret_hash: KeyHash::of(b"secret"),
        address: ([192, 0, 2, 1], 9).into(),
        version: "0.1.0".into(),
        feature_level: 1,
        worker_unsupported: None,
    }
}

struct JoinFixture {
    token: Option<TokenRecord>,
    hosts: Hosts,
    voters: BTreeSet<ReplicaId>,
}

/// A cluster with control hosts c1, c2, …, of which the first `n_voters` vote.
fn cluster_with(token: TokenRecord, n_control: u64, n_voters: u64) -> JoinFixture {
    let records = (1..=n_control)
        .map(|id| (host(&format!("c{id}")), record(HostRole::Control, id, 6000 + id as u16)));
    let voters = (1..=n_voters).map(ReplicaId).collect();
    JoinFixture { token: Some(token), hosts: records.collect(), voters }
}

impl JoinFixture {
    fn join(&self, joining_host: &JoiningHost) -> Result<JoinGrant, JoinRejection> {
        let state = JoinState {
            token: self.token.as_ref(),
            hosts: &self.hosts,
            voters: &self.voters,
            feature_level: 1,
            next_replica: ReplicaId(9),
            cluster: "c",
        };
        decide_join(joining_host, state, NOW)
    }

    fn role_or_rejection(&self, joining_host: &JoiningHost) -> String {
        match self.join(joining_host) {
            Ok(it) => format!("{} {:?}", it.record.role, it.record.replica.map(|it| it.0)),
            Err(error) => format!("{error:?}").split([' ', '{']).next().unwrap().to_owned(),
        }
    }
}

#[test]
fn any_token_makes_first_three_hosts_control_hosts() {
    let roles: Vec<String> = [(1, 1), (2, 1), (3, 3), (4, 3)]
        .map(|(n, voters)| {
            cluster_with(token(TokenRole::Any, 9), n, voters)
                .role_or_rejection(&joining_host("new"))
        })
        .into();
    assert_eq!(roles, ["control Some(9)", "control Some(9)", "worker None", "worker None"]);
}

#[test]
fn token_role_restricts_host_role() {
    assert_eq!(
        cluster_with(token(TokenRole::Worker, 9), 1, 1).role_or_rejection(&joining_host("new")),
        "worker None"
    );
    assert_eq!(
        cluster_with(token(TokenRole::Control, 9), 3, 3).role_or_rejection(&joining_host("new")),
        "control Some(9)"
    );
    let mut cluster = cluster_with(token(TokenRole::Worker, 9), 2, 1);
    let mut rejoining = joining_host("c2");
    rejoining.key_hash = cluster.hosts[&host("c2")].key_hash;
    assert_eq!(
        cluster.role_or_rejection(&rejoining),
        "WrongRole",
        "a worker token cannot rejoin a control host"
    );
    cluster.token = Some(token(TokenRole::Any, 9));
    assert_eq!(cluster.role_or_rejection(&rejoining), "control Some(9)");
}

#[test]
fn ignores_control_hosts_from_before_restore() {
    let mut cluster = cluster_with(token(TokenRole::Any, 9), 3, 1);
    for name in ["c2", "c3"] {
        cluster.hosts.get_mut(&host(name)).unwrap().cluster = "old-cluster".into();
    }
    assert_eq!(
        cluster.role_or_rejection(&joining_host("new")),
        "control Some(9)",
        "they do not count as learners either"
    );
    let mut same_address = joining_host("new");
    same_address.address = cluster.hosts[&host("c2")].address;
    assert_eq!(
        cluster.role_or_rejection(&same_address),
        "control Some(9)",
        "a former host's address is free"
    );
    assert_eq!(
        cluster.role_or_rejection(&joining_host("c2")),
        "NameTaken",
        "a former host's name is still taken"
    );
}

#[test]
fn allows_at_most_two_learners() {
    let full = cluster_with(token(TokenRole::Control, 9), 5, 3);
    let rejection = full.join(&joining_host("new")).unwrap_err();
    assert_eq!(rejection, JoinRejection::TooManyLearners { waiting: "c4, c5".into() });
    assert_eq!(
        cluster_with(token(TokenRole::Control, 9), 4, 3).role_or_rejection(&joining_host("new")),
        "control Some(9)"
    );
    assert_eq!(
        cluster_with(token(TokenRole::Worker, 9), 5, 3).role_or_rejection(&joining_host("new")),
        "worker None"
    );
}

#[test]
fn rejects_invalid_tokens_with_reason() {
    let result_with = |change: fn(&mut TokenRecord)| {
        let mut cluster = cluster_with(token(TokenRole::Any, 1), 1, 1);
        change(cluster.token.as_mut().unwrap());
        cluster.role_or_rejection(&joining_host("new"))
    };
    assert_eq!(result_with(|it| it.secret_hash = KeyHash::of(b"guess")), "UnknownToken");
    assert_eq!(result_with(|it| it.revoked = true), "RevokedToken");
    assert_eq!(result_with(|it| it.expires_at = NOW), "ExpiredToken");
    assert_eq!(result_with(|it| it.used_by = vec![host("other")]), "UsedToken");
    assert_eq!(
        result_with(|it| it.expires_at = NOW.plus(std::time::Duration::from_millis(1))),
        "control Some(9)"
    );
    let without_token = JoinFixture { token: None, ..cluster_with(token(TokenRole::Any, 1), 1, 1) };
    assert_eq!(without_token.role_or_rejection(&joining_host("new")), "UnknownToken");
    let mut revoked = cluster_with(token(TokenRole::Any, 1), 1, 1);
    revoked.token.as_mut().unwrap().revoked = true;
    let guess = JoiningHost { secret_hash: KeyHash::of(b"guess"), ..joining_host("c1") };
    assert_eq!(
        revoked.role_or_rejection(&guess),
        "UnknownToken",
        "a wrong secret reveals nothing about the token"
    );
}

#[test]
fn binds_name_to_key_and_allows_retry() {
    let mut cluster = cluster_with(token(TokenRole::Any, 1), 1, 1);
    assert_eq!(cluster.role_or_rejection(&joining_host("c1")), "NameTaken");
    let first = cluster.join(&joining_host("new")).unwrap();
    assert_eq!(first.token.used_by, [host("new")]);
    cluster.token = Some(first.token);
    cluster.hosts.insert(host("new"), first.record);
    let retry = cluster.join(&joining_host("new")).unwrap();
    assert_eq!(retry.token.used_by, [host("new")], "a retry does not count as another use");
    assert_eq!(
        retry.record.replica,
        Some(ReplicaId(9)),
        "the host gets a new replica ID each time"
    );
    let replay = JoiningHost { address: ([192, 0, 2, 1], 10).into(), ..joining_host("other") };
    assert_eq!(cluster.role_or_rejection(&replay), "UsedToken");
    let same_name = JoiningHost { key_hash: KeyHash::of(b"other"), ..joining_host("new") };
    assert_eq!(
        cluster.role_or_rejection(&same_name),
        "NameReserved",
        "the host that joined first may still start"
    );
    cluster.hosts.get_mut(&host("new")).unwrap().is_pending = false;
    assert_eq!(cluster.role_or_rejection(&same_name), "NameTaken");
}

#[test]
fn rejects_leaving_host_used_address_and_old_version() {
    let mut cluster = cluster_with(token(TokenRole::Any, 9), 2, 1);
    let same_address =
        JoiningHost { address: cluster.hosts[&host("c2")].address, ..joining_host("new") };
    assert_eq!(cluster.role_or_rejection(&same_address), "AddressTaken");
    assert_eq!(
        cluster.role_or_rejection(&JoiningHost { feature_level: 0, ..joining_host("new") }),
        "TooOld"
    );
    let mut rejoining = joining_host("c2");
    rejoining.key_hash = cluster.hosts[&host("c2")].key_hash;
    cluster.hosts.get_mut(&host("c2")).unwrap().leaving = true;
    assert_eq!(cluster.role_or_rejection(&rejoining), "Leaving");
}

#[test]
fn hosts_behind_nat_are_workers_and_may_share_an_address() {
    let behind_nat =
        |name| JoiningHost { address: ([192, 168, 1, 2], NO_PORT).into(), ..joining_host(name) };
    let mut cluster = cluster_with(token(TokenRole::Any, 9), 1, 1);
    let first = cluster.join(&behind_nat("first")).unwrap().record;
    cluster.hosts.insert(host("first"), first);
    assert_eq!(cluster.role_or_rejection(&behind_nat("second")), "worker None");
    cluster.token = Some(token(TokenRole::Control, 9));
    assert_eq!(cluster.role_or_rejection(&behind_nat("second")), "WrongRole");
}

#[test]
fn rejects_host_that_cannot_be_worker() {
    let reason = "--runtime none has no node".to_owned();
    let without_node =
        JoiningHost { worker_unsupported: Some(reason.clone()), ..joining_host("new") };
    let rejection = cluster_with(token(TokenRole::Any, 9), 3, 3).join(&without_node).unwrap_err();
    assert_eq!(rejection, JoinRejection::CannotBeWorker { host: host("new"), why: reason });
    assert_eq!(
        cluster_with(token(TokenRole::Worker, 9), 1, 1).role_or_rejection(&without_node),
        "CannotBeWorker"
    );
    assert_eq!(
        cluster_with(token(TokenRole::Any, 9), 1, 1).role_or_rejection(&without_node),
        "control Some(9)"
    );
}

/// A host whose join was accepted `ago`, and that has not started since.
fn not_started_record(role: HostRole, ago: Duration) -> HostRecord {
    let joined_at = NOW.minus(ago);
    HostRecord { is_pending: true, joined_at, started_at: joined_at, ..record(role, 2, 9) }
}

#[test]
fn releases_reservation_of_host_that_never_started() {
    let minute = Duration::from_secs(60);
    for (role, ago, expected) in [
        (HostRole::Worker, minute / 2, "NameReserved"),
        (HostRole::Worker, minute, "worker None"),
        (HostRole::Control, minute, "NameReserved"),
        (HostRole::Control, 10 * minute, "worker None"),
    ] {
        let mut cluster = cluster_with(token(TokenRole::Worker, 1), 1, 1);
        cluster.token.as_mut().unwrap().used_by = vec![host("new")];
        cluster.hosts.insert(host("new"), not_started_record(role, ago));
        assert_eq!(cluster.role_or_rejection(&joining_host("new")), expected, "{role} {ago:?}");
        // Its address and its token use are released too.
        let other = cluster.role_or_rejection(&joining_host("other"));
        let is_free = expected != "NameReserved";
        assert_eq!(other, if is_free { "worker None" } else { "UsedToken" }, "{role} {ago:?}");
        if is_free {
            let grant = cluster.join(&joining_host("other")).unwrap();
            assert_eq!(grant.token.used_by, [host("other")]);
            assert!(grant.record.is_pending, "the host is pending until it announces itself");
        }
        // The original host may still join late, unless it was replaced.
        let key_hash = cluster.hosts[&host("new")].key_hash;
        let late = JoiningHost { key_hash, ..joining_host("new") };
        let is_worker = role == HostRole::Worker;
        assert_eq!(
            cluster.role_or_rejection(&late),
            if is_worker { "worker None" } else { "WrongRole" }
        );
    }
}
