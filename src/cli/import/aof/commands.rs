//! Streaming parser of the RESP commands in a command log. A command that is too large for one log
//! entry comes in pieces, if the pieces have the same effect.

use std::io::{self, BufRead, Read};

/// A piece of a command ends once it has this size.
pub(super) const PIECE_BYTES: usize = 2 << 20;
/// The memory that is counted for an argument, beside its bytes.
const ARGUMENT_BYTES: usize = 16;
/// Redis' own limits. Anything above them is damage.
const ARGUMENTS_MAX: u64 = i32::MAX as u64;
const LENGTH_MAX: u64 = u32::MAX as u64;
const LINE_BYTES_MAX: u64 = 1024;
/// How much memory an argument gets before its bytes have arrived.
const RESERVED_BYTES_MAX: usize = 64 << 10;

/// The sizes that the cluster accepts.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The longest value.
    pub value_bytes_max: usize,
    /// The largest command.
    pub command_bytes_max: usize,
}

/// Why a command log cannot be read. Offsets count from the start of the input.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The bytes at this offset are not a command.
    #[error("damaged at offset {0}: {1}")]
    Damaged(u64, String),
    /// The input ends inside the command or transaction that starts at this offset.
    #[error("truncated: the command or transaction at offset {0} is incomplete")]
    Truncated(u64),
    /// Reading failed near this offset.
    #[error("cannot read at offset {0}: {1}")]
    Io(u64, io::Error),
}

/// A command, or a piece of one.
#[derive(Debug, Default)]
pub(super) struct Command {
    /// In lower case.
    pub(super) name: Vec<u8>,
    pub(super) args: Vec<Vec<u8>>,
    pub(super) bytes: usize,
    /// Whether arguments were left out, because the command exceeds the limit.
    pub(super) is_oversized: bool,
}

#[derive(Debug)]
pub(super) struct Commands<R> {
    pub(super) input: R,
    pub(super) offset: u64,
    limits: Limits,
    /// The offset of the current command, and the number of its unread arguments.
    pub(super) start: u64,
    unread: u64,
    /// The name and the leading arguments that each further piece repeats.
    next_piece: Option<Command>,
    line: Vec<u8>,
}

impl<R: BufRead> Commands<R> {
    pub(super) fn new(input: R, offset: u64, limits: Limits) -> Self {
        Self { input, offset, limits, start: offset, unread: 0, next_piece: None, line: Vec::new() }
    }

    pub(super) fn is_inside_command(&self) -> bool {
        self.unread > 0
    }

    /// Returns the next command or piece, or `None` at the end of the input.
    pub(super) fn next(&mut self) -> Result<Option<Command>, Error> {
        let mut command = match self.next_piece.take() {
            Some(command) => command,
            None if self.begin()? => {
                let name = self.argument(LINE_BYTES_MAX as usize)?.unwrap_or_default();
                Command { name: name.to_ascii_lowercase(), ..Command::default() }
            }
            None => return Ok(None),
        };
        let mut layout = None;
        while self.unread > 0 {
            if command.bytes >= PIECE_BYTES
                && let Some((leading, group)) = *layout.get_or_insert_with(|| layout_of(&command))
                && command.args.len() > leading
                && (command.args.len() - leading) % group == 0
            {
                let args = command.args[..leading].to_vec();
                let bytes = size_of_args(&args);
                let (name, is_oversized) = (command.name.clone(), command.is_oversized);
                self.next_piece = Some(Command { name, args, bytes, is_oversized });
                break;
            }
            let left = self.limits.command_bytes_max.saturating_sub(command.bytes);
            match self.argument(left)?.filter(|_| left > 0 && !command.is_oversized) {
                Some(arg) => {
                    command.bytes += ARGUMENT_BYTES + arg.len();
                    command.args.push(arg);
                }
                None => (command.is_oversized, layout) = (true, Some(None)),
            }
        }
        Ok(Some(command))
    }

    /// Reads the head of a command. Returns false at the end of the input.
    fn begin(&mut self) -> Result<bool, Error> {
        loop {
            self.start = self.offset;
            match self.input.fill_buf().map_err(|error| Error::Io(self.offset, error))?.first() {
                None => return Ok(false),
                // An annotation, such as a timestamp, or an empty line.
                Some(b'#' | b'\r' | b'\n') => self.read_line()?,
                Some(_) => break,
            }
        }
        self.unread = self.number(b'*', 1..=ARGUMENTS_MAX)?;
        Ok(true)
    }

    /// Reads an argument, or skips it if it is longer than `bytes_max`.
    fn argument(&mut self, bytes_max: usize) -> Result<Option<Vec<u8>>, Error> {
        let length = self.number(b'$', 0..=LENGTH_MAX)?;
        let mut arg = (length <= bytes_max as u64).then(Vec::new);
        let mut content = (&mut self.input).take(length);
        let read = match &mut arg {
            Some(arg) => read_growing(&mut content, arg),
            None => io::copy(&mut content, &mut io::sink()),
        };
        self.offset += read.map_err(|error| Error::Io(self.offset, error))?;
        let end = self.offset;
        let read = self.read_line();
        if !b"\r\n".starts_with(&self.line) {
            return Err(Error::Damaged(end, format!("an argument is not {length} bytes long")));
        }
        read?;
        self.unread -= 1;
        Ok(arg)
    }

    fn number(&mut self, marker: u8, range: std::ops::RangeInclusive<u64>) -> Result<u64, Error> {
        let start = self.offset;
        let read = self.read_line();
        // An incomplete line is damage, unless it is the beginning of a valid one.
        let begun = self.line.strip_suffix(b"\r").unwrap_or(&self.line).strip_prefix(&[marker]);
        if self.line.is_empty() || begun.is_some_and(|it| it.iter().all(u8::is_ascii_digit)) {
            read?;
        }
        let digits = self.line.strip_prefix(&[marker]).and_then(|it| it.strip_suffix(b"\r\n"));
        let number = digits.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
        number.filter(|number| range.contains(number)).ok_or_else(|| {
            let (marker, found) = (char::from(marker), &self.line[..self.line.len().min(32)]);
            let found = found.escape_ascii();
            Error::Damaged(start, format!("expected '{marker}' and a length, found \"{found}\""))
        })
    }

    fn read_line(&mut self) -> Result<(), Error> {
        let start = self.offset;
        self.line.clear();
        let read = (&mut self.input).take(LINE_BYTES_MAX).read_until(b'\n', &mut self.line);
        let read = read.map_err(|error| Error::Io(start, error))? as u64;
        self.offset += read;
        match self.line.last() {
            Some(b'\n') => Ok(()),
            _ if read < LINE_BYTES_MAX => Err(Error::Truncated(self.start)),
            _ => Err(Error::Damaged(start, "a line does not end".to_owned())),
        }
    }
}

/// Reads all of `content`. Its length may be false, so memory grows only as the bytes arrive.
fn read_growing(content: &mut io::Take<impl Read>, output: &mut Vec<u8>) -> io::Result<u64> {
    while content.limit() > 0 {
        let wanted = content.limit().min(output.len().max(RESERVED_BYTES_MAX) as u64);
        output.reserve_exact(wanted as usize);
        if content.take(wanted).read_to_end(output)? < wanted as usize {
            break;
        }
    }
    Ok(output.len() as u64)
}

pub(super) fn size_of_args(args: &[Vec<u8>]) -> usize {
    args.iter().map(|arg| ARGUMENT_BYTES + arg.len()).sum()
}

/// Returns how many leading arguments a divisible command has, and how many form each item.
fn layout_of(command: &Command) -> Option<(usize, usize)> {
    let (leading, group) = match &command.name[..] {
        b"del" | b"unlink" => (0, 1),
        b"mset" => (0, 2),
        b"json.mset" => (0, 3),
        b"rpush" | b"lpush" | b"rpushx" | b"lpushx" | b"sadd" | b"srem" | b"hdel" | b"zrem"
        | b"pfadd" | b"xdel" => (1, 1),
        b"hset" | b"hmset" => (1, 2),
        b"xack" => (2, 1),
        b"zadd" => {
            let options: [&[u8]; 6] = [b"nx", b"xx", b"gt", b"lt", b"ch", b"incr"];
            let is_option = |arg: &&Vec<u8>| options.iter().any(|it| arg.eq_ignore_ascii_case(it));
            (1 + command.args.iter().skip(1).take_while(is_option).count(), 2)
        }
        _ => return None,
    };
    // Each piece repeats the leading arguments, so huge ones would take quadratic time.
    (size_of_args(command.args.get(..leading)?) <= PIECE_BYTES / 2).then_some((leading, group))
}
