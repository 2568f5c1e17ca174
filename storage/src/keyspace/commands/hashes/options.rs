//! Argument parsing for the hash commands that take `FIELDS numfields ...`.
//!
//! Redis has three parsers for them, with different errors. Two allow options on either side of
//! the fields. Valkey's additional options are accepted too.

use crate::keyspace::commands::events::Expiry;
use crate::keyspace::commands::expire::{Condition, Ttl, Unit, instant, invalid_expire};
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::primitives::number::{integer, natural, parse_i64};
use crate::keyspace::primitives::reply::{Reply, SYNTAX, wrong_arity};
use crate::keyspace::spec::args::{at, from, upper};

/// The latest field deadline that Redis accepts, in the year 4199.
const DEADLINE_MAX: i64 = (1 << 46) - 1;

const REPEATED_FIELDS: &str = "ERR FIELDS keyword specified multiple times";
const MISSING_FIELDS: &str = "ERR missing FIELDS argument";

type Words<'s, 'a> = &'s [&'a [u8]];

/// Returns the deadline that a TTL argument asks for. It may have passed.
pub(super) fn deadline(
    ttl: Ttl<'_>,
    writer: &Writer<'_>,
    command: &str,
) -> Result<Deadline, Reply> {
    let amount = integer(ttl.amount)?;
    if amount < 0 {
        return Err(Reply::error("ERR invalid expire time, must be >= 0"));
    }
    // Valkey has no such limit, and an import must keep its deadlines.
    let is_import = writer.expiry_time < writer.now;
    let deadline = instant(amount, ttl.unit, ttl.is_absolute, writer.now);
    let deadline = deadline.filter(|deadline| *deadline <= DEADLINE_MAX || is_import);
    let time_ms = deadline.map(i64::cast_unsigned).ok_or_else(|| invalid_expire(command))?;
    Ok(writer.storable(Deadline::new(time_ms, ttl.is_absolute)))
}

/// Parses `FIELDS numfields field...` with nothing before or after it.
pub(super) fn only_fields<'s, 'a>(args: Words<'s, 'a>) -> Result<Words<'s, 'a>, Reply> {
    if !at(args, 0).eq_ignore_ascii_case(b"FIELDS") {
        let text = "ERR Mandatory argument FIELDS is missing or not at the right position";
        return Err(Reply::error(text));
    }
    let count = natural(at(args, 1), 1, "ERR Number of fields must be a positive integer")?;
    let mismatch = Reply::error("ERR The `numfields` parameter must match the number of arguments");
    Some(from(args, 2)).filter(|names| names.len() == count).ok_or(mismatch)
}

/// Takes `numfields`, and `width` words for each field, off the front of `rest`.
fn take_fields<'s, 'a>(
    rest: &mut Words<'s, 'a>,
    width: usize,
    invalid_count: &'static str,
) -> Result<Words<'s, 'a>, Reply> {
    let count = rest.split_off_first().and_then(|count| parse_i64(count));
    let count = count.filter(|count| (1..=i32::MAX.into()).contains(count));
    let count = count.ok_or(Reply::error(invalid_count))? as usize;
    rest.split_off(..count * width).ok_or(Reply::error("ERR wrong number of arguments"))
}

fn unknown_argument(word: &[u8]) -> Reply {
    Reply::error_quoting("ERR unknown argument: ", word, "")
}

/// Parses the arguments that follow the time of HEXPIRE. Returns the condition and the fields.
pub(super) fn expire<'s, 'a>(mut rest: Words<'s, 'a>) -> Result<(Condition, Words<'s, 'a>), Reply> {
    let (mut conditions, mut names) = (Vec::new(), None);
    while let Some(word) = rest.split_off_first() {
        match upper(word, &mut [0; 16]) {
            b"FIELDS" if names.is_some() => return Err(Reply::error(REPEATED_FIELDS)),
            b"FIELDS" if rest.len() < 2 => {
                let text = "ERR FIELDS requires at least numfields and one field argument";
                return Err(Reply::error(text));
            }
            b"FIELDS" => {
                let invalid_count = "ERR Parameter `numFields` should be greater than 0";
                names = Some(take_fields(&mut rest, 1, invalid_count)?);
            }
            b"NX" | b"XX" | b"GT" | b"LT" => conditions.push(*word),
            _ => return Err(unknown_argument(word)),
        }
    }
    let names = names.ok_or(Reply::error(MISSING_FIELDS))?;
    let conflict = |_| Reply::error("ERR Multiple condition flags specified");
    Ok((Condition::parse(&conditions).map_err(conflict)?, names))
}

/// The two commands that share [`FieldOptions`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldCommand {
    Hgetex,
    Hsetex,
}

/// The arguments of HGETEX and HSETEX after the key.
#[derive(Default)]
pub(super) struct FieldOptions<'s, 'a> {
    /// The field names. For HSETEX, each is followed by its value.
    pub(super) fields: Words<'s, 'a>,
    pub(super) expiry: Option<Expiry>,
    /// FXX (true) or FNX (false): whether all fields must exist, or none.
    pub(super) if_fields_exist: Option<bool>,
    /// Valkey's XX (true) or NX (false): the same for the key.
    pub(super) if_key_exists: Option<bool>,
}

impl<'s, 'a> FieldOptions<'s, 'a> {
    pub(super) fn parse(
        command: FieldCommand,
        mut rest: Words<'s, 'a>,
        writer: &Writer<'_>,
    ) -> Result<Self, Reply> {
        let (name, width, keyword) = match command {
            FieldCommand::Hgetex => ("hgetex", 1, "PERSIST"),
            FieldCommand::Hsetex => ("hsetex", 2, "KEEPTTL"),
        };
        let is_set = command == FieldCommand::Hsetex;
        let mut options = Self::default();
        while let Some(word) = rest.split_off_first() {
            let mut buffer = [0; 16];
            let option = upper(word, &mut buffer);
            let is_time = matches!(option, b"EX" | b"PX" | b"EXAT" | b"PXAT");
            if options.expiry.is_some() && (is_time || option == keyword.as_bytes()) {
                return Err(Reply::error(format!(
                    "ERR Only one of EX, PX, EXAT, PXAT or {keyword} arguments can be specified"
                )));
            }
            match option {
                b"FIELDS" if !options.fields.is_empty() => {
                    return Err(Reply::error(REPEATED_FIELDS));
                }
                b"FIELDS" if rest.is_empty() => return Err(wrong_arity(name)),
                b"FIELDS" => {
                    options.fields = take_fields(&mut rest, width, "ERR invalid number of fields")?;
                }
                _ if is_time => {
                    let amount = rest.split_off_first();
                    let amount = amount.ok_or(Reply::error("ERR missing expire time"))?;
                    let unit = if option[0] == b'E' { Unit::Seconds } else { Unit::Milliseconds };
                    let ttl = Ttl { unit, is_absolute: option.ends_with(b"AT"), amount };
                    options.expiry = Some(Expiry::Replace(Some(deadline(ttl, writer, name)?)));
                }
                b"PERSIST" if !is_set => options.expiry = Some(Expiry::Replace(None)),
                b"KEEPTTL" if is_set => options.expiry = Some(Expiry::Keep),
                b"FNX" | b"FXX" if is_set => {
                    if options.if_fields_exist.replace(option == b"FXX").is_some() {
                        let text = "ERR Only one of FXX or FNX arguments can be specified";
                        return Err(Reply::error(text));
                    }
                }
                b"NX" | b"XX" if is_set => {
                    let must_exist = option == b"XX";
                    if options.if_key_exists.replace(must_exist) == Some(!must_exist) {
                        return Err(SYNTAX);
                    }
                }
                _ => return Err(unknown_argument(word)),
            }
        }
        if options.fields.is_empty() { Err(Reply::error(MISSING_FIELDS)) } else { Ok(options) }
    }
}
