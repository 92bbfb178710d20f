//! `kactor top`: the recent load of each actor, followed by what slows the cluster down and the command to run next.

use std::io::{IsTerminal, stdout};
use std::process::ExitCode;
use std::time::Duration;

use kactor_apiserver::ALL_HOSTS;
use kactor_apiserver::work_inspection::WorkResponse;
use kactor_client::ApiClient;
use kactor_json::{Value, json};
use kactor_protocol::inspection::{InspectionQuery, InspectionReply, ROWS_MAX, TopSortKey};
use kactor_protocol::work::{ActorLoad, WindowStats, WorkQuery, format_ms};
use kactor_runtime::env::Env;
use kactor_text::terminal::escape;

use super::{format_next, report_unanswered};
use crate::commands::insight::{InspectRequest, query_work, send};
use crate::flags::{OutputFormat, TopOrder};
use crate::print::{self, table};

const JSON_ROWS: u32 = 20;
/// Leaves room for the bottlenecks on a terminal of 24 lines.
const TEXT_ROWS: usize = 12;
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

#[derive(PartialEq, Eq)]
pub(super) enum Refresh {
    Never,
    Periodic,
}

pub(super) async fn run(
    client: &ApiClient,
    host: &str,
    order: TopOrder,
    refresh: Refresh,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let by = match order {
        TopOrder::Busy => TopSortKey::Busy,
        TopOrder::Handled => TopSortKey::Handled,
        TopOrder::Mailbox => TopSortKey::Mailbox,
        TopOrder::Wait => TopSortKey::OldestWait,
        TopOrder::Restarts => TopSortKey::Restarts,
    };
    if refresh == Refresh::Never {
        return Ok(show(&read_load(client, host, by).await?, output));
    }
    let (env, redraws) = (Env::host(), output == OutputFormat::Text && stdout().is_terminal());
    loop {
        let response = read_load(client, host, by).await?;
        if redraws {
            println!("{CLEAR_SCREEN}{}  Press Ctrl-C to stop.", env.wall().rfc3339());
        }
        show(&response, output);
        env.sleep(REFRESH_INTERVAL).await;
    }
}

fn show(response: &WorkResponse, output: OutputFormat) -> ExitCode {
    report_unanswered(response);
    if response.report.actors.is_empty() {
        return ExitCode::FAILURE;
    }
    match output {
        OutputFormat::Json => print::json(&to_json(response)),
        OutputFormat::Text => print!("{}", render(response)),
    }
    ExitCode::SUCCESS
}

/// A host that runs 0.2 reports no load, so its actors are listed with only the length and age of their mailboxes.
async fn read_load(client: &ApiClient, host: &str, by: TopSortKey) -> anyhow::Result<WorkResponse> {
    let mut response =
        query_work(client, Some(host), WorkQuery::Load { by, limit: JSON_ROWS }).await?;
    let outdated = response.unanswered.iter().filter(|it| it.is_outdated);
    let outdated: Vec<&str> = outdated.map(|it| it.host.as_str()).collect();
    if outdated.is_empty() {
        return Ok(response);
    }
    let query = InspectionQuery::Top { by, limit: ROWS_MAX };
    let reply = send(client, &InspectRequest { query, host: Some(host.to_owned()) }).await?;
    if let InspectionReply::Top { mut actors } = reply.reply()? {
        actors.retain(|it| outdated == [ALL_HOSTS] || outdated.contains(&it.address.host.as_str()));
        response.report.actors.extend(actors.into_iter().map(|row| ActorLoad {
            busy: WindowStats::default(),
            finished: WindowStats::default(),
            pending: row.mailbox_len.into(),
            oldest_ms: row.oldest_wait_ms,
            waits_for: None,
            row,
        }));
    }
    ActorLoad::sort(&mut response.report.actors, by);
    response.report.actors.truncate(JSON_ROWS as usize);
    Ok(response)
}

/// Each actor has the fields of `kactor actors`, and its load under `load`.
fn to_json(response: &WorkResponse) -> Value {
    let WorkResponse { report, bottlenecks, unanswered, is_from_worker } = response;
    let actors = report.actors.iter().map(|actor| {
        let mut load = json!(actor);
        let mut row = load.as_object_mut().and_then(|it| it.remove("row")).unwrap_or_default();
        row["host"] = json!(actor.row.address.host);
        row["load"] = load;
        row
    });
    json!({ "Top": {
        "actors": Value::Array(actors.collect()), "bottlenecks": bottlenecks, "clients": report.clients,
        "stages": report.stages, "disks": report.disks, "links": report.links, "unanswered": unanswered,
        "is_from_worker": is_from_worker,
    }})
}

fn render(response: &WorkResponse) -> String {
    let row = |it: &ActorLoad| {
        let known = |text: String| if it.busy.window_ms == 0 { "-".to_owned() } else { text };
        vec![
            it.row.address.name.to_string(),
            it.row.address.host.to_string(),
            known(format!("{:.1}%", it.busy.per_mille() as f64 / 10.0)),
            known(format!("{:.1}/s", it.finished.per_second())),
            known(format_ms(it.finished.mean_us() / 1000)),
            known(format_ms(it.finished.max_us / 1000)),
            it.row.restarts.to_string(),
            it.pending.to_string(),
            format_ms(it.oldest_ms),
            it.waits_for.clone().unwrap_or_default(),
        ]
    };
    let header =
        ["ACTOR", "HOST", "BUSY", "RATE", "MEAN", "MAX", "RESTARTS", "PENDING", "WAIT", "FOR"];
    let rows: Vec<_> = response.report.actors.iter().take(TEXT_ROWS).map(row).collect();
    let mut out = table(&header, &rows) + "\n";
    for it in &response.bottlenecks {
        out += &format!("{}\n  {}", escape(&it.message), format_next(&it.next));
    }
    if response.bottlenecks.is_empty() && response.unanswered.is_empty() && !response.is_from_worker
    {
        out += "No bottleneck found. `why` lists the problems of workloads.\n";
    }
    out
}
