//! `raftkv cluster top`: shows the busiest clients, commands and keys, the use of memory, and the
//! slow log of all nodes. It refreshes on a terminal, and otherwise prints once.

mod layout;
mod sections;
mod source;

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raftkv_api_client::ErrorCode;
use raftkv_archive::timestamp;
use raftkv_config::flags::units::time_in;
use rustix::termios::tcgetwinsize;
use tokio::time::{Instant, sleep_until};

use super::status::explain_local_failure;
use crate::commands::remote::Target;
use crate::output::{self, CodedError};
use crate::runtime;
use layout::Size;
use sections::View;
use source::{Answer, Source};

/// The least time between two requests, also after a failure.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct Top {
    /// How long the nodes watch their requests for each report (100ms to 10s)
    #[arg(long, value_name = "TIME", default_value = "1s")]
    #[arg(value_parser = time_in(100..=10_000, 1_000))]
    window: u64,
    /// The most entries in each list (1 to 100)
    #[arg(long, value_name = "N", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=100))]
    limit: u8,
}

impl Top {
    pub(super) async fn run(self, target: &Target, shard: Option<u16>) -> anyhow::Result<()> {
        let (source, answer) = match Box::pin(self.ask_first(target, shard)).await {
            Ok(first) => first,
            Err(error) => return output::finish(target.json, Err(error)),
        };
        let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
        if target.json {
            output::print_line(escape_controls(&answer.json.to_string()));
        } else if is_dumb || !io::stdout().is_terminal() {
            output::print_line(layout::plain(&view(&answer)));
        } else {
            let stopped = runtime::stop_signal()?;
            let result = tokio::select! {
                result = Box::pin(refresh(source, answer)) => result,
                () = stopped => Ok(()),
            };
            output::print_line("");
            return result;
        }
        Ok(())
    }

    async fn ask_first(
        self,
        target: &Target,
        shard: Option<u16>,
    ) -> anyhow::Result<(Source, Answer)> {
        if shard.is_some() {
            return Err(CodedError::usage("--shard: 'cluster top' shows all shards").into());
        }
        let local = target.local_default();
        let window = Duration::from_millis(self.window);
        let mut source = Source::new(local.as_ref().unwrap_or(target), window, self.limit)?;
        match source.ask_any().await {
            Ok(answer) => Ok((source, answer)),
            Err(error) if local.is_some() => Err(explain_local_failure(error.into(), "top")),
            Err(error) => Err(error.into()),
        }
    }
}

/// Draws one report after another, until the terminal closes or a node refuses the login.
///
/// It changes no mode of the terminal, so the last report stays, and no exit needs a cleanup.
async fn refresh(mut source: Source, first: Answer) -> anyhow::Result<()> {
    let mut current = view(&first);
    // Scrolls the earlier output out of the area that the reports overwrite.
    io::stdout().write_all("\n".repeat(terminal_size().rows).as_bytes())?;
    source.learn_members().await;
    draw(&current)?;
    loop {
        let due = Instant::now() + REFRESH_INTERVAL;
        match source.ask().await {
            Ok(answer) => {
                current = view(&answer);
                source.learn_members().await;
            }
            Err(error) if error.has_code(ErrorCode::Unauthorized) => return Err(error.into()),
            Err(error) => current.failure = Some(error.to_string()),
        }
        draw(&current)?;
        sleep_until(due).await;
    }
}

fn view(answer: &Answer) -> View {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now_ms = now.as_secs() * 1_000;
    let (time, window_ms) = (timestamp(now_ms).replace(".000", ""), answer.activity.window_ms);
    let title = format!("{time}, {window_ms} ms of requests, from {}", answer.node);
    View::new(title, &answer.activity, now_ms)
}

fn draw(view: &View) -> io::Result<()> {
    let mut terminal = io::stdout().lock();
    terminal.write_all(layout::screen(view, terminal_size()).as_bytes())?;
    terminal.flush()
}

/// Returns 80 by 24 for a terminal that does not know its size, as on a serial line.
fn terminal_size() -> Size {
    match tcgetwinsize(io::stdout()) {
        Ok(size) if size.ws_col > 0 && size.ws_row > 0 => {
            Size { columns: size.ws_col.into(), rows: size.ws_row.into() }
        }
        _ => Size { columns: 80, rows: 24 },
    }
}

/// JSON allows DEL and the C1 control characters in a string, but a terminal acts on them.
fn escape_controls(json: &str) -> String {
    let escape = |character: char| match character.is_control() {
        true => format!("\\u{:04x}", u32::from(character)),
        false => character.to_string(),
    };
    json.chars().map(escape).collect()
}
