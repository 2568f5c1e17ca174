//! Groups a command log into units that are applied atomically: a command, or a transaction.

use std::io::BufRead;

use raftkv_storage::keyspace::slots::Shard;

use super::commands::{Command, Commands, Error, Limits, PIECE_BYTES};
use super::operation::{Operation, translate};
use super::search::IndexChange;
use super::shards::split;

/// The operations of a command or a transaction. One of more than 2 MiB comes as several units.
#[derive(Debug, Default)]
pub struct Unit {
    /// In order. There are none for a command that changes no data.
    pub operations: Vec<Operation>,
    /// An upper estimate of their size in a request.
    pub bytes: usize,
    /// Whether the command or transaction ends here.
    pub is_complete: bool,
    pub(crate) index_changes: Vec<IndexChange>,
}

/// Reads an AOF or a replication stream. The same input and limits always give the same units.
#[derive(Debug)]
pub struct Reader<R> {
    commands: Commands<R>,
    limits: Limits,
    shards: Option<Shard>,
    /// Whether the source's JSON.DEL keeps a key whose root it empties.
    keeps_empty_documents: bool,
    db: u64,
    /// The offset of the MULTI of an open transaction.
    transaction: Option<u64>,
    /// A command that did not fit into the previous unit, and its offset.
    postponed: Option<(Command, u64)>,
}

impl<R: BufRead> Reader<R> {
    /// Starts between two commands, at `offset` and with database `db` selected.
    pub fn new(input: R, offset: u64, db: u64, limits: Limits) -> Self {
        let commands = Commands::new(input, offset, limits);
        Self {
            commands,
            limits,
            shards: None,
            keeps_empty_documents: false,
            db,
            transaction: None,
            postponed: None,
        }
    }

    /// Splits or refuses cross-shard writes. `shards` is any shard of the destination cluster.
    pub(crate) fn for_shards(self, shards: Option<Shard>) -> Self {
        Self { shards, ..self }
    }

    /// Sets the Redis version that the source reports, if it is known; the default is 8. Valkey
    /// counts as version 7.
    pub(crate) fn for_version(self, version: Option<&[u8]>) -> Self {
        Self { keeps_empty_documents: matches!(version, Some([b'0'..=b'7', b'.', ..])), ..self }
    }

    /// Returns the offset after the last unit, if that was complete.
    pub fn offset(&self) -> u64 {
        self.commands.offset
    }

    /// Returns the selected database.
    pub fn db(&self) -> u64 {
        self.db
    }

    /// Returns the input.
    pub fn input(&mut self) -> &mut R {
        &mut self.commands.input
    }

    /// Returns the next unit, or `None` at the end of the input.
    ///
    /// # Errors
    ///
    /// If the input is damaged, or ends inside a command or a transaction.
    pub fn next_unit(&mut self) -> Result<Option<Unit>, Error> {
        let mut unit = Unit::default();
        loop {
            let Some((command, start)) = self.next_command()? else { return Ok(None) };
            if unit.bytes > 0 && unit.bytes + command.bytes > PIECE_BYTES {
                self.postponed = Some((command, start));
                return Ok(Some(unit));
            }
            let count = unit.operations.len();
            unit.index_changes.extend(IndexChange::of(&command.name, &command.args, self.db));
            self.add(command, start, &mut unit.operations)?;
            if let Some(shards) = self.shards {
                let added = unit.operations.split_off(count);
                added.into_iter().for_each(|it| split(it, shards, &mut unit.operations));
            }
            unit.bytes += unit.operations[count..].iter().map(Operation::bytes).sum::<usize>();
            if self.transaction.is_none() {
                unit.is_complete = !self.commands.is_inside_command();
                return Ok(Some(unit));
            }
        }
    }

    fn next_command(&mut self) -> Result<Option<(Command, u64)>, Error> {
        if let Some(postponed) = self.postponed.take() {
            return Ok(Some(postponed));
        }
        match (self.commands.next(), self.transaction) {
            (Ok(None) | Err(Error::Truncated(_)), Some(multi)) => Err(Error::Truncated(multi)),
            (command, _) => Ok(command?.map(|command| (command, self.commands.start))),
        }
    }

    fn add(
        &mut self,
        mut command: Command,
        start: u64,
        all: &mut Vec<Operation>,
    ) -> Result<(), Error> {
        let damaged = |problem: &str| Err(Error::Damaged(start, problem.to_owned()));
        match (&command.name[..], self.transaction) {
            (b"multi", None) => self.transaction = Some(start),
            (b"exec", Some(_)) => self.transaction = None,
            (b"multi", Some(_)) => return damaged("MULTI inside a transaction"),
            (b"exec", None) => return damaged("EXEC without MULTI"),
            (b"select", _) => {
                let number = command.args.first().and_then(|it| str::from_utf8(it).ok());
                match number.and_then(|number| number.parse().ok()) {
                    Some(db) => self.db = db,
                    None => return damaged("SELECT without a database number"),
                }
            }
            (b"json.del" | b"json.forget", _)
                if self.keeps_empty_documents && command.args.len() == 2 =>
            {
                command.args.push(b"KEEPEMPTY".to_vec());
                translate(command, self.db, self.limits, all);
            }
            _ => translate(command, self.db, self.limits, all),
        }
        Ok(())
    }
}
