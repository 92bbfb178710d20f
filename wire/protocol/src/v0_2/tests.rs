//! The JSON here is what kactor 0.2 sends and expects.

use serde_json::{Value, json};

use super::*;
use crate::node::ApiReply;
use crate::node_calls::{BackupCall, NodeCallError};

#[test]
fn backup_calls_and_replies_keep_their_json() {
    let claim = json!({"namespace": "shop", "name": "db"});
    let volume = |order: Value| {
        json!({
            "name": "v", "uid": "u", "host": "n1", "path": null, "capacity_bytes": 5, "created": 7,
            "claim": claim, "claim_uid": "c", "is_selected": true, "is_ready": false,
            "record": {"dueAt": 9}, "order": order,
        })
    };
    let order = json!({"attempt": 1, "host": "n1", "source": claim, "onlyIfMissing": true});
    let hook = json!({
        "pod": "p", "podUid": "u", "container": "c", "command": ["sync"], "timeoutMs": 3,
        "continueOnError": false,
    });
    let context = json!({
        "volume": volume(Value::Null), "cluster": "c", "pods": [{"pre": hook, "post": null}],
        "description": {"size": "1Gi", "labels": {"order": "1", "record": "x"}},
    });
    let selection = json!({"selector": "a=b", "classes": ["c"]});
    let parse = |body: &[u8]| serde_json::from_slice::<Value>(body).unwrap();
    for (request, response) in [
        (json!({"ListVolumes": {"selection": selection}}), json!([volume(order)])),
        (json!("ReadKey"), json!("key")),
        (json!("ReadKey"), Value::Null),
        (json!({"PrepareBackup": {"volume": "v"}}), context),
        (json!({"SaveRecord": {"volume": "v", "record": {"isDamaged": true}}}), Value::Null),
        (json!({"StopPods": {"volume": "v", "attempt": 1}}), json!(2)),
        (json!({"BeginSwap": {"volume": "v", "attempt": 1}}), Value::Null),
        (json!({"UpdateOrder": {"volume": "v", "attempt": 1, "error": "e"}}), Value::Null),
        (json!({"FinishOrder": {"volume": "v", "attempt": 1, "dir": "/v"}}), Value::Null),
    ] {
        let call = BackupCall::from_json(&request.to_string().into()).unwrap();
        assert_eq!(parse(&call_to_api(&call).unwrap().body), request);
        let reply =
            reply_from_api(&call, ApiReply { code: 200, body: response.to_string().into() });
        assert_eq!(parse(&reply_to_api::<BackupCall>(reply).body), response);
    }
}

#[test]
fn errors_keep_their_status_codes() {
    for (error, code) in [
        (NodeCallError::NotServed, 404),
        (NodeCallError::TooLarge("a".into()), 413),
        (NodeCallError::Failed("b".into()), 400),
    ] {
        let reply = reply_to_api::<BackupCall>(Err(error.clone()));
        assert_eq!((reply.code, reply_from_api(&BackupCall::ReadKey, reply)), (code, Err(error)));
    }
}

#[test]
fn retirement_is_the_last_possible_boot() {
    let old = ConfirmBootReply::Outdated { known: Boot { number: u64::MAX, nonce: 0 } };
    assert_eq!(BootReply::from(old), BootReply::Retired);
    assert_eq!(ConfirmBootReply::from(BootReply::Retired), old);
}
