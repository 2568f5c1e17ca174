//! XADD and XTRIM.

use super::common::{edit_metadata, is_replay, is_v4, references};
use super::producers::{self, Sender};
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number::{self, integer};
use crate::keyspace::primitives::reply::{Reply, SYNTAX, wrong_arity};
use crate::keyspace::spec::args::{Args, at, from, upper};
use crate::keyspace::values::content::Content;
use crate::keyspace::values::stream::Stream;
use crate::keyspace::values::stream::id::{self, Id, RequestedId};
use crate::keyspace::values::stream::producers::Receipt;
use crate::keyspace::values::stream::trim::{NODE_ENTRIES, References, Retain, Trim};

/// The default LIMIT of approximate trimming: 100 nodes, as in Redis.
const DEFAULT_LIMIT: usize = 100 * NODE_ENTRIES;

/// The arguments of XADD.
pub(super) struct Added<'s, 'a> {
    /// NOMKSTREAM: the stream must exist.
    no_stream: bool,
    trim: Option<Trim>,
    sender: Option<Sender<'a>>,
    id: RequestedId,
    /// Alternating field names and values.
    fields: &'s [&'a [u8]],
}

/// The syntax that XADD and XTRIM accept.
#[derive(Clone, Copy, Default)]
pub(super) struct Syntax {
    level: FeatureLevel,
    /// Also accepts what Redis propagates: LIMIT without `~`, which it has replaced by `=` and the
    /// resulting threshold; and IDMP with the ID that it has generated.
    is_replay: bool,
}

impl Syntax {
    pub(super) const LATEST: Self = Self { level: FeatureLevel::LATEST, is_replay: false };

    fn of(writer: &Writer<'_>) -> Self {
        let cluster = writer.database.cluster();
        Self { level: cluster.level, is_replay: is_v4(cluster) && is_replay(writer) }
    }
}

/// The options of XADD and XTRIM parsed so far.
#[derive(Default)]
struct AddOptions<'a> {
    syntax: Syntax,
    no_stream: bool,
    retain: Option<Retain>,
    is_approximate: bool,
    limit: Option<i64>,
    references: Option<References>,
    sender: Option<Sender<'a>>,
}

impl<'a> AddOptions<'a> {
    /// Parses the option at a position. Returns the position after it, or `None` if there is no
    /// option.
    fn read(&mut self, args: &[&[u8]], place: usize) -> Result<Option<usize>, Reply> {
        let values = from(args, place + 1);
        match upper(at(args, place), &mut [0; 16]) {
            name @ (b"MAXLEN" | b"MINID") if !values.is_empty() => {
                if self.retain.is_some() {
                    return Err(Reply::error(
                        "ERR syntax error, MAXLEN and MINID options at the same time are not \
                         compatible",
                    ));
                }
                let signs = match values {
                    [sign @ (b"~" | b"="), _, ..] => {
                        self.is_approximate = *sign == b"~";
                        1
                    }
                    _ => 0,
                };
                self.retain = Some(retain(name == b"MAXLEN", values[signs])?);
                Ok(Some(place + signs + 2))
            }
            b"LIMIT" if !values.is_empty() => {
                let limit = integer(values[0])?;
                if limit < 0 {
                    return Err(Reply::error("ERR The LIMIT argument must be >= 0."));
                }
                self.limit = Some(limit);
                Ok(Some(place + 2))
            }
            _ if self.references.is_some() || !self.syntax.level.follows_redis_8_4() => Ok(None),
            word => {
                self.references = references(word);
                Ok(self.references.map(|_| place + 1))
            }
        }
    }

    /// Parses the options of XADD, and returns the position of its ID.
    fn read_xadd(&mut self, args: &[&'a [u8]]) -> Result<usize, Reply> {
        let mut place = 1;
        loop {
            if at(args, place).eq_ignore_ascii_case(b"nomkstream") {
                self.no_stream = true;
                place += 1;
            } else if let Some(sender) = Sender::find(from(args, place))
                && self.syntax.level.follows_redis_8_8()
            {
                if self.sender.replace(sender).is_some() {
                    let text = "ERR syntax error, IDMP/IDMPAUTO specified multiple times";
                    return Err(Reply::error(text));
                }
                place += sender.check()?;
            } else if let Some(next) = self.read(args, place)? {
                place = next;
            } else {
                return Ok(place);
            }
        }
    }

    fn read_xtrim(&mut self, args: &[&[u8]]) -> Result<(), Reply> {
        let mut place = 1;
        while place < args.len() {
            place = self.read(args, place)?.ok_or(SYNTAX)?;
        }
        Ok(())
    }

    /// Returns the trimming rule, once all options are parsed.
    fn trim(&self, is_required: bool) -> Result<Option<Trim>, Reply> {
        let error = |text: &str| Err(Reply::error(format!("ERR syntax error, {text}")));
        if self.retain.is_none() && self.limit.is_some_and(|limit| limit > 0) {
            return error("LIMIT cannot be used without specifying a trimming strategy");
        }
        if self.retain.is_none() && is_required {
            return error("XTRIM must be called with a trimming strategy");
        }
        if self.limit.is_some() && !self.is_approximate && !self.syntax.is_replay {
            return error("LIMIT cannot be used without the special ~ option");
        }
        let most = match self.limit {
            None => DEFAULT_LIMIT,
            // No limit.
            Some(0) => usize::MAX,
            Some(limit) => usize::try_from(limit).unwrap_or(usize::MAX),
        };
        let approximate_limit = self.is_approximate.then_some(most);
        let references = self.references.unwrap_or_default();
        let limits_node_bytes = self.syntax.level.trims_streams_by_size();
        Ok(self.retain.map(|retain| Trim {
            retain,
            approximate_limit,
            references,
            limits_node_bytes,
        }))
    }
}

fn retain(is_length: bool, text: &[u8]) -> Result<Retain, Reply> {
    if !is_length {
        return id::parse(text, 0).map(Retain::From);
    }
    match u64::try_from(integer(text)?) {
        Ok(length) => Ok(Retain::Newest(length)),
        Err(_) => Err(Reply::error("ERR The MAXLEN argument must be >= 0.")),
    }
}

impl<'s, 'a> Added<'s, 'a> {
    pub(super) fn parse(args: &'s [&'a [u8]], syntax: Syntax) -> Result<Self, Reply> {
        let mut options = AddOptions { syntax, ..AddOptions::default() };
        let place = options.read_xadd(args)?;
        let id = args.get(place).map(|text| RequestedId::parse(text)).transpose()?;
        if options.sender.is_some() && id.is_some() && args[place] != b"*" && !syntax.is_replay {
            return Err(Reply::error(
                "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
            ));
        }
        let trim = options.trim(false)?;
        let fields = from(args, place + 1);
        let id = id.filter(|_| !fields.is_empty() && fields.len().is_multiple_of(2));
        let id = id.ok_or_else(|| wrong_arity("xadd"))?;
        if id == RequestedId::Exactly(Id::MIN) {
            return Err(Reply::error("ERR The ID specified in XADD must be greater than 0-0"));
        }
        Ok(Self { no_stream: options.no_stream, trim, sender: options.sender, id, fields })
    }
}

pub(super) fn xadd(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let key = args.at(0);
    let (syntax, now) = (Syntax::of(writer), writer.now);
    let added = Added::parse(args.from(0), syntax)?;
    let stream = writer.kind::<Stream>(key)?;
    if stream.is_none() && added.no_stream {
        return Ok(Reply::Null);
    }
    let last = stream.map_or(Id::MIN, |stream| stream.last_id);
    let sent = added.sender.map(|sender| (sender.producer, sender.message(added.fields)));
    // The source of an import logs only the messages that it has added.
    if let Some((producer, message)) = sent.as_ref().filter(|_| !syntax.is_replay)
        && let Some(id) = stream.and_then(|it| it.producers()?.find(producer, message, now))
    {
        return edit_metadata(writer, key, |stream| {
            let producers = stream.producers_mut();
            producers.duplicates = producers.duplicates.saturating_add(1);
            id.reply()
        });
    }
    if last == Id::MAX {
        return Err(Reply::error(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ));
    }
    let id = added.id.resolve(last, writer.now).ok_or_else(|| {
        if added.id == RequestedId::Next(last.ms) && !is_v4(writer.database.cluster()) {
            // The reply of Redis 7.0 when a millisecond has no sequence number left.
            return Reply::error("ERR Elements are too large to be stored");
        }
        Reply::error(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        )
    })?;
    let trimmed = writer.edit(key, |stream: &mut Stream| {
        stream.append(id, added.fields);
        stream.remove_expired_receipts(now);
        if let Some((producer, message)) = &sent {
            producers::record(stream, Receipt { producer, message, id });
        }
        (added.trim.as_ref().map_or(0, |trim| stream.trim(trim)), true)
    })?;
    writer.notify(EventClasses::STREAM, "xadd", key);
    if trimmed > 0 {
        writer.notify(EventClasses::STREAM, "xtrim", key);
    }
    Ok(id.reply())
}

/// Estimates how many entries XADD trims. MINID counts as none, because clients usually advance it
/// with each entry.
pub(super) fn trim_work(args: &[&[u8]], elements: usize) -> usize {
    let syntax = Syntax { is_replay: true, ..Syntax::LATEST };
    let trim = Added::parse(args, syntax).ok().and_then(|added| added.trim);
    trim.map_or(0, |trim| trim.count(elements, |_| 0))
}

/// Returns the most entries that XTRIM removes, unless it also looks at consumer groups.
pub(super) fn xtrim_work(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let entries = reader.kind::<Stream>(args.first()?).ok()??.len();
    let mut options = AddOptions { syntax: Syntax::LATEST, ..AddOptions::default() };
    let _ = options.read_xtrim(args);
    let trim = trim(args, Syntax::LATEST).ok().filter(|_| options.references.is_none())?;
    Some(trim.count(entries, |_| entries))
}

/// Parses the arguments of XTRIM.
pub(super) fn trim(args: &[&[u8]], syntax: Syntax) -> Result<Trim, Reply> {
    let mut options = AddOptions { syntax, ..AddOptions::default() };
    options.read_xtrim(args)?;
    options.trim(true)?.ok_or(SYNTAX)
}

pub(super) fn xtrim(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let key = args.at(0);
    let trim = trim(args.from(0), Syntax::of(writer))?;
    if writer.kind::<Stream>(key)?.is_none() {
        return Ok(Reply::Integer(0));
    }
    let removed = writer.edit(key, |stream: &mut Stream| {
        let removed = stream.trim(&trim);
        (removed, removed > 0)
    })?;
    if removed > 0 {
        writer.notify(EventClasses::STREAM, "xtrim", key);
    }
    Ok(number::reply(removed))
}
