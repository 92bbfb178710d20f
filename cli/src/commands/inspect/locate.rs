//! Finds the host on which an actor does its work.

use kactor_apiserver::ALL_HOSTS;
use kactor_client::ApiClient;
use kactor_protocol::ActorName;
use kactor_protocol::inspection::{InspectionQuery, InspectionReply, ROWS_MAX};
use kactor_protocol::work::{QueueStatus, WorkQuery};

use crate::commands::insight::{InspectRequest, query_work, send};
use crate::commands::work;

/// Returns `None` for the host that the client is connected to. That host is preferred, unless it lacks the actor or
/// keeps it on standby.
pub async fn locate(client: &ApiClient, actor: &ActorName) -> anyhow::Result<Option<String>> {
    let query = WorkQuery::Queue { actor: actor.clone(), limit: 0 };
    let local = query_work(client, None, query.clone()).await?;
    let hosts: Vec<String> = match local.report.queues.first().map(|it| it.status) {
        Some(QueueStatus::Standby) => {
            let response = query_work(client, Some(ALL_HOSTS), query).await?;
            work::report_unanswered(&response);
            let working = response.report.queues.iter().find(|it| it.status < QueueStatus::Standby);
            if working.is_none() {
                eprintln!("{actor} is on standby here, and no host reports that it is active");
            }
            working.iter().map(|it| it.host.to_string()).collect()
        }
        None if local.unanswered.is_empty() => hosts_with(client, actor).await?,
        _ => Vec::new(),
    };
    match &hosts[..] {
        [] => {}
        [host] => eprintln!("{actor} runs on {host}"),
        [host, ..] => eprintln!("{actor} runs on {} hosts; this is {actor}@{host}", hosts.len()),
    }
    Ok(hosts.into_iter().next())
}

/// Uses a query that outdated hosts answer too.
async fn hosts_with(client: &ApiClient, actor: &ActorName) -> anyhow::Result<Vec<String>> {
    let query = InspectionQuery::Actors { prefix: actor.to_string(), limit: ROWS_MAX };
    let response = send(client, &InspectRequest { query, host: Some(ALL_HOSTS.into()) }).await?;
    response.report_unresponsive_hosts();
    let InspectionReply::Actors { actors } = response.reply()? else { return Ok(Vec::new()) };
    let named = actors.iter().filter(|it| it.address.name == *actor);
    Ok(named.map(|it| it.address.host.to_string()).collect())
}
