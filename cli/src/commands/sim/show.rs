//! `kactor sim show`: renders a run's trace as a timeline, in the terminal or as an HTML page.

use std::io::IsTerminal;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail};
use kactor_simulations::timeline::{
    TextOptions, Timeline, TimelineFilter, render_page, render_text,
};
use kactor_simulations::trace::ParsedTrace;

use crate::flags::sim::SimShowArgs;

/// Used if the terminal's width is unknown.
const DEFAULT_COLUMNS: usize = 80;
/// Maximum size of a trace file; a run records at most two million lines.
const TRACE_BYTES_MAX: u64 = 1 << 30;

pub fn run(args: &SimShowArgs) -> anyhow::Result<ExitCode> {
    let timeline = read_timeline(&args.file)?;
    let filter = build_filter(args, &timeline)?;
    if let Some(out) = &args.html {
        let name = args.file.file_name().map(|it| it.to_string_lossy().into_owned());
        let page = render_page(&timeline, &filter, &name.unwrap_or_default())?;
        std::fs::write(out, page).with_context(|| format!("failed to write {}", out.display()))?;
        println!("wrote {}; open it in a browser", out.display());
        return Ok(ExitCode::SUCCESS);
    }
    let is_terminal = std::io::stdout().is_terminal();
    let columns = if is_terminal { terminal_columns() } else { None };
    let style = TextOptions {
        columns: columns.unwrap_or(DEFAULT_COLUMNS),
        truncate: is_terminal,
        colors: is_terminal,
    };
    print!("{}", render_text(&timeline, &filter, &style));
    Ok(ExitCode::SUCCESS)
}

fn read_timeline(path: &Path) -> anyhow::Result<Timeline> {
    let context = || format!("failed to read the trace {}", path.display());
    let n_bytes = std::fs::metadata(path).with_context(context)?.len();
    if n_bytes > TRACE_BYTES_MAX {
        bail!("{} is too large to be a trace ({n_bytes} bytes)", path.display());
    }
    let bytes = std::fs::read(path).with_context(context)?;
    let parsed = ParsedTrace::parse(&String::from_utf8_lossy(&bytes));
    if parsed.lines.is_empty() {
        let cause = parsed.invalid.first().map_or("it is empty".to_owned(), ToString::to_string);
        bail!("{} is not a trace from `kactor sim run --trace`: {cause}", path.display());
    }
    // Show whatever can be parsed: it may be all that remains of a run.
    if parsed.n_invalid > 0 {
        eprintln!("skipped {} invalid lines; the first ones are:", parsed.n_invalid);
        parsed.invalid.iter().for_each(|it| eprintln!("  {it}"));
    }
    if parsed.hash.is_none() {
        eprintln!("the trace is truncated: its last line is missing");
    }
    Ok(Timeline::new(parsed))
}

fn build_filter(args: &SimShowArgs, timeline: &Timeline) -> anyhow::Result<TimelineFilter> {
    if let Some(host) = args.host.as_ref().filter(|it| !timeline.hosts.contains(it)) {
        bail!("the trace has no host {host:?}; it has {}", timeline.hosts.join(", "));
    }
    let from = args.from.unwrap_or_default();
    if from > timeline.end {
        bail!("the run ended after {:?}, before --from", timeline.end);
    }
    if args.until.is_some_and(|until| until < from) {
        bail!("--until is before --from");
    }
    Ok(TimelineFilter {
        from,
        until: args.until,
        host: args.host.clone(),
        actor: args.actor.clone(),
        kinds: args.only.clone(),
    })
}

fn terminal_columns() -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok();
    size.map(|it| usize::from(it.ws_col)).filter(|it| *it > 0)
}
