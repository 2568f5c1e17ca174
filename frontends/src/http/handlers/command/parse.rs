//! Parses commands that are sent as JSON, and refuses those that HTTP cannot serve.
//!
//! An error begins with the position of the offending value, such as `[1][2]`.

use std::borrow::Cow;
use std::fmt;

use base64::Engine;
use raftkv_storage::keyspace::command::lookup;
use serde::Deserialize;
use serde::de::{Deserializer, IgnoredAny, SeqAccess, Visitor};
use serde_json::value::RawValue;

use crate::backend::command_request::Commands;
use crate::http::message::body;
use crate::http::message::error::Failure;
use crate::http::message::response::BASE64;

/// The most commands in a pipeline.
const COMMANDS_MAX: usize = 100_000;
/// The most arguments in a request, including the names of the commands.
const WORDS_MAX: usize = 1_000_000;

const EXAMPLE: &str = r#"["SET","k","v"]"#;

/// The commands of a request.
#[derive(Debug, Default)]
pub(in crate::http) struct Parsed {
    pub(super) commands: Commands,
    /// Whether the body is a list of commands rather than one command.
    pub(super) is_pipeline: bool,
    /// Whether the parser has put MULTI and EXEC around that list.
    pub(super) is_transaction: bool,
    /// For each entry of the response, whether its command may change something. A command that the
    /// body queues does not, its EXEC does.
    pub(in crate::http) has_effect: Vec<bool>,
    /// Whether a command may block.
    pub(super) may_wait: bool,
    /// The reason why an idempotency key cannot cover the request.
    pub(super) unrepeatable: Option<String>,
}

/// Parses one command, or a list of commands.
pub(super) fn parse(json: &[u8], max_value_bytes: usize) -> Result<Parsed, Failure> {
    let (json, is_pipeline) = array(json)?;
    let mut parser = Parser::new(max_value_bytes, is_pipeline);
    if is_pipeline {
        split(json)?.iter().try_for_each(|command| parser.add(command.get().as_bytes()))?;
    } else {
        parser.add(json)?;
    }
    parser.finish()
}

/// Returns the array in a body, and whether its first element is an array too.
pub(in crate::http) fn array(json: &[u8]) -> Result<(&[u8], bool), Failure> {
    let json = body::without_byte_order_mark(json)?;
    let Some(inner) = json.trim_ascii_start().strip_prefix(b"[") else {
        let message = format!("the body must be a JSON array such as {EXAMPLE}, or a list of them");
        return Err(Failure::Invalid("invalid_json", message));
    };
    Ok((json, inner.trim_ascii_start().starts_with(b"[")))
}

/// Splits a list of commands.
pub(in crate::http) fn split(json: &[u8]) -> Result<Vec<&RawValue>, Failure> {
    elements(json, COMMANDS_MAX)?.ok_or_else(|| too_many(COMMANDS_MAX, "commands"))
}

/// Collects the commands of a request. A command that it refuses leaves no trace.
pub(in crate::http) struct Parser {
    parsed: Parsed,
    max_value_bytes: usize,
    /// Whether it takes what Upstash does: boolean arguments, blank lines before the code of a
    /// library, and CLIENT SETINFO although that ends with the request.
    is_lenient: bool,
    /// The position of an open MULTI, and whether a queued command may change something.
    transaction: Option<(String, bool)>,
}

impl Parser {
    pub(in crate::http) fn new(max_value_bytes: usize, is_pipeline: bool) -> Self {
        let parsed = Parsed { is_pipeline, ..Parsed::default() };
        Self { parsed, max_value_bytes, is_lenient: false, transaction: None }
    }

    pub(in crate::http) fn lenient(self) -> Self {
        Self { is_lenient: true, ..self }
    }

    /// Makes all commands one transaction. Call it before the first is added.
    pub(in crate::http) fn atomic(mut self) -> Self {
        self.parsed.commands.push(&[b"MULTI"]);
        self.parsed.is_transaction = true;
        Self { transaction: Some((String::new(), false)), ..self }
    }

    pub(in crate::http) fn finish(mut self) -> Result<Parsed, Failure> {
        match self.transaction {
            Some((_, writes)) if self.parsed.is_transaction => {
                self.parsed.commands.push(&[b"EXEC"]);
                self.parsed.has_effect.fill(writes);
            }
            Some((place, _)) => {
                return Err(invalid(format!("{place}: MULTI has no EXEC in this request")));
            }
            None => {}
        }
        Ok(self.parsed)
    }

    /// Gives a refused command an entry, so that the others can run. Returns false if they must
    /// not, because it belongs to a transaction.
    pub(in crate::http) fn skip(&mut self) -> bool {
        self.parsed.has_effect.push(false);
        self.transaction.is_none()
    }

    /// Returns the position of the next command, followed by that of one of its words.
    fn place(&self, word: Option<usize>) -> String {
        let command = self.parsed.is_pipeline.then_some(self.parsed.has_effect.len());
        let place: String = command.iter().chain(&word).map(|at| format!("[{at}]")).collect();
        if place.is_empty() { "the body".to_owned() } else { place }
    }

    /// Adds a command that is a JSON array.
    pub(in crate::http) fn add(&mut self, json: &[u8]) -> Result<(), Failure> {
        let raw = match json.trim_ascii_start().starts_with(b"[") {
            true => elements(json, WORDS_MAX - self.parsed.commands.words.len())?
                .ok_or_else(|| too_many(WORDS_MAX, "arguments"))?,
            false => Vec::new(),
        };
        if raw.is_empty() {
            let place = self.place(None);
            return Err(invalid(format!("{place} must be a command such as {EXAMPLE}")));
        }
        let words = raw.iter().enumerate().map(|(position, raw)| {
            decode(raw.get(), self.is_lenient)
                .map_err(|reason| invalid(format!("{}: {reason}", self.place(Some(position)))))
        });
        let words = words.collect::<Result<Vec<_>, _>>()?;
        self.add_words(&words.iter().map(AsRef::as_ref).collect::<Vec<_>>())
    }

    /// Adds a command's name and arguments.
    pub(in crate::http) fn add_words(&mut self, words: &[&[u8]]) -> Result<(), Failure> {
        let limit = self.max_value_bytes;
        if let Some(position) = words.iter().position(|word| word.len() > limit) {
            let place = self.place(Some(position));
            let message = format!("{place} exceeds {limit} bytes (--max-value-bytes)");
            return Err(Failure::OverLimit(message));
        }
        self.classify(words[0], &words[1..])?;
        match words {
            [name, action, .., code]
                if self.is_lenient
                    && name.eq_ignore_ascii_case(b"function")
                    && action.eq_ignore_ascii_case(b"load") =>
            {
                let trimmed = [&words[..words.len() - 1], &[code.trim_ascii_start()]].concat();
                self.parsed.commands.push(&trimmed);
            }
            _ => self.parsed.commands.push(words),
        }
        Ok(())
    }

    /// Notes the properties of a call. The dispatcher answers unknown and malformed calls.
    fn classify(&mut self, name: &[u8], args: &[&[u8]]) -> Result<(), Failure> {
        let Some(spec) = lookup(name) else {
            self.parsed.has_effect.push(false);
            return Ok(());
        };
        let resolved = args.first().and_then(|name| spec.subcommand(name)).unwrap_or(spec);
        let explain = |parser: &Self, reason: &str| {
            let name = resolved.name.replace('|', " ").to_ascii_uppercase();
            format!("{}: {name} {reason}", parser.place(Some(0)))
        };
        if resolved.needs_connection() && !(self.is_lenient && resolved.name == "client|setinfo") {
            let reason = "needs a lasting connection; use the Redis protocol";
            return Err(Failure::Invalid("unsupported_command", explain(self, reason)));
        }
        if self.parsed.is_transaction && (spec.begins_transaction() || spec.ends_transaction()) {
            return Err(invalid(explain(self, "is not allowed: the whole body is a transaction")));
        }
        let is_valid = spec.accepts(args.len()) && spec.validate(args).is_ok();
        let blocks =
            is_valid && self.transaction.is_none() && spec.block_timeout_ms(args).is_some();
        self.parsed.may_wait |= blocks || spec.waits();
        let causes = [
            (blocks, "may block"),
            (resolved.changes_server(), "changes the server"),
            (is_valid && spec.uses_cursor(args), "uses a cursor"),
        ];
        if let Some((_, cause)) = causes.iter().find(|(applies, _)| *applies)
            && self.parsed.unrepeatable.is_none()
        {
            let reason = format!("{cause}, so it cannot have an Idempotency-Key");
            self.parsed.unrepeatable = Some(explain(self, &reason));
        }
        let writes = is_valid && spec.in_effect(args).is_write() || resolved.changes_server();
        let has_effect = match &mut self.transaction {
            Some(_) if is_valid && spec.ends_transaction() => {
                self.transaction.take().is_some_and(|(_, writes)| writes)
            }
            Some((_, queued_writes)) => {
                *queued_writes |= writes;
                false
            }
            None if is_valid && spec.begins_transaction() => {
                self.transaction = Some((self.place(Some(0)), false));
                false
            }
            None => writes,
        };
        self.parsed.has_effect.push(has_effect);
        Ok(())
    }
}

/// Returns the bytes of an argument. A number or a boolean stands for its text, as it was sent.
fn decode(json: &str, takes_booleans: bool) -> Result<Cow<'_, [u8]>, String> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Binary {
        base64: String,
    }
    const FORMS: &str = r#"an argument must be a string, a number or {"base64":"..."}"#;
    match json.as_bytes() {
        [b'"', text @ .., b'"'] if !text.contains(&b'\\') => Ok(text.into()),
        [b'"', ..] => match serde_json::from_str::<String>(json) {
            Ok(text) => Ok(text.into_bytes().into()),
            Err(_) => Err("the string has an unpaired surrogate; send bytes as base64".to_owned()),
        },
        number @ [b'-' | b'0'..=b'9', ..] => Ok(number.into()),
        boolean @ (b"true" | b"false") if takes_booleans => Ok(boolean.into()),
        [b'{', ..] => {
            let Binary { base64 } = serde_json::from_str(json).map_err(|_| FORMS)?;
            BASE64.decode(base64).map(Cow::from).map_err(|error| format!("base64: {error}"))
        }
        _ => Err(FORMS.to_owned()),
    }
}

/// Splits a JSON array, or returns `None` if it has more than `most` elements. Nested values are
/// skipped without recursion.
fn elements(json: &[u8], most: usize) -> Result<Option<Vec<&RawValue>>, Failure> {
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    let elements = deserializer.deserialize_seq(Elements { most });
    let elements = elements.and_then(|elements| deserializer.end().map(|()| elements));
    elements.map_err(|error| Failure::Invalid("invalid_json", error.to_string()))
}

struct Elements {
    most: usize,
}

impl<'de> Visitor<'de> for Elements {
    type Value = Option<Vec<&'de RawValue>>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Self::Value, A::Error> {
        let mut elements = Vec::new();
        while let Some(element) = array.next_element()? {
            if elements.len() == self.most {
                return IgnoredAny.visit_seq(array).map(|_| None);
            }
            elements.push(element);
        }
        Ok(Some(elements))
    }
}

fn invalid(message: String) -> Failure {
    Failure::Invalid("invalid_body", message)
}

fn too_many(limit: usize, noun: &str) -> Failure {
    Failure::OverLimit(format!("the body has more than {limit} {noun}; split the request"))
}
