//! A node's calls as kactor 0.2 sends them: JSON in a `CallApi` for a resource that does not exist.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::message::Message;
use crate::node::{ApiReply, ApiTarget, ApiVerb, CallApi};
use crate::node_calls::{BackupCall, BackupReply, NodeCallError, PollIngress};

const GROUP: &str = "kactor.internal";
/// Far more than a valid call has. Its tree takes many times as much memory.
const CALL_BYTES_MAX: usize = 1 << 20;
/// The fields that are JSON text in a message, and objects in 0.2.
const DOCUMENT_FIELDS: [&str; 3] = ["record", "order", "description"];
/// The fields that 0.2 does not have.
const LATER_FIELDS: [&str; 3] = ["copy", "users", "is_labeled"];

/// A call that has this form.
pub trait JsonCall: Message {
    type Output: Send + 'static;
    const RESOURCE: &'static str;

    fn to_json(&self) -> serde_json::Result<Bytes>;
    fn from_json(body: &Bytes) -> serde_json::Result<Self>;
    fn output_to_json(output: Self::Output) -> serde_json::Result<Bytes>;
    /// The JSON does not say what it is, so that depends on the call.
    fn output_from_json(&self, body: Bytes) -> serde_json::Result<Self::Output>;

    /// The result of a call that 0.2 does not have, and that is therefore not sent.
    fn output_if_unknown(&self) -> Option<Self::Output> {
        None
    }
}

pub fn call_to_api<C: JsonCall>(call: &C) -> Result<CallApi, NodeCallError> {
    let target = ApiTarget {
        group: GROUP.to_owned(),
        version: "v1".to_owned(),
        resource: C::RESOURCE.to_owned(),
        subresource: None,
        namespace: None,
        name: None,
    };
    let body = call.to_json().map_err(invalid)?;
    Ok(CallApi { verb: ApiVerb::Create, target, options: Vec::new(), body })
}

/// Returns `None` if the request is not a `C`.
pub fn call_from_api<C: JsonCall>(call: &CallApi) -> Option<Result<C, NodeCallError>> {
    let is_match = call.target.group == GROUP && call.target.resource == C::RESOURCE;
    is_match.then(|| C::from_json(&call.body).map_err(invalid))
}

pub fn reply_to_api<C: JsonCall>(reply: Result<C::Output, NodeCallError>) -> ApiReply {
    let error = match reply.and_then(|it| C::output_to_json(it).map_err(invalid)) {
        Ok(body) => return ApiReply { code: 200, body },
        Err(error) => error,
    };
    let code = match error {
        NodeCallError::NotServed => 404,
        NodeCallError::TooLarge(_) => 413,
        NodeCallError::Failed(_) => 400,
    };
    ApiReply { code, body: json!({ "message": error.to_string() }).to_string().into() }
}

pub fn reply_from_api<C: JsonCall>(call: &C, reply: ApiReply) -> Result<C::Output, NodeCallError> {
    if reply.code == 200 {
        return call.output_from_json(reply.body).map_err(invalid);
    }
    let status: Value = serde_json::from_slice(&reply.body).unwrap_or_default();
    let message = status["message"].as_str().unwrap_or_default().to_owned();
    Err(match reply.code {
        403 | 404 => NodeCallError::NotServed,
        413 => NodeCallError::TooLarge(message),
        _ => NodeCallError::Failed(message),
    })
}

fn invalid(error: serde_json::Error) -> NodeCallError {
    NodeCallError::Failed(format!("invalid JSON from or for a host of kactor 0.2: {error}"))
}

impl JsonCall for PollIngress {
    type Output = Bytes;
    const RESOURCE: &'static str = "ingresspolls";

    fn to_json(&self) -> serde_json::Result<Bytes> {
        Ok(self.poll.clone())
    }

    fn from_json(body: &Bytes) -> serde_json::Result<Self> {
        Ok(Self { poll: body.clone() })
    }

    fn output_to_json(output: Bytes) -> serde_json::Result<Bytes> {
        Ok(output)
    }

    fn output_from_json(&self, body: Bytes) -> serde_json::Result<Bytes> {
        Ok(body)
    }
}

impl JsonCall for BackupCall {
    type Output = BackupReply;
    const RESOURCE: &'static str = "volumebackups";

    fn to_json(&self) -> serde_json::Result<Bytes> {
        write(self)
    }

    fn from_json(body: &Bytes) -> serde_json::Result<Self> {
        if body.len() > CALL_BYTES_MAX {
            return Err(serde::de::Error::custom("the call is too large"));
        }
        read(body)
    }

    fn output_to_json(output: BackupReply) -> serde_json::Result<Bytes> {
        match output {
            BackupReply::Done => write(&Value::Null),
            BackupReply::Volumes(it) => write(&it),
            BackupReply::Key(it) | BackupReply::Settings(it) => write(&it),
            BackupReply::Context(it) => write(&it),
            BackupReply::Cluster(it) => write(&it),
            BackupReply::Needed { paths } => write(&paths),
            BackupReply::PodsLeft(it) => write(&it),
            BackupReply::Standby(it) => write(&it),
        }
    }

    fn output_from_json(&self, body: Bytes) -> serde_json::Result<BackupReply> {
        match self {
            Self::ListVolumes { .. } => read(&body).map(BackupReply::Volumes),
            Self::ReadKey => read(&body).map(BackupReply::Key),
            Self::ReadSettings => read(&body).map(BackupReply::Settings),
            Self::ReadCluster => read(&body).map(BackupReply::Cluster),
            Self::FindNeeded { .. } => read(&body).map(|paths| BackupReply::Needed { paths }),
            Self::Standby(_) => read(&body).map(BackupReply::Standby),
            Self::PrepareBackup { .. } => read(&body).map(BackupReply::Context),
            Self::StopPods { .. } => read(&body).map(BackupReply::PodsLeft),
            Self::SaveRecord { .. }
            | Self::BeginSwap { .. }
            | Self::UpdateOrder { .. }
            | Self::FinishOrder { .. } => Ok(BackupReply::Done),
        }
    }

    fn output_if_unknown(&self) -> Option<BackupReply> {
        match self {
            Self::ReadSettings => Some(BackupReply::Settings(None)),
            Self::ReadCluster => Some(BackupReply::Cluster(None)),
            Self::FindNeeded { .. } => Some(BackupReply::Needed { paths: Vec::new() }),
            _ => None,
        }
    }
}

fn write(value: &impl Serialize) -> serde_json::Result<Bytes> {
    let mut tree = serde_json::to_value(value)?;
    convert_documents(&mut tree, |it| serde_json::from_str(it.as_str().unwrap_or_default()))?;
    Ok(tree.to_string().into())
}

fn read<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
    let mut tree = serde_json::from_slice(body)?;
    convert_documents(&mut tree, |it| Ok(it.to_string().into()))?;
    serde_json::from_value(tree)
}

/// The parser's depth limit bounds the recursion.
fn convert_documents(
    tree: &mut Value,
    convert: fn(&Value) -> serde_json::Result<Value>,
) -> serde_json::Result<()> {
    for item in tree.as_array_mut().into_iter().flatten() {
        convert_documents(item, convert)?;
    }
    if let Some(fields) = tree.as_object_mut() {
        fields.retain(|name, _| !LATER_FIELDS.contains(&name.as_str()));
    }
    for (name, value) in tree.as_object_mut().into_iter().flatten() {
        match DOCUMENT_FIELDS.contains(&name.as_str()) && !value.is_null() {
            true => *value = convert(value)?,
            false => convert_documents(value, convert)?,
        }
    }
    Ok(())
}
